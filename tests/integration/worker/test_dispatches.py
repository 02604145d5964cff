"""Which dispatches a worker accepts, and which it leaves in the queue for other workers."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

from tests.support.worker_harness import (
    SITE,
    ScriptedExecutor,
    WorkerHarness,
    dispatch_and_grant,
    now_s,
    run_forever,
    start_fake_scheduler,
    virtual_time,
)
from warrener.broker import topology
from warrener.broker.base import BrokerDelivery
from warrener.messages.reports import ClaimBatch
from warrener.model.task_kinds import TaskKind


@virtual_time
async def test_forged_or_invalid_dispatch_is_dead_lettered_and_not_run() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor()
    dead_letters = await scheduler.broker.subscribe([topology.get_rejected_queue()], prefetch=10)
    async with WorkerHarness(scheduler, executor, SITE):
        await scheduler.send_dispatches(scheduler.make_dispatch(), signature="00" * 64)
        await scheduler.send_dispatches(scheduler.make_dispatch(), signature="")
        await scheduler.send_dispatches(scheduler.make_dispatch(kind=TaskKind.ENV))
        found = []
        while len(found) < 3:
            found += await dead_letters.receive(10)
    assert not executor.started
    assert scheduler.has_no_message(ClaimBatch)
    assert [delivery.headers["origin_routing_key"] for delivery in found] == ["job"] * 3
    assert "not signed by a scheduler of this installation" in found[0].headers["reason"]
    assert {delivery.headers["origin_kind"] for delivery in found} == {"dispatches/1"}
    assert not len(scheduler.get_queue("dispatches.job"))


@virtual_time
async def test_full_worker_leaves_dispatches_in_queue() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor()
    executor.actions = {0: run_forever, 1: run_forever}
    async with WorkerHarness(scheduler, executor, SITE):
        ones = [await dispatch_and_grant(scheduler, 0), await dispatch_and_grant(scheduler, 1)]
        for n in (2, 3, 4):
            await scheduler.send_dispatches(scheduler.make_dispatch(n))
        await asyncio.sleep(0.2)
        other = await scheduler.broker.subscribe([topology.get_dispatch_queue("job")], prefetch=10)
        assert len(await other.receive(10)) == 3
        await other.close()
        assert scheduler.has_no_message(ClaimBatch)
        await scheduler.stop(ones[0].claims[0], "revoked")
        claims = await scheduler.next_claims()
        assert claims.claims[0].n == 2


@virtual_time
async def test_multi_slot_dispatch_waits_for_and_occupies_its_slots() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor()
    executor.actions = {0: run_forever, 1: run_forever}
    async with WorkerHarness(scheduler, executor, SITE, slots=4):
        await dispatch_and_grant(scheduler, 0, slots=3)
        assert (await scheduler.next_heartbeat(lambda heartbeat: bool(heartbeat.attempts))).free == 1
        await scheduler.send_dispatches(scheduler.make_dispatch(1, slots=9))
        await asyncio.sleep(1)
        assert scheduler.has_no_message(ClaimBatch)


@virtual_time
async def test_multi_slot_dispatch_is_rarely_requeued_and_claimed_once_it_fits() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor()
    executor.actions[0] = run_forever
    async with WorkerHarness(scheduler, executor, SITE, slots=4) as instance:
        ones = await dispatch_and_grant(scheduler, 0, slots=3)
        await executor.wait_until(lambda: bool(executor.started))
        returns = record_requeues(instance)
        await scheduler.send_dispatches(scheduler.make_dispatch(1, slots=4))
        await asyncio.sleep(22)
        assert 1 <= len(returns) <= 5
        await scheduler.stop(ones.claims[0], "revoked")
        freed_s = now_s()
        assert [claim.n for claim in (await scheduler.next_claims()).claims] == [1]
        assert now_s() == freed_s


@virtual_time
async def test_small_dispatch_is_claimed_once_other_worker_takes_large_one() -> None:
    scheduler, executor = await start_fake_scheduler(), ScriptedExecutor()
    executor.actions[0] = run_forever
    async with WorkerHarness(scheduler, executor, SITE, slots=4):
        await dispatch_and_grant(scheduler, 0, slots=3)
        await scheduler.send_dispatches(scheduler.make_dispatch(1, slots=4))
        await scheduler.send_dispatches(scheduler.make_dispatch(2))
        await asyncio.sleep(1)
        other = await scheduler.broker.subscribe([topology.get_dispatch_queue("job")], prefetch=10)
        [heavy] = await other.receive(1)
        await other.ack([heavy])
        await other.close()
        async with asyncio.timeout(10):
            assert [claim.n for claim in (await scheduler.next_claims()).claims] == [2]


def record_requeues(instance: WorkerHarness) -> list[int]:
    """Return a list that records the number of deliveries each time this worker requeues some."""
    subscription, returns = instance.service._consumer._subscription, list[int]()
    assert subscription is not None
    give_back = subscription.requeue

    async def record_deliveries(deliveries: Iterable[BrokerDelivery]) -> None:
        some = list(deliveries)
        returns.append(len(some))
        await give_back(some)

    subscription.requeue = record_deliveries  # type: ignore[method-assign]
    return returns
