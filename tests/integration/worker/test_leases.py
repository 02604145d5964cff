"""A worker holds work for as long as its owner extends the lease."""

from __future__ import annotations

import asyncio
import functools
from contextlib import suppress

from tests.support.worker_harness import SITE, Life, LoopClock, Scripted, an_owner, for_ever, granted, now_s, virtual
from warrener.messages.reports import Outcome, Reports
from warrener.messages.usage import Progress
from warrener.scheduling.progress import reach
from warrener.worker.executor import Assignment


@virtual
async def test_heartbeats_list_what_is_held_and_their_answers_extend_the_leases() -> None:
    owner, performer = await an_owner(), Scripted()
    performer.acts[0] = for_ever
    async with Life(owner, performer, SITE):
        claims = await granted(owner)
        while now_s() < 100:
            beat = await owner.heartbeat(lambda beat: bool(beat.attempts))
            assert beat.attempts[0].token == owner.token(claims.claims[0])
            assert beat.free == 1
            sent_s = now_s()
            await owner.extend(beat)
            await performer.until(functools.partial(_extended, performer, sent_s + 30))
        assert not performer.stopped
        await owner.stop(claims.claims[0], "cancelled")
        assert (await owner.report()).outcome is Outcome.CANCELLED


@virtual
async def test_heartbeats_and_the_report_say_how_far_the_work_is() -> None:
    owner, performer, over = await an_owner(), Scripted(), asyncio.Event()

    async def half(assignment: Assignment) -> None:
        assignment.progress = reach(None, 0.5, "half", 0.0)
        await over.wait()

    performer.acts[0] = half
    async with Life(owner, performer, SITE):
        await granted(owner)
        beat = await owner.heartbeat(lambda beat: any(held.progress for held in beat.attempts))
        assert beat.attempts[0].progress == Progress(share=0.5, words="half")
        over.set()
        assert (await owner.report()).progress == Progress(share=0.5, words="half")


def _extended(performer: Scripted, until_s: float) -> bool:
    return until_s in performer.extensions


@virtual
async def test_without_extension_the_work_stops_before_its_lease_ends_and_nothing_is_reported() -> None:
    owner, performer = await an_owner(), Scripted()
    performer.acts[0] = for_ever
    async with Life(owner, performer, SITE):
        claims = await granted(owner)
        began_s = now_s()
        await performer.until(lambda: bool(performer.forgotten))
        assert performer.stopped == [(claims.claims[0].ref, "not yours")]
        assert 24 <= now_s() - began_s <= 25.1
        await owner.heartbeat(lambda beat: bool(beat.attempts))
        beat = await owner.heartbeat(lambda beat: not beat.attempts)
        assert beat.free == 2
    assert owner.nothing(Reports)


@virtual
async def test_the_lease_also_runs_while_the_host_sleeps() -> None:
    owner, performer, clock = await an_owner(), Scripted(), LoopClock()
    performer.acts[0] = for_ever
    async with Life(owner, performer, SITE, clock=clock):
        await granted(owner)
        await performer.until(lambda: bool(performer.begun))
        clock.ahead_s = 3600
        woken_s = now_s()
        await performer.until(lambda: bool(performer.stopped) or bool(performer.forgotten))
        assert now_s() - woken_s <= 1.1


@virtual
async def test_what_had_ended_well_while_the_host_slept_is_reported() -> None:
    owner, performer, clock = await an_owner(), Scripted(), LoopClock()

    async def ends_unheard(_assignment: Assignment) -> str:
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        return "done"

    performer.acts[0] = ends_unheard
    async with Life(owner, performer, SITE, clock=clock):
        await granted(owner)
        await performer.until(lambda: bool(performer.begun))
        clock.ahead_s = 3600
        assert (await owner.report()).output == "done"


@virtual
async def test_work_that_no_copy_follows_runs_on_without_a_lease() -> None:
    owner, performer = await an_owner(), Scripted()
    gate = asyncio.Event()

    async def wait(_assignment: Assignment) -> str:
        await gate.wait()
        return "done"

    performer.acts[0] = wait
    async with Life(owner, performer, SITE):
        await granted(owner, on_lost="hold")
        await asyncio.sleep(100)
        gate.set()
        assert (await owner.report()).output == "done"


@virtual
async def test_a_rollcall_is_answered_at_once() -> None:
    owner, performer = await an_owner(), Scripted()
    async with Life(owner, performer, SITE, load=lambda: 0.5):
        asked_s = now_s()
        await owner.call_roll()
        beat = await owner.heartbeat()
        assert now_s() == asked_s
        assert (beat.worker, beat.state, beat.slots, beat.free, beat.load) == ("w1", "up", 2, 2, 0.5)
    assert (await owner.heartbeat(lambda beat: beat.state == "leaving")).boot == beat.boot
