"""What every store promises of runs that are over; see warrener/store/past.py."""

from __future__ import annotations

import asyncio
import json
import threading
import time
from datetime import datetime
from typing import Any

import pytest

from tests.support.databases import DAY, NOW, POSTGRESQL, RUN, run_row, task_row
from warrener.core.errors import Refused
from warrener.core.ids import RunKey, TaskRef
from warrener.core.task_states import State
from warrener.db.base import Changes, Store, Transaction
from warrener.db.rows.commands import Wish
from warrener.db.rows.diagnostics import LogPiece, ParkedMessage, Stray
from warrener.db.rows.retention import PastRow
from warrener.db.rows.runs import DefinitionRow, RunFilter, RunRow, marks_of
from warrener.db.rows.tasks import AttemptRow, UsageRow
from warrener.db.store import open_store


async def add_over(store: Store, key: str, days: int, tasks: int = 3, **more: Any) -> RunRow:
    """Add a run that finished so many days ago, with a row of each sort for each of its tasks."""
    fields = {"state": "failed", "tasks": tasks, "finished_at": NOW - days * DAY, "digest": "d"} | more
    run = run_row(key, **fields)
    numbers = range(tasks)
    changes = Changes(
        definitions=[DefinitionRow("d", "w", "1", '{"tasks": {}}', NOW)],
        new_runs=[run],
        new_tasks=[task_row(run.id, n, state=State.FAILED, shard=run.shard, owner=run.owner) for n in numbers],
        needs=[(run.id, 0, n, None) for n in numbers[1:]],
        attempts=[AttemptRow(run.id, n, 1, "retry", "w", NOW, None, NOW) for n in numbers],
        usage=[UsageRow(run.id, n, 1, "{}") for n in numbers],
        logs=[LogPiece(run.id, n, 1, "stdout", 0, "hello") for n in numbers],
        strays=[Stray(run.id, n, 1, "w", "late", "{}", NOW) for n in numbers],
        marks=marks_of(run.id, ["nightly"], "why"),
    )
    await store.transact(lambda tx: tx.write(changes))
    return run


async def retire(store: Store, before: datetime, limit: int) -> list[PastRow]:
    """Drop everything that finished before a moment, step by step; return it."""
    gone: list[PastRow] = []
    while rows := await store.read(lambda tx: tx.past.find(1, before, limit)):
        await store.transact(lambda tx, rows=rows: tx.past.drop(rows, before))  # type: ignore[misc]
        gone += rows
        assert len(gone) < 1_000
    return gone


@pytest.mark.parametrize("limit", [1, 4, 500])
async def test_runs_that_are_over_leave_with_everything_of_theirs(store: Store, limit: int) -> None:
    old, older = await add_over(store, "old", 3), await add_over(store, "older", 4)
    young, other = await add_over(store, "young", 1), await add_over(store, "other", 4, shard=2)
    open_ = await add_over(store, "open", 4, state="running", finished_at=None)
    gone = await retire(store, NOW - 2 * DAY, limit)
    assert {row.run for row in gone} == {old.id, older.id}
    tables = [row.table for row in gone if row.run == old.id and row.table != "workflows"]
    parts = ["tasks", "attempts", "usage", "logs", "strays"] * 3 + ["needs", "marks"] * 2 + ["runs"]
    assert sorted(tables) == sorted(parts)
    assert [row.table for row in gone if row.table in ("tasks", "runs")][-1] == "runs"
    assert next(row.fields for row in gone if row.table == "workflows")["definition"] == '{"tasks": {}}'
    assert json.loads(json.dumps([row.fields for row in gone]))
    left = await store.read(lambda tx: tx.runs.list(RunFilter()))
    assert {run.id for run in left} == {young.id, other.id, open_.id}
    for run, number in ((old, 0), (young, 3)):
        assert len(await store.read(lambda tx, run=run: tx.tasks.of_run(run.id))) == number  # type: ignore[misc]
        ref = TaskRef(run.id, 1)
        assert len(await store.read(lambda tx, ref=ref: tx.tasks.attempts(ref))) == min(number, 1)  # type: ignore[misc]
        assert len(await store.read(lambda tx, ref=ref: tx.evidence.strays(ref))) == min(number, 1)  # type: ignore[misc]
    assert await store.read(lambda tx: tx.runs.definition("d")) is not None


async def test_a_definition_leaves_once_no_run_has_it(store: Store) -> None:
    await add_over(store, "old", 3)
    assert await store.read(lambda tx: tx.past.unused_definitions(9)) == []
    assert await store.transact(lambda tx: tx.past.drop_definitions(["d"])) == 0
    await retire(store, NOW, 500)
    assert await store.read(lambda tx: tx.past.unused_definitions(9)) == ["d"]
    assert await store.transact(lambda tx: tx.past.drop_definitions(["d", "other"])) == 1
    assert await store.read(lambda tx: tx.runs.definition("d")) is None


@pytest.mark.parametrize("url", ["sqlite", POSTGRESQL], indirect=True)
async def test_a_definition_does_not_leave_under_a_run_that_comes(store: Store, url: str) -> None:
    await add_over(store, "old", 3)
    await retire(store, NOW, 500)
    came = threading.Event()

    async def drop() -> int:
        other = open_store(url)
        try:
            return await other.transact(lambda tx: tx.past.drop_definitions(["d"]))
        finally:
            await other.close()

    def drops() -> int:
        assert came.wait(20)
        return asyncio.run(drop())

    def comes(tx: Transaction) -> None:
        tx.write(Changes(definitions=[DefinitionRow("d", "w", "1", "{}", NOW)], new_runs=[run_row("new")]))
        came.set()
        time.sleep(0.5)  # the other one tries meanwhile

    dropping = asyncio.get_running_loop().run_in_executor(None, drops)
    await store.transact(comes)
    assert await dropping == 0


async def test_the_key_of_a_run_that_left_is_free_again(store: Store) -> None:
    await add_over(store, "k", 3)
    await retire(store, NOW, 500)
    assert await store.read(lambda tx: tx.runs.known([RunKey("me", "k")])) == {}
    await store.transact(lambda tx: tx.write(Changes(new_runs=[run_row("k")])))


async def test_a_run_comes_back_as_it_was_and_stays_for_a_while(store: Store) -> None:
    run = await add_over(store, "k", 3)
    before = await store.read(
        lambda tx: (tx.runs.load([run.id]), tx.tasks.of_run(run.id), tx.tasks.needs_of_run(run.id))
    )
    gone = await retire(store, NOW, 500)
    rows = json.loads(json.dumps([{"table": row.table, **row.fields} for row in gone]))
    for new in (True, False):
        assert await store.transact(lambda tx: tx.past.bring_back(run.id, rows, NOW)) is new
    after = await store.read(
        lambda tx: (tx.runs.load([run.id]), tx.tasks.of_run(run.id), tx.tasks.needs_of_run(run.id))
    )
    assert str(after) == str(before)
    assert len(await store.read(lambda tx: tx.evidence.strays(TaskRef(run.id, 0)))) == 1
    assert await store.read(lambda tx: tx.past.find(1, NOW, 500)) == []
    assert len(await retire(store, NOW + DAY, 500)) == len(gone)


async def test_evidence_comes_back_though_its_numbers_are_taken(store: Store) -> None:
    await store.transact(lambda tx: tx.write(Changes(strays=[Stray(RUN, 0, 1, "w", "late", "{}", NOW)])))
    run = await add_over(store, "k", 3)
    archived = [{"table": row.table, **row.fields} for row in await retire(store, NOW, 500)]
    rows = [row | {"id": 1} if row["table"] == "strays" else row for row in archived]
    assert await store.transact(lambda tx: tx.past.bring_back(run.id, rows, NOW))
    for ref in (TaskRef(RUN, 0), *(TaskRef(run.id, n) for n in range(3))):
        assert len(await store.read(lambda tx, ref=ref: tx.evidence.strays(ref))) == 1  # type: ignore[misc]


async def test_a_run_that_is_leaving_comes_back_whole_and_stays(store: Store) -> None:
    run = await add_over(store, "k", 3)
    rows = await store.read(lambda tx: tx.past.find(1, NOW, 500))
    await store.transact(lambda tx: tx.past.drop(rows[:2], NOW))
    archived = [{"table": row.table, **row.fields} for row in rows]
    assert await store.transact(lambda tx: tx.past.bring_back(run.id, archived, NOW))
    assert len(await store.read(lambda tx: tx.tasks.of_run(run.id))) == 3
    assert await store.read(lambda tx: tx.past.find(1, NOW, 500)) == []


async def test_what_is_no_whole_run_does_not_come_back(store: Store) -> None:
    run = await add_over(store, "k", 3)
    gone = await retire(store, NOW, 500)
    rows = [{"table": row.table, **row.fields} for row in gone]
    tasks = [row for row in rows if row["table"] == "tasks"]
    for damaged, reason in (
        ([row for row in rows if row is not tasks[0]], "3 tasks, and the archive has 2"),
        ([row for row in rows if row["table"] != "runs"], "only a part"),
        ([row | {"state": "running"} for row in rows], "had not finished"),
        ([row | {"finished_at": "soon"} for row in rows], "damaged row"),
        ([row | {"finished_at": "2026-03-01T12:00:00"} for row in rows], "no offset from UTC"),
        ([row | {"state": ["failed"]} for row in rows], "state is no str"),
        ([row | {"shard": 77} for row in rows], "shard 77, which this deployment does not have"),
    ):
        with pytest.raises(Refused, match=reason):
            await store.transact(lambda tx, damaged=damaged: tx.past.bring_back(run.id, damaged, NOW))  # type: ignore[misc]
    await store.transact(lambda tx: tx.write(Changes(new_runs=[run_row("k")])))
    with pytest.raises(Refused, match="belongs to run"):
        await store.transact(lambda tx: tx.past.bring_back(run.id, rows, NOW))
    assert await store.read(lambda tx: tx.tasks.of_run(run.id)) == []


async def test_a_run_that_was_retried_meanwhile_stays(store: Store) -> None:
    run = await add_over(store, "k", 3)
    rows = await store.read(lambda tx: tx.past.find(1, NOW, 500))
    run.state, run.finished_at = "running", None
    await store.transact(lambda tx: tx.write(Changes(runs=[run])))
    await store.transact(lambda tx: tx.past.drop(rows, NOW))
    assert len(await store.read(lambda tx: tx.tasks.of_run(run.id))) == 3


async def test_a_run_that_goes_on_does_not_come_back_from_the_archive(store: Store) -> None:
    run = await add_over(store, "k", 3)
    archived = [{"table": row.table, **row.fields} for row in await store.read(lambda tx: tx.past.find(1, NOW, 500))]
    run.state, run.finished_at = "running", None
    await store.transact(lambda tx: tx.write(Changes(runs=[run])))
    assert not await store.transact(lambda tx: tx.past.bring_back(run.id, archived, NOW))
    assert await store.read(lambda tx: tx.runs.load([run.id])) == {run.id: run}


async def test_old_evidence_is_forgotten(store: Store) -> None:
    strays = [Stray(RUN, 0, 1, "w", "late", "{}", NOW - days * DAY) for days in (5, 4, 1)]
    parked = [ParkedMessage(0, f"m{days}", "no", "x", "k", "t", b"", {}, NOW - days * DAY) for days in (5, 1)]
    await store.transact(lambda tx: tx.write(Changes(strays=strays, parked=parked)))
    assert await store.transact(lambda tx: tx.past.forget(NOW - 2 * DAY, 1)) == 2
    assert await store.transact(lambda tx: tx.past.forget(NOW - 2 * DAY, 100)) == 1
    assert [stray.at for stray in await store.read(lambda tx: tx.evidence.strays(TaskRef(RUN, 0)))] == [NOW - DAY]
    assert [one.message_id for one in await store.read(lambda tx: tx.evidence.parked(9))] == ["m1"]


async def test_a_run_stays_while_somebody_wants_something_of_it(store: Store) -> None:
    over = run_row("a", state="failed", finished_at=NOW)
    later = NOW + DAY
    await store.transact(lambda tx: tx.write(Changes(new_runs=[over])))
    found = await store.read(lambda tx: tx.past.find(over.shard, later, 9))
    assert {row.run for row in found} == {over.id}
    await store.transact(lambda tx: tx.write(Changes(wanted=[Wish(over.id, "retry", NOW)])))
    assert not await store.read(lambda tx: tx.past.find(over.shard, later, 9))
    await store.transact(lambda tx: tx.past.drop(found, later))
    assert await store.read(lambda tx: tx.runs.load([over.id]))
