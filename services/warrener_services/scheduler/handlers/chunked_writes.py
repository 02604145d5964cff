"""Writes large runs to the database one chunk per tick, and plans the reopening of large finished runs.

A retry or rerun of a large finished run is planned in the background and split into chunks. Until the last chunk is
written, the run keeps its final state and is paused, so none of its tasks start. If another scheduler takes over, it
finds the pending command and plans it again.

`write_next_chunk` also writes the chunks of new large runs, which `expansion.py` plans.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, replace
from datetime import datetime

from warrener.core.run_states import FINAL_RUN_STATES, choose_final_transition
from warrener.core.task_states import FINAL_TASK_STATES
from warrener.db.base import Transaction
from warrener.db.changes import (
    AttemptChanges,
    BrokerMessageChanges,
    ChangeSet,
    TaskChanges,
)
from warrener.db.rows.run_commands import RunCommand
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import EndedAttemptRow
from warrener.messages.base import split_into_batches
from warrener.scheduling.alerts import Alert
from warrener_services.scheduler.config import SchedulerConfig
from warrener_services.scheduler.handlers.run_commands import execute_command
from warrener_services.scheduler.handlers.submissions import write_new_run_chunk
from warrener_services.scheduler.lifecycle.expansion import CHUNK_BYTES
from warrener_services.scheduler.lifecycle.pausing import end_pause
from warrener_services.scheduler.lifecycle.rerun import reopen_run
from warrener_services.scheduler.lifecycle.run_completion import propagate_task_results
from warrener_services.scheduler.state.runs import RunReopenChunk, UnfinishedRuns
from warrener_services.scheduler.state.scheduler_state import SchedulerState
from warrener_services.scheduler.tick.tick import Tick

CHUNK_TASKS = 2_000
"""The number of tasks per chunk, or fewer if their specs are large. A tick writes a chunk in about 100 ms."""


@dataclass(frozen=True, slots=True)
class RunReopenPlanningJob:
    """A background job that computes the changes for a retry or rerun of a large finished run.

    `epoch` is the epoch of the run's shard.
    """

    command: RunCommand
    shard: int
    epoch: int
    config: SchedulerConfig
    now: datetime

    def plan(self, tx: Transaction) -> Iterator[RunReopenChunk]:
        """Execute the command in a scratch tick that is never committed, and return its changes as chunks."""
        tick = Tick(
            SchedulerState(epochs={self.shard: self.epoch}, runs=UnfinishedRuns(paused={self.command.run})),
            self.config,
            tx,
            self.now,
        )
        run = tick.runs.get_for_update(self.command.run)
        if run is None:
            return iter(())
        run.paused_at, tick.can_add_tasks = self.now, False
        execute_command(tick, run, self.command)
        is_open = run.state not in FINAL_RUN_STATES
        propagate_task_results(tick)
        return _split_into_chunks(tick.finalize(), run if is_open else None)


def _split_into_chunks(changes: ChangeSet, run: RunRow | None) -> Iterator[RunReopenChunk]:
    """Split the database changes that reopen a large run into chunks, each small enough for one tick to write.

    Finished tasks and maps go in the last chunk. The plan is derived from them, so a scheduler that has to plan again
    after some chunks were written gets the same result.
    """
    attempts: dict[int, list[EndedAttemptRow]] = defaultdict(list)
    for attempt in changes.attempts.ended:
        attempts[attempt.n].append(attempt)
    alerts: dict[str, list[tuple[Alert, datetime]]] = defaultdict(list)
    for alert in changes.alerts:
        alerts[alert[0].subject].append(alert)
    assert not changes.tasks.new, "a paused run must not create items"
    maps = {entry.n for entry in (*changes.maps.updated, *changes.maps.new)}
    unfinished = [
        change
        for change in changes.tasks.updated
        if change.row.state not in FINAL_TASK_STATES and change.row.n not in maps
    ]
    rest = [change for change in changes.tasks.updated if change.row.state in FINAL_TASK_STATES or change.row.n in maps]
    for batch in split_into_batches(
        unfinished, lambda change: len(change.row.spec), max_items=CHUNK_TASKS, max_size=CHUNK_BYTES
    ):
        yield RunReopenChunk(
            ChangeSet(
                tasks=TaskChanges(updated=batch),
                attempts=AttemptChanges(ended=[entry for change in batch for entry in attempts[change.row.n]]),
                alerts=[entry for change in batch for entry in alerts.pop(f"{change.row.run}/{change.row.name}", ())],
            )
        )
    last = replace(
        changes,
        tasks=TaskChanges(updated=rest),
        attempts=AttemptChanges(ended=[entry for change in rest for entry in attempts[change.row.n]]),
        alerts=[entry for batch in alerts.values() for entry in batch],
        messages=BrokerMessageChanges(),  # The tick that writes the chunk sends its own events.
    )
    yield RunReopenChunk(last, run, is_last=True)


def write_reopened_chunk(tick: Tick, run: RunRow, chunk: RunReopenChunk) -> bool:
    """Write one chunk of a run that is being reopened, and return whether it was the last."""
    tick.merge_changes(chunk.changes)
    if chunk.is_last:
        end_pause(tick, run)
    if chunk.run is not None:
        for name in (
            "unfinished",
            "failed",
            "cancelled",
            "final_task_count",
            "on_failure",
            "halted",
            "outcome",
            "has_files",
        ):
            setattr(run, name, getattr(chunk.run, name))
        reopen_run(tick, run)
        # Emit these events here, because the messages of the scratch tick were never sent.
        for change in chunk.changes.tasks.updated:
            if change.row.state in FINAL_TASK_STATES and change.row.state is not change.old_state:
                tick.outbox.add_task_event(change.row)
        if not run.unfinished:  # All reopened tasks have finished again without running.
            tick.runs.transition(
                run, choose_final_transition(failed=run.failed, cancelled=run.cancelled, outcome=run.outcome)
            )
        tick.add_command(run.id, "release")
    return chunk.is_last


def write_next_chunk(tick: Tick) -> None:
    """Write the next planned chunk of a large run, if one is available."""
    run_id, expansion = next(
        ((run, expansion) for run, expansion in tick.state.runs.expansions.items() if expansion.chunks), (None, None)
    )
    if run_id is None or expansion is None:
        return
    chunk, run = expansion.chunks.popleft(), tick.runs.get_for_update(run_id)
    if run is None:
        is_last = True
    elif isinstance(chunk, RunReopenChunk):
        is_last = write_reopened_chunk(tick, run, chunk)
    else:
        is_last = write_new_run_chunk(tick, run, chunk)
    if is_last:
        del tick.state.runs.expansions[run_id]
        if expansion.command is not None:
            tick.changes.commands.done.append(expansion.command.id)
    else:
        tick.runs.crash_points.append(
            "scheduler.half-written" if expansion.command is None else "scheduler.half-reopened"
        )
    tick.state.schedule_poll(tick.now)  # The next chunk may already be available.
