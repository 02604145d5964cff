"""A worker that ends, as planned or at any point, and what its next life does."""

from __future__ import annotations

import asyncio
from pathlib import Path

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
    now_s,
    virtual,
)
from warrener.core.ids import BootId
from warrener.core.kinds import Kind
from warrener.fs.site import Site
from warrener.messages.reports import Reports
from warrener.runtime import crash_points
from warrener.worker.executor import Assignment
from warrener.worker.persistence.spool import FolderSpool, MemorySpool


@virtual
async def test_a_new_life_sends_the_spool_again_under_the_old_boot() -> None:
    owner, performer, spool = await an_owner(), Scripted(), MemorySpool()
    life = Life(owner, performer, SITE, spool=spool)
    await life.__aenter__()
    await granted(owner)
    first = await owner.reports()
    await life.kill()
    assert spool.entries
    async with Life(owner, performer, SITE, spool=spool) as second:
        again = await owner.reports()
        assert again == first
        assert again.boot != second.service.who.boot
        assert (await owner.heartbeat(lambda beat: bool(beat.attempts))).attempts[0].token == first.reports[0].token
        await owner.receive(first.reports[0], boot=first.boot)  # whatever life it is meant for
        await performer.until(lambda: performer.forgotten == [first.reports[0].ref])
    assert not spool.entries
    assert len(performer.begun) == 1


@virtual
async def test_a_new_life_takes_back_what_an_earlier_one_left() -> None:
    owner, performer = await an_owner(), Scripted()
    gate = asyncio.Event()

    async def wait(_assignment: Assignment) -> str:
        await gate.wait()
        return "joined"

    order = owner.make()
    token = owner.token(order, "old")
    performer.acts[0] = wait
    performer.left = [Assignment(order, SITE, token, BootId("old"), now_s() - 5, lambda *_: None)]
    async with Life(owner, performer, SITE):
        await owner.call_roll()
        beat = await owner.heartbeat()
        assert (beat.attempts[0].token, beat.free) == (token, 1)
        await owner.extend(beat)
        await asyncio.sleep(20)  # longer than the old lease, and than the time given to join
        gate.set()
        reports = await owner.reports()
        assert (reports.boot, reports.reports[0].token, reports.reports[0].output) == ("old", token, "joined")


@virtual
async def test_a_job_is_left_to_its_runner_when_its_worker_stops() -> None:
    owner, performer = await an_owner(), Scripted()
    performer.acts[0] = for_ever
    async with Life(owner, performer, SITE):
        claims = await granted(owner)
        await performer.until(lambda: bool(performer.begun))
        stopped_s = now_s()
    assert performer.stopped == [(claims.claims[0].ref, None)]
    assert now_s() == stopped_s
    leaving = await owner.heartbeat(lambda beat: beat.state == "leaving")
    assert [held.n for held in leaving.attempts] == [0]


@virtual
async def test_other_work_may_finish_within_the_grace_and_is_reported() -> None:
    owner, performer = await an_owner(), Scripted(Kind.ENV)

    async def wait(_assignment: Assignment) -> str:
        await asyncio.sleep(3)
        return "built"

    performer.acts = {0: wait, 1: for_ever}
    async with Life(owner, performer, SITE, slots=2):
        for n in (0, 1):
            await owner.order(owner.make(n, kind=Kind.ENV), lane="env")
            await owner.grant(await owner.claims())
        await performer.until(lambda: len(performer.begun) == 2)
        await owner.order(owner.make(2, kind=Kind.ENV), lane="env")
    assert (await owner.report()).output == "built"
    assert performer.stopped[0][1] is None
    assert now_s() < 6
    assert len(owner.queue("orders.env")) == 1


@virtual
async def test_an_order_in_question_goes_back_when_the_worker_stops() -> None:
    owner, performer = await an_owner(), Scripted()
    async with Life(owner, performer, SITE):
        await owner.order(owner.make())
        await owner.claims()
    assert len(owner.queue("orders.job")) == 1


_OF_JOBS = ("worker.filled", "worker.started", "worker.moved-output")


@pytest.mark.parametrize(
    "point", [name for name in crash_points.CRASH_POINTS if name.startswith("worker.") and name not in _OF_JOBS]
)
def test_a_worker_that_dies_anywhere_loses_no_finished_attempt(point: str) -> None:
    """Each attempt ends in one report of its grant, or its order is still there, or its lease will run out."""

    async def main() -> None:
        owner, spool = await an_owner(), MemorySpool()
        performer = Scripted(Kind.CALL)
        crashed = asyncio.Event()

        def die() -> None:
            life.cut_off()
            crashed.set()
            raise SystemError("killed")

        life = Life(owner, performer, SITE, spool=spool)
        await life.__aenter__()
        crash_points.arm(point, die)
        once = owner.make(0, kind=Kind.CALL)
        await owner.order(once, lane="call.app")
        await owner.order(owner.make(1, kind=Kind.CALL, app="app"), lane="call.app", claim=False)
        await owner.order(owner.make(2, kind=Kind.CALL), lane="call.app", signature="")
        replies = asyncio.create_task(_reply(owner))
        await crashed.wait()
        crash_points.arm(None)
        await life.kill()
        async with Life(owner, performer, SITE, spool=spool):
            await asyncio.sleep(40)
        assert not spool.entries
        assert not len(owner.queue("orders.call.app"))
        assert len(owner.queue("parked")) in (1, 2)
        replies.cancel()
        done = {report.n for reports in _reports(owner) for report in reports.reports}
        # Granted and not finished: the scheduler's sweep places it anew; everything else was reported.
        lost = {"worker.granted": 0, "worker.settled-order": 0, "worker.performed": 0}.get(point)
        assert done | {lost} >= {0, 1}

    def _reports(owner: Owner) -> list[Reports]:
        return kept

    kept: list[Reports] = []

    async def _reply(owner: Owner) -> None:
        async def grants() -> None:
            while True:
                await owner.grant(await owner.claims())

        async def receipts() -> None:
            while True:
                reports = await owner.reports()
                kept.append(reports)
                await owner.receive(*reports.reports)

        await asyncio.gather(grants(), receipts())

    try:
        in_virtual_time(main)
    finally:
        crash_points.arm(None)


async def test_a_claimed_attempt_leaves_a_file_until_its_receipt(tmp_path: Path) -> None:
    owner, performer = await an_owner(), Scripted()
    site = Site("s1", tmp_path)
    folder = site.spool("w1")  # type: ignore[arg-type]
    async with Life(owner, performer, site, spool=FolderSpool(folder)):
        await granted(owner)
        report = await owner.report()
        assert [path.name for path in folder.glob("*.json")] == [f"{report.run}-0-1.json"]
        await owner.receive(report)
        await performer.until(lambda: bool(performer.forgotten))
        assert not list(folder.glob("*.json"))
    await owner.close()
