"""Tests for what the worker concludes from Slurm's job list, with a scripted Slurm and virtual time."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest

from tests.support.worker_harness import virtual_time
from warrener.model.ids import AttemptRef, RunId
from warrener.targets.base import Job, JobActive, JobHandle, JobStatus
from warrener.targets.host_checks import HostCommandResult
from warrener_plugins.hpc.batch.base import BatchSystemCommand
from warrener_plugins.hpc.batch.slurm import SlurmBatchSystem
from warrener_plugins.hpc.batch.status_files import prepare_end_event_path
from warrener_plugins.hpc.batch.submitter import DEFAULT_BATCH_TIMEOUTS
from warrener_plugins.hpc.batch.target import BatchTarget

REF = AttemptRef(RunId("0" * 16), 0, 1)
OTHER = REF._replace(n=1)
QUERY_S = 4


class SlowSlurm:
    """Lists the latest job. It answers a query after `QUERY_S`, with the state from when the query began."""

    def __init__(self, directory: Path) -> None:
        self.target = BatchTarget(directory / "attempts", SlurmBatchSystem(), self, DEFAULT_BATCH_TIMEOUTS)
        self.state = "PENDING"
        self.reason = "None"
        self.commands: list[str] = []
        self.is_answering = False
        self._batch = ""

    async def run(self, command: BatchSystemCommand[Any]) -> Any:
        self.commands.append(command.argv[0])
        if command.argv[0] == "sbatch":
            self._batch = next(word for word in command.argv if word.startswith("--chdir=")).rpartition("/")[2]
            return command.parse(HostCommandResult(0, "7"))
        row = command.argv[-1][-10:].join(["7_0", self.state, self.reason, "", self._batch, "", "\n"])
        answer = HostCommandResult(0, f"JOBID|STATE|\n{row}") if self.state else HostCommandResult(1, "", "timed out")
        self.is_answering = True
        await asyncio.sleep(QUERY_S)
        self.is_answering = False
        return command.parse(answer)

    async def start(self, directory: Path, ref: AttemptRef = REF) -> JobHandle:
        return await self.target.start(ref, Job(["true"], directory), metadata="")

    async def follow(self, job: JobHandle, seconds: float, step_s: float = 1) -> JobStatus:
        """Poll a job until it ends, for at most some seconds, and return its last status."""
        until_s = asyncio.get_running_loop().time() + seconds
        while isinstance(status := (await self.target.poll([job], 0))[job.ref], JobActive):
            if asyncio.get_running_loop().time() >= until_s:
                break
            await asyncio.sleep(step_s)
        return status

    def run_job(self, exit_code: int) -> None:
        """Write the files of a job that has started and ended."""
        directory = self.target.get_attempt_dir(REF)
        (directory / "owner").write_text(f"{self._batch} 0 7_0 n1")
        (directory / "unstarted").unlink()
        report = {"exit_code": exit_code, "duration_s": 0.1, "stop_reason": None, "error": None}
        (directory / "exit.json").write_text(json.dumps(report))
        prepare_end_event_path(directory).touch()


@pytest.mark.parametrize("reason", ["PartitionTimeLimit", "BadConstraints", "QOSMaxCpuPerJobLimit", "InvalidQOS"])
@virtual_time
async def test_pending_job_is_never_given_up(tmp_path: Path, reason: str) -> None:
    slurm = SlowSlurm(tmp_path)
    slurm.reason = reason
    status = await slurm.follow(await slurm.start(tmp_path), 3600, step_s=120)
    assert status.phase == "queued"
    assert status.reason.startswith(f"queued in Slurm ({reason}): ")
    assert "Waiting is unlikely to help" in status.reason
    assert set(slurm.commands) == {"sbatch", "squeue"}


@pytest.mark.parametrize(
    ("exit_code", "later_state", "expected"),
    [(1, "FAILED", "exit_code=1,"), (1, "", "exit_code=1,"), (143, "", "exit_code=143,"), (143, "PENDING", "requeued")],
)
@virtual_time
async def test_only_a_query_after_the_end_may_show_a_requeue(
    tmp_path: Path, exit_code: int, later_state: str, expected: str
) -> None:
    slurm = SlowSlurm(tmp_path)
    await slurm.follow(await slurm.start(tmp_path, OTHER), 10)
    job = await slurm.start(tmp_path)
    while not slurm.is_answering:  # Until then, the list is older than the job.
        await slurm.follow(job, 1)
    slurm.run_job(exit_code)
    slurm.state = later_state

    assert expected in repr(await slurm.follow(job, 600))
