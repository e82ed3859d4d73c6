"""Entry point of `python -m unlocked`.

Jobs of a workflow send their command to the workflow's preloaded process; all other commands run in this process.
"""

import sys

from unlocked.workflow.fork_client import run_in_server
lazy from unlocked.cli import main

if (code := run_in_server(sys.argv[1:])) is None:
    code = main()
sys.exit(code)
