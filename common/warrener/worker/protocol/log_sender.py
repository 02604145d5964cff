"""The logs of attempts: collected, bounded, and in the store before the attempts' ends.

A performer hands over text by `assignment.log(stream, text)`, as it comes and on the worker's loop; `Printer.connect`
gives the attempt that function. The first half of the kept text is sent within a second. Of the rest the newest half is
kept here, and follows at the end, after a line that says how much is missing between the two. `finish` hands out the
text that the broker has not confirmed at the end of the attempt. This text travels before the report, over the same
queue. So the log of an ended task is complete.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from operator import itemgetter
from typing import Literal

from warrener.broker.topology import REPORTS_EXCHANGE
from warrener.core.backoff import Backoff
from warrener.core.ids import get_run_shard
from warrener.messages.reports import LogBatch, LogChunk
from warrener.worker.instance import WorkerInstance
from warrener.worker.models import ActiveAttempt
from warrener.worker.results import sanitize_text

Stream = Literal["stdout", "stderr"]

MAX_LOG_CHARS = 1024 * 1024
"""Characters kept of one attempt, both streams together: the first half and the newest half."""

MAX_BUFFERED_CHARS = 16 * 1024 * 1024
"""Characters of all attempts that may wait here. Beyond this, each attempt keeps only a little of its newest text."""

_REDUCED_TAIL_CHARS = 32 * 1024
_FLUSH_INTERVAL_S = 0.5
_CHUNK_CHARS = 16 * 1024
_MAX_CHUNKS_PER_FLUSH = 64
_MAX_STREAM_SWITCHES = 5_000
"""How often the streams may take turns in one cut; beyond it they follow one another."""
_MAX_CHARS_PER_MESSAGE = 128 * 1024
"""Characters: as JSON, each may take six bytes."""
_MAX_CHUNKS_PER_MESSAGE = 500


@dataclass(slots=True, eq=False)
class _LogBuffer:
    """The log of one attempt, as far as the broker does not have it yet."""

    attempt: ActiveAttempt
    head: list[tuple[Stream, str]] = field(default_factory=list)
    """Pieces of the first half, in order; not cut yet."""
    chunks: list[LogChunk] = field(default_factory=list)
    """Cut chunks that may be under way, but are not confirmed."""
    tail: deque[tuple[Stream, str]] = field(default_factory=deque)
    tail_size: int = 0
    missing: dict[Stream, int] = field(default_factory=lambda: {"stdout": 0, "stderr": 0})
    """Bytes that were left out before `newest`."""
    head_capacity: int = MAX_LOG_CHARS // 2
    """Characters that the first half still takes."""
    stream_offsets: dict[Stream, int] = field(default_factory=lambda: {"stdout": 0, "stderr": 0})
    offset: int = 0

    def truncate_tail(self, max_chars: int) -> int:
        """Leave out the oldest of the newest half, down to so many characters; return how many went."""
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
        """Cut the fresh text into chunks, each of one stream."""
        fresh, self.head = self.head, []
        if len(fresh) > _MAX_STREAM_SWITCHES:  # each turn is a row in the store, however short
            fresh.sort(key=itemgetter(0), reverse=True)
        for stream, text in _merge_adjacent(fresh):
            for start in range(0, len(text), _CHUNK_CHARS):
                self._add(stream, sanitize_text(text[start : start + _CHUNK_CHARS]))

    def close(self) -> None:
        """Let the newest half follow, with a line for each stream that lacks something before it."""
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
    """Collects the logs of attempts, and sends them. The log of an unclaimed call stays here until the call ends."""

    def __init__(self, instance: WorkerInstance) -> None:
        self._instance = instance
        self._buffers: dict[int, _LogBuffer] = {}
        self._buffered_chars = 0
        self._has_data = asyncio.Event()

    def attach(self, attempt: ActiveAttempt) -> None:
        """Give an attempt its `log`."""
        attempt.assignment.log = partial(self._append, attempt)

    def finish(self, attempt: ActiveAttempt) -> Sequence[LogChunk]:
        """Return the chunks that `deliver` must send before the end of an attempt is reported; mostly none."""
        buffer = self._buffers.pop(id(attempt), None)
        if buffer is None:
            return ()
        buffer.close()
        return buffer.chunks

    def drop(self, attempt: ActiveAttempt) -> None:
        """Forget the log of an attempt that belongs to another worker."""
        self._release_chunks(self.finish(attempt))

    async def deliver(self, shard: int, chunks: Sequence[LogChunk]) -> bool:
        """Send chunks to the owner of a shard; return whether the broker has them all. Repeating it does no harm."""
        for batch in _split_into_messages(chunks):
            body = LogBatch(worker=self._instance.identity.name, boot=self._instance.identity.instance_id, chunks=batch)
            if not await self._instance.publisher.send(REPORTS_EXCHANGE, str(shard), body):
                return False
        self._release_chunks(chunks)
        return True

    async def run(self) -> None:
        """Send new chunks, for ever."""
        backoff = Backoff(self._instance.rng, max_s=10)
        while True:
            await self._has_data.wait()
            self._has_data.clear()
            if await self.flush():
                await asyncio.sleep(_FLUSH_INTERVAL_S)
            else:
                self._has_data.set()
                await backoff.wait()

    async def flush(self) -> bool:
        """Send the waiting chunks, within the bounds of one round; return whether the broker took them."""
        left = _MAX_CHUNKS_PER_FLUSH
        for buffer in list(self._buffers.values()):
            if not buffer.attempt.claimed:
                self._has_data.set()  # the call may get a claim without printing more
                continue
            buffer.split_into_chunks()
            batch = buffer.chunks[:left]
            if batch and not await self.deliver(get_run_shard(buffer.attempt.ref.run), batch):
                return False
            left -= len(batch)
            if id(buffer.attempt) in self._buffers:
                del buffer.chunks[: len(batch)]
            else:  # `finish` has handed them out meanwhile: they go once more, and are counted out once more
                self._buffered_chars += count_chars(batch)
            if buffer.chunks or buffer.head:
                self._has_data.set()
        return True

    def _append(self, attempt: ActiveAttempt, stream: Stream, text: str, missing: int = 0) -> None:
        """Take text; `missing`: how many bytes of the stream before it are known to be lost."""
        buffer = self._buffers.get(id(attempt))
        if buffer is None:
            buffer = self._buffers[id(attempt)] = _LogBuffer(attempt)
        if missing:
            self._buffered_chars -= buffer.truncate_tail(0)
            buffer.missing[stream] += missing
        if missing or self._buffered_chars > MAX_BUFFERED_CHARS:
            buffer.head_capacity = 0
        first, rest = text[: buffer.head_capacity], text[buffer.head_capacity :]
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
        self._buffered_chars = max(
            0, self._buffered_chars - count_chars(chunks)
        )  # chunks of an earlier life were never counted in


def count_chars(chunks: Sequence[LogChunk]) -> int:
    """Return how many characters chunks have together."""
    return sum(len(chunk.text) for chunk in chunks)


def _merge_adjacent(texts: Sequence[tuple[Stream, str]]) -> Iterator[tuple[Stream, str]]:
    """Join neighbours of one stream."""
    parts: list[str] = []
    for index, (stream, text) in enumerate(texts):
        parts.append(text)
        if index + 1 == len(texts) or texts[index + 1][0] != stream:
            yield stream, "".join(parts)
            parts = []


def _split_into_messages(chunks: Sequence[LogChunk]) -> Iterator[list[LogChunk]]:
    """Parcel chunks into messages that the broker takes."""
    batch: list[LogChunk] = []
    size = 0
    for chunk in chunks:
        if batch and (size + len(chunk.text) > _MAX_CHARS_PER_MESSAGE or len(batch) == _MAX_CHUNKS_PER_MESSAGE):
            yield batch
            batch, size = [], 0
        batch.append(chunk)
        size += len(chunk.text)
    if batch:
        yield batch
