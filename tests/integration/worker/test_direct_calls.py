"""Direct calls: done without a claim, in bundles, and claimed when they take long."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from datetime import timedelta

from tests.support.worker_harness import EPOCH, SITE, Life, Scripted, an_owner, for_ever, now_s, virtual
from warrener.core.errors import Cause
from warrener.core.json_utils import Json
from warrener.core.kinds import Kind
from warrener.messages.reports import Outcome, Reports
from warrener.worker.executor import Assignment


@virtual
async def test_an_old_order_is_claimed_even_if_it_was_direct() -> None:
    owner, performer = await an_owner(), Scripted(Kind.CALL)
    async with Life(owner, performer, SITE):
        order = owner.make(kind=Kind.CALL, app="app")
        await owner.order(order, lane="call.app", claim=False, issued_at=EPOCH - timedelta(hours=2))
        claims = await owner.claims()
        assert claims.claims[0].token == order.token
        await owner.order(
            owner.make(1, kind=Kind.CALL, app="app"), lane="call.app", claim=False, headers={"claim": "1"}
        )
        assert [claim.n for claim in (await owner.claims()).claims] == [1]


@virtual
async def test_a_bundle_of_direct_calls_is_settled_when_all_its_reports_are_confirmed() -> None:
    owner, performer = await an_owner(), Scripted(Kind.CALL)
    gate = asyncio.Event()

    async def wait(_assignment: Assignment) -> str:
        await gate.wait()
        return "late"

    performer.acts[1] = wait
    life = Life(owner, performer, SITE, slots=4)
    await life.__aenter__()
    orders = [owner.make(n, kind=Kind.CALL, app="app") for n in range(3)]
    await owner.order(*orders, lane="call.app", claim=False)
    reports = (await owner.reports()).reports
    if len(reports) == 1:
        reports += (await owner.reports()).reports
    assert sorted(report.n for report in reports) == [0, 2]
    assert {report.token for report in reports} == {orders[0].token, orders[2].token}
    await life.kill()
    # The whole order comes back, marked; of it only what is open is granted again.
    performer.acts.clear()
    async with Life(owner, performer, SITE, slots=4):
        claims = await owner.claims()
        assert [claim.n for claim in claims.claims] == [0, 1, 2]
        await owner.answer(
            refusals=[
                {"run": owner.run, "n": n, "attempt": 1, "reason": "superseded", "seq": claims.seq} for n in (0, 2)
            ],
            grants=[owner.granted(claims.claims[1], claims.seq)],
        )
        assert (await owner.report()).n == 1
    assert not len(owner.queue("orders.call.app"))


@virtual
async def test_a_call_that_waits_does_not_hold_up_the_rest_of_its_bundle() -> None:
    owner, performer = await an_owner(), Scripted(Kind.CALL)
    gate = asyncio.Event()

    async def wait(_assignment: Assignment) -> None:
        await gate.wait()

    performer.acts = {0: wait, 3: wait}
    async with Life(owner, performer, SITE, slots=3):
        await owner.order(*(owner.make(n, kind=Kind.CALL, app="app") for n in range(6)), lane="call.app", claim=False)
        done: set[int] = set()
        while len(done) < 4:
            done |= {report.n for report in (await owner.reports()).reports}
        assert done == {1, 2, 4, 5}
        gate.set()


@virtual
async def test_a_duplicate_of_a_direct_call_is_dropped() -> None:
    owner, performer = await an_owner(), Scripted(Kind.CALL)
    async with Life(owner, performer, SITE):
        order = owner.make(kind=Kind.CALL, app="app")
        for _ in range(3):
            await owner.order(order, lane="call.app", claim=False)
        await owner.report()
        await owner.order(order, lane="call.app", claim=False)
        await owner.order(owner.make(1, kind=Kind.CALL, app="app"), lane="call.app", claim=False)
        assert (await owner.report()).n == 1
    assert [ref.n for ref in performer.begun] == [0, 1]
    assert not len(owner.queue("orders.call.app"))


@virtual
async def test_a_long_direct_call_asks_for_a_lease_and_is_a_claimed_one_from_then_on() -> None:
    owner, performer = await an_owner(), Scripted(Kind.CALL)
    gate = asyncio.Event()

    async def wait(_assignment: Assignment) -> str:
        await gate.wait()
        return "long"

    performer.acts[0] = wait
    async with Life(owner, performer, SITE) as life:
        order = owner.make(kind=Kind.CALL, app="app")
        await owner.order(order, lane="call.app", claim=False)
        began_s = now_s()
        claims = await owner.claims()
        assert claims.claims[0].token == order.token
        assert 1 <= now_s() - began_s <= 1.5
        await owner.grant(claims)
        beat = await owner.heartbeat(lambda beat: bool(beat.attempts))
        assert beat.attempts[0].token == owner.token(order)
        assert not len(owner.queue("orders.call.app"))
        gate.set()
        report = await owner.report()
        assert (report.output, report.token) == ("long", owner.token(order))
        assert report.ref in life.spool.entries


@virtual
async def test_the_report_of_a_long_call_waits_for_the_answer_to_its_claim() -> None:
    owner, performer = await an_owner(), Scripted(Kind.CALL)
    gate = asyncio.Event()

    async def wait(_assignment: Assignment) -> str:
        await gate.wait()
        return "long"

    performer.acts = {0: wait, 1: for_ever}
    async with Life(owner, performer, SITE):
        orders = [owner.make(n, kind=Kind.CALL, app="app") for n in (0, 1)]
        await owner.order(*orders, lane="call.app", claim=False)
        claims = await owner.claims()
        gate.set()
        await asyncio.sleep(1)
        assert owner.nothing(Reports)
        one, two = claims.claims
        await owner.answer(
            grants=[owner.granted(one, claims.seq)],
            refusals=[{"run": two.run, "n": two.n, "attempt": 1, "reason": "superseded", "seq": claims.seq}],
        )
        report = await owner.report()
        await owner.receive(report)
        assert (report.n, report.token) == (0, owner.token(one))
        assert performer.stopped == [(two.ref, "not yours")]
        assert (await owner.heartbeat(lambda beat: beat.free == 2)).free == 2
    assert owner.nothing(Reports)


@virtual
async def test_more_calls_than_slots_run_one_after_another() -> None:
    owner, performer = await an_owner(), Scripted(Kind.CALL)
    at_once = most = 0

    async def count(_assignment: Assignment) -> None:
        nonlocal at_once, most
        at_once += 1
        most = max(most, at_once)
        await asyncio.sleep(0.01)
        at_once -= 1

    performer.acts = dict.fromkeys(range(40), count)
    async with Life(owner, performer, SITE, slots=3):
        await owner.order(*(owner.make(n, kind=Kind.CALL, app="app") for n in range(40)), lane="call.app", claim=False)
        done = 0
        while done < 40:
            done += len((await owner.reports()).reports)
    assert most == 3


@virtual
async def test_a_timed_out_call_is_interrupted_and_the_next_one_runs() -> None:
    owner, performer = await an_owner(), Scripted(Kind.CALL)
    performer.acts[0] = for_ever
    async with Life(owner, performer, SITE, slots=1):
        orders = [owner.make(n, kind=Kind.CALL, app="app", timeout_s=0.5) for n in (0, 1)]
        await owner.order(*orders, lane="call.app", claim=False)
        one = (await owner.reports()).reports
        two = one[1:] or (await owner.reports()).reports
        assert (one[0].outcome, one[0].cause) == (Outcome.FAILED, Cause.TIMEOUT)
        assert two[-1].outcome is Outcome.SUCCEEDED


@virtual
async def test_a_call_that_catches_its_time_out_has_failed_all_the_same() -> None:
    assert await the_end_after_a_time_out(took_s=0.6) == (Outcome.FAILED, Cause.TIMEOUT, None)


@virtual
async def test_a_call_that_ended_in_time_while_the_loop_stood_still_has_succeeded() -> None:
    assert await the_end_after_a_time_out(took_s=0.1) == (Outcome.SUCCEEDED, None, "an answer")


async def the_end_after_a_time_out(*, took_s: float) -> tuple[Outcome, Cause | None, Json]:
    async def answer(assignment: Assignment) -> str:
        with suppress(asyncio.CancelledError):
            await for_ever(assignment)
        assignment.took_s = took_s
        return "an answer"

    owner, performer = await an_owner(), Scripted(Kind.CALL)
    performer.acts[0] = answer
    async with Life(owner, performer, SITE, slots=1):
        await owner.order(owner.make(kind=Kind.CALL, app="app", timeout_s=0.5), lane="call.app", claim=False)
        (report,) = (await owner.reports()).reports
        return report.outcome, report.cause, report.output
