"""Short jobs that share one slot and one runner: their results, and what becomes of those that do not start."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from tests.support.job_executor_harness import JobExecutorHarness
from tests.support.waiting import wait_until
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.runner import list_journal
from warrener.targets import job_lists
from warrener.targets.base import JobNotStartedError
from warrener.targets.job_lists import JobList
from warrener.worker.executor import AssignedAttempt

HOLD_RUNNER = "kill -STOP $PPID; echo $PPID > {directory}/pid; mv {directory}/pid {directory}/runner"
"""Stops the runner while this job is its current one, so that a test finds the list at a known point."""


class Jobs:
    """The jobs of one list. Each adds its number to a ledger first."""

    def __init__(self, worker: JobExecutorHarness, scripts: Sequence[str], **fields: Any) -> None:
        self.worker = worker
        self.list = JobList(len(scripts))
        self.logs: dict[int, str] = defaultdict(str)
        self.assignments = [self._assign(n, script, fields) for n, script in enumerate(scripts)]
        self.tasks: list[asyncio.Task[Any]] = []

    def _assign(self, n: int, script: str, fields: dict[str, Any]) -> AssignedAttempt:
        def log(stream: str, text: str, missing: int = 0) -> None:
            self.logs[n] += f"{stream}: {text}" if text else ""

        directory = self.worker.directory
        script = f"echo {n} >> {directory}/ledger; {script.format(directory=directory)}"
        assignment = self.worker.make_assignment(script, **fields)
        assignment.dispatch = assignment.dispatch.model_copy(update={"n": n})
        assignment.log = log
        assignment.job_list = self.list
        return assignment

    async def start(self) -> None:
        for count, assignment in enumerate(self.assignments, 1):  # This fixes their order.
            self.tasks.append(asyncio.create_task(self.worker.executor.execute(assignment)))
            await wait_until(lambda count=count: len(self.list._accounted) == count)

    async def finish(self) -> list[Any]:
        """Return each job's output, the cause of its failure, or `returned`."""
        if not self.tasks:
            await self.start()
        return [describe(one) for one in await asyncio.gather(*self.tasks, return_exceptions=True)]

    async def wait_for_held_runner(self) -> int:
        await wait_until((self.worker.directory / "runner").exists)
        return int((self.worker.directory / "runner").read_text())

    @property
    def ledger(self) -> list[int]:
        path = self.worker.directory / "ledger"
        return [*map(int, path.read_text().split())] if path.exists() else []


def describe(outcome: object) -> object:
    if isinstance(outcome, TaskFailedError):
        return outcome.cause
    return {JobNotStartedError: "returned", asyncio.CancelledError: "stopped"}.get(type(outcome), outcome)


@pytest.fixture
def worker(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> JobExecutorHarness:
    monkeypatch.setattr(job_lists, "_MAX_GATHERING_S", 600.0)
    return JobExecutorHarness(tmp_path)


@pytest.fixture
def patient(worker: JobExecutorHarness, tmp_path: Path) -> JobExecutorHarness:
    """A worker whose runners count every job as quick, so that a busy machine cannot end a list."""
    (tmp_path / "patient.py").write_text("from warrener.runner import job_list\njob_list.QUICK_S = 600\n")
    script = (
        f"import runpy, sys; sys.path[:0] = {[str(tmp_path), *filter(None, sys.path)]!r}; import patient; "
        "from warrener.runner import fork_server, job; job.MIN_SYNCED_DURATION_S = 600; "
        "fork_server.main(*sys.argv[1:])"
    )
    pool = worker.target._runner_pool

    def spawn(stdin: Any, *modules: str) -> None:
        command = [sys.executable, "-I", "-c", script, str(worker.site.attempts_dir), *modules]
        pool._spawn(command, {}, stdin, is_quiet=False)

    pool._spawn_script = spawn
    return worker


OK = {"exit_code": 0}


async def test_each_job_has_its_own_result_log_and_files(patient):
    scripts = [
        'echo 1 > "$WARRENER_OUTPUT"; echo one > out',
        "echo two; echo 2 > out",
        "echo three >&2; exit 3",
        "ls > out",
    ]
    jobs = Jobs(patient, scripts, outputs=["out"])
    assert await jobs.finish() == [1, OK, FailureCause.EXIT, OK]
    assert jobs.ledger == [0, 1, 2, 3]
    assert jobs.logs == {1: "stdout: two\n", 2: "stderr: three\n"}
    assert len({jobs.assignments[n].files.output_digest for n in (0, 1, 3)}) == 3
    for assignment in jobs.assignments:
        await patient.executor.clean_up(assignment.ref)
    assert [path.name[:5] for path in patient.site.attempts_dir.iterdir()] == [".new-"]
    assert [*patient.site.work_dir.iterdir()] == []


@pytest.mark.parametrize("script", [
    'echo 0.5 > "$WARRENER_PROGRESS"', 'mkdir "$WARRENER_OUTPUT.d"', 'echo revoked > "${{WARRENER_OUTPUT%/*}}/../stop"',
    'chmod 500 "${{WARRENER_OUTPUT%/*}}"', "head -c 100000 /dev/zero | tr '\\0' x", "sleep 300 &",
])  # fmt: skip
async def test_what_a_job_leaves_does_not_reach_the_next(patient, script):
    jobs = Jobs(patient, [script, 'ls -A "${{WARRENER_OUTPUT%/*}}"; echo 7 > "$WARRENER_OUTPUT"'])
    assert (await jobs.finish())[1] == 7
    assert jobs.logs[1] == ""


@pytest.mark.parametrize(("gets_slot", "outcome", "ledger"), [(True, OK, [0, 1]), (False, "returned", [])])
async def test_list_without_a_slot_is_staged_but_starts_no_job(patient, gets_slot, outcome, ledger):
    jobs = Jobs(patient, ["true", "true"])
    jobs.list.may_start.clear()
    await jobs.start()
    await wait_until(lambda: len([*patient.site.work_dir.glob("*/record")]) == 2)
    assert jobs.ledger == []
    (jobs.list.may_start.set if gets_slot else jobs.list.close)()
    assert (await jobs.finish(), jobs.ledger) == ([outcome] * 2, ledger)


async def test_job_that_changes_its_runner_ends_the_list(patient):
    assert await Jobs(patient, ["renice -n 5 -p $PPID", "true"]).finish() == [OK, "returned"]


async def test_long_job_has_a_live_log_returns_the_rest_and_can_be_cancelled(worker):
    jobs = Jobs(worker, ["echo early; sleep 300", "true", "true"])
    await jobs.start()
    await asyncio.wait(jobs.tasks[1:])
    await wait_until(lambda: jobs.logs[0] == "stdout: early\n")
    assert [path.name for path in worker.site.work_dir.iterdir()] == [jobs.assignments[0].ref.file_name]
    jobs.assignments[0].stop_reason = "cancelled"
    jobs.tasks[0].cancel()
    assert await jobs.finish() == ["stopped", "returned", "returned"]
    assert jobs.ledger == [0]
    assert worker.list_processes(jobs.assignments[0].ref) == []


async def test_no_job_starts_after_a_cancellation(patient):
    jobs = Jobs(patient, ["true", HOLD_RUNNER, "true", "true"])
    await jobs.start()
    runner = await jobs.wait_for_held_runner()
    jobs.assignments[3].stop_reason = "cancelled"
    jobs.tasks[3].cancel()
    await wait_until(lambda: jobs.list.is_closed)
    os.kill(runner, signal.SIGCONT)
    assert await jobs.finish() == [OK, OK, "returned", "stopped"]
    assert jobs.ledger == [0, 1]


async def test_no_job_starts_after_its_lease_has_expired(worker):
    jobs = Jobs(worker, ["true", "true"], lease_s=-1)
    assert await jobs.finish() == [FailureCause.LOST, "returned"]
    assert jobs.ledger == []


async def test_job_with_a_large_input_is_returned_before_it_is_staged(patient, tmp_path):
    (project := tmp_path / "project").mkdir()
    (project / "large").write_bytes(bytes(17 * 1024 * 1024))
    jobs = Jobs(patient, ["true", "cat large", "true"], directory=str(project))
    assert await jobs.finish() == [OK, "returned", OK]
    assert jobs.ledger == [0, 2]


async def test_killed_runner_loses_only_its_current_job(patient):
    jobs = Jobs(patient, ['echo text; echo 7 > "$WARRENER_OUTPUT"', f"{HOLD_RUNNER}; sleep 300", "true"])
    await jobs.start()
    os.kill(await jobs.wait_for_held_runner(), signal.SIGKILL)
    assert await jobs.finish() == [7, FailureCause.LOST, "returned"]
    assert (jobs.ledger, jobs.logs[0]) == ([0, 1], "stdout: text\n")
    assert patient.list_processes(jobs.assignments[1].ref) == []


async def test_without_a_journal_all_jobs_count_as_started(patient):
    jobs = Jobs(patient, [HOLD_RUNNER, "true"])
    await jobs.start()
    runner = await jobs.wait_for_held_runner()
    next(patient.site.attempts_dir.glob(f"{list_journal.PREFIX}*")).unlink()
    os.kill(runner, signal.SIGKILL)
    assert await jobs.finish() == [FailureCause.LOST, FailureCause.LOST]


async def crash_at_second_job(worker: JobExecutorHarness, script: str) -> tuple[Jobs, int]:
    """Leave a list of three jobs as a killed worker would. Return it, and its runner, which is stopped."""
    jobs = Jobs(worker, ['echo text; echo 7 > "$WARRENER_OUTPUT"', f"{HOLD_RUNNER}; {script}", "true"])
    await jobs.start()
    runner = await jobs.wait_for_held_runner()
    worker.executor._remove_attempt = lambda _: asyncio.sleep(0)
    jobs.list._running.cancel()
    for task in jobs.tasks:
        task.cancel()
    await asyncio.wait([jobs.list._running, *jobs.tasks])
    return jobs, runner


async def test_next_worker_finds_the_ended_the_running_and_the_unstarted_job(patient):
    jobs, runner = await crash_at_second_job(patient, 'echo 8 > "$WARRENER_OUTPUT"')
    os.kill(runner, signal.SIGCONT)
    assert await patient.restart("another").executor.recover() == []
    successor = patient.restart()
    found = {one.ref.n: one for one in await successor.executor.recover()}
    assert {n: one.is_unstarted for n, one in found.items()} == {0: False, 1: False, 2: True}
    found[0].log = successor.log
    assert [await successor.executor.execute(found[n]) for n in (0, 1)] == [7, 8]
    assert (jobs.ledger, successor.output["stdout"]) == ([0, 1], "text\n")
    assert not patient.site.get_attempt_work_dir(found[2].ref).exists()


async def test_journal_of_an_earlier_boot_proves_nothing(patient):
    jobs, runner = await crash_at_second_job(patient, "true")
    os.kill(runner, signal.SIGKILL)
    journal = next(patient.site.attempts_dir.glob(f"{list_journal.PREFIX}*"))
    boot_id = Path("/proc/sys/kernel/random/boot_id").read_bytes().strip()
    journal.write_bytes(journal.read_bytes().replace(boot_id, b"0" * len(boot_id)))
    assert await patient.restart().executor.recover() == []
    assert jobs.ledger == [0, 1]
