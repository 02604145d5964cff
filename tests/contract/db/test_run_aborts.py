"""Tests the constraints on runs and tasks, and the statements that fail a run whatever its rows contain."""

from __future__ import annotations

import pytest

from tests.support.databases import NOW, make_run_row, make_task_row
from warrener.core.errors import StoreRejectedError
from warrener.model.task_states import TaskState
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.changes import ChangeSet, RunChanges, TaskChanges

RUN = make_run_row("k", state="running", tasks=3, unfinished=2)


async def insert_and_update(store: Store, update: str) -> None:
    done = make_task_row(RUN.id, 0, state=TaskState.SUCCEEDED, finished_at=NOW)
    tasks = [done, make_task_row(RUN.id, 1), make_task_row(RUN.id, 2)]
    await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(new=[RUN]), tasks=TaskChanges(new=tasks))))
    await store.transact(lambda tx: tx._connection.exec_driver_sql(f"UPDATE {update}"))


@pytest.mark.parametrize(
    "update", ["runs SET state = 'lost'", "runs SET failed = -1", "tasks SET kind = 'odd'", "tasks SET slots = 0"]
)
async def test_invalid_value_is_rejected(store: Store, update: str) -> None:
    with pytest.raises(StoreRejectedError, match="_check"):
        await insert_and_update(store, update)


async def test_run_with_invalid_values_is_failed_and_can_be_read_again(store: Store) -> None:
    await insert_and_update(store, "tasks SET policy = '{', wait_state = '[', scheduling_key = '?z' WHERE n = 1")

    def abort(tx: Transaction) -> tuple[bool, bool, bool]:
        assert tx.aborts.get_shards([RUN.id]) == {RUN.id: RUN.shard}
        aborted = tx.aborts.fail(RUN.id, "why", NOW)
        return aborted is not None, tx.aborts.delete_pending_work(RUN.id), tx.aborts.clear_invalid_values(RUN.id)

    assert await store.transact(abort) == (True, False, True)
    assert await store.transact(abort) == (False, False, False)
    run = (await store.read(lambda tx: tx.runs.load([RUN.id])))[RUN.id]
    assert (run.state, run.unfinished, run.failed, run.cancelled) == ("failed", 0, 1, 1)
    rows = await store.read(lambda tx: tx.tasks.list_by_run(RUN.id))
    assert [(row.state, row.message) for row in rows] == [("succeeded", None), ("failed", "why"), ("cancelled", "why")]
    items, _ = await store.read(lambda tx: tx.events.list_inbox_items(5))
    assert sorted(item.subject for item in items) == [f"{RUN.id}/1", f"{RUN.id}/2"]
