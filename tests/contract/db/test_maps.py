"""Contract tests for storing maps and their items."""

from __future__ import annotations

from dataclasses import replace

from tests.support.databases import RUN, insert_tasks, make_run_row, make_task_row
from warrener.model.ids import TaskRef
from warrener.model.task_states import TaskState
from warrener_services.control_plane.db.base import Store
from warrener_services.control_plane.db.changes import ChangeSet, MapTaskChanges
from warrener_services.control_plane.db.rows.map_tasks import MapItemChunkRow, MapItemCounts, MapTaskRow


async def test_map_is_open_until_its_items_have_finished(store: Store) -> None:
    active, empty, other_shard = (
        MapTaskRow(RUN, 0, 1, 5, 3),
        MapTaskRow(RUN, 1, 1, 8, 0, is_open=False),
        MapTaskRow(RUN, 2, 2, 9, 1),
    )
    await store.transact(lambda tx: tx.write(ChangeSet(maps=MapTaskChanges(new=[active, empty, other_shard]))))
    assert await store.read(lambda tx: tx.maps.list_open([0, 1])) == [active]
    finished = replace(active, created=3, ended=3, failed=1, is_open=False, succeeded=1, skipped=1, cached=1)
    await store.transact(lambda tx: tx.write(ChangeSet(maps=MapTaskChanges(updated=[finished]))))
    assert await store.read(lambda tx: tx.maps.list_open([0, 1])) == []
    assert await store.read(lambda tx: tx.maps.load([finished.ref, other_shard.ref])) == {
        finished.ref: finished,
        other_shard.ref: other_shard,
    }


async def test_restarted_map_replaces_previous_one(store: Store) -> None:
    for row in (MapTaskRow(RUN, 0, 1, 5, 3, created=3, ended=3, failed=2, is_open=False), MapTaskRow(RUN, 0, 1, 8, 4)):
        await store.transact(lambda tx, row=row: tx.write(ChangeSet(maps=MapTaskChanges(new=[row]))))  # type: ignore[misc]
    assert await store.read(lambda tx: tx.maps.load([row.ref])) == {row.ref: row}


async def test_item_is_in_last_chunk_that_starts_at_or_before_it(store: Store) -> None:
    parts = [MapItemChunkRow(RUN, 0, 0, "[1,2]"), MapItemChunkRow(RUN, 0, 2, "[3]"), MapItemChunkRow(RUN, 1, 1, "[9]")]
    await store.transact(lambda tx: tx.write(ChangeSet(maps=MapTaskChanges(new_items=parts))))
    places = [await store.read(lambda tx, n=n: tx.maps.get_item_chunk(TaskRef(RUN, 0), n)) for n in range(4)]  # type: ignore[misc]
    assert places == [parts[0], parts[0], parts[1], parts[1]]
    assert await store.read(lambda tx: tx.maps.get_item_chunk(TaskRef(RUN, 1), 0)) is None
    restarted = MapItemChunkRow(RUN, 0, 0, "[4,5]")
    await store.transact(lambda tx: tx.write(ChangeSet(maps=MapTaskChanges(new_items=[restarted]))))
    assert await store.read(lambda tx: tx.maps.get_item_chunk(TaskRef(RUN, 0), 1)) == restarted


async def test_last_task_number_includes_numbers_reserved_for_items(store: Store) -> None:
    other = make_run_row().id
    assert await store.read(lambda tx: tx.maps.get_last_task_number(RUN)) == 0
    await insert_tasks(store, *(make_task_row(RUN, n) for n in range(3)), make_task_row(other, 70))
    assert await store.read(lambda tx: tx.maps.get_last_task_number(RUN)) == 2
    await store.transact(
        lambda tx: tx.write(
            ChangeSet(maps=MapTaskChanges(new=[MapTaskRow(RUN, 0, 1, 3, 4), MapTaskRow(other, 0, 1, 3, 90)]))
        )
    )
    assert await store.read(lambda tx: tx.maps.get_last_task_number(RUN)) == 6


async def test_map_progress_is_computed_from_its_items(store: Store) -> None:
    """Items from before an operator retried the map are not counted, and a map without items is omitted."""
    states = [TaskState.FAILED, TaskState.SUCCEEDED, TaskState.SUCCEEDED, TaskState.READY]
    items = [make_task_row(RUN, n, parent=0, state=state, output=f"{n}") for n, state in enumerate(states, start=2)]
    row = MapTaskRow(RUN, 0, 1, first=3, size=9, created=3, succeeded=2)
    await insert_tasks(store, make_task_row(RUN, 0, state=TaskState.DEFERRED), make_task_row(RUN, 1), *items)
    others = [MapTaskRow(RUN, 1, 1, 12, 2), MapTaskRow(RUN, 9, 1, 14, 0)]
    await store.transact(lambda tx: tx.write(ChangeSet(maps=MapTaskChanges(new=[row, *others]))))
    assert await store.read(lambda tx: tx.maps.count_items(tx.maps.list_with_items(RUN))) == {
        TaskRef(RUN, 0): MapItemCounts(9, {"succeeded": 2, "ready": 1}),
        TaskRef(RUN, 1): MapItemCounts(2),
    }
    assert await store.read(lambda tx: tx.maps.list_item_results(row)) == [
        (3, TaskState.SUCCEEDED, "3"),
        (4, TaskState.SUCCEEDED, "4"),
        (5, TaskState.READY, "5"),
    ]
