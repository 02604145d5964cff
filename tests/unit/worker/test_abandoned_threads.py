"""Tests for a stopped function whose thread keeps running.

The thread keeps its slot, and no other attempt of the same task starts until the thread has finished.
"""

from __future__ import annotations

import threading
from pathlib import Path

import pytest

from tests.support.waiting import wait_until
from tests.support.worker_harness import FakeScheduler, WorkerHarness
from warrener import task
from warrener.core.task_kinds import TaskKind
from warrener.fs.site_layout import SiteLayout
from warrener.worker.functions import event_loops
from warrener.worker.functions.thread_pool import FunctionThreadPool
from warrener.worker.functions.worker import FunctionCallExecutor, Worker


@pytest.mark.parametrize("is_coroutine", [False, True])
@pytest.mark.parametrize("stopped_by", ["timeout", "cancel"])
async def test_retry_waits_for_thread_of_previous_attempt(
    tmp_path: Path, stopped_by: str, is_coroutine: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(event_loops, "PROBE_INTERVAL_S", 0.05)
    gate, started = threading.Event(), []

    def blocks() -> int:
        started.append(threading.get_ident())
        assert gate.wait(60)
        return len(started)

    async def blocks_its_loop() -> int:
        return blocks()

    blocks_its_loop.__name__ = "blocks"
    worker = Worker("app", [task(blocks_its_loop if is_coroutine else blocks, worker="app")])

    owner = FakeScheduler()
    await owner.listen()
    threads = FunctionThreadPool(2)
    executor = FunctionCallExecutor(worker, threads)
    async with WorkerHarness(owner, executor, SiteLayout("s", tmp_path), slots=2) as instance:
        body = {"function": "app.blocks"}
        first = owner.make_dispatch(
            kind=TaskKind.CALL, app="app", body=body, timeout_s=0.2 if stopped_by == "timeout" else None
        )
        await owner.send_dispatches(first, task_queue="call.app", claim=stopped_by == "cancel")
        if stopped_by == "cancel":
            await owner.grant(await owner.next_claims())
            await wait_until(lambda: started)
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
        assert len(started) == 1
        gate.set()
        claims = await owner.next_claims()
        assert [claim.attempt for claim in claims.claims] == [2]
        await owner.grant(claims)
        assert (await owner.next_report()).output == 2
    executor.close()
    threads.shutdown()
    await owner.close()
