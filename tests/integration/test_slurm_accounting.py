"""How attempts ended that Slurm itself has forgotten: its accounts tell it, if they are kept and answer."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest

from tests.support.attempts import ENV, REF, end_of, shell, start
from tests.support.servers.slurm import SlurmServer
from tests.support.slurm import QUICK, batch_target, has_slurm
from warrener.targets.base import Job, Lost, Target
from warrener.targets.batch.base import Question
from warrener.targets.batch.command_runner import Here

KILLS_ITS_RUNNER = "kill -KILL $PPID"
_LATE = QUICK._replace(settle=8.0)  # accounts come some seconds late


class Forgetful(Here):
    """A way to a controller that has forgotten all jobs that do not run, as it does some minutes after their end."""

    async def ask(self, question: Question[Any]) -> Any:
        answer = await super().ask(question)
        is_look = question.argv[0] == "squeue" and isinstance(answer, list)
        return [row for row in answer if row.phase == "running"] if is_look else answer


@pytest.fixture(scope="module")
def slurm() -> Iterator[SlurmServer]:
    if not has_slurm("slurmdbd", "mariadbd"):
        pytest.skip("Slurm's accounting is not there; as root, run: scripts/setup cluster")
    with TemporaryDirectory(prefix="warrener-slurm-") as folder:
        Path(folder).chmod(0o755)
        server = SlurmServer(Path(folder), accounts=True)
        try:
            server.start()
            yield server
        finally:
            server.stop()


@pytest.fixture
def target(slurm: SlurmServer, tmp_path: Path) -> Target:
    return batch_target(tmp_path / "site", slurm.env, _LATE, reach=Forgetful(slurm.env))


@pytest.fixture
def job(tmp_path: Path) -> Callable[[str], Job]:
    return lambda script: Job(argv=shell(script), folder=tmp_path / "run", env=ENV)


async def test_they_tell_how_a_job_ended_that_slurm_has_forgotten(target, job) -> None:
    end = await end_of(target, await start(target, job(KILLS_ITS_RUNNER)))
    assert isinstance(end, Lost)
    assert "on node n1" in end.why


async def test_without_their_answer_jobs_go_on_and_only_the_reason_of_a_loss_is_missing(slurm, target, job) -> None:
    assert slurm.accounting is not None
    slurm.accounting.stop_daemon()
    try:
        assert (await end_of(target, await start(target, job("exit 3")))).exit_code == 3
        end = await end_of(target, await start(target, job(KILLS_ITS_RUNNER), ref=REF._replace(attempt=2)))
        assert isinstance(end, Lost)
        assert "knows nothing of its end" in end.why
    finally:
        slurm.accounting.start()
