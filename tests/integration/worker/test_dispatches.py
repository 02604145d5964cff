"""Which orders a worker takes, and which it leaves to others."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

from tests.support.worker_harness import SITE, Life, Scripted, an_owner, for_ever, granted, now_s, virtual
from warrener.broker.base import Delivery
from warrener.core.kinds import Kind
from warrener.messages import topology
from warrener.messages.reports import Claims


@virtual
async def test_a_forged_or_unreadable_order_is_parked_and_never_run() -> None:
    owner, performer = await an_owner(), Scripted()
    await owner.broker.declare([topology.PARKED_QUEUE])
    parked = await owner.broker.subscribe([topology.PARKED_QUEUE], prefetch=10)
    async with Life(owner, performer, SITE):
        await owner.order(owner.make(), signature="00" * 64)
        await owner.order(owner.make(), signature="")
        await owner.order(owner.make(kind=Kind.ENV))
        found = []
        while len(found) < 3:
            found += await parked.take(10)
    assert not performer.begun
    assert owner.nothing(Claims)
    assert [delivery.headers["origin_routing_key"] for delivery in found] == ["job"] * 3
    assert "no scheduler of this deployment signed" in found[0].headers["reason"]
    assert {delivery.headers["origin_kind"] for delivery in found} == {"orders/1"}
    assert not len(owner.queue("orders.job"))


@virtual
async def test_a_full_worker_leaves_orders_to_others() -> None:
    owner, performer = await an_owner(), Scripted()
    performer.acts = {0: for_ever, 1: for_ever}
    async with Life(owner, performer, SITE):
        ones = [await granted(owner, 0), await granted(owner, 1)]
        for n in (2, 3, 4):
            await owner.order(owner.make(n))
        await asyncio.sleep(0.2)
        other = await owner.broker.subscribe([topology.orders("job")], prefetch=10)
        assert len(await other.take(10)) == 3
        await other.close()
        assert owner.nothing(Claims)
        await owner.stop(ones[0].claims[0], "not yours")
        claims = await owner.claims()
        assert claims.claims[0].n == 2


@virtual
async def test_a_heavy_order_waits_for_enough_slots_and_takes_them() -> None:
    owner, performer = await an_owner(), Scripted()
    performer.acts = {0: for_ever, 1: for_ever}
    async with Life(owner, performer, SITE, slots=4):
        await granted(owner, 0, weight=3)
        assert (await owner.heartbeat(lambda beat: bool(beat.attempts))).free == 1
        await owner.order(owner.make(1, weight=9))
        await asyncio.sleep(1)
        assert owner.nothing(Claims)


@virtual
async def test_a_heavy_order_goes_back_seldom_and_comes_as_soon_as_it_fits() -> None:
    owner, performer = await an_owner(), Scripted()
    performer.acts[0] = for_ever
    async with Life(owner, performer, SITE, slots=4) as life:
        ones = await granted(owner, 0, weight=3)
        await performer.until(lambda: bool(performer.begun))
        returns = counted_returns(life)
        await owner.order(owner.make(1, weight=4))
        await asyncio.sleep(22)
        assert 1 <= len(returns) <= 5
        await owner.stop(ones.claims[0], "not yours")
        freed_s = now_s()
        assert [claim.n for claim in (await owner.claims()).claims] == [1]
        assert now_s() == freed_s


@virtual
async def test_what_is_light_is_taken_once_another_worker_has_the_heavy_order() -> None:
    owner, performer = await an_owner(), Scripted()
    performer.acts[0] = for_ever
    async with Life(owner, performer, SITE, slots=4):
        await granted(owner, 0, weight=3)
        await owner.order(owner.make(1, weight=4))
        await owner.order(owner.make(2))
        await asyncio.sleep(1)
        other = await owner.broker.subscribe([topology.orders("job")], prefetch=10)
        [heavy] = await other.take(1)
        await other.settle([heavy])
        await other.close()
        async with asyncio.timeout(10):
            assert [claim.n for claim in (await owner.claims()).claims] == [2]


def counted_returns(life: Life) -> list[int]:
    """Note how many deliveries this worker gives back, each time that it does."""
    subscription, returns = life.service._intake._subscription, list[int]()
    assert subscription is not None
    give_back = subscription.give_back

    async def noted(deliveries: Iterable[Delivery]) -> None:
        some = list(deliveries)
        returns.append(len(some))
        await give_back(some)

    subscription.give_back = noted  # type: ignore[method-assign]
    return returns
