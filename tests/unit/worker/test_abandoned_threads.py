"""A function in a thread that was stopped runs on: it keeps its slot, and no other attempt begins beside it."""

from __future__ import annotations

import threading
from pathlib import Path

import pytest

from tests.support.waiting import until
from tests.support.worker_harness import Life, Owner
from warrener.core.kinds import Kind
from warrener.fs.site import Site
from warrener.worker.functions import event_loops
from warrener.worker.functions.thread_pool import CallThreads
from warrener.worker.functions.worker import CallPerformer, Worker


@pytest.mark.parametrize("is_coroutine", [False, True])
@pytest.mark.parametrize("stopped_by", ["timeout", "cancel"])
async def test_a_retry_waits_for_the_thread_of_the_attempt_before(
    tmp_path: Path, stopped_by: str, is_coroutine: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(event_loops, "LOOK_S", 0.05)
    worker, gate, begun = Worker("app"), threading.Event(), []

    def blocks() -> int:
        begun.append(threading.get_ident())
        assert gate.wait(60)
        return len(begun)

    async def blocks_its_loop() -> int:
        return blocks()

    worker.function(name="blocks")(blocks_its_loop if is_coroutine else blocks)

    owner = Owner()
    await owner.listen()
    threads = CallThreads(2)
    performer = CallPerformer(worker, threads)
    async with Life(owner, performer, Site("s", tmp_path), slots=2) as life:
        body = {"function": "app.blocks"}
        first = owner.make(kind=Kind.CALL, app="app", body=body, timeout_s=0.2 if stopped_by == "timeout" else None)
        await owner.order(first, lane="call.app", claim=stopped_by == "cancel")
        if stopped_by == "cancel":
            await owner.grant(await owner.claims())
            await until(lambda: begun)
            await owner.stop(first, "cancelled")
        report = await owner.report()
        assert "the thread runs on" in report.message
        await owner.receive(report)
        assert life.service.slots.free == 1
        again = owner.make(kind=Kind.CALL, app="app", body=body, attempt=2)
        other = owner.make(1, kind=Kind.CALL, app="app", body={"function": "app.nothing"})
        await owner.order(again, lane="call.app", claim=False)
        await owner.order(other, lane="call.app", claim=False)
        assert (await owner.report()).n == 1
        assert len(begun) == 1
        gate.set()
        claims = await owner.claims()
        assert [claim.attempt for claim in claims.claims] == [2]
        await owner.grant(claims)
        assert (await owner.report()).output == 2
    performer.close()
    threads.shutdown()
    await owner.close()
