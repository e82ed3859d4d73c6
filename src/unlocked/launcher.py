"""Finds out whether torchrun or Slurm started this process, and its rank, from environment variables."""

import os
import re
from dataclasses import dataclass


@dataclass(frozen=True)
class ProcessRank:
    """Rank of this process, and the number of processes that were started together."""

    rank: int
    size: int


def set_rank_variables() -> ProcessRank | None:
    """Return the place of this process among those started by torchrun or srun, or None if it was started alone.

    `RANK=0 WORLD_SIZE=1`, which some notebooks and schedulers set, also counts as alone.

    If srun started this process, the environment variables that torchrun would set are added. `MASTER_ADDR` is then the
    first node of the job step, because Slurm starts rank 0 there, wherever srun was called.
    """
    env = os.environ
    if int(env.get("SLURM_STEP_NUM_TASKS", 1)) > 1 and not _is_in_interactive_shell():
        job = int(env["SLURM_JOB_ID"])
        step = int(env.get("SLURM_STEP_ID", 0))
        env.setdefault("MASTER_ADDR", parse_first_node(env["SLURM_STEP_NODELIST"]))
        env.setdefault("MASTER_PORT", str(20000 + (job + 1009 * step) % 20000))
        env.setdefault("RANK", env["SLURM_PROCID"])
        env.setdefault("LOCAL_RANK", env.get("SLURM_LOCALID", "0"))
        env.setdefault("WORLD_SIZE", env["SLURM_STEP_NUM_TASKS"])
    size = int(env.get("WORLD_SIZE", 1)) if "RANK" in env else 1
    return ProcessRank(int(env["RANK"]), size) if size > 1 else None


def _is_in_interactive_shell() -> bool:
    """Return whether this was started by hand in `srun --pty bash`.

    The tasks of an srun in that shell inherit its variables, but not its terminal.
    """
    if "SLURM_PTY_PORT" not in os.environ:
        return False
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY))
    except OSError:
        return False
    return True


def parse_first_node(nodes: str) -> str:
    """Return the first node of a list in Slurm's notation, e.g. `cn003` for `cn[003-007,012],gpu1`."""
    return re.sub(r"\[(\w+)[^]]*\]", r"\1", nodes).split(",")[0]
