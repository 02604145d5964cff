"""Contract tests for the histories and the states of Python workflows."""

from __future__ import annotations

from typing import Any

from warrener_services.control_plane.db.base import Store
from warrener_services.control_plane.db.changes import ChangeSet, DriverChanges
from warrener_services.control_plane.db.rows.drivers import HistoryEntryRow, WorkflowStateRow

FIRST, SECOND, THIRD = (letter * 16 for letter in "abc")


async def write(store: Store, **changes: Any) -> None:
    await store.transact(lambda tx: tx.write(ChangeSet(drivers=DriverChanges(**changes))))


async def test_history_is_read_in_order_and_deleted_by_run(store: Store) -> None:
    await write(store, entries=[HistoryEntryRow(run, n, str(n)) for run in (FIRST, SECOND) for n in (10, 2, 1, 0)])
    assert await store.read(lambda tx: tx.drivers.list_entries(FIRST, 1, 2)) == ["1", "2"]
    await write(store, ended=[FIRST])
    found = await store.read(lambda tx: [tx.drivers.list_entries(run, 2, 9) for run in (FIRST, SECOND)])
    assert found == [[], ["2", "10"]]


async def test_only_one_run_claims_a_state_and_only_its_holder_saves_it(store: Store) -> None:
    await write(store, new_states=[WorkflowStateRow("p", "w", run) for run in (FIRST, SECOND)])
    await write(store, saved_states=[WorkflowStateRow("p", "w", run, run[0]) for run in (FIRST, SECOND)])
    for run in (SECOND, THIRD):
        await write(store, claimed_states=[("p", "w", FIRST, run)])
    assert await store.read(lambda tx: tx.drivers.get_state("p", "w")) == WorkflowStateRow("p", "w", SECOND, "a")
    assert await store.read(lambda tx: tx.drivers.get_state("other", "w")) is None
