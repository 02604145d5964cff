"""Create a large backlog quickly by inserting thousands of valid unfinished runs and tasks directly into the store.

The runs are copies of one that the scheduler created. In every second run, all tasks are ready in the task queue of the
app `bench`. In the other runs, the first task waits for a retry tomorrow, and the remaining tasks depend on it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from random import Random

import asyncpg

from warrener.model.ids import RunId, RunIdempotencyKey, choose_shard, new_run_id
from warrener.model.run_states import RunState
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.changes import ChangeSet, RunChanges
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.tables import tasks, to_microseconds

TASKS_PER_RUN = 100
_BATCH_SIZE = 1_000

_RESET_COLUMNS = {
    "run": "r.id", "shard": "r.shard", "level": "9 - t.priority", "attempt": "0", "tries": "0", "worker": "NULL",
    "instance_id": "NULL", "dispatched_at": "NULL", "started_at": "NULL", "finished_at": "NULL", "cause": "NULL",
    "message": "NULL", "exit_code": "NULL", "output": "NULL",
}  # fmt: skip
_COLUMNS = [column.name for column in tasks.c]


async def insert_backlog(store: Store, url: str, model: RunId, batch: str, number: int) -> None:
    """Insert `number` unfinished tasks, in copies of the run `model`. `batch` is a unique prefix for the run keys."""
    now, rng = datetime.now(UTC), Random()
    shards = (await store.migrate(shards=64)).shards
    rows = await store.read(lambda tx: tx.runs.load([model]))
    runs = [_copy_run(rows[model], f"{batch}-{index}", shards, now, rng) for index in range(number // TASKS_PER_RUN)]
    connection = await asyncpg.connect(url, command_timeout=600)
    try:
        for start in range(0, len(runs), _BATCH_SIZE):
            chunk = runs[start : start + _BATCH_SIZE]
            await store.transact(_make_run_insert(chunk))
            ids = [run.id for run in chunk]
            ready, waiting = ids[::2], ids[1::2]
            await connection.execute(_build_copy_statement(_get_ready_columns(now)), model, ready)
            await connection.execute(_build_copy_statement(_get_waiting_columns(now)), model, waiting)
            await connection.execute(_INSERT_NEEDS, model, waiting)
        await connection.execute("VACUUM ANALYZE tasks, runs, needs")
    finally:
        await connection.close()


def _copy_run(model: RunRow, key: str, shards: int, now: datetime, rng: Random) -> RunRow:
    shard = choose_shard(RunIdempotencyKey(model.owner, key), shards)
    return replace(
        model, id=new_run_id(now, shard, rng), shard=shard, key=key, state=RunState.RUNNING, accepted_at=now,
        unfinished=model.tasks, finished_at=None,
    )  # fmt: skip


def _make_run_insert(runs: Sequence[RunRow]) -> Callable[[Transaction], None]:
    return lambda tx: tx.write(ChangeSet(runs=RunChanges(new=runs)))


def _get_ready_columns(now: datetime) -> dict[str, str]:
    moment = str(to_microseconds(now))
    return {"state": "'ready'", "unmet_needs": "0", "ready_at": moment, "queued_at": moment, "due_at": "NULL"}


def _get_waiting_columns(now: datetime) -> dict[str, str]:
    tomorrow = to_microseconds(now + timedelta(days=1))
    return {
        "state": "'waiting'", "unmet_needs": "CASE WHEN t.n = 0 THEN 0 ELSE 1 END", "ready_at": "NULL",
        "fanout": f"CASE WHEN t.n = 0 THEN {TASKS_PER_RUN - 1} ELSE 0 END",
        "due_at": f"CASE WHEN t.n = 0 THEN {tomorrow} END",
    }  # fmt: skip


def _build_copy_statement(changed: dict[str, str]) -> str:
    return _build_insert(
        "tasks", ((name, {**_RESET_COLUMNS, **changed}.get(name, f"t.{name}")) for name in _COLUMNS), ""
    )


_FROM = " FROM runs r CROSS JOIN tasks t WHERE t.run = $1 AND r.id = ANY($2::text[])"


def _build_insert(table: str, values: Iterable[tuple[str, str]], more: str) -> str:
    names, expressions = zip(*values, strict=True)
    return f"INSERT INTO {table} ({', '.join(names)}) SELECT {', '.join(expressions)}{_FROM}{more}"


_INSERT_NEEDS = _build_insert("needs", (("run", "r.id"), ("upstream", "0"), ("n", "t.n")), " AND t.n > 0")
