"""Contract tests for storing drains, host quarantines and worker crashes."""

from __future__ import annotations

from tests.support.databases import DAY, NOW, RUN, insert_tasks, make_task_row
from warrener.model.ids import InstanceId, WorkerName
from warrener_services.control_plane.db.base import Store
from warrener_services.control_plane.db.changes import ChangeSet, WorkerFailureChanges
from warrener_services.control_plane.db.rows.suspensions import SuspensionRow
from warrener_services.control_plane.db.rows.workers import WorkerCrashRow
from warrener_services.control_plane.rules.quarantine import HostQuarantine


async def test_drains_are_stored_until_deleted(store: Store) -> None:
    first = SuspensionRow("worker", "w", "anna", "new disk", NOW)
    replacement = SuspensionRow("worker", "w", "ben", "", NOW + DAY)
    host = SuspensionRow("host", "w", "anna", "", NOW)
    for drain in (first, host, replacement):
        await store.transact(lambda tx, drain=drain: tx.suspensions.set(drain))  # type: ignore[misc]
    assert await store.read(lambda tx: tx.suspensions.list_all()) == [host, replacement]
    assert await store.transact(lambda tx: tx.suspensions.delete("worker", "w"))
    assert not await store.transact(lambda tx: tx.suspensions.delete("worker", "w"))
    assert await store.read(lambda tx: tx.suspensions.list_all()) == [host]


async def test_quarantine_replaces_previous_one(store: Store) -> None:
    first = [HostQuarantine(host, 1, 0, None, "why", NOW) for host in ("a", "b")]
    later = [HostQuarantine("b", 3, 1, NOW + DAY, "why not", NOW)]
    for changes in (
        ChangeSet(workers=WorkerFailureChanges(quarantines=first)),
        ChangeSet(workers=WorkerFailureChanges(quarantines=later, cleared_quarantines=["a"])),
    ):
        await store.transact(lambda tx, changes=changes: tx.write(changes))  # type: ignore[misc]
    assert await store.read(lambda tx: tx.workers.list_quarantines()) == later


async def test_worker_crashes_are_listed_only_for_unfinished_tasks(store: Store) -> None:
    finished, open_ = make_task_row(RUN, 0, finished_at=NOW), make_task_row(RUN, 1)
    await insert_tasks(store, finished, open_)
    crashes = [
        WorkerCrashRow(RUN, n, attempt, 1, WorkerName("w"), InstanceId(f"b{attempt}"))
        for n in (0, 1)
        for attempt in (1, 2, 3)
    ]

    async def left(*changes: ChangeSet) -> list[tuple[int, int]]:
        for change in changes:
            await store.transact(lambda tx, one=change: tx.write(one))  # type: ignore[misc]
        return [(crash.n, crash.attempt) for crash in await store.read(lambda tx: tx.workers.list_crashes([1]))]

    assert await left(
        ChangeSet(workers=WorkerFailureChanges(crashes=crashes)),
        ChangeSet(workers=WorkerFailureChanges(crashes=crashes[:2])),
    ) == [
        (1, 1),
        (1, 2),
        (1, 3),
    ]
    assert await store.read(lambda tx: tx.workers.list_crashes([2])) == []
    revived = [(WorkerName("w"), InstanceId("b2")), (WorkerName("lab.w"), InstanceId("b3"))]
    assert await left(ChangeSet(workers=WorkerFailureChanges(revived=revived))) == [(1, 1), (1, 3)]
