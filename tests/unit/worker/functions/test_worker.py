"""Tests for the calls in the shared process of a long-running worker. They all use one worker."""

from __future__ import annotations

import asyncio
import math
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio

from tests.support.function_worker import AppCaller, serve_app
from tests.support.waiting import wait_until
from tests.support.worker_harness import FakeScheduler, WorkerHarness
from warrener import shell, task
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.fs.site_layout import SiteLayout
from warrener.messages.dispatches import RunSite
from warrener.model.task_kinds import TaskKind
from warrener.worker.executor import AssignedAttempt
from warrener.worker.functions import app_code, processes
from warrener.worker.host.site_inventory import get_run_location_id

pytestmark = [pytest.mark.expensive, pytest.mark.asyncio(loop_scope="module")]

APP = """
import asyncio, contextlib, contextvars, ctypes, io, logging, os, sys, threading, time
from pathlib import Path
import warrener
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.sdk import call_server

call_server._PROBE_INTERVAL_S = 0.05
task = warrener.task(worker="app")

def begin(gate):
    with open(f"{gate}.starts", "a") as file:
        file.write(".")

def wait_for(gate):
    while not Path(gate).exists():
        time.sleep(0.01)

@task
def thumbnail(path: str, size: int = 128): return {"path": path, "size": size}

@task
async def fetch(url: str):
    await asyncio.sleep(0)
    return url

@task
def decorated(): return fetch("x")

@task
def pid(): return os.getpid()

@task
def leave(): sys.exit(3)

@task
def exhausted(): raise StopIteration

@task
async def exhausted_loop(): raise StopIteration

@task
def closed(): raise GeneratorExit

@task
def unanswered(): raise TimeoutError("timed out")

@task
def fails(): raise TaskFailedError(FailureCause.EXIT, "told so")

@task
async def leaves_in_a_task():
    async def exit_now(): sys.exit(3)
    await asyncio.create_task(exit_now())

variable = contextvars.ContextVar("variable", default="clean")

@task
def swap(value):
    before = variable.get()
    variable.set(value)
    return before

@task
async def swap_twice(value):
    before = swap(value)
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(0):
            await asyncio.Event().wait()
    return [before, swap("again")]

@task
async def refuse_next_thread():
    start = threading.Thread.start
    def refuse(_):
        threading.Thread.start = start
        raise RuntimeError("can't start new thread")
    threading.Thread.start = refuse

@task
def reports_progress():
    before = warrener.last_progress()
    warrener.progress(0.5, "half")
    warrener.progress(0.75, "more")
    return before

@task
async def reports_progress_async():
    await asyncio.sleep(0)
    return reports_progress()

@task
def talks(text):
    print(text)
    print(text.upper(), file=sys.stderr)
    logging.getLogger("mine").warning("heard %s", text)

@task
async def talks_later(text):
    async def later():
        await asyncio.sleep(0)
        sys.stdout.write(f"later {text}\\n")
    talks(text)
    await asyncio.gather(asyncio.create_task(later()), asyncio.to_thread(sys.stdout.write, f"thread {text}\\n"))

@task
def floods():
    for number in range(100_000):
        print(number)

@task
def writes_otherwise():
    with sys.stdout as out:
        out.write("a,b\\n")
    sys.stdout.buffer.write(b"bytes\\n")
    with io.TextIOWrapper(sys.stdout.buffer) as text:
        text.write("text\\n")

@task
async def careful(gate):
    begin(gate)
    try:
        await asyncio.Event().wait()
    finally:
        await asyncio.sleep(0.01)
        Path(gate).touch()

@task
async def stubborn(gate):
    begin(gate)
    while not Path(gate).exists():
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.sleep(0.01)

@task
async def cancels_itself():
    asyncio.get_running_loop().call_soon(asyncio.current_task().cancel)
    return 1

@task
async def naps(): return await asyncio.sleep(0.01, 2)

@task
async def advances_clock(seconds):
    read = time.perf_counter
    time.perf_counter = lambda: read() + seconds

@task
def blocks(gate):
    begin(gate)
    wait_for(gate)
    return len(Path(f"{gate}.starts").read_text())

@task
async def blocks_its_loop(gate): return blocks(gate)

@task
async def blocks_and_fails(gate):
    wait_for(gate)
    raise ValueError("no")

@task
def holds_lock(gate):
    pipe = os.open(gate, os.O_RDWR)
    begin(gate)
    ctypes.PyDLL(None).read(pipe, ctypes.create_string_buffer(1), 1)  # PyDLL keeps the interpreter lock.

@task
def loses_child(): __import__("subprocess").run("kill $$", shell=True, check=True)

@warrener.task(worker="app", isolate=True)
def is_signalled():
    __import__("signal").raise_signal(15)
    raise ValueError("its child has ended")

@task
def crashes(): os._exit(3)
"""


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def call(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[AppCaller]:
    async with serve_app(tmp_path_factory.mktemp("app"), APP) as caller:
        yield caller


class Gate:
    """A file for which a function waits. The function records each of its starts beside it."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.args = {"gate": str(path)}

    def count_starts(self) -> int:
        starts = self.path.with_suffix(".starts")
        return len(starts.read_text()) if starts.exists() else 0

    def open(self) -> None:
        self.path.touch()


@pytest.fixture
def gate(tmp_path: Path) -> Gate:
    return Gate(tmp_path / "gate")


@asynccontextmanager
async def run_service(call: AppCaller, directory: Path) -> AsyncIterator[tuple[FakeScheduler, WorkerHarness]]:
    """Run the worker's service with two slots, for a scheduler that the test plays."""
    scheduler = FakeScheduler()
    await scheduler.listen()
    async with WorkerHarness(scheduler, call.executor, SiteLayout("s", directory), slots=2) as instance:
        yield scheduler, instance
    await scheduler.close()


# ── arguments, results and exceptions ────────────────────────────────────────────────────────────────────────────


async def test_sync_and_async_functions_get_their_arguments(call: AppCaller) -> None:
    assert await call("thumbnail", path="a") == {"path": "a", "size": 128}
    # The argument is not converted to the annotated type.
    assert await call("thumbnail", path="a", size="64") == {"path": "a", "size": "64"}
    assert await call("fetch", url="u") == "u"
    assert await call("decorated") == "x"
    assert await call("pid") != os.getpid()


async def test_only_a_large_result_needs_the_store_of_the_run(call: AppCaller, tmp_path: Path) -> None:
    site = SiteLayout("s", tmp_path)

    async def call_from_workflow(site_dir_id: str, url: str) -> AssignedAttempt:
        body = {"reference": "flow:fetch", "is_encoded": True}
        assignment = call.assign("fetch", {"url": url}, body=body, run_site=RunSite(name="s", site_dir_id=site_dir_id))
        assignment.site = site
        await call.executor.execute(assignment)
        return assignment

    assert (await call_from_workflow("zzzz", "small")).files is None
    with pytest.raises(TaskFailedError, match="more than 4 KiB passes through the run's store"):
        await call_from_workflow("zzzz", "x" * 100_000)
    assignment = await call_from_workflow(get_run_location_id(site)[-4:], "x" * 100_000)
    assert assignment.files is not None
    assert not site.get_attempt_work_dir(assignment.ref).exists()


@pytest.mark.parametrize(
    ("function", "args", "text"),
    [
        ("thumbnail", {"size": 1}, "'path' is missing"),
        ("thumbnail", {"path": "a", "colour": 1}, "unknown argument 'colour'"),
    ],
)
async def test_invalid_call_is_rejected_with_reason(call: AppCaller, function: str, args: Any, text: str) -> None:
    with pytest.raises(TaskFailedError, match=text) as caught:
        await call(function, **args)
    assert caught.value.cause is FailureCause.REJECTED


@pytest.mark.parametrize(
    ("function", "text"), [("thumbnial", "did you mean app.thumbnail"), ("os.system", "has no function 'os.system'")]
)
async def test_unknown_function_has_its_own_cause(call: AppCaller, function: str, text: str) -> None:
    with pytest.raises(TaskFailedError, match=text) as caught:
        await call(function)
    assert caught.value.cause is FailureCause.UNKNOWN_FUNCTION


@pytest.mark.parametrize(
    ("function", "was_signalled"), [("loses_child", True), ("is_signalled", True), ("leave", False)]
)
async def test_failure_after_sigterm_is_marked(call: AppCaller, function: str, *, was_signalled: bool) -> None:
    with pytest.raises(TaskFailedError):
        await call(function)
    assert call.last.was_signalled is was_signalled


async def test_process_is_replaced_when_only_stopped_threads_hold_the_slots(
    call: AppCaller, gate: Gate, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(call.executor, "_slots", 2)
    pids = [await call("pid")]
    for count in (1, 2):
        running = asyncio.create_task(call("blocks", **gate.args))
        await wait_until(lambda count=count: gate.count_starts() == count)
        stopped = call.last
        running.cancel()
        await asyncio.wait([running])
        pids.append(await call("pid"))
    assert stopped.lingering_thread is not None
    await asyncio.wrap_future(stopped.lingering_thread)
    assert pids[0] == pids[1] != pids[2]


@pytest.mark.parametrize(
    ("function", "cause", "text"),
    [
        ("leave", FailureCause.ERROR, "tried to exit the process"),
        ("leaves_in_a_task", FailureCause.ERROR, "tried to exit the process"),
        ("exhausted", FailureCause.ERROR, "(?s)StopIteration.*in exhausted\n"),
        ("exhausted_loop", FailureCause.ERROR, "(?s)StopIteration.*in exhausted_loop\n"),
        ("closed", FailureCause.ERROR, "(?s)GeneratorExit.*in closed\n"),
        ("unanswered", FailureCause.ERROR, "(?s)TimeoutError: timed out.*in unanswered\n"),
        ("fails", FailureCause.EXIT, "told so"),
    ],
)
async def test_any_exception_fails_only_its_call(
    call: AppCaller, function: str, cause: FailureCause, text: str
) -> None:
    before = await call("pid")
    with pytest.raises(TaskFailedError, match=text) as caught:
        await call(function)
    assert caught.value.cause is cause
    assert (await call("pid"), await call("naps")) == (before, 2)


async def test_options_of_the_other_kind_of_task_are_rejected() -> None:
    @task(worker="images")
    def thumbnail() -> None:
        pass

    with pytest.raises(TypeError, match="cpus does not apply with worker="):
        thumbnail.options(cpus=2)
    with pytest.raises(TypeError, match="isolate applies only to a task that has a worker"):
        task(thumbnail.function, isolate=True)
    with pytest.raises(TypeError, match="set isolate in @task"):
        thumbnail.options(isolate=True)
    with pytest.raises(TypeError, match="worker applies only to functions"):
        shell.options(worker="images")


async def test_context_variables_do_not_leak_between_calls(call: AppCaller) -> None:
    for _ in range(2):
        assert await call("swap", value="a") == "clean"
        assert await call("swap_twice", value="b") == ["clean", "b"]


async def test_call_that_gets_no_thread_fails_and_never_runs(call: AppCaller, gate: Gate) -> None:
    await call("refuse_next_thread")
    # The calls use up the idle threads, of which earlier tests have left fewer than this.
    running = [asyncio.create_task(call("blocks", **gate.args)) for _ in range(20)]
    (failed,), others = await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
    gate.open()
    await asyncio.gather(*others)
    assert "can't start new thread" in str(failed.exception())
    assert gate.count_starts() == 19


@pytest.mark.parametrize("function", ["reports_progress", "reports_progress_async"])
async def test_function_reports_progress_and_reads_progress_of_last_attempt(call: AppCaller, function: str) -> None:
    assert await call(function) is None
    assert call.last.progress is not None
    assert (call.last.progress.fraction, call.last.progress.message) == (0.75, "more")
    assert await call.executor.execute(call.assign(function, {}, progress="0.2500 epoch 1")) == [0.25, "epoch 1"]


# ── output ───────────────────────────────────────────────────────────────────────────────────────────────────────


async def test_each_call_has_only_its_own_output_when_it_ends(call: AppCaller) -> None:
    async def capture(function: str, text: str) -> tuple[list[str], str]:
        own = AppCaller(call.worker)
        await own(function, text=text)
        return sorted(own.read("stdout").splitlines()), own.read("stderr")

    assert await asyncio.gather(*map(capture, ["talks", "talks_later"] * 2, "abcd")) == [
        (["a"], "A\nWARNING mine: heard a\n"),
        (["b", "later b", "thread b"], "B\nWARNING mine: heard b\n"),
        (["c"], "C\nWARNING mine: heard c\n"),
        (["d", "later d", "thread d"], "D\nWARNING mine: heard d\n"),
    ]


@pytest.mark.slow
async def test_large_output_from_thread_is_captured_completely(call: AppCaller) -> None:
    await call("floods")
    assert call.read("stdout").count("\n") == 100_000


async def test_streams_support_context_manager_and_binary_writes(call: AppCaller) -> None:
    for _ in range(2):  # The second call shows that the first did not close the streams.
        await call("writes_otherwise")
        assert call.read("stdout") == "a,b\nbytes\ntext\n"


# ── coroutines ───────────────────────────────────────────────────────────────────────────────────────────────────


async def test_cancelled_call_can_clean_up(call: AppCaller, gate: Gate, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(processes, "CANCEL_TIMEOUT_S", 60)
    running = asyncio.create_task(call("careful", **gate.args))
    await wait_until(gate.count_starts)
    running.cancel()
    await asyncio.wait([running])
    assert (gate.path.exists(), running.cancelled(), call.last.lingering_thread) == (True, True, None)


async def test_call_that_ignores_cancellation_is_abandoned_and_tracked_until_done(
    call: AppCaller, gate: Gate, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(processes, "CANCEL_TIMEOUT_S", 0.02)
    running = asyncio.create_task(call("stubborn", **gate.args))
    await wait_until(gate.count_starts)
    running.cancel()
    await asyncio.wait([running])
    lingering = call.last.lingering_thread
    assert lingering is not None
    assert (running.cancelled(), lingering.done()) == (True, False)
    gate.open()
    await asyncio.wrap_future(lingering)


async def test_function_that_cancels_its_own_task_does_not_affect_other_calls(call: AppCaller) -> None:
    assert [*await asyncio.gather(call("cancels_itself"), call("naps"))] == [1, 2]


async def test_duration_excludes_time_spent_waiting_for_other_calls(call: AppCaller) -> None:
    assignments = [call.assign("advances_clock", {"seconds": seconds}) for seconds in (1_000, 2_000, 3_000)]
    await asyncio.gather(*map(call.executor.execute, assignments))
    assert [round(assignment.duration_s or 0, -3) for assignment in assignments] == [1_000, 2_000, 3_000]


async def test_failure_note_says_that_function_blocked_its_loop(call: AppCaller, gate: Gate) -> None:
    assignment = call.assign("blocks_and_fails", gate.args)
    running = asyncio.create_task(call.executor.execute(assignment))
    await wait_until(lambda: assignment.warning)
    gate.open()
    with pytest.raises(TaskFailedError, match="ValueError: no"):
        await running
    assert assignment.failure_note == (
        "app.blocks_and_fails blocks the event loop of all async functions of its worker; "
        "await its slow operations, make it a plain `def`, or set isolate=True"
    )


# ── functions that cannot be stopped ─────────────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize("function", ["app.blocks", "app.blocks_its_loop"])
@pytest.mark.parametrize("stopped_by", ["timeout", "cancel"])
async def test_stopped_function_keeps_its_slot_and_its_retry_waits_for_it(
    call: AppCaller, gate: Gate, stopped_by: str, function: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(processes, "CANCEL_TIMEOUT_S", 0.02)
    body = {"function": function, "args": gate.args}
    async with run_service(call, gate.path.parent) as (owner, instance):
        timeout_s = 0.5 if stopped_by == "timeout" else None
        first = owner.make_dispatch(kind=TaskKind.CALL, app="app", body=body, timeout_s=timeout_s)
        await owner.send_dispatches(first, task_queue="call.app", claim=True)
        await owner.grant(await owner.next_claims())
        await wait_until(gate.count_starts)
        if stopped_by == "cancel":
            await owner.stop(first, "cancelled")
        report = await owner.next_report()
        assert "the thread cannot be stopped" in report.message
        await owner.send_receipts(report)
        assert instance.service.slots.free == 1
        again = owner.make_dispatch(kind=TaskKind.CALL, app="app", body=body, attempt=2)
        other = owner.make_dispatch(1, kind=TaskKind.CALL, app="app", body={"function": "app.nothing"})
        await owner.send_dispatches(again, task_queue="call.app", claim=False)
        await owner.send_dispatches(other, task_queue="call.app", claim=False)
        assert (await owner.next_report()).n == 1
        assert gate.count_starts() == 1
        gate.open()
        claims = await owner.next_claims()
        assert [claim.attempt for claim in claims.claims] == [2]
        await owner.grant(claims)
        report = await owner.next_report()
        assert report.output == 2
        await owner.send_receipts(report)


@pytest.mark.slow
async def test_function_that_holds_the_interpreter_lock_keeps_its_lease_and_reaches_its_timeout(
    call: AppCaller, gate: Gate
) -> None:
    os.mkfifo(gate.path)
    body = {"function": "app.holds_lock", "args": gate.args}
    async with run_service(call, gate.path.parent) as (owner, _):
        dispatch = owner.make_dispatch(kind=TaskKind.CALL, body=body, lease_s=3.0, timeout_s=4.0)
        await owner.send_dispatches(dispatch, task_queue="call.app")
        await owner.grant(await owner.next_claims())
        await wait_until(gate.count_starts)
        reported = asyncio.create_task(owner.next_report())

        async def extend_leases() -> None:
            while True:
                await owner.extend(await owner.next_heartbeat(lambda heartbeat: bool(heartbeat.attempts)))

        extending = asyncio.create_task(extend_leases())
        report = await reported  # Without heartbeats, the lease would have ended first, and there would be no report.
        extending.cancel()
        gate.path.write_text(".")
        await owner.send_receipts(report)
    assert report.cause is FailureCause.TIMEOUT
    assert await call("naps") == 2


# ── crashes and edits ────────────────────────────────────────────────────────────────────────────────────────────


async def test_call_with_once_crashes_the_shared_process_only_once(call: AppCaller) -> None:
    first = call.assign("crashes", {}, body={"once": True})
    with pytest.raises(TaskFailedError, match="all calls of its worker share that process"):
        await call.executor.execute(first)
    second = call.assign("crashes", {})
    second.dispatch = first.dispatch.model_copy(update={"attempt": 2})
    with pytest.raises(TaskFailedError) as caught:
        await call.executor.execute(second)
    assert (caught.value.cause, caught.value.exit_code) == (FailureCause.EXIT, 3)


async def test_crash_of_the_shared_process_fails_only_the_culprit_and_calls_that_must_not_be_repeated(
    call: AppCaller, tmp_path: Path
) -> None:
    gates = innocent, once, unrepeatable = [Gate(tmp_path / name) for name in "abc"]
    assignments = [
        call.assign("blocks", innocent.args),
        call.assign("blocks", once.args, body={"once": True}),
        call.assign("blocks", unrepeatable.args, on_lost="fail"),
    ]
    running = [asyncio.create_task(call.executor.execute(assignment)) for assignment in assignments]
    await wait_until(lambda: all(gate.count_starts() for gate in gates))
    crashing = asyncio.create_task(call("crashes"))
    for lost in running[1:]:
        with pytest.raises(TaskFailedError, match=r"exit code 3.*all calls of its worker share that process") as caught:
            await lost
        assert caught.value.cause is FailureCause.LOST
    for gate in gates:
        gate.open()
    with pytest.raises(TaskFailedError) as caught:
        await crashing
    assert (caught.value.cause, caught.value.exit_code) == (FailureCause.EXIT, 3)
    assert await running[0] == 2
    assert [gate.count_starts() for gate in gates] == [2, 1, 1]
    assert await call("naps") == 2
    assert call.last.timeout_start_s == math.inf  # The new process had yet to import the module.
    await call("naps")
    assert call.last.timeout_start_s < math.inf  # It counts even if another call keeps this one from starting.


@pytest.mark.slow
async def test_edited_module_gives_a_warning_and_is_not_used_until_a_restart(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(app_code, "_SOURCE_CHECK_INTERVAL_S", 0)
    source = 'import warrener\n@warrener.task(worker="app")\ndef get(): return {}\n'
    async with serve_app(tmp_path, source.format(1)) as call:
        assert (await call("get"), call.printed) == (1, [])
        (tmp_path / "served_app.py").write_text(source.format(22))
        assert await call.executor.execute(call.assign("get", {}, isolated=True)) == 1
        assert call.read("stderr") == (
            "warning: served_app.py has changed since the worker started; run `warrener workers restart app`\n"
        )
        await call.executor.restart()
        assert (await call("get"), call.printed) == (22, [])
