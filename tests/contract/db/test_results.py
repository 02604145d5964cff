"""Contract tests for the table of the result cache."""

from __future__ import annotations

import asyncio
from typing import Any

from tests.support.databases import DAY, NOW, RUN, StoreFactory
from warrener.model.ids import RunId
from warrener_services.control_plane.db.base import Store
from warrener_services.control_plane.db.changes import ChangeSet, ResultCacheChanges
from warrener_services.control_plane.db.rows.results import ResultCacheEntryRow, ResultUse


def make_lease(key: str, ticket: str = "t", **fields: Any) -> ResultCacheEntryRow:
    return ResultCacheEntryRow(key, "p", "w", "a", RUN, 0, ticket, NOW, used_at=NOW)._replace(**fields)


def make_result(key: str, ticket: str = "t", **fields: Any) -> ResultCacheEntryRow:
    return make_lease(key, ticket, output='{"a":"\\"}', **fields)


async def write(store: Store, **changes: Any) -> None:
    await store.transact(lambda tx: tx.write(ChangeSet(results=ResultCacheChanges(**changes))))


async def list_entries(store: Store) -> list[ResultCacheEntryRow]:
    return [*await store.read(lambda tx: tx.events.results.find(99))]


async def test_all_kinds_of_changes_apply_in_one_write(store: Store) -> None:
    replaced = make_result("b", due_at=NOW, files="[]", owner="ada", trace_id="x", trace="[]", is_invalidated=True)
    await write(store, leases=[make_lease("a+")], saved=[replaced, make_result("c", trace_id="x", trace="[]")])
    assert (await list_entries(store))[1] == replaced
    later = RunId("later")
    await write(
        store,
        deleted=[("a+", "t")],
        saved=[make_result("a"), make_result("b", "new")],
        used=[ResultUse("c", "t", "id", NOW + DAY, later, None, None)],
        leases=[make_lease("d+")],
    )
    assert await list_entries(store) == [
        make_result("a"),
        make_result("b", "new"),
        make_result("c", task_id="id", used_at=NOW + DAY, holder_run=later),
        make_lease("d+"),
    ]


async def test_entry_with_another_ticket_is_not_taken_used_or_deleted(store: Store) -> None:
    entries = [make_lease("a+"), make_lease("b+"), make_result("c")]
    await write(store, saved=entries)
    await write(
        store,
        leases=[make_lease("a+", "other")],
        deleted=[("b+", "other")],
        used=[ResultUse("c", "other", "id", NOW + DAY, RUN, "x", "[]")],
    )
    assert await list_entries(store) == entries


async def test_one_of_several_concurrent_writers_gets_each_lease(store: Store, store_factory: StoreFactory) -> None:
    keys = [f"{n:02}+" for n in range(20)]
    await asyncio.gather(*(write(store_factory(), leases=[make_lease(key, t) for key in keys]) for t in "xyz"))
    entries = await list_entries(store)
    assert [entry.key for entry in entries] == keys
    assert len({entry.ticket for entry in entries}) == 1


async def test_invalidation_marks_only_leases_that_exist(store: Store) -> None:
    await write(store, leases=[make_lease("a+"), make_lease("b+")])
    await store.transact(lambda tx: tx.events.invalidate_leases(["a+", "ended+"]))
    assert await list_entries(store) == [make_lease("a+", is_invalidated=True), make_lease("b+")]


async def test_aborted_run_loses_its_leases_and_keeps_its_results(store: Store) -> None:
    kept = [make_result("a"), make_lease("b+", run=RunId("other"))]
    await write(store, saved=[*kept, make_lease("c+")])
    await store.transact(lambda tx: tx.aborts.fail(RUN, "it is corrupt", NOW))
    assert await list_entries(store) == kept


async def test_trace_finds_its_most_recently_used_result(store: Store) -> None:
    recent = make_result("b", trace_id="x", used_at=NOW + DAY)
    only = make_result("d", trace_id="y")
    others = [make_result("a", trace_id="x"), make_result("c", trace_id="x"), make_result("e", trace_id="z")]
    await write(store, saved=[recent, only, *others, make_result("f")])
    assert await store.read(lambda tx: tx.events.get_traced_results(["x", "y", "x", "none"])) == {
        "x": recent,
        "y": only,
    }
    assert await store.read(lambda tx: tx.events.get_traced_results([])) == {}


async def test_work_key_finds_results_and_leases_up_to_a_limit(store: Store) -> None:
    entries = [make_result("a", work_key="w"), make_result("b", work_key="w"), make_lease("w+", work_key="w")]
    await write(store, saved=[*entries, make_result("c", work_key="v")])
    assert sorted(await store.read(lambda tx: tx.events.list_work_entries(["w", "absent"], 9))) == entries
    assert len(await store.read(lambda tx: tx.events.list_work_entries(["w"], 2))) == 2
