"""Heartbeats and leases of a worker that holds thousands of attempts."""

from __future__ import annotations

import asyncio
from unittest.mock import create_autospec

import pytest

from tests.support.worker_harness import (
    SITE,
    Life,
    Owner,
    Scripted,
    an_owner,
    for_ever,
    granted,
    in_virtual_time,
    virtual,
)
from warrener.core.field_types import LARGEST
from warrener.core.ids import BootId
from warrener.core.kinds import Kind
from warrener.messages.base import encode
from warrener.messages.heartbeats import EndedLife, Heartbeat, Held
from warrener.messages.usage import Progress
from warrener.scheduling.progress import MOST_WORDS, Reached
from warrener.worker.attempt_runner import unheard
from warrener.worker.executor import Assignment
from warrener.worker.persistence.spool import MemorySpool
from warrener.worker.protocol import heartbeats
from warrener.worker.protocol.leases import Leases

BEFORE, TOKEN = BootId("b" * 16), "a" * 32


@pytest.mark.parametrize("progress", [None, Progress(share=1 / 3, words="\x01" * MOST_WORDS, left_s=1 / 3, waits=True)])
def test_a_full_heartbeat_is_small_enough_to_be_read(progress: Progress | None) -> None:
    held = Held(run="0" * 16, n=LARGEST, attempt=LARGEST, token=TOKEN, boot=BEFORE, progress=progress)
    some = next(heartbeats._parcels([held] * 10_000))
    beat = Heartbeat(
        worker="w", boot=BEFORE, seq=1, task_kind=Kind.JOB, site="s", host="h", slots=1, free=0, attempts=some
    )
    assert len(encode(beat)) < Heartbeat.MOST_BYTES - 100_000  # the rest is for attributes and ended lives


def adopting(owner: Owner, number: int) -> Scripted:
    """Return a performer that finds so many jobs of the life before, each of which says how far it is."""
    performer = Scripted()
    for n in range(number):
        performer.acts[n] = for_ever
        performer.left.append(Assignment(owner.make(n, on_lost="hold"), SITE, TOKEN, BEFORE, None, unheard))
        performer.left[-1].progress = Reached(None, "in the queue", 0.0)
    return performer


@pytest.mark.parametrize(("number", "is_told"), [(2, True), (16, True), (17, False)])
def test_a_life_is_only_ended_beside_all_that_goes_on_of_it(
    monkeypatch: pytest.MonkeyPatch, number: int, is_told: bool
) -> None:
    monkeypatch.setattr(heartbeats, "HELD_PER_HEARTBEAT", 16)

    async def main() -> None:
        owner, spool = await an_owner(), MemorySpool()
        await spool.keep_life(EndedLife(run=owner.run, n=0, attempt=1, boot=BEFORE, token=TOKEN))
        async with Life(owner, adopting(owner, number), SITE, spool=spool):
            beats = [await owner.heartbeat() for _ in range(20)]
        assert {len(beat.attempts) for beat in beats if beat.ended} == ({number} if is_told else set())
        assert {beat.holds for beat in beats} == {number}
        assert {held.n for beat in beats for held in beat.attempts if held.progress} == set(range(number))

    in_virtual_time(main)


def test_a_new_lease_causes_no_look_at_all_others(monkeypatch: pytest.MonkeyPatch) -> None:
    looks = [create_autospec(look, side_effect=look) for look in (Leases._lose_the_late, Leases.shortest_s)]
    for look in looks:
        monkeypatch.setattr(Leases, look.__name__, look)

    async def main() -> None:
        owner, performer = await an_owner(), Scripted()
        performer.acts = dict.fromkeys(range(30), for_ever)
        async with Life(owner, performer, SITE, slots=30):
            for n in range(30):
                await granted(owner, n)
            assert sum(look.call_count for look in looks) < 15

    in_virtual_time(main)


@virtual
async def test_a_short_lease_beside_a_long_one_is_asked_for_and_ended_in_time() -> None:
    owner, performer = await an_owner(), Scripted()
    performer.acts = {0: for_ever, 1: for_ever}
    async with Life(owner, performer, SITE):
        await granted(owner, 0, lease_s=30)
        await granted(owner, 1, lease_s=1)
        await asyncio.sleep(0.6)
        assert [(ref.n, why) for ref, why in performer.stopped] == [(1, "not yours")]
        assert len(owner.heard[Heartbeat].get_nowait().attempts) == 2
