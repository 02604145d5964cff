"""A private Slurm cluster that all tests of a process share, and a factory for batch targets that use it."""

from __future__ import annotations

import atexit
import os
import tempfile
from collections.abc import Mapping, Sequence
from functools import cache, partial
from pathlib import Path

from tests.support.servers.slurm import SlurmServer
from warrener.model.pilots import PilotConfig
from warrener.targets.active_worker_lease import FailoverLeaseDirectory
from warrener_plugins.hpc.batch.base import BatchCommandRunner
from warrener_plugins.hpc.batch.command_runner import LocalBatchCommandRunner
from warrener_plugins.hpc.batch.pilot_target import PilotTarget
from warrener_plugins.hpc.batch.slurm import SlurmBatchSystem
from warrener_plugins.hpc.batch.submitter import BatchSystemTimings
from warrener_plugins.hpc.batch.target import BatchTarget

FAST_TIMEOUTS = BatchSystemTimings(
    batch_window_s=0.05,
    file_poll_s=0.05,
    queue_poll_s=0.5,
    fast_queue_poll_s=0.2,
    report_wait_s=1.5,
    confirm_poll_s=0.5,
    resubmit_delay_s=0.5,
    pilot_delay_s=3.0,
    queries_per_minute=1000,
    updates_per_second=50,
)


def has_slurm(*more: str) -> bool:
    """Return whether this machine can start a private Slurm cluster, including the additional daemons in `more`."""
    return os.geteuid() == 0 and all(Path("/usr/sbin", name).exists() for name in ("slurmctld", *more))


@cache
def get_shared_slurm() -> SlurmServer:
    """Start a Slurm cluster that stops when this process exits. Tests get it from the `slurm` fixture."""
    directory = Path(tempfile.mkdtemp(prefix="warrener-slurm-"))
    directory.chmod(0o755)
    server = SlurmServer(directory, cpus=64, extra_config={"MessageTimeout": 2})
    atexit.register(server.stop)
    server.start()
    return server


def make_batch_target(
    directory: Path,
    env: Mapping[str, str],
    timeouts: BatchSystemTimings = FAST_TIMEOUTS,
    *,
    options: Sequence[str] = (),
    runner: BatchCommandRunner | None = None,
    failover_dir: FailoverLeaseDirectory | None = None,
    pilots: PilotConfig | None = None,
) -> BatchTarget:
    """Create a batch target, as a worker does each time it starts."""
    return (partial(PilotTarget, config=pilots) if pilots else BatchTarget)(
        directory / "attempts",
        SlurmBatchSystem(options),
        runner or LocalBatchCommandRunner(SlurmBatchSystem, env),
        timeouts,
        stop_poll_interval_s=0.1,
        lease_dir=failover_dir,
    )
