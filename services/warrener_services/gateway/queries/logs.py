"""Build pages of the stored log of an attempt."""

from __future__ import annotations

import heapq
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice

from warrener.api.tasks import CombinedLogChunkView, CombinedLogPage, LogChunkView, LogPage
from warrener.core.ids import TaskRef
from warrener.core.task_states import FINAL_TASK_STATES
from warrener.db.base import Transaction
from warrener.db.rows.logs_and_messages import LogChunkRow
from warrener.db.rows.tasks import TaskRow
from warrener.messages.reports import MAX_LOG_HEAD_CHARS
from warrener_services.gateway.queries.runs import LogSource, find_log_source

STREAMS = ("stdout", "stderr")
COMBINED_PAGE_CHUNKS = 2_000


def build_log_page(
    tx: Transaction, task: TaskRow, attempt: int | None, *, stream: str, start: int, limit: int
) -> LogPage:
    """Build a page of one stream of a log. Raise `NotFoundError` if the task has no such attempt."""
    source = find_log_source(task, attempt)
    rows = _list_chunks(tx, source, stream, start, limit)
    chunks = list(_trim_overlaps(rows, start))
    return LogPage(
        attempt=source.number,
        stream=stream,
        chunks=chunks,
        next=chunks[-1].start + len(chunks[-1].text) if chunks else start,
        open=len(rows) == limit or _is_open(task, source),
        cached_from=source.ref.run if source.is_cached else None,
    )


def build_combined_log_page(
    tx: Transaction, task: TaskRow, source: LogSource, starts: Mapping[str, int], limit: int = COMBINED_PAGE_CHUNKS
) -> CombinedLogPage:
    """Build a page of both streams of a log, in the order in which they were printed.

    Args:
        tx: The transaction.
        task: The task. It must have been read before this call: its last chunks are stored before its final state, so
            a page that says that the log is closed then has all of them.
        source: The attempt.
        starts: The offset at which to start, for each stream.
        limit: The maximum number of chunks.
    """
    rows = [_list_chunks(tx, source, stream, starts[stream], limit) for stream in STREAMS]
    offsets, chunks = dict(starts), []
    for row in islice(heapq.merge(*rows, key=lambda row: row.at or 0), limit):
        for part in _trim_overlaps([row], offsets[row.stream]):
            missing = part.start - offsets[row.stream]
            chunks.append(CombinedLogChunkView(stream=row.stream, text=part.text, missing=missing))
            offsets[row.stream] = part.start + len(part.text)
    has_more, is_open = sum(map(len, rows)) >= limit, _is_open(task, source)
    return CombinedLogPage(
        attempt=source.number,
        latest_attempt=find_log_source(task, None).number,
        chunks=chunks,
        next_stdout=offsets["stdout"],
        next_stderr=offsets["stderr"],
        has_more=has_more,
        open=has_more or is_open,
        live_limit_reached=is_open and not source.is_driver and sum(offsets.values()) >= MAX_LOG_HEAD_CHARS,
        cached_from=source.ref.run if source.is_cached else None,
    )


def build_log_tail(tx: Transaction, task: TaskRow, source: LogSource, max_chars: int) -> CombinedLogPage:
    """Build a page with the last `max_chars` characters of a log."""
    starts = {stream: max(0, size - max_chars) for stream, size in get_log_sizes(tx, source).items()}
    page = build_combined_log_page(tx, task, source, starts, limit=4 * max_chars)  # Chunks can overlap.
    chunks: list[CombinedLogChunkView] = []
    for chunk in reversed(page.chunks):
        if max_chars > 0:
            chunks.append(chunk.model_copy(update={"text": chunk.text[-max_chars:]}))
        max_chars -= len(chunk.text)
    return page.model_copy(update={"chunks": chunks[::-1]})


def get_log_sizes(tx: Transaction, source: LogSource) -> dict[str, int]:
    """Return the offset at which each stream of a log currently ends."""
    if source.is_driver:
        return tx.diagnostics.get_total_log_sizes(source.ref.task)
    return tx.diagnostics.get_log_sizes(TaskRef(source.ref.run, source.ref.n), source.ref.attempt)


def _list_chunks(tx: Transaction, source: LogSource, stream: str, start: int, limit: int) -> Sequence[LogChunkRow]:
    attempt = None if source.is_driver else source.ref.attempt
    return tx.diagnostics.list_log_chunks(source.ref.task, attempt, stream, start, limit)


def _is_open(task: TaskRow, source: LogSource) -> bool:
    return source.number >= task.visible_attempt and task.state not in FINAL_TASK_STATES


def _trim_overlaps(chunks: Sequence[LogChunkRow], start: int) -> Iterator[LogChunkView]:
    """Yield the chunks without overlapping text. A restarted worker may split the same log into different chunks."""
    for chunk in chunks:
        known = max(0, start - chunk.start)
        if known < len(chunk.text):
            at = None if chunk.at is None else chunk.at + known
            yield LogChunkView(start=chunk.start + known, text=chunk.text[known:], at=at)
            start = chunk.start + len(chunk.text)
