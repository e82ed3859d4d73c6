"""Tests that the `train` command keeps freed memory, and that importing the package changes nothing."""

import platform
import subprocess
import sys

import pytest

import flow

# prints the page faults of allocating 64 MB for the second time
PROGRAM = """
import resource, unlocked.gossip, unlocked.forward_gradient
from unlocked.training import allocator
{call}
for _ in range(2):
    before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
    block = b"x" * 2**26
    del block
print(resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before)
"""


def count_faults(call, **variables):
    line = [sys.executable, "-c", PROGRAM.format(call=call)]
    own = {key: value for key, value in flow.environment().items() if not key.startswith("MALLOC_")}
    return int(subprocess.run(line, env=own | variables, capture_output=True, check=True).stdout)


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs glibc")
def test_freed_memory_is_kept_on_request_only():
    keep = "allocator.keep_freed_memory()"
    assert count_faults(keep) < 16  # 64 MB are 32 pages even if they are huge ones
    assert count_faults("") >= 16
    assert count_faults(keep, MALLOC_MMAP_MAX_="65536") >= 16  # a user's own choice
