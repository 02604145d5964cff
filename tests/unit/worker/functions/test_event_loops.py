"""Tests that async functions run on a separate event loop, and that one which blocks it gets a warning."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import warrener
from tests.support.waiting import wait_until
from tests.support.worker_harness import FakeScheduler, WorkerHarness
from warrener.core.ids import InstanceId
from warrener.core.task_kinds import TaskKind
from warrener.fs.site_layout import SiteLayout
from warrener.worker.executor import AssignedAttempt
from warrener.worker.functions import event_loops
from warrener.worker.functions.event_loops import FunctionEventLoop
from warrener.worker.functions.thread_pool import FunctionThreadPool
from warrener.worker.functions.worker import FunctionCallExecutor, Worker


def make_assignment(name: str) -> AssignedAttempt:
    dispatch = FakeScheduler().make_dispatch(kind=TaskKind.CALL, body={"function": name})
    return AssignedAttempt(dispatch, SiteLayout("s", Path()), "0" * 32, InstanceId("b"), None, lambda *_: None)


class BlockingTestbed:
    """An event loop for functions."""

    def __init__(self) -> None:
        self.loops = FunctionEventLoop()

    async def run(self, name: str, what: Any) -> Any:
        return await self.loops.run(make_assignment(name), what)


@pytest.fixture
def blocking(monkeypatch: pytest.MonkeyPatch) -> Iterator[BlockingTestbed]:
    monkeypatch.setattr(event_loops, "PROBE_INTERVAL_S", 0.02)
    blocking = BlockingTestbed()
    yield blocking
    blocking.loops.close()


async def test_cancelled_call_can_clean_up(blocking: BlockingTestbed) -> None:
    started, cleaned = threading.Event(), threading.Event()

    async def careful() -> None:
        started.set()
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0.01)
            cleaned.set()

    task = asyncio.create_task(blocking.run("careful", careful))
    await asyncio.to_thread(started.wait, 60)
    task.cancel()
    await asyncio.wait([task])
    assert cleaned.is_set()
    assert task.cancelled()


async def test_call_that_ignores_cancellation_is_abandoned_and_tracked_until_done(
    blocking: BlockingTestbed, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The loop must never count as blocked, however slow this machine is.
    monkeypatch.setattr(event_loops, "BLOCKED_AFTER_PROBES", 1_000_000)
    started, over = threading.Event(), threading.Event()

    async def stubborn() -> None:
        started.set()
        while not over.is_set():
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(0.01)

    assignment = make_assignment("stubborn")
    call = asyncio.create_task(blocking.loops.run(assignment, stubborn))
    await asyncio.to_thread(started.wait, 60)
    call.cancel()
    with pytest.raises(asyncio.CancelledError):
        await asyncio.wait_for(call, 10)
    assert assignment.lingering_thread is not None
    over.set()
    await asyncio.wait_for(asyncio.wrap_future(assignment.lingering_thread), 10)


async def test_function_that_cancels_its_own_task_does_not_affect_other_calls(blocking: BlockingTestbed) -> None:
    async def cancel_itself() -> int:
        task = asyncio.current_task()
        assert task is not None
        asyncio.get_running_loop().call_soon(task.cancel)
        return 1

    calls = blocking.run("a", cancel_itself), blocking.run("b", partial(asyncio.sleep, 0.01, 2))
    assert [*await asyncio.gather(*calls)] == [1, 2]


async def test_duration_excludes_time_spent_waiting_for_other_calls(
    blocking: BlockingTestbed, monkeypatch: pytest.MonkeyPatch
) -> None:
    now_s = 100.0
    monkeypatch.setattr(event_loops, "perf_counter", lambda: now_s)

    async def work(seconds: float) -> None:
        nonlocal now_s
        now_s += seconds

    assignments = [make_assignment(name) for name in "abc"]
    async with asyncio.TaskGroup() as group:
        for seconds, assignment in enumerate(assignments, 1):
            group.create_task(blocking.loops.run(assignment, partial(work, seconds)))
    assert [assignment.duration_s for assignment in assignments] == [1, 2, 3]


async def test_failure_message_mentions_that_function_blocked_its_loop(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(event_loops, "PROBE_INTERVAL_S", 0.02)
    threads, gate = FunctionThreadPool(1), threading.Event()

    @warrener.task(worker="app")
    async def blocks() -> None:
        assert gate.wait(60)
        raise ValueError("no")

    owner, executor = FakeScheduler(), FunctionCallExecutor(Worker("app", [blocks]), threads)
    await owner.listen()
    async with WorkerHarness(owner, executor, SiteLayout("s", tmp_path)):
        dispatch = owner.make_dispatch(kind=TaskKind.CALL, app="app", body={"function": "app.blocks"})
        await owner.send_dispatches(dispatch, task_queue="call.app", claim=False)
        await wait_until(lambda: any(call.assignment.warning for call in executor._loop._calls))
        gate.set()
        message = (await owner.next_report()).message
    executor.close()
    threads.shutdown()
    await owner.close()
    assert message.partition("\n")[0] == (
        "ValueError: no; app.blocks blocks the event loop of all async functions of its worker; "
        "await its slow operations, make it a plain `def`, or set isolate=True"
    )
