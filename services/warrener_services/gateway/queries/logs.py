"""Build pages of the stored log of an attempt."""

from __future__ import annotations

import heapq
from collections.abc import Mapping
from itertools import islice

from warrener.api.tasks import LogChunkView, LogPage
from warrener.messages.reports import MAX_LOG_HEAD_CHARS
from warrener.model.ids import TaskRef
from warrener.model.task_states import FINAL_TASK_STATES
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.gateway.queries.runs import LogSource, find_log_source

STREAMS = ("stdout", "stderr")
_PAGE_CHUNKS = 2_000


def build_log_page(
    tx: Transaction, task: TaskRow, source: LogSource, starts: Mapping[str, int], limit: int = _PAGE_CHUNKS
) -> LogPage:
    """Build a page of both streams of a log, in the order in which they were printed.

    Args:
        tx: The transaction.
        task: The task. It must have been read before this call: its last chunks are stored before its final state, so
            a page that says that the log is closed then has all of them.
        source: The attempt.
        starts: The offset at which to start, for each stream.
        limit: The maximum number of chunks.
    """
    attempt = None if source.is_workflow_function else source.ref.attempt
    rows = [tx.diagnostics.list_log_chunks(source.ref.task, attempt, name, starts[name], limit) for name in STREAMS]
    offsets = dict(starts)
    chunks = []
    for row in islice(heapq.merge(*rows, key=lambda row: row.at or 0), limit):
        # Chunks can overlap, because a restarted worker may split the same log differently.
        gap = row.start - offsets[row.stream]
        if text := row.text[max(0, -gap) :]:
            chunks.append(LogChunkView(stream=row.stream, text=text, missing=max(0, gap)))
            offsets[row.stream] = row.start + len(row.text)
    has_more = sum(map(len, rows)) >= limit
    is_open = source.number >= task.visible_attempt and task.state not in FINAL_TASK_STATES
    return LogPage(
        attempt=source.number,
        latest_attempt=find_log_source(tx, task, None).number,
        chunks=chunks,
        next_stdout=offsets["stdout"],
        next_stderr=offsets["stderr"],
        has_more=has_more,
        open=has_more or is_open,
        live_limit_reached=is_open and not source.is_workflow_function and sum(offsets.values()) >= MAX_LOG_HEAD_CHARS,
        cached_from=source.ref.run if source.is_cached else None,
    )


def build_log_tail(tx: Transaction, task: TaskRow, source: LogSource, max_chars: int) -> LogPage:
    """Build a page with the last `max_chars` characters of a log."""
    starts = {stream: max(0, size - max_chars) for stream, size in get_log_sizes(tx, source).items()}
    page = build_log_page(tx, task, source, starts, limit=4 * max_chars)  # Chunks can overlap.
    chunks: list[LogChunkView] = []
    for chunk in reversed(page.chunks):
        if max_chars > 0:
            chunks.append(chunk.model_copy(update={"text": chunk.text[-max_chars:]}))
        max_chars -= len(chunk.text)
    return page.model_copy(update={"chunks": chunks[::-1]})


def get_log_sizes(tx: Transaction, source: LogSource) -> dict[str, int]:
    """Return the offset at which each stream of a log currently ends."""
    if source.is_workflow_function:
        return tx.diagnostics.get_total_log_sizes(source.ref.task)
    return tx.diagnostics.get_log_sizes(TaskRef(source.ref.run, source.ref.n), source.ref.attempt)
