"""The conformance suite for targets, and the helpers that it is written with. See docs/reference/plugins.md.

The suite needs pytest and pytest-asyncio. Its jobs need bash, the GNU core utilities, `flock` and `setsid`.
"""

from __future__ import annotations

import asyncio
import os
import re
import signal
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from hashlib import sha256
from multiprocessing import get_context
from pathlib import Path
from typing import Any, Final, Literal, NamedTuple

import pytest
import pytest_asyncio

from warrener.core.errors import FailureCause, FencedError, TaskFailedError
from warrener.core.system.host import get_uptime_s
from warrener.files.base import JobHost
from warrener.files.digests import DigestCache
from warrener.files.directory_store import DirectoryStore
from warrener.files.manifest import Entry
from warrener.files.workspace import WorkspacePlan, get_job_dir
from warrener.model.ids import AttemptRef, RunId
from warrener.targets.base import (
    AfterCommand,
    BeforeCommand,
    CheckpointConfig,
    FailoverStore,
    Job,
    JobActive,
    JobFinished,
    JobHandle,
    JobLost,
    JobPostponed,
    JobStatus,
    JobStatusUnknown,
    LeaseEnforcingTarget,
    Target,
)

REF: Final = AttemptRef(RunId("0123456789abcdef"), 2, 1)
"""The attempt that a test job belongs to by default."""
ENV: Final = {"PATH": "/usr/bin:/bin", "LANG": "C.UTF-8"}
"""The environment variables of test jobs."""

_NEXT_REF: Final = AttemptRef(REF.run, REF.n, REF.attempt + 1)
_WAIT_TIMEOUT_S: Final = 30.0
_POLL_INTERVAL_S: Final = 0.02
_EXPIRY_S: Final = 2.0
_ECHO_MAIN_RESULT: Final = "echo after $WARRENER_MAIN_STATE $WARRENER_MAIN_EXIT"
_LOOP_FOREVER: Final = "while :; do sleep 0.02; done"
_START_DAEMON: Final = """
setsid flock lock sleep 300 &
while flock --nonblock lock true; do sleep 0.02; done
echo started
wait
"""
_RECORD_RUN: Final = "od -An -N8 -tx8 /dev/urandom | tee -a runs"
_PROJECT: Final = "suite"
_DATA: Final = b"carrots\n" * 50_000
_INPUT: Final = Entry("in/data", "file", 0o751, 1_600_000_000 * 10**9, len(_DATA), sha256(_DATA).hexdigest(), task=1)

JobFactory = Callable[..., Job]
"""Builds a job from its command (the positional arguments) and from other fields of `Job` (the keyword arguments)."""


@dataclass(frozen=True)
class TargetTestbed:
    """The functions with which the test suite creates the target under test and simulates its outages.

    Attributes:
        make_target: Creates the target, as each new worker process does. All the targets of one test must see the same
            jobs, and no others. The function is also sent to a subprocess, so it must be picklable.
        make_unresponsive: Returns a context manager during which the target does not respond. Without it, the tests
            of outages are skipped.
    """

    make_target: Callable[[], Target]
    make_unresponsive: Callable[[], AbstractContextManager[None]] | None = None


def shell(script: str) -> tuple[str, str, str]:
    """Return the command that runs a shell script."""
    return ("/bin/sh", "-c", script)


def get_deadline_s(seconds: float) -> float:
    """Return the time that is this many seconds from now, on the clock that job leases use (`CLOCK_BOOTTIME`)."""
    return get_uptime_s() + seconds


def is_running(state: JobStatus) -> bool:
    """Return whether a job has left the target's queue and has not finished."""
    return isinstance(state, JobActive) and state.phase == "running"


async def start_job(
    target: Target, job: Job, ref: AttemptRef = REF, lease_s: float = 60.0, metadata: str = "note"
) -> JobHandle:
    """Start a job, and retry for as long as the target postpones it."""
    while True:
        result = await target.start(ref, replace(job, lease_until_s=get_deadline_s(lease_s)), metadata=metadata)
        if not isinstance(result, JobPostponed):
            return result
        await asyncio.sleep(result.retry_after_s)


async def wait_for_end(target: Target, started: JobHandle) -> JobFinished | JobLost:
    """Poll a job until it has finished or is lost."""
    while isinstance(state := (await target.poll([started], 60))[started.ref], JobActive | JobStatusUnknown):
        pass
    return state


async def cancel_all(target: Target) -> None:
    """Kill and clean up all jobs that a test left on the target."""
    for job in await target.list_jobs():
        await target.kill(job, "cancelled")
        await wait_for_end(target, job)
        await target.clean_up(job)


async def read_output(target: Target, started: JobHandle) -> dict[str, str]:
    """Return a job's output as `stdout`, `stderr`, and `both` interleaved. `[N]` stands for N omitted bytes."""
    reader, texts = target.open_output(started), {"stdout": "", "stderr": "", "both": ""}
    while chunks := await asyncio.to_thread(reader.read, 100_000):
        for stream, data, missing in chunks:
            text = (f"[{missing}]" if missing else "") + data.decode("latin-1")
            texts[stream] += text
            texts["both"] += text
    return texts


async def output_contains(target: Target, started: JobHandle, text: str) -> bool:
    """Return whether a job's standard output contains a text."""
    return text in (await read_output(target, started))["stdout"]


async def wait_for_output(target: Target, started: JobHandle, text: str) -> None:
    """Wait until a job's standard output contains a text."""
    async with asyncio.timeout(_WAIT_TIMEOUT_S):
        while not await output_contains(target, started, text):
            await asyncio.sleep(_POLL_INTERVAL_S)


async def _wait_for_result(target: Target, started: JobHandle) -> JobFinished:
    state = await wait_for_end(target, started)
    assert isinstance(state, JobFinished)
    return state


def _start_and_die(make_target: Callable[[], Target], job: Job) -> None:
    """Start a job and then kill the current process, to simulate a worker crash."""
    asyncio.run(start_job(make_target(), job))
    os.kill(os.getpid(), signal.SIGKILL)


def _list_exit_codes(ended: JobFinished) -> list[tuple[str, int]]:
    return [(step.part, step.exit_code) for step in ended.parts]


async def _has_daemon_exited(target: Target, job: JobFactory) -> bool:
    """Return whether the background process that the test script `_START_DAEMON` started has exited.

    This runs a second job, which tries to take the lock that the process holds.
    """
    started = await start_job(target, job("flock", "--nonblock", "lock", "true"), ref=_NEXT_REF)
    return (await _wait_for_result(target, started)).exit_code == 0


async def _read_run_ids(target: Target, started: JobHandle) -> set[str]:
    """Wait for a job, and return the random IDs that it has printed. `_RECORD_RUN` prints one whenever it runs."""
    assert (await _wait_for_result(target, started)).exit_code == 0
    return {*(await read_output(target, started))["stdout"].split()}


async def _read_stored_run_ids(target: Target, job: JobFactory) -> set[str]:
    """Return the IDs that `_RECORD_RUN` has left in the job's directory."""
    return await _read_run_ids(target, await start_job(target, job("cat", "runs"), ref=_NEXT_REF))


class _JobExpiryScenario(NamedTuple):
    """A way in which a job runs out of time, and the stop reason that it must report."""

    stop_reason: str
    timeout_s: float | None
    lease_s: float


class _JobFixtures:
    """The fixtures that the suites share. A subclass may override them."""

    pytestmark = pytest.mark.asyncio

    @pytest.fixture
    def work_dir(self, tmp_path: Path) -> Path:
        """An empty directory on the target, in which the jobs of one test run."""
        return tmp_path

    @pytest.fixture
    def job(self, work_dir: Path) -> JobFactory:
        """Builds the test jobs. Override it to add fields that the target needs, such as `config`."""

        def build(*argv: str, **fields: Any) -> Job:
            return Job(argv=argv, directory=work_dir / "run", env=ENV | fields.pop("env", {}), **fields)

        return build


class TargetTestSuite(_JobFixtures):
    """The tests that every `Target` must pass. A subclass provides a `TargetTestbed` as the fixture `testbed`.

    The tests of `LeaseEnforcingTarget` are skipped if the target does not implement it.
    """

    @pytest.fixture
    def target(self, testbed: TargetTestbed) -> Target:
        return testbed.make_target()

    @pytest_asyncio.fixture(autouse=True)
    async def _cancel_remaining_jobs(self, testbed: TargetTestbed) -> AsyncIterator[None]:
        yield
        await cancel_all(testbed.make_target())

    @pytest.fixture(params=["timeout", "lease"])
    def expiry(self, request: pytest.FixtureRequest, target: Target) -> _JobExpiryScenario:
        if request.param == "timeout":
            return _JobExpiryScenario("timeout", timeout_s=_EXPIRY_S, lease_s=60.0)
        if not isinstance(target, LeaseEnforcingTarget):
            pytest.skip("this target does not enforce leases")
        return _JobExpiryScenario("lease", timeout_s=None, lease_s=_EXPIRY_S)

    # Commands, files, variables, results and progress

    async def test_command_is_not_interpreted_by_shell(self, target: Target, job: JobFactory) -> None:
        started = await start_job(target, job("echo", "$(id); `id` > x"))
        await _wait_for_result(target, started)
        assert (await read_output(target, started))["stdout"] == "$(id); `id` > x\n"

    async def test_job_runs_in_its_directory_with_its_inline_files(self, target: Target, job: JobFactory) -> None:
        work = job("./bin/run.sh", files={"bin/run.sh": "#!/bin/sh\npwd; cat data", "data": "hello"})
        started = await start_job(target, work)
        assert (await _wait_for_result(target, started)).exit_code == 0
        assert (await read_output(target, started))["stdout"] == f"{work.directory}\nhello"

    @pytest.mark.parametrize("name", ["../x", "/x", "a/../../x"])
    async def test_files_outside_job_directory_are_rejected(self, target: Target, job: JobFactory, name: str) -> None:
        with pytest.raises(TaskFailedError) as failed:
            await start_job(target, job("true", files={name: "x"}))
        assert failed.value.cause is FailureCause.REJECTED
        assert await target.list_jobs() == []

    async def test_argument_with_null_byte_fails_job(self, target: Target, job: JobFactory) -> None:
        with pytest.raises(TaskFailedError) as failed:
            await start_job(target, job("echo", "a\0b"))
        assert failed.value.cause is FailureCause.ERROR

    async def test_job_receives_env_variables_and_secrets(self, target: Target, job: JobFactory) -> None:
        script = 'echo "$PLAIN $PASSWORD" | tr c C'  # A target may redact the secret itself.
        started = await start_job(target, job(*shell(script), env={"PLAIN": "ü"}, secrets={"PASSWORD": "canary"}))
        await _wait_for_result(target, started)
        assert (await read_output(target, started))["stdout"].encode("latin-1").decode() == "ü Canary\n"

    async def test_result_is_read_up_to_size_limit(self, target: Target, job: JobFactory) -> None:
        started = await start_job(target, job(*shell('printf 1234567 > "$WARRENER_OUTPUT"')))
        await _wait_for_result(target, started)
        reader = target.open_output(started)
        assert [await asyncio.to_thread(reader.read_result, maximum) for maximum in (100, 3)] == [b"1234567", b"123"]

    async def test_result_is_none_if_job_wrote_none(self, target: Target, job: JobFactory) -> None:
        started = await start_job(target, job("true"))
        await _wait_for_result(target, started)
        assert await asyncio.to_thread(target.open_output(started).read_result, 100) is None

    async def test_unreadable_result_raises_os_error(self, target: Target, job: JobFactory) -> None:
        started = await start_job(target, job(*shell('mkdir "$WARRENER_OUTPUT"')))
        await _wait_for_result(target, started)
        with pytest.raises(OSError, match=r"."):
            await asyncio.to_thread(target.open_output(started).read_result, 100)

    async def test_progress_is_last_complete_line(self, target: Target, job: JobFactory) -> None:
        script = 'printf "1/3\\n2/3 second\\n3/3 unfinish" >> "$WARRENER_PROGRESS"'
        started = await start_job(target, job(*shell(script)))
        await _wait_for_result(target, started)
        assert await asyncio.to_thread(target.open_output(started).read_progress) == "2/3 second"

    async def test_overlong_progress_line_is_ignored(self, target: Target, job: JobFactory) -> None:
        script = 'head -c 100000 /dev/zero | tr "\\0" x > "$WARRENER_PROGRESS"; echo >> "$WARRENER_PROGRESS"'
        started = await start_job(target, job(*shell(script)))
        await _wait_for_result(target, started)
        assert not await asyncio.to_thread(target.open_output(started).read_progress)

    async def test_subdirectories_exist_when_job_starts(self, target: Target, job: JobFactory) -> None:
        started = await start_job(target, job("touch", "mapped/deep/a.bam", subdirectories=["mapped/deep"]))
        assert (await _wait_for_result(target, started)).exit_code == 0

    # Capturing and truncating the output

    async def test_stdout_and_stderr_are_interleaved_in_order(self, target: Target, job: JobFactory) -> None:
        started = await start_job(
            target, job(*shell("for i in 1 2 3; do echo o$i; sleep 0.1; echo e$i >&2; sleep 0.1; done"))
        )
        await _wait_for_result(target, started)
        assert await read_output(target, started) == {
            "stdout": "o1\no2\no3\n",
            "stderr": "e1\ne2\ne3\n",
            "both": "o1\ne1\no2\ne2\no3\ne3\n",
        }

    async def test_output_within_limit_is_stored_completely_including_binary_data(
        self, target: Target, job: JobFactory
    ) -> None:
        started = await start_job(target, job(*shell(r"printf 'a\377\376b%04996d' 0"), max_log_bytes=5000))
        await _wait_for_result(target, started)
        assert (await read_output(target, started))["stdout"] == "a\xff\xfeb" + "0" * 4996

    async def test_oversized_output_keeps_head_and_tail_and_counts_omitted_bytes(
        self, target: Target, job: JobFactory
    ) -> None:
        started = await start_job(target, job("seq", "-f", "%06g", "0", "99999", max_log_bytes=8000))
        await _wait_for_result(target, started)
        stored = (await read_output(target, started))["stdout"]
        match = re.fullmatch(r"(.*)\[(\d+)\](.*)", stored, re.DOTALL)
        assert match is not None
        first, missing, newest = match.groups()
        assert len(first) + int(missing) + len(newest) == 700_000
        assert 3000 < len(first) < 5000
        assert 3000 < len(newest) < 5000
        assert first.startswith("000000\n000001\n")
        assert newest.endswith("099998\n099999\n")

    async def test_omitted_bytes_are_counted_per_stream(self, target: Target, job: JobFactory) -> None:
        numbers = 'seq -f "%099g" 1000; seq -f "%049g" 1000 >&2'
        started = await start_job(target, job(*shell(f"{numbers}; {numbers}"), max_log_bytes=8000))
        await _wait_for_result(target, started)
        for stream, size in (("stdout", 200_000), ("stderr", 100_000)):
            stored = (await read_output(target, started))[stream]
            missing = sum(map(int, re.findall(r"\[(\d+)\]", stored)))
            assert len(re.sub(r"\[\d+\]", "", stored)) + missing == size

    async def test_skip_to_tail_returns_newest_output_and_counts_skipped_bytes(
        self, target: Target, job: JobFactory
    ) -> None:
        started = await start_job(target, job("seq", "-f", "%06g", "0", "9999", max_log_bytes=80_000))
        await _wait_for_result(target, started)
        reader = target.open_output(started)
        first = b"".join(chunk.data for chunk in await asyncio.to_thread(reader.read, 1000))
        assert len(first) == 1000
        await asyncio.to_thread(reader.skip_to_tail, 5000)
        chunks = await asyncio.to_thread(reader.read, 100_000)
        newest = b"".join(chunk.data for chunk in chunks)
        assert 1000 + sum(chunk.missing_bytes for chunk in chunks) + len(newest) == 70_000
        assert 5000 <= len(newest) < 20_000
        assert newest.endswith(b"009999\n")
        assert await asyncio.to_thread(reader.read, 1000) == []

    # Polling

    async def test_one_poll_returns_status_of_all_jobs(self, target: Target, job: JobFactory) -> None:
        scripts = ("exit 0", "echo started; sleep 60", "exit 7")
        quick, slow, failing = [
            await start_job(target, job(*shell(script)), ref=AttemptRef(REF.run, n, 1))
            for n, script in enumerate(scripts)
        ]
        results = [await _wait_for_result(target, handle) for handle in (quick, failing)]
        await wait_for_output(target, slow, "started")
        async with asyncio.timeout(30):
            states = await target.poll([quick, slow, failing], 60)
        assert is_running(states[slow.ref])
        assert [states[quick.ref], states[failing.ref]] == results
        assert [result.exit_code for result in results] == [0, 7]

    async def test_poll_of_running_job_returns_within_timeout(self, target: Target, job: JobFactory) -> None:
        started = await start_job(target, job("sleep", "60"))
        async with asyncio.timeout(10):
            for timeout_s in (0, 0.1):
                assert isinstance((await target.poll([started], timeout_s))[REF], JobActive)

    @pytest.mark.parametrize("timeout_s", [0, 60])
    @pytest.mark.parametrize("instance", ["the same", "another"])
    async def test_unresponsive_target_reports_status_unknown(
        self, testbed: TargetTestbed, target: Target, job: JobFactory, instance: str, timeout_s: float
    ) -> None:
        if testbed.make_unresponsive is None:
            pytest.skip("the testbed cannot simulate an outage")
        started = await start_job(target, job(*shell("echo started; sleep 60")))
        await wait_for_output(target, started, "started")
        target = target if instance == "the same" else testbed.make_target()
        with testbed.make_unresponsive():
            assert isinstance((await target.poll([started], timeout_s))[REF], JobStatusUnknown)
        async with asyncio.timeout(_WAIT_TIMEOUT_S):
            while not is_running((await target.poll([started], 0))[REF]):
                await asyncio.sleep(_POLL_INTERVAL_S)

    async def test_finished_job_reports_exit_code_and_duration(self, target: Target, job: JobFactory) -> None:
        ended = await _wait_for_result(target, await start_job(target, job(*shell("sleep 0.3; exit 3"))))
        assert (ended.exit_code, ended.stop_reason, ended.error) == (3, None, None)
        assert 0.3 <= ended.duration_s < 30

    async def test_repeated_polls_return_same_result(self, target: Target, job: JobFactory) -> None:
        started = await start_job(target, job("true"))
        assert await _wait_for_result(target, started) == await _wait_for_result(target, started)

    async def test_killed_command_reports_its_signal(self, target: Target, job: JobFactory) -> None:
        ended = await _wait_for_result(target, await start_job(target, job(*shell("kill -KILL $$"))))
        assert (ended.exit_code, ended.error) == (-signal.SIGKILL, None)

    async def test_command_that_cannot_start_reports_error(self, target: Target, job: JobFactory) -> None:
        ended = await _wait_for_result(target, await start_job(target, job("no-such-command-here")))
        assert "no-such-command-here" in (ended.error or "")

    # Stopping

    @pytest.mark.parametrize("reason", ["cancelled", "revoked"])
    async def test_kill_stops_whole_process_tree(
        self, target: Target, job: JobFactory, reason: Literal["cancelled", "revoked"]
    ) -> None:
        started = await start_job(target, job(*shell(_START_DAEMON)))
        await wait_for_output(target, started, "started")
        await target.kill(started, reason)
        ended = await _wait_for_result(target, started)
        assert (ended.stop_reason, ended.exit_code) == (reason, -signal.SIGTERM)
        assert await _has_daemon_exited(target, job)

    async def test_timeout_or_lease_expiry_stops_whole_process_tree(
        self, target: Target, job: JobFactory, expiry: _JobExpiryScenario
    ) -> None:
        started = await start_job(
            target, job(*shell(_START_DAEMON), timeout_s=expiry.timeout_s), lease_s=expiry.lease_s
        )
        assert (await _wait_for_result(target, started)).stop_reason == expiry.stop_reason
        assert await _has_daemon_exited(target, job)

    async def test_timeout_or_lease_expiry_stops_job_while_worker_is_frozen(
        self, target: Target, job: JobFactory, expiry: _JobExpiryScenario
    ) -> None:
        script = "trap 'exit 5' TERM; echo started; while :; do sleep 0.02; done"
        started = await start_job(target, job(*shell(script), timeout_s=expiry.timeout_s), lease_s=expiry.lease_s)
        started_s = get_deadline_s(0)
        await wait_for_output(target, started, "started")
        time.sleep(max(0.0, started_s + _EXPIRY_S + 2.0 - get_deadline_s(0)))
        ended = await _wait_for_result(target, started)
        assert (ended.stop_reason, ended.exit_code) == (expiry.stop_reason, 5 if expiry.timeout_s else -signal.SIGKILL)

    async def test_extended_lease_keeps_job_running(self, target: Target, job: JobFactory) -> None:
        if not isinstance(target, LeaseEnforcingTarget):
            pytest.skip("this target does not enforce leases")
        started = await start_job(target, job(*shell("while [ ! -e go ]; do sleep 0.02; done")), lease_s=_EXPIRY_S)
        await target.extend_lease(started, get_deadline_s(60))
        assert started.lease_until_s is not None
        await asyncio.sleep(started.lease_until_s + 0.2 - get_deadline_s(0))
        await _wait_for_result(target, await start_job(target, job("touch", "go"), ref=_NEXT_REF))
        assert (await _wait_for_result(target, started)).stop_reason is None
        await target.extend_lease(started, get_deadline_s(60))

    async def test_job_that_ignores_sigterm_is_killed_after_grace_period(self, target: Target, job: JobFactory) -> None:
        started = await start_job(
            target, job(*shell("trap '' TERM; echo started; while :; do sleep 1; done"), grace_s=0.3)
        )
        await wait_for_output(target, started, "started")
        await target.kill(started, "cancelled")
        ended = await _wait_for_result(target, started)
        assert (ended.stop_reason, ended.exit_code) == ("cancelled", -signal.SIGKILL)

    async def test_job_can_clean_up_during_grace_period(self, target: Target, job: JobFactory) -> None:
        script = "trap 'sleep 0.2; echo cleaned; exit 5' TERM; echo started; while :; do sleep 0.05; done"
        started = await start_job(target, job(*shell(script), grace_s=30))
        await wait_for_output(target, started, "started")
        await target.kill(started, "cancelled")
        ended = await _wait_for_result(target, started)
        assert (ended.stop_reason, ended.exit_code) == ("cancelled", 5)
        assert await output_contains(target, started, "cleaned")

    async def test_killing_finished_job_does_not_change_its_result(self, target: Target, job: JobFactory) -> None:
        started = await start_job(target, job("true"))
        first = await _wait_for_result(target, started)
        await target.kill(started, "cancelled")
        assert await _wait_for_result(target, started) == first

    # Workers that exit, restart, or start a job twice

    async def test_job_started_twice_runs_once(self, target: Target, job: JobFactory) -> None:
        work = job(*shell(_RECORD_RUN))
        first, second = await asyncio.gather(start_job(target, work), start_job(target, work))
        ids = await asyncio.gather(_read_run_ids(target, first), _read_run_ids(target, second))
        third = await start_job(target, work)
        assert await _wait_for_result(target, third) == await _wait_for_result(target, first)
        assert len(set.union(*ids, await _read_run_ids(target, third), await _read_stored_run_ids(target, job))) == 1

    async def test_job_started_concurrently_by_several_worker_instances_runs_once(
        self, testbed: TargetTestbed, job: JobFactory
    ) -> None:
        work, others = job(*shell(_RECORD_RUN)), [testbed.make_target() for _ in range(4)]
        started = await asyncio.gather(*(start_job(other, work) for other in others))
        ids = [await _read_run_ids(other, item) for other, item in zip(others, started, strict=True)]
        assert len(set.union(*ids, await _read_stored_run_ids(testbed.make_target(), job))) == 1

    async def test_restarted_worker_finds_job_with_metadata_and_can_poll_and_kill_it(
        self, testbed: TargetTestbed, job: JobFactory
    ) -> None:
        metadata, work = '{"a": "ü"}', job(*shell("echo started; sleep 60"))
        await wait_for_output(
            testbed.make_target(), await start_job(testbed.make_target(), work, metadata=metadata), "started"
        )
        later = testbed.make_target()
        [found] = await later.list_jobs()
        assert (found.ref, found.metadata) == (REF, metadata)
        if isinstance(later, LeaseEnforcingTarget):
            assert found.lease_until_s == pytest.approx(get_deadline_s(60), abs=30)
        else:
            assert found.lease_until_s is None
        assert is_running((await later.poll([found], 0))[REF])
        assert (await read_output(later, found))["stdout"] == "started\n"
        await later.kill(found, "cancelled")
        ended = await _wait_for_result(later, found)
        assert ended.stop_reason == "cancelled"
        [finished] = await testbed.make_target().list_jobs()
        assert await _wait_for_result(testbed.make_target(), finished) == ended

    async def test_job_survives_its_worker_process(self, testbed: TargetTestbed, job: JobFactory) -> None:
        worker = get_context("spawn").Process(
            target=_start_and_die, args=(testbed.make_target, job(*shell("echo started; sleep 60")))
        )
        worker.start()
        await asyncio.to_thread(worker.join)
        assert worker.exitcode == -signal.SIGKILL
        target = testbed.make_target()
        [found] = await target.list_jobs()
        await wait_for_output(target, found, "started")
        assert is_running((await target.poll([found], 0))[REF])

    async def test_cancelling_wait_leaves_job_running(self, target: Target, job: JobFactory) -> None:
        started = await start_job(target, job(*shell("echo started; sleep 60")))
        waiting = asyncio.create_task(_wait_for_result(target, started))
        await wait_for_output(target, started, "started")
        waiting.cancel()
        await asyncio.wait({waiting})
        assert is_running((await target.poll([started], 0))[REF])

    async def test_cleaned_up_job_is_not_listed(self, testbed: TargetTestbed, target: Target, job: JobFactory) -> None:
        stored, removed = [await start_job(target, job("true"), ref=ref) for ref in (REF, _NEXT_REF)]
        await _wait_for_result(target, removed)
        await target.clean_up(removed)
        assert [item.ref for item in await target.list_jobs()] == [stored.ref]
        assert [item.ref for item in await testbed.make_target().list_jobs()] == [stored.ref]

    # Jobs with `before` and `after` commands

    async def test_commands_run_in_order_in_one_directory_and_after_gets_main_result(
        self, target: Target, job: JobFactory
    ) -> None:
        before, after = BeforeCommand(shell("echo before; echo here > x")), AfterCommand(shell(_ECHO_MAIN_RESULT))
        started = await start_job(target, job(*shell("cat x; exit 3"), before=before, after=after))
        ended = await _wait_for_result(target, started)
        assert _list_exit_codes(ended) == [("before", 0), ("main", 3), ("after", 0)]
        assert (ended.exit_code, ended.stop_reason) == (3, None)
        assert (await read_output(target, started))["both"] == "before\nhere\nafter failed 3\n"

    @pytest.mark.parametrize(("code", "always", "text"), [(4, False, ""), (4, True, "after skipped\n"), (5, True, "")])
    async def test_main_command_does_not_run_if_before_command_fails(
        self, *, target: Target, job: JobFactory, code: int, always: bool, text: str
    ) -> None:
        before, after = (
            BeforeCommand(shell(f"exit {code}"), skip_exit=5),
            AfterCommand(shell(_ECHO_MAIN_RESULT), always=always),
        )
        started = await start_job(target, job(*shell("echo main"), before=before, after=after))
        ended = await _wait_for_result(target, started)
        assert (ended.exit_code, _list_exit_codes(ended)) == (
            code,
            [("before", code), ("after", 0)][: 2 if text else 1],
        )
        assert (await read_output(target, started))["both"] == text

    async def test_after_command_runs_when_main_command_times_out(self, target: Target, job: JobFactory) -> None:
        fields = {"before": BeforeCommand(("true",)), "after": AfterCommand(shell(_ECHO_MAIN_RESULT)), "timeout_s": 0.5}
        started = await start_job(target, job("sleep", "300", **fields))
        ended = await _wait_for_result(target, started)
        assert ended.stop_reason == "timeout"
        assert [(item.part, item.error) for item in ended.parts] == [
            ("before", None),
            ("main", "timeout"),
            ("after", None),
        ]
        assert (await read_output(target, started))["both"] == "after timeout 143\n"

    async def test_after_command_has_its_own_timeout(self, target: Target, job: JobFactory) -> None:
        started = await start_job(target, job("true", after=AfterCommand(("sleep", "300"), timeout_s=0.2)))
        ended = await _wait_for_result(target, started)
        assert (ended.exit_code, ended.stop_reason, ended.parts[-1].error) == (0, None, "timeout")

    async def test_child_processes_are_killed_when_their_command_exits(self, target: Target, job: JobFactory) -> None:
        daemon = "flock lock sleep 300 & while flock --nonblock lock true; do sleep 0.02; done"
        started = await start_job(
            target, job("flock", "--nonblock", "lock", "true", before=BeforeCommand(shell(daemon)))
        )
        assert _list_exit_codes(await _wait_for_result(target, started)) == [("before", 0), ("main", 0)]

    async def test_job_waits_for_its_process_substitution_but_not_for_a_server(
        self, target: Target, job: JobFactory
    ) -> None:
        script = "exec > >(sort -r > sorted); sleep 300 & seq 3"
        check = AfterCommand(shell('test "$(head -1 sorted)" = 3'))
        started = await start_job(target, job("bash", "-c", script, after=check))
        assert _list_exit_codes(await _wait_for_result(target, started)) == [("main", 0), ("after", 0)]

    async def test_job_fails_if_a_background_process_has_its_output_open(self, target: Target, job: JobFactory) -> None:
        started = await start_job(target, job(*shell("tail -f /dev/null > table &"), outputs=["table"]))
        ended = await _wait_for_result(target, started)
        assert ended.stop_reason == "rejected"
        assert "`tail` had the output table open for writing" in str(ended.error)

    @pytest.mark.parametrize("part", ["before", "main", "after"])
    async def test_kill_stops_job_during_any_command(self, target: Target, job: JobFactory, part: str) -> None:
        scripts = {
            name: shell("echo started; sleep 300" if name == part else "true") for name in ("before", "main", "after")
        }
        parts = {"before": BeforeCommand(scripts["before"]), "after": AfterCommand(scripts["after"], always=True)}
        started = await start_job(target, job(*scripts["main"], **parts))
        await wait_for_output(target, started, "started")
        await target.kill(started, "cancelled")
        ended = await _wait_for_result(target, started)
        assert (ended.stop_reason, ended.parts[-1].part) == ("cancelled", part)

    async def test_lease_expiry_stops_after_command(self, target: Target, job: JobFactory) -> None:
        if not isinstance(target, LeaseEnforcingTarget):
            pytest.skip("this target does not enforce leases")
        started = await start_job(target, job("true", after=AfterCommand(("sleep", "300"))), lease_s=1.0)
        assert (await _wait_for_result(target, started)).stop_reason == "lease"

    async def test_restarted_worker_gets_results_of_all_commands(self, testbed: TargetTestbed, job: JobFactory) -> None:
        first = testbed.make_target()
        started = await start_job(
            first, job("true", before=BeforeCommand(("true",)), after=AfterCommand(shell("sleep 0.3; exit 7")))
        )
        again = testbed.make_target()
        (found,) = await again.list_jobs()
        assert found.ref == started.ref
        assert _list_exit_codes(await _wait_for_result(again, found)) == [("before", 0), ("main", 0), ("after", 7)]

    async def test_error_names_command_that_cannot_be_started(self, target: Target, job: JobFactory) -> None:
        started = await start_job(target, job("true", before=BeforeCommand(("no-such-command",))))
        ended = await _wait_for_result(target, started)
        assert "no-such-command cannot be started" in (ended.error or "")
        assert [(item.part, item.error) for item in ended.parts] == [("before", ended.error)]

    # Checkpoints

    async def test_job_can_write_checkpoint_on_timeout(self, target: Target, job: JobFactory) -> None:
        script = shell(f"trap 'echo saved; exit 85' USR1; {_LOOP_FOREVER}")
        started = await start_job(target, job(*script, checkpoint=CheckpointConfig("USR1", 60.0), timeout_s=0.4))
        ended = await _wait_for_result(target, started)
        assert (ended.exit_code, ended.stop_reason) == (85, "timeout")
        assert (await read_output(target, started))["both"] == "saved\n"

    async def test_job_is_terminated_if_checkpoint_takes_too_long(self, target: Target, job: JobFactory) -> None:
        started = await start_job(
            target,
            job(
                *shell(f"trap '' USR1; {_LOOP_FOREVER}"),
                checkpoint=CheckpointConfig("USR1", 0.3),
                timeout_s=0.3,
            ),
        )
        ended = await _wait_for_result(target, started)
        assert (ended.exit_code, ended.stop_reason) == (-signal.SIGTERM, "timeout")

    async def test_checkpoint_signal_is_sent_periodically(self, target: Target, job: JobFactory) -> None:
        script = shell("trap 'n=x$n; echo $n' USR1; while test \"$n\" != xxx; do sleep 0.02; done")
        started = await start_job(target, job(*script, checkpoint=CheckpointConfig("USR1", 1.0, 0.2)))
        assert (await _wait_for_result(target, started)).exit_code == 0
        assert (await read_output(target, started))["both"] == "x\nxx\nxxx\n"


JobRunner = Callable[[str, WorkspacePlan], Awaitable[JobHandle]]
"""Fills a directory according to a plan, runs a shell script there, and returns when that has ended."""


class JobHostTestSuite(_JobFixtures):
    """The tests that every `JobHost` must pass. A subclass provides the fixture `host`, and its `target`."""

    @pytest_asyncio.fixture
    async def run(self, host: JobHost, target: Target, job: JobFactory, tmp_path: Path) -> AsyncIterator[JobRunner]:
        async def run(script: str, plan: WorkspacePlan) -> JobHandle:
            (source := tmp_path / "source").write_bytes(_DATA)
            await host.get_store(_PROJECT).put({_INPUT.key: source}, lambda _: None)
            assert await host.fill(REF, _PROJECT, plan) == set()
            placed = job(*shell(script), input_list=str(host.site.get_input_list(REF)))
            started = await start_job(target, replace(placed, directory=get_job_dir(host.site, REF, ())))
            assert isinstance(await wait_for_end(target, started), JobFinished)
            return started

        yield run
        await cancel_all(target)
        await host.remove(REF)

    async def test_fill_returns_the_contents_that_the_store_lacks(self, host: JobHost) -> None:
        unknown = _INPUT._replace(digest="0" * 64)
        assert await host.fill(REF, _PROJECT, WorkspacePlan([unknown])) == {unknown.key}

    async def test_input_is_a_regular_file_with_its_mode_and_time(self, target: Target, run: JobRunner) -> None:
        started = await run("stat -c '%F %a %Y' in/data; sha256sum < in/data", WorkspacePlan([_INPUT]))
        assert (await read_output(target, started))["both"] == f"regular file 751 1600000000\n{_INPUT.digest}  -\n"

    async def test_outputs_reach_the_store_and_can_be_collected_again(
        self, host: JobHost, run: JobRunner, tmp_path: Path
    ) -> None:
        script = "umask 027; mkdir out; head -n 1 in/data > out/first; ln -s first out/link; touch other"
        await run(script, WorkspacePlan([_INPUT], ["out"], context="kept"))
        collected = await host.collect(REF, _PROJECT)
        assert [(entry.path, entry.kind, entry.mode, entry.target) for entry in collected.entries] == [
            ("out", "removed", 0, ""),
            ("out", "directory", 0o750, ""),
            ("out/first", "file", 0o640, ""),
            ("out/link", "link", 0, "first"),
        ]
        assert ([*collected.discarded], collected.context) == (["other"], "kept")
        assert [*(await host.collect(REF, _PROJECT)).entries] == [*collected.entries]
        await host.remove(REF)
        key, local = collected.entries[2].key, DirectoryStore(tmp_path / "received", DigestCache(tmp_path / "digests"))
        assert await host.get_store(_PROJECT).get([key], local, lambda _: None) == set()
        assert local.read(key) == b"carrots\n"

    async def test_job_without_declared_outputs_leaves_what_it_has_changed(self, host: JobHost, run: JobRunner) -> None:
        await run("mv in/data moved", WorkspacePlan([_INPUT]))
        entries = (await host.collect(REF, _PROJECT)).entries
        assert [(entry.path, entry.kind) for entry in entries] == [("in/data", "removed"), ("moved", "file")]

    @pytest.mark.parametrize(
        ("script", "message"),
        [
            ("true", "its output out does not exist"),
            ("touch out; echo >> in/data", "the input in/data was modified"),
            ("ln -s /etc/passwd out", "the output out is a link to /etc/passwd"),
        ],
    )
    async def test_unusable_result_is_an_error_that_names_the_file(
        self, host: JobHost, run: JobRunner, script: str, message: str
    ) -> None:
        await run(script, WorkspacePlan([_INPUT], ["out"]))
        with pytest.raises(TaskFailedError, match=message):
            await host.collect(REF, _PROJECT)

    async def test_files_of_a_failed_job_are_reported(self, host: JobHost, run: JobRunner) -> None:
        await run("echo why > log; exit 1", WorkspacePlan([_INPUT], ["out"]))
        failed = await host.keep_failed(REF, _PROJECT, ["log"])
        assert ([*failed.written], failed.tails, bool(failed.directory)) == (["log"], {"log": "why\n"}, True)


WorkerFactory = Callable[[], tuple[Target, FailoverStore]]
"""Creates the target and the failover store of one more worker. All the workers have the same name."""


class FailoverStoreTestSuite(_JobFixtures):
    """The tests for a `FailoverStore`. A subclass provides a `WorkerFactory` as the fixture `make_worker`."""

    @pytest_asyncio.fixture(autouse=True)
    async def _cancel_remaining_jobs(self, make_worker: WorkerFactory) -> AsyncIterator[None]:
        yield
        await cancel_all(make_worker()[0])

    async def test_replaced_worker_cannot_start_kill_or_clean_up_jobs(
        self, make_worker: WorkerFactory, job: JobFactory
    ) -> None:
        (old_target, old_store), (new_target, new_store) = make_worker(), make_worker()
        waiting_job = job(*shell("while [ ! -e go ]; do sleep 0.1; done"))
        assert await old_store.acquire(1)
        started = await start_job(old_target, waiting_job)
        assert await new_store.acquire(2)
        assert not await old_store.acquire(2)
        with pytest.raises(FencedError):
            await old_store.write_active_record("still here")

        await old_target.kill(started, "cancelled")
        await old_target.clean_up(started)
        result = await old_target.start(AttemptRef(REF.run, 7, 1), waiting_job, metadata="note")
        assert isinstance(result, JobPostponed)
        assert "another worker" in result.reason

        (found,) = await new_target.list_jobs()
        assert found.ref == started.ref
        assert isinstance((await new_target.poll([found], 0))[found.ref], JobActive)
        await start_job(new_target, job("touch", "go"), ref=_NEXT_REF)
        assert (await _wait_for_result(new_target, found)).stop_reason is None
