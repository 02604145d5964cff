"""Empty databases of each kind that can be opened repeatedly, and factories for rows to insert."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from random import Random
from typing import Any

import pytest

from tests.simulation.faults import FaultRates
from tests.simulation.store import SimDatabase, SimStore
from tests.simulation.trace import Trace
from tests.support.inline_sqlite import InlineSqliteBackend
from tests.support.scheduler_harness import memory_engine
from warrener.model.ids import RunId, new_run_id
from warrener.model.task_queues import TaskQueue
from warrener.model.task_states import TaskState
from warrener.scheduling.ordering import NEVER
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener.scheduling.task_policy import parse_policy
from warrener_services.control_plane.db.base import Store
from warrener_services.control_plane.db.changes import ChangeSet, TaskChanges
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.db.store import SqlStore, open_store
from warrener_services.control_plane.rules.stored_spec import EMPTY_SPEC

StoreFactory = Callable[[], Store]
"""Opens a new store on the same database each time it is called."""
POSTGRESQL = pytest.param("postgresql", marks=pytest.mark.postgresql)
SHARDS = 4
NOW = datetime(2026, 3, 1, 12, 0, 0, 123456, tzinfo=UTC)
DAY = timedelta(days=1)
_rng = Random(1)
RUN = new_run_id(NOW, 1, _rng)


@contextmanager
def open_database(url: str) -> Iterator[StoreFactory]:
    """Yield a store factory for a database URL, or for the special values "in memory" and "simulated"."""
    if url == "in memory":
        engine = memory_engine()
        yield lambda: SqlStore(InlineSqliteBackend(engine))
        engine.dispose()
    elif url == "simulated":
        database, trace = SimDatabase(SHARDS), Trace(asyncio.get_running_loop().time)
        yield lambda: SimStore(database, Random(1), FaultRates(), trace, committed=lambda: None)
        database.close()
    else:
        yield lambda: open_store(url)


def make_run_row(key: str = "k", shard: int = 1, **more: Any) -> RunRow:
    fields: dict[str, Any] = {
        "id": new_run_id(NOW, shard, _rng), "shard": shard, "owner": "me", "key": key, "workflow": "w",
        "digest": "d", "params": "{}", "priority": None, "logical_time": None, "state": "accepted",
        "accepted_at": NOW,
    }  # fmt: skip
    return RunRow(**{**fields, **more})


def make_task_row(run: RunId, n: int = 0, **more: Any) -> TaskRow:
    fields: dict[str, Any] = {
        "run": run, "n": n, "shard": 1, "name": f"t{n}", "kind": "job", "workflow": "w",
        "scheduling_key": SchedulingKey(TaskQueue("job")),
        "spec": EMPTY_SPEC, "templated": False, "policy": parse_policy("{}"), "priority": 4, "slots": 1,
        "deadline_at": NEVER, "fanout": 0, "state": TaskState.READY, "unmet_needs": 0, "level": 5, "ready_at": NOW,
    }  # fmt: skip
    return TaskRow(**{**fields, "queued_at": more.get("ready_at", NOW), **more})


async def insert_tasks(store: Store, *rows: TaskRow, needs: Any = ()) -> None:
    await store.transact(lambda tx: tx.write(ChangeSet(tasks=TaskChanges(new=rows, new_needs=needs))))
