"""Contract tests for the queries that admit runs: concurrency slots and queued runs."""

from __future__ import annotations

import pytest

from tests.support.databases import NOW, RUN, make_run_row, make_task_row
from warrener.model.run_states import RunState
from warrener.model.task_states import DeferredWaitType, TaskState
from warrener_services.control_plane.db.base import Store
from warrener_services.control_plane.db.changes import ChangeSet, RunChanges, RunCommandChanges, TaskChanges
from warrener_services.control_plane.db.rows.run_commands import NewRunCommand, RunAuditEntry

SHARDS = range(16)


async def write(store: Store, changes: ChangeSet) -> None:
    await store.apply(lambda _: (None, changes))


@pytest.mark.slow
async def test_admission_grant_holds_slot_even_if_run_has_finished(store: Store) -> None:
    ended = {"state": RunState.FAILED, "finished_at": NOW, "origin_type": "schedule"}
    waiting = make_run_row("a", origin_type="schedule", waits_for="origin")
    active = make_run_row("b", origin_type="schedule")
    granted, finished = make_run_row("c", **ended), make_run_row("d", **ended)
    await write(
        store,
        ChangeSet(
            runs=RunChanges(new=[waiting, active, granted, finished]),
            commands=RunCommandChanges(new=[NewRunCommand(granted.id, "admit", NOW)]),
        ),
    )
    slots = await store.read(lambda tx: tx.schedules.list_origin_slots(["default/w"]))
    assert {slot.run: (slot.waits_for, slot.is_granted) for slot in slots} == {
        waiting.id: ("origin", False),
        active.id: (None, False),
        granted.id: (None, True),
    }
    assert not await store.read(lambda tx: tx.schedules.list_origin_slots(["default/other"]))


async def test_blocked_linked_run_is_queued(store: Store) -> None:
    first = make_run_row("a", state=RunState.FAILED, finished_at=NOW)
    linked = make_run_row("b", continues=first.id, first_run=first.id, blocked=True, queue_priority=7)
    await write(store, ChangeSet(runs=RunChanges(new=[first, linked, make_run_row("c", blocked=True)])))
    assert await store.read(lambda tx: tx.runs.list_queued(SHARDS, "", 9)) == [linked]


async def test_commands_and_audit_entries_are_found_by_ticket(store: Store) -> None:
    detail = '{"ticket":"abc"}'
    refused = RunAuditEntry(RUN, "skip", NOW, detail=detail, problem="no")
    commands = RunCommandChanges(new=[NewRunCommand(RUN, "skip", NOW, detail=detail)], audit_entries=[refused])
    await write(store, ChangeSet(commands=commands))
    (command,) = await store.read(lambda tx: tx.commands.list_pending(SHARDS, 9))
    assert await store.read(lambda tx: tx.commands.find_by_ticket([RUN], "abc")) == ([command], [refused])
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
