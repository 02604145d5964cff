"""Tests that async functions run on separate event loops, and that a blocked loop delays other calls only briefly."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.support.waiting import wait_until
from tests.support.worker_harness import FakeScheduler, WorkerHarness
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.ids import InstanceId
from warrener.core.task_kinds import TaskKind
from warrener.fs.site_layout import SiteLayout
from warrener.worker.executor import AssignedAttempt
from warrener.worker.functions import event_loops
from warrener.worker.functions.event_loops import EventLoopPool
from warrener.worker.functions.thread_pool import FunctionThreadPool
from warrener.worker.functions.worker import FunctionCallExecutor, Worker


def make_assignment(name: str) -> AssignedAttempt:
    dispatch = FakeScheduler().make_dispatch(kind=TaskKind.CALL, body={"function": name})
    return AssignedAttempt(dispatch, SiteLayout("s", Path()), "0" * 32, InstanceId("b"), None, lambda *_: None)


class BlockingTestbed:
    """An event loop pool, and an async function that blocks its loop until `gate` is set."""

    def __init__(self) -> None:
        self.blamed: list[str] = []
        self.loops = EventLoopPool(lambda blocker: self.blamed.append(blocker.dispatch.body["function"]))
        self.gate, self.blocked = threading.Event(), threading.Event()

    async def block(self) -> str:
        self.blocked.set()
        assert self.gate.wait(60)
        return "late"

    async def run(self, name: str, what: Any) -> Any:
        return await self.loops.run(make_assignment(name), what)


@pytest.fixture
def blocking(monkeypatch: pytest.MonkeyPatch) -> Iterator[BlockingTestbed]:
    monkeypatch.setattr(event_loops, "PROBE_INTERVAL_S", 0.02)
    blocking = BlockingTestbed()
    yield blocking
    blocking.gate.set()
    blocking.loops.close()


async def test_new_call_runs_on_another_loop_while_one_is_blocked(blocking: BlockingTestbed) -> None:
    async def quick() -> int:
        return threading.get_ident()

    shared = await blocking.run("quick", quick)
    assert shared != threading.get_ident()
    blocker = asyncio.create_task(blocking.run("blocks", blocking.block))
    await asyncio.to_thread(blocking.blocked.wait, 60)
    assert await blocking.run("quick", quick) != shared
    assert blocking.blamed == ["blocks"]
    blocking.gate.set()
    assert await blocker == "late"


async def test_call_on_blocked_loop_fails_as_lost_and_names_blocker(blocking: BlockingTestbed) -> None:
    waits = asyncio.Event()

    async def wait() -> None:
        waits.set()
        await asyncio.Event().wait()

    waiting = asyncio.create_task(blocking.run("waits", wait))
    await wait_until(waits.is_set)
    blocker = asyncio.create_task(blocking.run("blocks", blocking.block))
    with pytest.raises(TaskFailedError, match="blocked by blocks") as caught:
        await waiting
    assert caught.value.cause is FailureCause.LOST
    blocking.gate.set()
    assert await blocker == "late"


async def test_loop_that_responds_during_probe_is_not_considered_blocked(monkeypatch: pytest.MonkeyPatch) -> None:
    loop = event_loops._EventLoopThread()
    await wait_until(loop._loop.is_running)
    with monkeypatch.context() as patch:  # Simulate the loop's thread responding while the probe is still in progress.
        patch.setattr(loop._loop, "call_soon_threadsafe", lambda answer: answer())
        for _ in range(event_loops.ABANDON_AFTER_PROBES):
            loop.probe()
    is_blocked = loop.is_blocked
    loop.close()
    assert not is_blocked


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
    worker, threads, gate = Worker("app"), FunctionThreadPool(1), threading.Event()

    @worker.function
    async def blocks() -> None:
        assert gate.wait(60)
        raise ValueError("no")

    owner, executor = FakeScheduler(), FunctionCallExecutor(worker, threads)
    await owner.listen()
    async with WorkerHarness(owner, executor, SiteLayout("s", tmp_path)):
        text = []
        for n in range(2):
            dispatch = owner.make_dispatch(n, kind=TaskKind.CALL, app="app", body={"function": "app.blocks"})
            await owner.send_dispatches(dispatch, task_queue="call.app", claim=False)
            await wait_until(lambda: executor._blocking)
            gate.set()
            text.append((await owner.next_report()).message.partition("\n")[0])
    executor.close()
    threads.shutdown()
    await owner.close()
    advice = "await its slow operations, or make it a plain `def`"
    assert text == [
        f"ValueError: no; app.blocks blocks its event loop; {advice}",
        (
            "ValueError: no; app.blocks has blocked its event loop before, "
            f"so each call runs on a dedicated loop; {advice}"
        ),
    ]
