"""Contract tests for task pagination, task groups and change numbers."""

from __future__ import annotations

from datetime import timedelta
from itertools import product
from random import Random
from typing import Any

import pytest
from sqlalchemy import insert

from tests.support.databases import DAY, NOW, POSTGRESQL, RUN, insert_tasks, make_run_row, make_task_row
from warrener.core.errors import FencedError
from warrener.model.run_states import COUNTS_AS_FAILED
from warrener.model.task_states import FINAL_TASK_STATES, IN_FLIGHT_STATES, TaskState
from warrener.scheduling.task_policy import parse_policy
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.changes import ChangeSet, MapTaskChanges, RunChanges, TaskChanges
from warrener_services.control_plane.db.rows.map_tasks import MapTaskRow
from warrener_services.control_plane.db.rows.runs import WorkflowDefinitionRow
from warrener_services.control_plane.db.rows.tasks import (
    ConditionalTaskUpdate,
    GroupMembers,
    TaskChangeCursor,
    TaskFilter,
)
from warrener_services.control_plane.db.scheduling_keys import encode_scheduling_key
from warrener_services.control_plane.db.tables import restore_points, tasks


async def page(store: Store, **which: Any) -> tuple[list[int], int | None]:
    rows, following = await store.read(lambda tx: tx.tasks.list_page(RUN, TaskFilter(**which)))
    return [row.n for row in rows], following


async def last(store: Store) -> TaskChangeCursor:
    return await store.read(lambda tx: tx.tasks.get_change_cursor(RUN))


async def write(store: Store, changes: ChangeSet) -> None:
    await store.apply(lambda _: (None, changes))


def failing(n: int) -> list[ConditionalTaskUpdate]:
    return [ConditionalTaskUpdate(make_task_row(RUN, n, state=TaskState.FAILED), TaskState.READY, 0)]


async def test_pages_follow_each_other_without_gaps(store: Store) -> None:
    await insert_tasks(store, *(make_task_row(RUN, n) for n in range(4)), make_task_row(make_run_row().id, 9))
    await write(store, ChangeSet(tasks=TaskChanges(updated=failing(2))))
    assert await page(store, limit=1) == ([0], 0)
    assert await page(store, after=0, limit=3) == ([1, 2, 3], None)
    assert await page(store, states=[TaskState.FAILED, TaskState.EXPIRED]) == ([2], None)


async def test_group_contains_tasks_that_name_it_or_current_items_of_map(store: Store) -> None:
    policies = ['{"group":"a%"}', '{"groups":["","A%"]}', "{}"]
    items = [
        make_task_row(
            RUN, n, parent=0, policy=parse_policy(policies[0]), started_at=NOW + n * DAY, finished_at=NOW + n * DAY
        )
        for n in (3, 4, 5)
    ]
    named = [make_task_row(RUN, n, policy=parse_policy(policy)) for n, policy in enumerate(policies)]
    await write(
        store,
        ChangeSet(
            tasks=TaskChanges(new=[*named, *items]), maps=MapTaskChanges(new=[MapTaskRow(RUN, 0, 1, first=4, size=2)])
        ),
    )
    members = {"": [0, 1, 2, 4, 5], "a%": [0, 4, 5], "A%": [1], "t0": [4, 5]}
    for name, numbers in members.items():
        assert await page(store, group=name) == (numbers, None)
    assert await page(store, group="a") == ([], None)
    for group, numbers in enumerate([[1, 5], [0, 2], []]):
        assert await page(store, group=GroupMembers(bytes([1, 0, 1, 255, 255, 0]), group)) == (numbers, None)


async def test_change_numbers_increase_across_shard_leaders(store: Store) -> None:
    await insert_tasks(store, *(make_task_row(RUN, n) for n in range(3)))
    for n in range(2):
        before = await last(store)
        assert await page(store, since=before.number) == ([], None)
        epochs = await store.transact(lambda tx: tx.shards.acquire(tx.shards.list_all(), "next"))
        await write(
            store, ChangeSet(epochs=epochs, tasks=TaskChanges(updated=failing(n), new=[make_task_row(RUN, 10 + n)]))
        )
        assert await page(store, since=before.number) == ([n, 10 + n], None)
        assert (await last(store)).era == before.era
    with pytest.raises(FencedError):
        await write(store, ChangeSet(epochs={**epochs, 1: epochs[1] - 1}, tasks=TaskChanges(updated=failing(2))))


@pytest.mark.parametrize("url", ["sqlite", POSTGRESQL], indirect=True)
async def test_task_inserted_without_change_number_can_be_read_and_updated(store: Store) -> None:
    task = make_task_row(RUN)
    required = (column.name for column in tasks.c if not column.nullable and column.server_default is None)
    row = {name: getattr(task, name) for name in required} | {
        "policy": task.policy.text,
        "scheduling_key": encode_scheduling_key(task.scheduling_key),
    }
    row |= {"scheduling_key": "job", "spec": "{}"}
    await store._run(lambda connection: connection.execute(insert(tasks), row), "transact")
    assert (await page(store), (await last(store)).number) == (([0], None), 0)
    await write(store, ChangeSet(tasks=TaskChanges(updated=failing(0))))
    assert await page(store, since=0) == ([0], None)


@pytest.mark.parametrize("url", ["sqlite", POSTGRESQL], indirect=True)
async def test_backup_restore_starts_new_era(store: Store) -> None:
    run = make_run_row(state="failed", tasks=1, finished_at=NOW - DAY)
    definition, task = (
        WorkflowDefinitionRow("d", "{}"),
        make_task_row(run.id, state=TaskState.FAILED, owner=run.owner),
    )
    await write(store, ChangeSet(runs=RunChanges(definitions=[definition], new=[run]), tasks=TaskChanges(new=[task])))
    seen = [await store.read(lambda tx: tx.tasks.get_change_cursor(run.id))]
    restored = insert(restore_points).values(number=1, last_run=run.id, at=NOW)
    await store._run(lambda connection: connection.execute(restored), "transact")
    seen.append(await store.read(lambda tx: tx.tasks.get_change_cursor(run.id)))
    assert len({item.era for item in seen}) == 2
    assert [item.number for item in seen] == [1, 1]


@pytest.mark.slow
async def test_sorted_pages_list_each_matching_task_once(store: Store) -> None:
    rng, rows = Random(1), []
    for n in range(30):
        state, started_at = rng.choice([*TaskState]), rng.choice([None, NOW - timedelta(seconds=rng.randrange(9))])
        finished_at = NOW - timedelta(seconds=rng.randrange(3)) if state in FINAL_TASK_STATES else None
        name = f"{rng.choice(['a_B', 'axb'])}{n}"
        rows.append(make_task_row(RUN, n, name=name, state=state, started_at=started_at, finished_at=finished_at))
    await insert_tasks(store, *rows)
    keys: dict[Any, Any] = {
        "number": lambda row: row.n,
        "state": lambda row: (row.state not in COUNTS_AS_FAILED, row.state not in IN_FLIGHT_STATES),
        "duration": lambda row: (row.started_at is None, row.started_at and row.started_at - (row.finished_at or NOW)),
    }

    def check(tx: Transaction) -> None:
        for (sort, key), search in product(keys.items(), ["", "A_b"]):
            criteria = TaskFilter(limit=4, search=search)
            pages = [tx.tasks.list_sorted(RUN, criteria, sort, offset, NOW) for offset in range(0, 32, 4)]
            expected = [row.n for row in sorted(rows, key=key) if search.lower() in row.name.lower()]
            assert [row.n for page in pages for row in page] == expected

    await store.read(check)
