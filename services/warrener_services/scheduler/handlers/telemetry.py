"""Stores the progress, resource usage and log output that workers report for attempts."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import timedelta

from warrener.core.ids import TaskRef, get_run_shard
from warrener.db.rows.diagnostics import LogChunkRow
from warrener.db.rows.tasks import TaskRow, UsageRow
from warrener.messages.reports import AttemptReport, LogBatch
from warrener.messages.usage import ProgressReport, ProgressSnapshot, parse_progress
from warrener.scheduling.progress import format_progress_line
from warrener_services.scheduler.handlers.tokens import verify_attempt_token
from warrener_services.scheduler.tick.tick import Tick


def record_progress(tick: Tick, row: TaskRow, reported: ProgressReport) -> None:
    """Save a running attempt's progress and emit an event, if the progress has changed."""
    known = tick.state.progress.get(row.ref)
    if known is not None and (known.fraction, known.message) == (reported.fraction, reported.message):
        return
    tick.state.progress[row.ref] = current = _to_known_progress(tick, reported)
    tick.usage[row.attempt_ref] = UsageRow(row.run, row.n, row.attempt, progress=_serialize_progress(current))
    tick.outbox.add_event_field(row, "progress", _serialize_progress(current))
    tick.outbox.add_task_event(row)


def save_usage(tick: Tick, row: TaskRow, report: AttemptReport) -> None:
    """Save the resource usage and final progress of a finished attempt."""
    last_known = (
        tick.state.progress.get(row.ref) if report.progress is None else _to_known_progress(tick, report.progress)
    )
    used = None if report.usage is None else report.usage.model_dump_json(exclude_defaults=True)
    progress = None if last_known is None else _serialize_progress(last_known.model_copy(update={"ends_at": None}))
    tick.usage[row.attempt_ref] = UsageRow(row.run, row.n, row.attempt, used, progress)
    if used is not None:
        tick.outbox.add_event_field(row, "usage", used)


def get_previous_progress(tick: Tick, rows: Sequence[TaskRow]) -> dict[TaskRef, str]:
    """Return the last progress line of each task's previous attempts, counting only those it can resume from."""
    first_attempts = {row.ref: row.first_attempt or 1 for row in rows if row.attempt > (row.first_attempt or 1)}
    if not first_attempts:
        return {}
    found = [*tick.tx.tasks.list_usage(first_attempts), *tick.usage.values()]
    found = [
        entry for entry in found if entry.attempt >= first_attempts.get(TaskRef(entry.run, entry.n), entry.attempt + 1)
    ]
    known = {
        TaskRef(entry.run, entry.n): parse_progress(entry.progress) for entry in found if entry.progress is not None
    }
    return {
        ref: format_progress_line(entry.fraction, entry.message)
        for ref, entry in known.items()
        if entry and not entry.is_waiting
    }


def _to_known_progress(tick: Tick, reported: ProgressReport) -> ProgressSnapshot:
    ends_at = None if reported.remaining_s is None else tick.now + timedelta(seconds=reported.remaining_s)
    return ProgressSnapshot(
        fraction=reported.fraction,
        message=reported.message,
        at=tick.now,
        ends_at=ends_at,
        is_waiting=reported.is_waiting,
    )


def _serialize_progress(progress: ProgressSnapshot) -> str:
    return progress.model_dump_json(exclude_none=True, exclude=None if progress.is_waiting else {"is_waiting"})


def handle_logs(tick: Tick, message: LogBatch) -> None:
    """Save the log chunks that have a valid token, even if the attempt has finished or is in another shard."""
    known = tick.state.in_flight
    uncached = [chunk.task for chunk in message.chunks if chunk.task not in known]
    rows = tick.tx.tasks.load(list(dict.fromkeys(uncached))) if uncached else {}
    for chunk in message.chunks:
        tick.owns(get_run_shard(chunk.run))
        row = known.get(chunk.task) or tick.get_changed(chunk.task) or rows.get(chunk.task)
        if row is not None and row.attempt == chunk.attempt and verify_attempt_token(tick, row, message.worker, chunk):
            _save_log_chunk(
                tick, LogChunkRow(chunk.run, chunk.n, chunk.attempt, chunk.stream, chunk.offset, chunk.text, chunk.at)
            )


def _save_log_chunk(tick: Tick, chunk: LogChunkRow) -> None:
    """Save a log chunk. If several start at the same offset, keep the longest.

    A restarted worker may split the same output into different chunks.
    """
    key = (TaskRef(chunk.run, chunk.n), chunk.attempt, chunk.stream, chunk.start)
    known = tick.log_chunks.get(key)
    if known is None or len(known.text) < len(chunk.text):
        tick.log_chunks[key] = chunk
