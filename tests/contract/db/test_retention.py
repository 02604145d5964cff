"""Contract tests for deleting finished runs."""

from __future__ import annotations

import asyncio
import threading
import time
from datetime import datetime
from typing import Any

import pytest

from tests.support.databases import DAY, NOW, POSTGRESQL, RUN, make_run_row, make_task_row
from warrener.model.ids import RunIdempotencyKey, TaskRef
from warrener.model.task_states import TaskState
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.changes import (
    AttemptChanges,
    BrokerMessageChanges,
    ChangeSet,
    RunChanges,
    RunCommandChanges,
    TaskChanges,
)
from warrener_services.control_plane.db.rows.logs_and_messages import DeadLetterRow, LogChunkRow, StaleReportRow
from warrener_services.control_plane.db.rows.retention import ExpiredRow
from warrener_services.control_plane.db.rows.run_commands import NewRunCommand
from warrener_services.control_plane.db.rows.runs import RunFilter, RunRow, WorkflowDefinitionRow, build_annotations
from warrener_services.control_plane.db.rows.tasks import AttemptUsageRow, EndedAttemptRow, PilotRow
from warrener_services.control_plane.db.store import open_store


async def add_finished_run(store: Store, key: str, days: int, tasks: int = 3, **more: Any) -> RunRow:
    """Add a run that finished `days` days ago, with a row in each related table for each of its tasks."""
    fields = {"state": "failed", "tasks": tasks, "finished_at": NOW - days * DAY, "digest": "d"} | more
    run = make_run_row(key, **fields)
    numbers = range(tasks)
    changes = ChangeSet(
        runs=RunChanges(
            definitions=[WorkflowDefinitionRow("d", '{"tasks": {}}')],
            new=[run],
            annotations=build_annotations(run.id, ["nightly"], "why"),
        ),
        tasks=TaskChanges(
            new=[make_task_row(run.id, n, state=TaskState.FAILED, shard=run.shard, owner=run.owner) for n in numbers],
            new_needs=[(run.id, 0, n, None) for n in numbers[1:]],
        ),
        attempts=AttemptChanges(
            ended=[EndedAttemptRow(run.id, n, 1, "retry", "w", NOW, None, NOW) for n in numbers],
            usage=[AttemptUsageRow(run.id, n, 1, "{}") for n in numbers],
            logs=[LogChunkRow(run.id, n, 1, "stdout", 0, "hello") for n in numbers],
            pilots=[PilotRow(run.id, "w", "7", "n1", 4, 3, 1.5, 2.5)],
            stale_reports=[StaleReportRow(run.id, n, 1, "w", "late", "{}", NOW) for n in numbers],
        ),
    )
    await store.transact(lambda tx: tx.write(changes))
    return run


async def delete_expired_runs(store: Store, before: datetime, limit: int) -> list[ExpiredRow]:
    """Delete all runs that finished before `before`, in batches of `limit` rows, and return the deleted rows."""
    deleted: list[ExpiredRow] = []
    while rows := await store.read(lambda tx: tx.retention.find_expired_rows(1, before, limit)):
        await store.transact(lambda tx, rows=rows: tx.retention.delete_rows(rows, before))  # type: ignore[misc]
        deleted += rows
        assert len(deleted) < 1_000
    return deleted


@pytest.mark.slow
@pytest.mark.parametrize("limit", [1, 4, 500])
async def test_expired_runs_are_deleted_with_all_their_rows(store: Store, limit: int) -> None:
    old, older = await add_finished_run(store, "old", 3), await add_finished_run(store, "older", 4)
    young, other = await add_finished_run(store, "young", 1), await add_finished_run(store, "other", 4, shard=2)
    open_ = await add_finished_run(store, "open", 4, state="running", finished_at=None)
    deleted = await delete_expired_runs(store, NOW - 2 * DAY, limit)
    assert {row.run for row in deleted} == {old.id, older.id}
    tables = [row.table for row in deleted if row.run == old.id]
    parts = ["tasks", "attempts", "usage", "logs", "stale_reports"] * 3 + ["needs", "run_annotations"] * 2
    parts += ["pilots", "runs"]
    assert sorted(tables) == sorted(parts)
    assert [row.table for row in deleted if row.table in ("tasks", "runs")][-1] == "runs"
    left = await store.read(lambda tx: tx.runs.list(RunFilter()))
    assert {run.id for run in left} == {young.id, other.id, open_.id}
    for run, number in ((old, 0), (young, 3)):
        assert len(await store.read(lambda tx, run=run: tx.tasks.list_by_run(run.id))) == number  # type: ignore[misc]
        ref = TaskRef(run.id, 1)
        assert len(await store.read(lambda tx, ref=ref: tx.tasks.list_attempts(ref))) == min(number, 1)  # type: ignore[misc]
        assert len(await store.read(lambda tx, ref=ref: tx.diagnostics.list_stale_reports(ref))) == min(number, 1)  # type: ignore[misc]
    assert await store.read(lambda tx: tx.runs.get_definition("d")) is not None


async def test_definition_is_deleted_once_no_run_uses_it(store: Store) -> None:
    await add_finished_run(store, "old", 3)
    assert await store.read(lambda tx: tx.retention.list_unused_definitions(9)) == []
    assert await store.transact(lambda tx: tx.retention.delete_definitions(["d"])) == 0
    await delete_expired_runs(store, NOW, 500)
    assert await store.read(lambda tx: tx.retention.list_unused_definitions(9)) == ["d"]
    assert await store.transact(lambda tx: tx.retention.delete_definitions(["d", "other"])) == 1
    assert await store.read(lambda tx: tx.runs.get_definition("d")) is None


@pytest.mark.parametrize("url", ["sqlite", POSTGRESQL], indirect=True)
async def test_definition_is_not_deleted_while_new_run_is_being_inserted(store: Store, url: str) -> None:
    await add_finished_run(store, "old", 3)
    await delete_expired_runs(store, NOW, 500)
    run_written = threading.Event()

    async def drop() -> int:
        other = open_store(url)
        try:
            return await other.transact(lambda tx: tx.retention.delete_definitions(["d"]))
        finally:
            await other.close()

    def drops() -> int:
        assert run_written.wait(20)
        return asyncio.run(drop())

    def add_run(tx: Transaction) -> None:
        tx.write(ChangeSet(runs=RunChanges(definitions=[WorkflowDefinitionRow("d", "{}")], new=[make_run_row("new")])))
        run_written.set()
        time.sleep(0.5)  # The other transaction tries to delete the definition in the meantime.

    dropping = asyncio.get_running_loop().run_in_executor(None, drops)
    await store.transact(add_run)
    assert await dropping == 0


async def test_key_of_deleted_run_can_be_reused(store: Store) -> None:
    await add_finished_run(store, "k", 3)
    await delete_expired_runs(store, NOW, 500)
    assert await store.read(lambda tx: tx.runs.get_by_keys([RunIdempotencyKey("me", "k")])) == {}
    await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(new=[make_run_row("k")]))))


async def test_run_retried_during_deletion_is_not_deleted(store: Store) -> None:
    run = await add_finished_run(store, "k", 3)
    rows = await store.read(lambda tx: tx.retention.find_expired_rows(1, NOW, 500))
    run.state, run.finished_at = "running", None
    await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(updated=[run]))))
    await store.transact(lambda tx: tx.retention.delete_rows(rows, NOW))
    assert len(await store.read(lambda tx: tx.tasks.list_by_run(run.id))) == 3


async def test_old_stale_reports_and_dead_letters_are_purged(store: Store) -> None:
    stale_reports = [StaleReportRow(RUN, 0, 1, "w", "late", "{}", NOW - days * DAY) for days in (5, 4, 1)]
    dead_letters = [DeadLetterRow(0, f"m{days}", "no", "x", "k", "t", b"", {}, NOW - days * DAY) for days in (5, 1)]
    await store.transact(
        lambda tx: tx.write(
            ChangeSet(
                attempts=AttemptChanges(stale_reports=stale_reports),
                messages=BrokerMessageChanges(dead_letters=dead_letters),
            )
        )
    )
    assert await store.transact(lambda tx: tx.retention.purge_diagnostics(NOW - 2 * DAY, 1)) == 2
    assert await store.transact(lambda tx: tx.retention.purge_diagnostics(NOW - 2 * DAY, 100)) == 1
    assert [
        stale_report.at
        for stale_report in await store.read(lambda tx: tx.diagnostics.list_stale_reports(TaskRef(RUN, 0)))
    ] == [NOW - DAY]
    assert [row.message_id for row in await store.read(lambda tx: tx.diagnostics.list_dead_letters(9))] == ["m1"]


async def test_run_with_pending_command_is_not_deleted(store: Store) -> None:
    finished = make_run_row("a", state="failed", finished_at=NOW)
    later = NOW + DAY
    await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(new=[finished]))))
    found = await store.read(lambda tx: tx.retention.find_expired_rows(finished.shard, later, 9))
    assert {row.run for row in found} == {finished.id}
    await store.transact(
        lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(finished.id, "cancel", NOW)])))
    )
    assert not await store.read(lambda tx: tx.retention.find_expired_rows(finished.shard, later, 9))
    await store.transact(lambda tx: tx.retention.delete_rows(found, later))
    assert await store.read(lambda tx: tx.runs.load([finished.id]))


async def test_chain_is_kept_until_its_latest_run_has_expired(store: Store) -> None:
    first = await add_finished_run(store, "first", days=30)
    linked = await add_finished_run(store, "linked", days=5, continues=first.id, first_run=first.id)
    found_earlier = await store.read(lambda tx: tx.retention.find_expired_rows(1, NOW - 10 * DAY, 500))
    await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(continued=[(first.id, linked.id)]))))

    await store.transact(lambda tx: tx.retention.delete_rows(found_earlier, NOW - 10 * DAY))
    assert await delete_expired_runs(store, NOW - 10 * DAY, 500) == []
    assert len(await store.read(lambda tx: tx.tasks.list_by_run(first.id))) == 3

    await delete_expired_runs(store, NOW, 4)
    assert await store.read(lambda tx: tx.runs.load([first.id, linked.id])) == {}
