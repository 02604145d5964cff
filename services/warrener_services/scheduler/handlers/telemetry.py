"""Words of workers about attempts, besides their ends: what they have used, and how far they are.

Logs of tasks.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import timedelta

from warrener.core.ids import TaskRef, shard_of
from warrener.db.rows.diagnostics import LogPiece
from warrener.db.rows.tasks import TaskRow, UsageRow
from warrener.messages.reports import Logs, Report
from warrener.messages.usage import KnownProgress, Progress, read_progress
from warrener.scheduling.progress import line_of
from warrener_services.scheduler.handlers.tokens import proved
from warrener_services.scheduler.tick.tick import Tick


def note_progress(tick: Tick, row: TaskRow, said: Progress) -> None:
    """Keep how far a running attempt is, if that is news."""
    known = tick.book.progress.get(row.ref)
    if known is not None and (known.share, known.words) == (said.share, said.words):
        return
    tick.book.progress[row.ref] = now = _known(tick, said)
    tick.usage[row.attempt_ref] = UsageRow(row.run, row.n, row.attempt, progress=_written(now))
    tick.out.tell_of(row, "progress", _written(now))
    tick.out.task_event(row)


def keep_usage(tick: Tick, row: TaskRow, report: Report) -> None:
    """Keep what an attempt that has ended used, and how far it came."""
    came = tick.book.progress.get(row.ref) if report.progress is None else _known(tick, report.progress)
    used = None if report.used is None else report.used.model_dump_json(exclude_defaults=True)
    progress = None if came is None else _written(came.model_copy(update={"ends_at": None}))
    tick.usage[row.attempt_ref] = UsageRow(row.run, row.n, row.attempt, used, progress)
    if used is not None:
        tick.out.tell_of(row, "used", used)


def last_progress(tick: Tick, rows: Sequence[TaskRow]) -> dict[TaskRef, str]:
    """Return how far the attempts before these ones came, as lines; only of attempts that did the same work."""
    again = {row.ref: row.first_attempt or 1 for row in rows if row.attempt > (row.first_attempt or 1)}
    if not again:
        return {}
    found = [*tick.tx.tasks.usage(again), *tick.usage.values()]
    found = [one for one in found if one.attempt >= again.get(TaskRef(one.run, one.n), one.attempt + 1)]
    known = {TaskRef(one.run, one.n): read_progress(one.progress) for one in found if one.progress is not None}
    return {ref: line_of(one.share, one.words) for ref, one in known.items() if one and not one.waits}


def _known(tick: Tick, said: Progress) -> KnownProgress:
    ends_at = None if said.left_s is None else tick.now + timedelta(seconds=said.left_s)
    return KnownProgress(share=said.share, words=said.words, at=tick.now, ends_at=ends_at, waits=said.waits)


def _written(progress: KnownProgress) -> str:
    return progress.model_dump_json(exclude_none=True, exclude=None if progress.waits else {"waits"})


def on_logs(tick: Tick, message: Logs) -> None:
    """Keep the text that the holder of an attempt printed, also after the attempt's end, and for other owners."""
    known = tick.book.in_flight
    elsewhere = [chunk.task for chunk in message.chunks if chunk.task not in known]
    rows = tick.tx.tasks.load(list(dict.fromkeys(elsewhere))) if elsewhere else {}
    for chunk in message.chunks:
        tick.owns(shard_of(chunk.run))
        row = known.get(chunk.task) or tick.recent(chunk.task) or rows.get(chunk.task)
        if row is not None and row.attempt == chunk.attempt and proved(tick, row, message.worker, chunk):
            _keep(tick, LogPiece(chunk.run, chunk.n, chunk.attempt, chunk.stream, chunk.offset, chunk.text, chunk.at))


def _keep(tick: Tick, piece: LogPiece) -> None:
    """Keep a piece. Of several with one beginning the longest stays: a worker's next life cuts anew."""
    place = (TaskRef(piece.run, piece.n), piece.attempt, piece.stream, piece.start)
    known = tick.printed.get(place)
    if known is None or len(known.text) < len(piece.text):
        tick.printed[place] = piece
