"""Runs a command on the null GPU: `python tests/null_gpu CARDS COMMAND...`."""

import os
import subprocess
import sys
import tempfile

import __init__ as null_gpu

if len(sys.argv) < 3 or not sys.argv[1][:1].isdigit():
    sys.exit("usage: python tests/null_gpu CARDS COMMAND..., where CARDS is like 90:81000 (sm_90 with 81,000 MiB)")
if not null_gpu.IS_AVAILABLE:
    sys.exit(null_gpu.NEEDS)
with tempfile.TemporaryDirectory() as folder:
    sys.exit(subprocess.run(sys.argv[2:], env=os.environ | null_gpu.build_environment(folder, sys.argv[1])).returncode)
