"""Performing one attempt: what is stopped before it begins, and what an earlier life began."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest

from tests.support.worker_harness import in_virtual_time
from warrener.core.errors import Cause
from warrener.core.ids import BootId
from warrener.core.kinds import Kind
from warrener.fs.site import Site
from warrener.messages.dispatches import Order
from warrener.messages.reports import Outcome
from warrener.worker.attempt_runner import Running, unheard
from warrener.worker.executor import Assignment
from warrener.worker.models import Work


class Patient:
    """Works until it is cancelled; tells whether it was begun, and what for it was ended."""

    kind = Kind.JOB

    def __init__(self) -> None:
        self.begun = 0
        self.ended_for: str | None = None

    async def perform(self, assignment: Assignment) -> Any:
        self.begun += 1
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            self.ended_for = assignment.stop
            raise


def a_work(*, recovered: bool) -> Work:
    order = Order.model_validate(
        {"run": "0" * 16, "n": 0, "attempt": 1, "task_name": "t", "workflow": "w", "task_kind": "job", "body": {}}
    )
    assignment = Assignment(order, Site("s", Path("/nowhere")), "a" * 32, BootId("b"), None, unheard)
    return Work(assignment, assignment.ref, asyncio.get_running_loop().time(), claimed=True, recovered=recovered)


async def test_what_is_stopped_before_it_begins_never_begins():
    performer, work = Patient(), a_work(recovered=False)
    work.stop("cancelled")
    await Running(performer).perform(work)
    assert performer.begun == 0
    assert work.ending is not None
    assert work.ending.outcome is Outcome.CANCELLED


@pytest.mark.parametrize("reason", ["cancelled", "not yours"])
async def test_what_an_earlier_life_began_is_ended_even_if_it_is_stopped_before_it_is_joined(reason):
    performer, work = Patient(), a_work(recovered=True)
    work.stop(reason)
    await Running(performer).perform(work)
    assert (performer.begun, performer.ended_for) == (1, reason)
    assert (work.ending is None) == (reason == "not yours")


def test_the_timeout_of_a_job_does_not_count_while_it_waits_at_its_target():
    class Queue(Patient):
        async def perform(self, assignment: Assignment) -> Any:
            assignment.runs_since_s = float("inf")
            await asyncio.sleep(100_000)
            assignment.runs_since_s = asyncio.get_running_loop().time()
            await super().perform(assignment)

    async def perform() -> None:
        work = a_work(recovered=False)
        work.assignment.order = work.order.model_copy(update={"timeout_s": 10.0})
        await Running(Queue()).perform(work)
        assert work.ending is not None
        assert work.ending.cause is Cause.TIMEOUT
        assert 100_000 < asyncio.get_running_loop().time() - work.began_s < 100_100

    in_virtual_time(perform)


class Panic(BaseException):
    """As a library in Rust raises it: no Exception."""


class Unspeakable(Exception):
    def __str__(self) -> str:
        raise Panic

    __repr__ = __str__


class Endless(Exception):
    def __str__(self) -> str:
        return "x" * 10_000_000


class Odd(dict[str, Any]):
    def items(self) -> Any:
        raise Panic("no items")


def _recurse() -> None:
    _recurse()


RAISED: list[Any] = [
    Panic("called unwrap on None"), SystemExit(3), KeyboardInterrupt(), GeneratorExit(), asyncio.CancelledError(),
    Unspeakable(), Endless(), StopIteration(), StopAsyncIteration(), MemoryError(), Panic(lambda: None),
    BaseExceptionGroup("many", [Panic("one"), ValueError("two")]),
]  # fmt: skip


class Raising:
    """Raises what it is given, or returns it."""

    kind = Kind.CALL

    def __init__(self, what: Any) -> None:
        self.what = what

    async def perform(self, _assignment: Assignment) -> Any:
        if isinstance(self.what, BaseException):
            raise self.what
        return self.what


@pytest.mark.parametrize("waits", [False, True])
@pytest.mark.parametrize("raised", RAISED, ids=lambda error: type(error).__name__)
async def test_whatever_is_raised_is_the_end_of_the_attempt_and_of_nothing_else(raised, waits):
    performer, work = Raising(raised), a_work(recovered=False)
    if waits:
        await asyncio.sleep(0)
    await Running(performer, lambda: False).perform(work)
    assert work.ending is not None
    assert (work.ending.outcome, work.ending.cause) == (Outcome.FAILED, "error")
    assert 0 < len(work.ending.message) <= 16_000


async def test_an_output_that_raises_when_it_is_looked_at_is_a_failure():
    work = a_work(recovered=False)
    await Running(Raising(Odd(a=1)), lambda: False).perform(work)
    assert work.ending is not None
    assert work.ending.cause == "error"


@pytest.mark.parametrize("waits", [False, True])
async def test_a_function_that_cancels_its_own_task_spoils_nothing_for_the_next(waits):
    class Cancelling(Raising):
        async def perform(self, _assignment: Assignment) -> Any:
            task = asyncio.current_task()
            assert task is not None
            task.cancel()
            if waits:
                await asyncio.sleep(0)

    first, second = a_work(recovered=False), a_work(recovered=False)
    await Running(Cancelling(None), lambda: False).perform(first)
    await Running(Raising(7), lambda: False).perform(second)
    assert first.ending is not None
    assert second.ending is not None
    assert (first.ending.outcome is Outcome.FAILED) == waits
    assert second.ending.output == 7


async def test_a_stop_of_the_worker_leaves_the_attempt_open():
    work = a_work(recovered=False)
    task = asyncio.create_task(Running(Patient(), lambda: True).perform(work))
    await asyncio.sleep(0)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert not work.over
