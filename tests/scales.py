"""The plans of unchanged scales, which take seconds each and are shared by all tests. Do not change them."""

import functools

from unlocked.planning.plan import Plan

read_plan = functools.cache(Plan)
