"""A private Slurm for all tests of a process, and targets on it."""

from __future__ import annotations

import atexit
import os
import tempfile
from collections.abc import Mapping, Sequence
from functools import cache
from pathlib import Path

from tests.support.servers.slurm import SlurmServer
from warrener.targets.batch.command_runner import Here, Reach
from warrener.targets.batch.slurm import Slurm
from warrener.targets.batch.submitter import BatchPatience
from warrener.targets.batch.target import BatchTarget
from warrener.targets.failover import KeeperFolder

QUICK = BatchPatience(
    gather=0.05, look=0.05, ask=0.5, ask_soon=0.2, settle=1.5, doubt=0.5, again=0.5, never=2.0, looks_a_minute=1000,
    acts_a_second=50,
)  # fmt: skip


def has_slurm(*more: str) -> bool:
    """Tell whether a private Slurm can be started here, with some more of its daemons."""
    return os.geteuid() == 0 and all(Path("/usr/sbin", name).exists() for name in ("slurmctld", *more))


@cache
def shared_slurm() -> SlurmServer:
    """Start a Slurm that ends with this process. Tests get it from the `slurm` fixture."""
    folder = Path(tempfile.mkdtemp(prefix="warrener-slurm-"))
    folder.chmod(0o755)
    server = SlurmServer(folder, cpus=64, more={"MessageTimeout": 2})
    atexit.register(server.stop)
    server.start()
    return server


def batch_target(
    folder: Path, env: Mapping[str, str], patience: BatchPatience = QUICK, *, options: Sequence[str] = (),
    reach: Reach | None = None, keeper: KeeperFolder | None = None,
) -> BatchTarget:  # fmt: skip
    """Make a target as each life of its worker does."""
    return BatchTarget(folder / "attempts", Slurm(options), reach or Here(env), patience, heeds_s=0.1, keeper=keeper)
