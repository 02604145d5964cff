"""Contract tests for the tables of the event processor."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import pytest

from tests.support.databases import DAY, NOW, RUN, StoreFactory, make_run_row
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.changes import (
    ChangeSet,
    EventProcessorQueueChanges,
    RunChanges,
    RunCommandChanges,
)
from warrener_services.control_plane.db.queries import retention
from warrener_services.control_plane.db.rows.events import (
    ANY_KEY,
    EventProcessorInboxRow,
    RunWithLogicalTime,
    TaskWaitRow,
    TaskWaitTopicRow,
    TaskWakeupRow,
)
from warrener_services.control_plane.db.rows.run_commands import NewRunCommand
from warrener_services.control_plane.db.rows.runs import RunExclusionFilter
from warrener_services.control_plane.events.datasets import DatasetAnnouncement, announce
from warrener_services.control_plane.events.journal import EventJournal, open_write_log


def with_journal(work: Callable[[EventJournal], Any], tx: Transaction) -> Any:
    with open_write_log(tx, NOW) as journal:
        return work(journal)


@pytest.mark.slow
async def test_reader_misses_no_offset_with_concurrent_writers(store: Store, store_factory: StoreFactory) -> None:
    async def write(other: Store) -> None:
        for _ in range(10):
            await other.transact(
                partial(with_journal, lambda journal: announce(journal, "p", [DatasetAnnouncement("a/1", "me")]))
            )

    seen = [0]
    async with asyncio.TaskGroup() as tasks:
        for _ in range(3):
            tasks.create_task(write(store_factory()))
        while seen[-1] < 30:
            page, _ = await store.read(lambda tx: tx.events.list_entries("data:p/a", seen[-1], 7))
            seen.extend(item.offset for item in page)
            await asyncio.sleep(0)
    newest = await store.read(lambda tx: tx.events.get_latest_versions([("data:p/a", "1"), ("data:p/a", "2")]))
    assert (seen, [item.version for item in newest.values()]) == ([*range(31)], [30])


async def test_only_interested_waits_are_woken(store: Store) -> None:
    waits = [TaskWaitRow(key, RUN, n, "p", "t", "[]", NOW, None) for n, key in enumerate([ANY_KEY, "a", "b"])]

    def work(journal: EventJournal) -> None:
        rows = journal.rows
        rows.waits.put(*waits)
        rows.interests.put(*(TaskWaitTopicRow("t", wait.name, wait.name) for wait in waits))
        assert (rows.waits.get_one("a"), rows.get_next_due_times()) == (waits[1], {})
        rows.wake_waits([("t", "a"), ("u", ANY_KEY)], NOW)
        assert {item.name for item in rows.waits.list_due(NOW, 9)} == {ANY_KEY, "a"}
        rows.interests.delete([("t", "a", "a")])
        rows.interests.delete_where(wait="b")
        assert (rows.interests.count(9, topic="t"), rows.waits.count(2, is_open=True)) == (1, 2)

    await store.transact(partial(with_journal, work))


async def test_inbox_items_keep_order_and_wakeups_are_filtered_by_shard(store: Store) -> None:
    inbox_items = [EventProcessorInboxRow(0, "produced", str(n), "x" * 400_000, NOW) for n in range(3)]
    changes = ChangeSet(
        events=EventProcessorQueueChanges(
            inbox_items=inbox_items, wakeups=[TaskWakeupRow(0, shard, RUN, 0, "t", "met", "", "[]") for shard in (1, 2)]
        )
    )
    await store.apply(lambda _: (None, changes))
    await store.apply(
        lambda tx: (
            None,
            ChangeSet(
                events=EventProcessorQueueChanges(done_wakeups=[wakeup.id for wakeup in tx.events.list_wakeups([1], 9)])
            ),
        )
    )
    (first, is_complete), left = await store.read(lambda tx: (tx.events.list_inbox_items(9), tx.events.wakeups.find(9)))
    assert ([item.subject for item in first], is_complete, [item.shard for item in left]) == (["0", "1"], False, [2])


async def test_wakeups_and_commands_can_exclude_owners_and_workflows(store: Store) -> None:
    run = make_run_row("a")
    await store.apply(lambda _: (None, ChangeSet(runs=RunChanges(new=[run]))))
    wakeup = TaskWakeupRow(0, run.shard, run.id, 0, "t", "met", "", "[]")
    await store.transact(
        lambda tx: tx.write(
            ChangeSet(
                events=EventProcessorQueueChanges(wakeups=[wakeup]),
                commands=RunCommandChanges(new=[NewRunCommand(run.id, "cancel", NOW)]),
            )
        )
    )
    filters = [
        RunExclusionFilter(owners=[run.owner]),
        RunExclusionFilter(workflows=[run.workflow]),
        RunExclusionFilter(owners=["another"]),
    ]
    assert await store.read(lambda tx: [len(tx.events.list_wakeups([run.shard], 9, item)) for item in filters]) == [
        0,
        0,
        1,
    ]
    assert await store.read(lambda tx: [len(tx.commands.list_pending([run.shard], 9, item)) for item in filters]) == [
        0,
        0,
        1,
    ]


async def test_run_time_is_logical_time_or_else_acceptance_time(store: Store) -> None:
    runs = [
        make_run_row("a"),
        make_run_row("b", logical_time=NOW - DAY),
        make_run_row("c", logical_time=NOW + DAY),
        make_run_row("d", project="x"),
    ]
    await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(new=runs))))
    found = await store.read(lambda tx: tx.events.list_runs_between("default/w", NOW - DAY, NOW + DAY, 9))
    assert [item.run for item in found] == [run.id for run in runs[:2]]


async def test_deleted_runs_keep_their_outcomes(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retention, "MAX_OUTCOMES", 2)
    runs = [
        make_run_row(f"k{n}", state="failed", finished_at=NOW - DAY, logical_time=NOW - n * DAY) for n in range(1, 5)
    ]
    await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(new=runs))))

    def known(tx: Transaction) -> list[Sequence[RunWithLogicalTime]]:
        return [
            tx.events.list_latest_runs("default/w", NOW, ["failed"], 2),
            tx.events.list_runs_between("default/w", NOW - 2 * DAY, NOW, 9),
            tx.events.list_runs_by_id([runs[0].id]),
        ]

    before = await store.read(known)
    assert [len(found) for found in before] == [2, 2, 1]
    await store.transact(
        lambda tx: tx.retention.delete_rows(tx.retention.find_expired_rows(runs[0].shard, NOW, 9), NOW)
    )
    assert await store.read(lambda tx: tx.runs.load([run.id for run in runs])) == {}
    assert await store.read(known) == before
    assert await store.read(lambda tx: tx.events.get_purged_until("default/w")) == NOW - 3 * DAY
