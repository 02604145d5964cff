"""Collects the logs of attempts, limits their size, and sends them to the schedulers ahead of the reports.

An executor passes text to `assignment.log(stream, text)` from any thread, as it is produced. `LogSender.attach`
installs that function.

Half of the size limit is used for the start of the log (the head), which is sent within a second. The other half holds
the most recent text (the tail). The tail is sent when the attempt ends, after a line that states how much was dropped
between the two.

When an attempt ends, `finish` returns the text that the broker has not confirmed yet. That text is sent before the
report and through the same queue, so the log of a finished task is always complete.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import groupby
from operator import itemgetter
from typing import Literal

from warrener.core.backoff import Backoff
from warrener.formats.field_types import sanitize_for_storage
from warrener.fs.threads import LoopCallback
from warrener.messages.base import split_into_batches
from warrener.messages.reports import MAX_LOG_HEAD_CHARS, LogBatch, LogChunk
from warrener.model.ids import get_run_shard
from warrener.worker.instance_context import WorkerInstanceContext
from warrener.worker.models import ActiveAttempt

Stream = Literal["stdout", "stderr"]

MAX_LOG_CHARS = 2 * MAX_LOG_HEAD_CHARS
"""The maximum number of characters kept per attempt, for both streams together: half head and half tail."""

MAX_BUFFERED_CHARS = 16 * 1024 * 1024
"""The buffer limit for all attempts together. Above it, each attempt keeps only a short tail."""

_REDUCED_TAIL_CHARS = 32 * 1024
_MIN_FLUSH_INTERVAL_S = 0.25
"""With a gateway's polling, this still lets a user see a line within half a second."""
_MAX_FLUSH_INTERVAL_S = 0.5
_FLUSH_INTERVAL_PER_LOG_S = 0.05
"""Each log in a flush is a message for a scheduler, so the interval grows with their number."""
_CHUNK_CHARS = 16 * 1024
_MAX_CHUNKS_PER_FLUSH = 64
_MAX_STREAM_SWITCHES = 5_000
"""The maximum number of alternations between stdout and stderr in one flush. Above it, text is grouped by stream."""
_MAX_CHARS_PER_MESSAGE = 128 * 1024
"""The maximum number of log characters in one message. Each may take six bytes in JSON."""
_MAX_CHUNKS_PER_MESSAGE = 500


@dataclass(slots=True, eq=False)
class _LogBuffer:
    """The part of an attempt's log that the broker has not confirmed yet."""

    attempt: ActiveAttempt
    head: list[tuple[Stream, str]] = field(default_factory=list)
    """Text of the head, in order, that has not been split into chunks yet."""
    chunks: list[LogChunk] = field(default_factory=list)
    """Chunks that may have been sent but are not confirmed."""
    tail: deque[tuple[Stream, str]] = field(default_factory=deque)
    tail_size: int = 0
    missing: dict[Stream, int] = field(default_factory=lambda: {"stdout": 0, "stderr": 0})
    """The number of bytes of each stream that were dropped before `tail`."""
    head_capacity: int = MAX_LOG_HEAD_CHARS
    """The number of characters that still fit into the head."""
    stream_offsets: dict[Stream, int] = field(default_factory=lambda: {"stdout": 0, "stderr": 0})
    offset: int = 0

    def truncate_tail(self, max_chars: int) -> int:
        """Drop the oldest text of the tail until at most `max_chars` remain, and return how many were dropped."""
        before = self.tail_size
        while self.tail_size > max_chars:
            stream, text = self.tail.popleft()
            dropped = text[: self.tail_size - max_chars]
            self.tail_size -= len(dropped)
            self.missing[stream] += len(dropped.encode("utf-8", "replace"))
            if len(dropped) < len(text):
                self.tail.appendleft((stream, text[len(dropped) :]))
        return before - self.tail_size

    def split_into_chunks(self) -> None:
        """Convert the buffered text into chunks for sending, each of which belongs to either stdout or stderr."""
        fresh, self.head = self.head, []
        if len(fresh) > _MAX_STREAM_SWITCHES:  # Each alternation becomes a database row, however short it is.
            fresh.sort(key=itemgetter(0), reverse=True)
        for stream, parts in groupby(fresh, key=itemgetter(0)):
            text = "".join(part for _, part in parts)
            for start in range(0, len(text), _CHUNK_CHARS):
                self._add(stream, sanitize_for_storage(text[start : start + _CHUNK_CHARS]))

    def close(self) -> None:
        """Convert all remaining text into chunks for sending, with a notice wherever text was dropped."""
        for stream, missing in self.missing.items():
            if missing:
                self.head.append((stream, f"\n[{missing:,} bytes are missing here]\n"))
        self.head += self.tail
        self.tail.clear()
        self.split_into_chunks()

    def _add(self, stream: Stream, text: str) -> None:
        ref = self.attempt.ref
        self.chunks.append(
            LogChunk(
                run=ref.run, n=ref.n, attempt=ref.attempt, token=self.attempt.assignment.token, stream=stream,
                offset=self.stream_offsets[stream], at=self.offset, text=text,
            )
        )  # fmt: skip
        self.stream_offsets[stream] += len(text)
        self.offset += len(text)


class LogSender:
    """Collects the log output of attempts, and sends it to the schedulers.

    The log of a function call that runs without a lease is held back until the call ends.
    """

    def __init__(self, instance: WorkerInstanceContext) -> None:
        self._instance = instance
        self._buffers: dict[int, _LogBuffer] = {}
        self._buffered_chars = 0
        self._has_data = asyncio.Event()

    def attach(self, attempt: ActiveAttempt) -> None:
        """Start collecting an attempt's log, by setting the `log` function through which its executor writes output."""
        attempt.assignment.log = log = LoopCallback(partial(self._append, attempt))
        attempt.flush_log = log.flush

    def finish(self, attempt: ActiveAttempt) -> Sequence[LogChunk]:
        """Stop collecting an attempt's log, and return its unsent chunks. Usually there are none.

        The caller must pass them to `deliver` before it reports the attempt's result.
        """
        buffer = self._buffers.pop(id(attempt), None)
        if buffer is None:
            return ()
        buffer.close()
        return buffer.chunks

    def drop(self, attempt: ActiveAttempt) -> None:
        """Discard the log of an attempt that now belongs to another worker."""
        self._release_chunks(self.finish(attempt))

    async def deliver(self, shard: int, chunks: Sequence[LogChunk]) -> bool:
        """Send chunks to a shard's leader, and return whether the broker accepted all of them. This is idempotent."""
        for batch in split_into_batches(
            chunks, lambda chunk: len(chunk.text), max_items=_MAX_CHUNKS_PER_MESSAGE, max_size=_MAX_CHARS_PER_MESSAGE
        ):
            body = LogBatch(
                worker=self._instance.identity.name, instance_id=self._instance.identity.instance_id, chunks=batch
            )
            if not await self._instance.publisher.send(str(shard), body):
                return False
        self._release_chunks(chunks)
        return True

    async def run(self) -> None:
        """Send new chunks until cancelled."""
        backoff = Backoff(self._instance.rng, max_s=10)
        while True:
            await self._has_data.wait()
            self._has_data.clear()
            interval_s = _FLUSH_INTERVAL_PER_LOG_S * sum(bool(buffer.head) for buffer in self._buffers.values())
            if await self.flush():
                await asyncio.sleep(min(max(_MIN_FLUSH_INTERVAL_S, interval_s), _MAX_FLUSH_INTERVAL_S))
            else:
                self._has_data.set()
                await backoff.wait()

    async def flush(self) -> bool:
        """Send a limited number of pending chunks, and return whether the broker accepted them."""
        left = _MAX_CHUNKS_PER_FLUSH
        for buffer in list(self._buffers.values()):
            if not buffer.attempt.claimed:
                # Check again later, because the call may be claimed without writing any more output.
                self._has_data.set()
                continue
            buffer.split_into_chunks()
            batch = buffer.chunks[:left]
            if batch and not await self.deliver(get_run_shard(buffer.attempt.ref.run), batch):
                return False
            left -= len(batch)
            if id(buffer.attempt) in self._buffers:
                del buffer.chunks[: len(batch)]
            # `finish` returned these chunks in the meantime. They will be sent and subtracted again, so add them back.
            else:
                self._buffered_chars += count_chars(batch)
            if buffer.chunks or buffer.head:
                self._has_data.set()
        return True

    def _append(self, attempt: ActiveAttempt, stream: Stream, text: str, missing: int = 0) -> None:
        """Append text to an attempt's log. `missing` is the number of bytes of the stream that were lost before it."""
        if attempt.finished:  # A thread has outlived the attempt, and nothing would remove a new buffer.
            return
        buffer = self._buffers.get(id(attempt))
        if buffer is None:
            buffer = self._buffers[id(attempt)] = _LogBuffer(attempt)
        if missing:
            self._buffered_chars -= buffer.truncate_tail(0)
            buffer.missing[stream] += missing
        if missing or self._buffered_chars > MAX_BUFFERED_CHARS:
            buffer.head_capacity = 0
        first = text[: buffer.head_capacity]
        rest = text[buffer.head_capacity :]
        self._buffered_chars += len(text)
        if first:
            buffer.head_capacity -= len(first)
            buffer.head.append((stream, first))
            self._has_data.set()
        if rest:
            buffer.tail.append((stream, rest))
            buffer.tail_size += len(rest)
            self._buffered_chars -= buffer.truncate_tail(
                MAX_LOG_CHARS // 2 if self._buffered_chars < MAX_BUFFERED_CHARS else _REDUCED_TAIL_CHARS
            )

    def _release_chunks(self, chunks: Sequence[LogChunk]) -> None:
        # Chunks from an earlier instance's spool were never added to the count.
        self._buffered_chars = max(0, self._buffered_chars - count_chars(chunks))


def count_chars(chunks: Sequence[LogChunk]) -> int:
    """Return the total number of characters in the chunks."""
    return sum(len(chunk.text) for chunk in chunks)
