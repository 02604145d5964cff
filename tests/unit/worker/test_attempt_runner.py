"""Tests for running one attempt: early stops, recovered attempts, timeouts and unusual exceptions."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest

from tests.support.worker_harness import run_in_virtual_time, virtual_time
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.fs.site_layout import SiteLayout
from warrener.messages.dispatches import Dispatch
from warrener.messages.reports import AttemptOutcome
from warrener.model.ids import InstanceId
from warrener.model.task_kinds import TaskKind
from warrener.worker.attempt_runner import AttemptRunner, discard_log
from warrener.worker.executor import AssignedAttempt
from warrener.worker.models import ActiveAttempt


class BlockingExecutor:
    """An executor that runs until it is cancelled, and records its start count and the stop reason."""

    kind = TaskKind.JOB

    def __init__(self) -> None:
        self.start_count = 0
        self.stop_reason: str | None = None

    async def execute(self, assignment: AssignedAttempt) -> Any:
        self.start_count += 1
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            self.stop_reason = assignment.stop_reason
            raise


def make_attempt(*, recovered: bool) -> ActiveAttempt:
    dispatch = Dispatch.model_validate(
        {"run": "0" * 16, "n": 0, "attempt": 1, "task_name": "t", "workflow": "w", "task_kind": "job", "body": {}}
    )
    assignment = AssignedAttempt(
        dispatch, SiteLayout("s", Path("/nowhere")), "a" * 32, InstanceId("b"), None, discard_log
    )
    return ActiveAttempt(
        assignment, assignment.ref, asyncio.get_running_loop().time(), claimed=True, recovered=recovered
    )


async def test_attempt_stopped_before_start_is_never_executed():
    executor, work = BlockingExecutor(), make_attempt(recovered=False)
    work.stop("cancelled")
    await AttemptRunner(executor).execute(work)
    assert executor.start_count == 0
    assert work.result is not None
    assert work.result.outcome is AttemptOutcome.CANCELLED


@pytest.mark.parametrize("reason", ["cancelled", "revoked"])
async def test_recovered_attempt_stopped_before_reattach_is_still_terminated(reason):
    executor, work = BlockingExecutor(), make_attempt(recovered=True)
    work.stop(reason)
    await AttemptRunner(executor).execute(work)
    assert (executor.start_count, executor.stop_reason) == (1, reason)
    assert (work.result is None) == (reason == "revoked")


def test_timeout_excludes_time_queued_at_target():
    class Queue(BlockingExecutor):
        async def execute(self, assignment: AssignedAttempt) -> Any:
            assignment.timeout_start_s = float("inf")
            await asyncio.sleep(100_000)
            assignment.timeout_start_s = asyncio.get_running_loop().time()
            await super().execute(assignment)

    async def perform() -> None:
        work = make_attempt(recovered=False)
        work.assignment.dispatch = work.dispatch.model_copy(update={"timeout_s": 10.0})
        await AttemptRunner(Queue()).execute(work)
        assert work.result is not None
        assert work.result.cause is FailureCause.TIMEOUT
        assert 100_000 < asyncio.get_running_loop().time() - work.started_s < 100_100

    run_in_virtual_time(perform)


class Panic(BaseException):
    """Like the panic exception of a Rust extension, this does not derive from `Exception`."""


class UnprintableError(Exception):
    def __str__(self) -> str:
        raise Panic

    __repr__ = __str__


class EndlessError(Exception):
    def __str__(self) -> str:
        return "x" * 10_000_000


class Odd(dict[str, Any]):
    def items(self) -> Any:
        raise Panic("no items")


def _recurse() -> None:
    _recurse()


EXCEPTIONS: list[Any] = [
    Panic("called unwrap on None"), SystemExit(3), KeyboardInterrupt(), GeneratorExit(), asyncio.CancelledError(),
    UnprintableError(), EndlessError(), StopIteration(), StopAsyncIteration(), MemoryError(), Panic(lambda: None),
    BaseExceptionGroup("many", [Panic("one"), ValueError("two")]),
]  # fmt: skip


class RaisingExecutor:
    """An executor that raises the given value if it is an exception, and otherwise returns it."""

    kind = TaskKind.CALL

    def __init__(self, what: Any) -> None:
        self.what = what

    async def execute(self, _assignment: AssignedAttempt) -> Any:
        if isinstance(self.what, BaseException):
            raise self.what
        return self.what


@pytest.mark.parametrize("waits", [False, True])
@pytest.mark.parametrize("raised", EXCEPTIONS, ids=lambda error: type(error).__name__)
async def test_any_exception_fails_only_the_attempt(raised, waits):
    executor, work = RaisingExecutor(raised), make_attempt(recovered=False)
    if waits:
        await asyncio.sleep(0)
    await AttemptRunner(executor, lambda: False).execute(work)
    assert work.result is not None
    assert (work.result.outcome, work.result.cause) == (AttemptOutcome.FAILED, "error")
    assert 0 < len(work.result.message) <= 16_000


async def test_output_that_raises_during_serialization_fails_attempt():
    work = make_attempt(recovered=False)
    await AttemptRunner(RaisingExecutor(Odd(a=1)), lambda: False).execute(work)
    assert work.result is not None
    assert work.result.cause == "error"


async def test_worker_shutdown_leaves_attempt_unfinished():
    work = make_attempt(recovered=False)
    task = asyncio.create_task(AttemptRunner(BlockingExecutor(), lambda: True).execute(work))
    await asyncio.sleep(0)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert not work.finished


@pytest.mark.parametrize(
    ("exit_code", "stops_after_s", "cause", "waited_s"),
    [(143, 0.45, "lost", 0.5), (-1, 0.45, "lost", 0.5), (143, 60, "exit", 2), (1, 0.45, "exit", 0)],
)
@virtual_time
async def test_process_that_is_terminated_just_before_its_worker_is_lost(exit_code, stops_after_s, cause, waited_s):
    loop, work = asyncio.get_running_loop(), make_attempt(recovered=False)
    executor = RaisingExecutor(TaskFailedError(FailureCause.EXIT, "it died", exit_code=exit_code))
    await AttemptRunner(executor, lambda: loop.time() > work.started_s + stops_after_s).execute(work)
    assert (work.result.cause, loop.time() - work.started_s) == (cause, pytest.approx(waited_s))


@virtual_time
async def test_call_whose_child_is_terminated_with_its_worker_is_lost():
    work = make_attempt(recovered=False)
    work.assignment.was_signalled = True
    await AttemptRunner(RaisingExecutor(TaskFailedError(FailureCause.ERROR, "its child died"))).execute(work)
    assert work.result.cause == "lost"
