"""The rows of the dispatcher."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import pytest

from tests.support.databases import DAY, NOW, RUN, Open, run_row
from warrener.db.base import Changes, Store, Transaction
from warrener.db.queries import retention
from warrener.db.rows.commands import Wish
from warrener.db.rows.events import ANY, LOAN, InterestRow, LoanRow, Memo, RunOfTime, WaitRow, Wakeup
from warrener.db.rows.runs import Exclusion
from warrener.events.datasets import Announcement, announce
from warrener.events.journal import Journal, turn_at
from warrener.scheduling.ordering import NEVER


def turn(work: Callable[[Journal], Any], tx: Transaction) -> Any:
    with turn_at(tx, NOW) as journal:
        return work(journal)


async def test_no_offset_is_overtaken(store: Store, opened: Open) -> None:
    async def write(other: Store) -> None:
        for _ in range(10):
            await other.transact(partial(turn, lambda journal: announce(journal, "p", [Announcement("a/1", "me")])))

    seen = [0]
    async with asyncio.TaskGroup() as tasks:
        for _ in range(3):
            tasks.create_task(write(opened()))
        while seen[-1] < 30:
            page, _ = await store.read(lambda tx: tx.dispatch.page("data:p/a", seen[-1], 7))
            seen.extend(one.offset for one in page)
            await asyncio.sleep(0)
    newest = await store.read(lambda tx: tx.dispatch.newest([("data:p/a", "1"), ("data:p/a", "2")]))
    assert (seen, [one.version for one in newest.values()]) == ([*range(31)], [30])


async def test_news_wakes_only_those_with_an_interest_and_loans_add_up(store: Store) -> None:
    waits = [
        WaitRow(key, RUN, n, RUN, "p", "t", "[]", n, NEVER, 1.5, NOW, None) for n, key in enumerate([ANY, "a", "b"])
    ]

    def work(journal: Journal) -> None:
        rows = journal.rows
        rows.waits.put(*waits)
        rows.interests.put(
            *(InterestRow(*place, one.name) for one in waits for place in (("t", one.name), (LOAN, "r")))
        )
        assert (rows.waits.one("a"), rows.agenda(), rows.lent(["r", "s"])) == (waits[1], {}, {"r": (2, NEVER, 1.5)})
        rows.loans.put(LoanRow(RUN, 0, NOW, 9))
        rows.wake([("t", "a"), ("u", ANY)], NOW)
        assert ({one.name for one in rows.waits.due(NOW, 9)}, rows.lent(["r"])) == ({ANY, "a"}, {"r": (2, NOW, 9)})
        rows.interests.drop([("t", "a", "a")])
        rows.interests.drop_all(wait="b")
        assert (rows.interests.count(9, topic="t"), rows.waits.count(2, is_open=True)) == (1, 2)

    await store.transact(partial(turn, work))


async def test_memos_keep_their_order_and_wakeups_their_shards(store: Store) -> None:
    memos = [Memo(0, "made", str(n), "x" * 400_000, NOW) for n in range(3)]
    changes = Changes(memos=memos, wakeups=[Wakeup(0, shard, RUN, 0, "t", "met", "", "[]") for shard in (1, 2)])
    await store.apply(lambda _: (None, changes))
    await store.apply(lambda tx: (None, Changes(woken=[one.id for one in tx.dispatch.wakeups_of([1], 9)])))
    (first, are_all), left = await store.read(lambda tx: (tx.dispatch.first_memos(9), tx.dispatch.wakeups.find(9)))
    assert ([one.subject for one in first], are_all, [one.shard for one in left]) == (["0", "1"], False, [2])


async def test_wakeups_and_intents_can_leave_out_owners_and_workflows(store: Store) -> None:
    run = run_row("a")
    await store.apply(lambda _: (None, Changes(new_runs=[run])))
    wakeup = Wakeup(0, run.shard, run.id, 0, "t", "met", "", "[]")
    await store.transact(lambda tx: tx.write(Changes(wakeups=[wakeup], wanted=[Wish(run.id, "cancel", NOW)])))
    filters = [Exclusion(owners=[run.owner]), Exclusion(workflows=[run.workflow]), Exclusion(owners=["another"])]
    assert await store.read(lambda tx: [len(tx.dispatch.wakeups_of([run.shard], 9, one)) for one in filters]) == [
        0,
        0,
        1,
    ]
    assert await store.read(lambda tx: [len(tx.intents.pending([run.shard], 9, one)) for one in filters]) == [0, 0, 1]


async def test_a_run_has_its_logical_time_or_else_that_of_its_acceptance(store: Store) -> None:
    runs = [
        run_row("a"),
        run_row("b", logical_time=NOW - DAY),
        run_row("c", logical_time=NOW + DAY),
        run_row("d", project="x"),
    ]
    await store.transact(lambda tx: tx.write(Changes(new_runs=runs)))
    found = await store.read(lambda tx: tx.dispatch.runs_between("default/w", NOW - DAY, NOW + DAY, 9))
    assert [one.run for one in found] == [run.id for run in runs[:2]]


async def test_runs_that_have_left_the_store_keep_their_outcomes(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retention, "MAX_OUTCOMES", 2)
    runs = [run_row(f"k{n}", state="failed", finished_at=NOW - DAY, logical_time=NOW - n * DAY) for n in range(1, 5)]
    await store.transact(lambda tx: tx.write(Changes(new_runs=runs)))

    def known(tx: Transaction) -> list[Sequence[RunOfTime]]:
        return [
            tx.dispatch.last_runs("default/w", NOW, ["failed"], 2),
            tx.dispatch.runs_between("default/w", NOW - 2 * DAY, NOW, 9),
            tx.dispatch.runs_by_id([runs[0].id]),
        ]

    before = await store.read(known)
    assert [len(found) for found in before] == [2, 2, 1]
    await store.transact(lambda tx: tx.past.drop(tx.past.find(runs[0].shard, NOW, 9), NOW))
    assert await store.read(lambda tx: tx.runs.load([run.id for run in runs])) == {}
    assert await store.read(known) == before
    assert await store.read(lambda tx: tx.dispatch.forgotten_until("default/w")) == NOW - 3 * DAY
