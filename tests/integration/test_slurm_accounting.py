"""When the Slurm controller has purged a job, its result comes from Slurm accounting, if that is available."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest

from tests.support.servers.slurm import SlurmServer
from tests.support.slurm import FAST_TIMEOUTS, has_slurm, make_batch_target
from warrener.targets.base import Job, JobLost, Target
from warrener_plugins.hpc.batch.base import BatchSystemCommand
from warrener_plugins.hpc.batch.command_runner import LocalBatchCommandRunner
from warrener_plugins.testing.targets import ENV, REF, shell, start_job, wait_for_end

KILLS_ITS_RUNNER = "kill -KILL $PPID"
_LATE = FAST_TIMEOUTS._replace(report_wait_s=8.0)  # Accounting records lag by a few seconds.


class PurgedJobsRunner(LocalBatchCommandRunner):
    """Imitates a controller that has purged all jobs that are not running, as it does minutes after they finish."""

    async def run(self, command: BatchSystemCommand[Any]) -> Any:
        answer = await super().run(command)
        is_poll = command.argv[0] == "squeue" and isinstance(answer, list)
        return [row for row in answer if row.phase == "running"] if is_poll else answer


@pytest.fixture(scope="module")
def slurm() -> Iterator[SlurmServer]:
    if not has_slurm("slurmdbd", "mariadbd"):
        pytest.skip("Slurm's accounting is not there; as root, run: scripts/setup cluster")
    with TemporaryDirectory(prefix="warrener-slurm-") as directory:
        Path(directory).chmod(0o755)
        server = SlurmServer(Path(directory), accounts=True)
        try:
            server.start()
            yield server
        finally:
            server.stop()


@pytest.fixture
def target(slurm: SlurmServer, tmp_path: Path) -> Target:
    return make_batch_target(tmp_path / "site", slurm.env, _LATE, runner=PurgedJobsRunner(slurm.env))


@pytest.fixture
def job(tmp_path: Path) -> Callable[[str], Job]:
    return lambda script: Job(argv=shell(script), directory=tmp_path / "run", env=ENV)


async def test_accounting_explains_end_of_purged_job(target, job) -> None:
    end = await wait_for_end(target, await start_job(target, job(KILLS_ITS_RUNNER)))
    assert isinstance(end, JobLost)
    assert "on node n1" in end.reason


async def test_accounting_outage_only_omits_reason_for_lost_job(slurm, target, job) -> None:
    assert slurm.accounting is not None
    slurm.accounting.stop_daemon()
    try:
        assert (await wait_for_end(target, await start_job(target, job("exit 3")))).exit_code == 3
        end = await wait_for_end(target, await start_job(target, job(KILLS_ITS_RUNNER), ref=REF._replace(attempt=2)))
        assert isinstance(end, JobLost)
        assert "no record of how it ended" in end.reason
    finally:
        slurm.accounting.start()
