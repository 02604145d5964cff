"""The conformance suite for the adapters of batch systems. See docs/reference/plugins.md.

It submits small jobs to a real system, whose nodes must see pytest's temporary directory and this Python.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, TypeVar

import pytest
import pytest_asyncio

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.model.ids import AttemptRef
from warrener.model.pilots import PilotConfig
from warrener.targets.base import Job, JobActive, JobFinished, JobHandle, JobLost, JobResources, JobStatusUnknown
from warrener.targets.host_checks import HostCommandResult
from warrener_plugins.hpc.batch.base import BatchJobStatus, BatchSystemCommand
from warrener_plugins.hpc.batch.command_runner import LocalBatchCommandRunner
from warrener_plugins.hpc.batch.pilot_script import PilotSize
from warrener_plugins.hpc.batch.pilot_target import PilotTarget
from warrener_plugins.hpc.batch.submitter import BatchSystemTimings
from warrener_plugins.hpc.batch.system import MIB, BatchSystem
from warrener_plugins.hpc.batch.target import BatchTarget

from .targets import (
    ENV,
    REF,
    cancel_all,
    read_output,
    shell,
    start_job,
    wait_for_end,
    wait_for_output,
)

T = TypeVar("T")
QUICK_TIMINGS: Final = BatchSystemTimings(
    batch_window_s=0.5,
    file_poll_s=0.1,
    queue_poll_s=1.0,
    fast_queue_poll_s=0.5,
    report_wait_s=5.0,
    confirm_poll_s=1.0,
    resubmit_delay_s=1.0,
    pilot_delay_s=3.0,
    queries_per_minute=1000,
    updates_per_second=50,
)
"""These suit a private test cluster. On a shared one, set `BatchTestbed.timings` to `BatchSystemTimings()`."""


@dataclass(frozen=True)
class BatchTestbed:
    """An adapter, and what the suite needs to know about its system.

    Attributes:
        system: The adapter's class.
        hold_options: Batch options that submit a job on hold.
        invalid_options: Batch options with which every job is rejected.
        options: The batch options of all jobs, such as a queue.
        env: The variables that the system's commands need.
        templates: The site's `target_config`.
        timings: How often the system is asked.
    """

    system: type[BatchSystem]
    hold_options: Sequence[str]
    invalid_options: Sequence[str]
    options: Sequence[str] = ()
    env: Mapping[str, str] = field(default_factory=dict)
    templates: Mapping[str, str] = field(default_factory=dict)
    timings: BatchSystemTimings = QUICK_TIMINGS


class BatchSite(LocalBatchCommandRunner):
    """Creates the targets of one test, and runs their commands.

    Attributes:
        before_submit: Is called before each submission.
        lost_replies: How many of the next submissions appear to time out, although they arrive.
    """

    def __init__(self, testbed: BatchTestbed, directory: Path) -> None:
        super().__init__(testbed.system, {**testbed.env, "SUITE_VARIABLE": "two\nlines, 'quoted'"})
        self.testbed = testbed
        self.directory = directory
        self.system = self.make_system()
        self.before_submit: Callable[[], object] = lambda: None
        self.lost_replies = 0

    def make_system(self, *options: str) -> BatchSystem:
        return self.testbed.system([*self.testbed.options, *options], templates=self.testbed.templates)

    def make_target(self, *options: str) -> BatchTarget:
        return BatchTarget(self.directory / "attempts", self.make_system(*options), self, self.testbed.timings, 0.1)

    def make_job(self, script: str, **fields: Any) -> Job:
        return Job(shell(script), self.directory / "run", env=ENV, name="1st suite", **fields)

    async def run(self, command: BatchSystemCommand[T]) -> T:
        if not any(str(self.directory) in text for text in (command.stdin, *command.argv)):
            return await super().run(command)
        self.before_submit()
        result = await super().run(command)
        self.lost_replies -= 1
        return command.parse(HostCommandResult(None)) if self.lost_replies >= 0 else result

    async def run_argv(self, argv: Sequence[str]) -> HostCommandResult:
        return await self.run(BatchSystemCommand(argv, lambda result: result))

    async def list_unfinished(self) -> list[BatchJobStatus]:
        """Return this test's jobs that the system itself lists as unfinished."""
        rows = await self.run(self.system.build_status_command())
        assert not isinstance(rows, JobStatusUnknown)
        own = (self.directory / "batches/job-ids").read_text().split()
        return [row for row in rows if row.member.batch in own and row.phase != "ended"]

    async def wait_until_empty(self) -> None:
        while await self.list_unfinished():
            await asyncio.sleep(self.testbed.timings.fast_queue_poll_s)


def _get_ref(number: int) -> AttemptRef:
    return AttemptRef(REF.run, number, 1)


async def _wait_for_reason(target: BatchTarget, started: JobHandle, text: str) -> JobActive:
    while True:
        state = (await target.poll([started], 0.5))[started.ref]
        assert isinstance(state, JobActive)
        if text in state.reason:
            return state


async def _wait_for_result(target: BatchTarget, started: JobHandle) -> JobFinished:
    end = await wait_for_end(target, started)
    assert isinstance(end, JobFinished), end
    return end


class BatchSystemTestSuite:
    """The tests that every `BatchSystem` must pass. A subclass provides a `BatchTestbed` as the fixture `testbed`."""

    pytestmark = pytest.mark.asyncio

    @pytest_asyncio.fixture
    async def site(self, testbed: BatchTestbed, tmp_path: Path) -> AsyncIterator[BatchSite]:
        site = BatchSite(testbed, tmp_path / "a site's 100%")
        yield site
        await cancel_all(site.make_target())

    async def test_array_runs_each_job_once_whatever_its_exit_code(self, site: BatchSite) -> None:
        target = site.make_target()
        codes = [0, 3, 99, 100]
        jobs = [site.make_job(f'echo {code} >> runs; printf %s "$SUITE_VARIABLE"; exit {code}') for code in codes]
        started = await asyncio.gather(*(start_job(target, job, _get_ref(n)) for n, job in enumerate(jobs)))
        ends = [await _wait_for_result(target, handle) for handle in started]
        assert [end.exit_code for end in ends] == codes
        assert (await read_output(target, started[0]))["both"] == "two\nlines, 'quoted'"
        await site.wait_until_empty()
        assert sorted(map(int, (site.directory / "run/runs").read_text().split())) == codes
        (batch_id,) = (site.directory / "batches/job-ids").read_text().split()[1::2]
        assert {end.job_id for end in ends} == {site.system.format_job_id(batch_id, index) for index in range(4)}
        assert all(end.node for end in ends)

    async def test_job_with_resources_and_a_timeout_is_stopped_in_time(self, site: BatchSite) -> None:
        target = site.make_target()
        job = site.make_job("sleep 300", resources=JobResources(2, 200 * MIB), timeout_s=1)
        assert await site.run(site.system.build_test_command(site.system.build_resource_options(job))) == ""
        assert (await _wait_for_result(target, await start_job(target, job))).stop_reason == "timeout"

    async def test_invalid_options_are_found_by_the_test_and_reject_the_job(self, site: BatchSite) -> None:
        options = site.testbed.invalid_options
        assert await site.run(site.make_system(*options).build_test_command(()))
        with pytest.raises(TaskFailedError, match=site.system.title) as failed:
            await start_job(site.make_target(*options), site.make_job("true"))
        assert failed.value.cause is FailureCause.REJECTED

    async def test_checks_pass(self, site: BatchSite) -> None:
        assert (await site.run_argv(site.system.build_version_argv())).code == 0
        assert await site.system.check_settings(site) == []

    async def test_held_job_says_how_to_release_it_and_then_runs(self, site: BatchSite) -> None:
        target = site.make_target(*site.testbed.hold_options)
        started = await start_job(target, site.make_job("true"))
        state = await _wait_for_reason(target, started, "release it with")
        assert (await site.run_argv(state.reason.split("`")[-2].split())).code == 0
        assert (await _wait_for_result(target, started)).exit_code == 0

    async def test_cancelling_some_pending_jobs_leaves_the_others(self, site: BatchSite) -> None:
        target = site.make_target(*site.testbed.hold_options)
        started = await asyncio.gather(*(start_job(target, site.make_job("true"), _get_ref(n)) for n in range(4)))
        kept = await _wait_for_reason(target, started[1], "release it with")
        for handle in (started[0], *started[2:]):
            await target.kill(handle, "cancelled")
            end = await wait_for_end(target, handle)
            assert isinstance(end, JobLost)
            assert end.never_started
        assert [row.id for row in await site.list_unfinished()] == [kept.job_id]

    async def test_job_that_a_person_cancels_fails_and_leaves_no_process(self, site: BatchSite) -> None:
        target = site.make_target()
        started = await start_job(target, site.make_job("flock lock sh -c 'echo started; sleep 300'"))
        await wait_for_output(target, started, "started")
        (row,) = await site.list_unfinished()
        assert await site.run(site.system.build_cancel_command({row.batch_id: None}))
        assert "was cancelled in the batch system" in str((await _wait_for_result(target, started)).error)
        assert (await site.run_argv(["flock", "--nonblock", f"{site.directory}/run/lock", "true"])).code == 0

    async def test_cancelling_an_unknown_job_counts_as_received(self, site: BatchSite) -> None:
        assert await site.run(site.system.build_cancel_command({"9999999": [0, 1]}))

    async def test_job_that_cannot_start_is_lost_and_leaves_the_system(self, site: BatchSite) -> None:
        target = site.make_target(*site.testbed.hold_options)
        started = await start_job(target, site.make_job("true"))
        await _wait_for_reason(target, started, "release it with")
        (row,) = await site.list_unfinished()
        batch = site.directory / "batches" / row.member.batch
        batch.rename(site.directory / "hidden")  # A node without the shared file system sees this.
        await site.run_argv(site.system.build_release_argv(row))
        end = await wait_for_end(target, started)
        assert isinstance(end, JobLost)
        assert row.id in end.reason
        await target.clean_up(started)
        await site.wait_until_empty()

    @pytest.mark.parametrize("is_held", [True, False])
    async def test_submission_without_a_reply_is_not_repeated(self, site: BatchSite, *, is_held: bool) -> None:
        target = site.make_target(*site.testbed.hold_options if is_held else ())
        submissions: list[None] = []
        site.before_submit = lambda: submissions.append(None)
        site.lost_replies = 1
        started = await start_job(target, site.make_job("true"))
        if is_held:
            await _wait_for_reason(target, started, "release it with")
        else:
            assert (await _wait_for_result(target, started)).exit_code == 0
        assert len(submissions) == 1

    async def test_another_worker_adopts_a_running_job(self, site: BatchSite) -> None:
        job = site.make_job("echo started; until [ -e go ]; do sleep 0.1; done")
        first = site.make_target()
        await wait_for_output(first, await start_job(first, job), "started")
        second = site.make_target()
        started = await start_job(second, job)
        assert len(await site.list_unfinished()) == 1
        (site.directory / "run/go").touch()
        assert (await _wait_for_result(second, started)).exit_code == 0

    async def test_pilot_runs_several_jobs_with_their_share_of_its_cores(self, site: BatchSite) -> None:
        size = await site.run(site.system.build_pilot_size_command(PilotConfig(1)))
        assert isinstance(size, PilotSize)
        assert size.cpus >= 2
        config = PilotConfig(1, cpus=2, memory_bytes=400 * MIB, idle_s=5)
        target = PilotTarget(site.directory / "attempts", site.system, site, site.testbed.timings, 0.1, config=config)
        job = site.make_job("echo 1 " + " ".join(f"${name}" for name in site.system.cpu_variables))
        started = await asyncio.gather(*(start_job(target, job, _get_ref(n)) for n in range(6)))
        ends = [await _wait_for_result(target, handle) for handle in started]
        assert {(end.exit_code, end.pilot and end.pilot.cpus) for end in ends} == {(0, 2)}
        assert len({end.job_id for end in ends}) == 1
        assert {*(await read_output(target, started[0]))["both"].split()} == {"1"}
        await target.close()
