"""Print a task's log, writing each chunk to its original stream (stdout or stderr) in the original order."""

from __future__ import annotations

import sys
import time
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Literal

from warrener.core.control_characters import strip_control_characters
from warrener.core.ids import LAST_RUN_NAME
from warrener.core.task_kinds import TaskKind
from warrener_services.cli.formatting.terminal import format_json, format_one_line, print_stderr
from warrener_services.cli.run_reader import RunReader

if TYPE_CHECKING:
    from warrener.api.tasks import FullLogChunkView, LogChunkView, TaskDetailView

Stream = Literal["stdout", "stderr"]

_POLL_INTERVAL_S = 0.5
_MAX_REORDER_WAITS = 10
"""The maximum number of polls to wait for a missing earlier chunk, which may have been lost."""


@dataclass(slots=True)
class _AttemptLogReader:
    """Reads one output stream of an attempt, and buffers the chunks that have not been printed yet."""

    name: Stream
    as_json: bool = False
    next: int = 0
    printed_offset: int = 0
    open: bool = True
    cached_from: str | None = None
    chunks: deque[LogChunkView] = field(default_factory=deque)

    def read(self, client: RunReader, run: str, task: str, attempt: int | None) -> int:
        """Fetch all available chunks, and return the number of the attempt that they belong to."""
        while True:
            page = client.get_log_page(run, task, stream=self.name, attempt=attempt, start=self.next)
            attempt, self.next, self.open = page.attempt, page.next, page.open
            self.chunks += page.chunks
            self.cached_from = page.cached_from
            if not page.chunks:
                return attempt

    def print_next(self) -> int | None:
        """Print the first buffered chunk, and return its end offset in the combined output of both streams."""
        chunk = self.chunks.popleft()
        if chunk.start > self.printed_offset and not self.as_json:
            print_stderr(f"\n[{chunk.start - self.printed_offset} characters of {self.name} are missing here]")
        _write_chunk(self.name, chunk, as_json=self.as_json)
        self.printed_offset = chunk.start + len(chunk.text)
        return None if chunk.at is None else chunk.at + len(chunk.text)


def _write_chunk(stream: str, chunk: LogChunkView | FullLogChunkView, *, as_json: bool) -> None:
    """Write a chunk to its original stream, or as a JSON line to stdout."""
    out = sys.stdout if stream == "stdout" or as_json else sys.stderr
    if as_json:
        out.write(format_json({"stream": stream} | chunk.model_dump(mode="json")) + "\n")
    else:
        out.write(strip_control_characters(chunk.text))
    out.flush()  # The next chunk may go to the other stream, and both may share a terminal.


def _pin_run(client: RunReader, run: str) -> str:
    """Return the run's ID if `run` is the alias `last`, and otherwise return `run` unchanged.

    All pages of a log then come from the same run, even if another is submitted meanwhile.
    """
    return client.get_status(run, max_tasks=0).id if run == LAST_RUN_NAME else run


def print_logs(
    client: RunReader,
    run: str,
    task: str,
    *,
    streams: Sequence[Stream],
    attempt: int | None,
    follow: bool,
    as_json: bool,
) -> None:
    """Print an attempt's stdout, stderr or both. With `follow`, continue until it can produce no more output."""
    run, chosen = _pin_run(client, run), attempt
    readers = [_AttemptLogReader(name, as_json) for name in streams]
    end = waited = 0
    while True:
        for reader in readers:
            chosen = reader.read(client, run, task, chosen)
        more = follow and any(reader.open for reader in readers)
        before = end
        end = _print_interleaved(readers, end, wait=more and len(readers) > 1 and waited < _MAX_REORDER_WAITS)
        waited = waited + 1 if end == before and any(reader.chunks for reader in readers) else 0
        if not more:
            break
        time.sleep(_POLL_INTERVAL_S)
    if (producer := readers[0].cached_from) is not None:
        print_stderr(f"{format_one_line(task)} was cached. Its log is from run {producer}, which computed the result.")
    elif not any(reader.printed_offset for reader in readers):
        print_stderr(_explain_empty_log(client.get_task(run, task), attempt))


def _explain_empty_log(task: TaskDetailView, attempt: int | None) -> str:
    name = format_one_line(task.name)
    if task.items is not None:
        return (
            f"{name} is a map: each item has its own log. `warrener tasks list {task.run} --group {name}` lists them."
        )
    if task.kind == TaskKind.WORKFLOW:
        return f"{name} runs a workflow: each task of that child run has its own log."
    return f"{name} has printed nothing{'' if attempt is None else f' in attempt {attempt}'}."


def _print_interleaved(readers: Sequence[_AttemptLogReader], end: int, *, wait: bool) -> int:
    """Print the buffered stdout and stderr chunks in the order in which the task wrote them.

    `end` is the offset in the combined output up to which the log has been printed. The new offset is returned.

    With `wait`, stop at a gap, because the missing chunk may still arrive.
    """
    while pending := [reader for reader in readers if reader.chunks]:
        first = min(pending, key=lambda reader: reader.chunks[0].at or 0)
        if wait and (first.chunks[0].at or 0) > end:
            break
        end = first.print_next() or end
    return end


def print_full_log(
    client: RunReader, run: str, task: str, *, streams: Sequence[Stream], attempt: int | None, as_json: bool
) -> None:
    """Fetch a job's complete log from its site and print it."""
    run = _pin_run(client, run)
    start: int | None = 0
    while start is not None:
        page = client.get_full_log_page(run, task, attempt=attempt, start=start)
        for chunk in page.chunks:
            if chunk.stream in streams:
                _write_chunk(chunk.stream, chunk, as_json=as_json)
        attempt, start = page.attempt, page.next
