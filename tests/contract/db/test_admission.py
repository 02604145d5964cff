"""Contract tests for the queries that admit runs: concurrency slots, queued runs and deferred commands."""

from __future__ import annotations

import pytest

from tests.support.databases import NOW, RUN, make_run_row, make_task_row
from warrener.core.run_states import RunState
from warrener.core.task_states import DeferredWaitType, TaskState
from warrener.db.base import Store
from warrener.db.changes import ChangeSet, RunChanges, RunCommandChanges, TaskChanges
from warrener.db.rows.run_commands import NewRunCommand, RunAuditEntry

SHARDS = range(16)


async def write(store: Store, changes: ChangeSet) -> None:
    await store.apply(lambda _: (None, changes))


@pytest.mark.slow
async def test_admission_grant_holds_slot_even_if_run_has_finished(store: Store) -> None:
    ended = {"state": RunState.FAILED, "finished_at": NOW, "origin_type": "schedule"}
    waiting, reopening = (
        make_run_row("a", origin_type="schedule", waits_for="origin"),
        make_run_row("b", **ended, paused_at=NOW),
    )
    granted, finished = make_run_row("c", **ended), make_run_row("d", **ended)
    await write(
        store,
        ChangeSet(
            runs=RunChanges(new=[waiting, reopening, granted, finished]),
            commands=RunCommandChanges(new=[NewRunCommand(granted.id, "admit", NOW)]),
        ),
    )
    slots = await store.read(lambda tx: tx.schedules.list_origin_slots(["default/w"]))
    assert {slot.run: (slot.waits_for, slot.is_granted) for slot in slots} == {
        waiting.id: ("origin", False),
        reopening.id: (None, False),
        granted.id: (None, True),
    }
    assert not await store.read(lambda tx: tx.schedules.list_origin_slots(["default/other"]))


async def test_restart_waiting_for_quota_is_queued_and_not_counted(store: Store) -> None:
    run, new = make_run_row("a", state=RunState.FAILED, finished_at=NOW), make_run_row("b", blocked=True)
    await write(store, ChangeSet(runs=RunChanges(new=[run, new])))
    run.state, run.finished_at, run.previous_state, run.previous_finished_at = RunState.ACCEPTED, None, run.state, NOW
    run.blocked, run.waits_for, run.queue_priority = True, "quota", 7
    await write(store, ChangeSet(runs=RunChanges(updated=[run])))
    assert await store.read(lambda tx: tx.runs.list_queued(SHARDS, "", 9)) == [run]
    assert await store.read(lambda tx: tx.runs.count_unfinished_by("owner")) == {new.owner: 1}


async def test_deferred_command_is_stored_but_not_pending(store: Store) -> None:
    detail = '{"ticket":"abc"}'
    refused = RunAuditEntry(RUN, "rerun", NOW, detail=detail, problem="no")
    await write(
        store,
        ChangeSet(
            commands=RunCommandChanges(new=[NewRunCommand(RUN, "rerun", NOW, detail=detail)], audit_entries=[refused])
        ),
    )
    (command,) = await store.read(lambda tx: tx.commands.list_pending(SHARDS, 9))
    for is_deferred in (True, False):
        await write(store, ChangeSet(commands=RunCommandChanges(deferred=[(command.id, is_deferred)])))
        assert len(await store.read(lambda tx: tx.commands.list_pending(SHARDS, 9))) == (not is_deferred)
        (stored,), audit_entries = await store.read(lambda tx: tx.commands.find_by_ticket([RUN], "abc"))
        assert (stored.deferred, audit_entries) == (is_deferred, [refused])
    assert await store.read(lambda tx: tx.commands.find_by_ticket([RUN], "xyz")) == ([], [])


async def test_run_whose_tasks_only_await_conditions_is_not_working(store: Store) -> None:
    idle = [
        make_task_row(RUN, 0, state=TaskState.DEFERRED, wait_type=DeferredWaitType.AWAITS),
        make_task_row(RUN, 1, state=TaskState.WAITING, unmet_needs=1),
    ]
    await write(store, ChangeSet(tasks=TaskChanges(new=idle)))
    assert not await store.read(lambda tx: tx.runs.is_working(RUN))
    await write(
        store,
        ChangeSet(
            tasks=TaskChanges(
                new=[make_task_row(RUN, 2, state=TaskState.DEFERRED, wait_type=DeferredWaitType.CALLBACK)]
            )
        ),
    )
    assert await store.read(lambda tx: tx.runs.is_working(RUN))
