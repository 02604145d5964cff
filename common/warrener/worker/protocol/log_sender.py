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

from warrener.core.backoff import Pauses
from warrener.core.ids import shard_of
from warrener.messages.reports import LogChunk, Logs
from warrener.messages.topology import REPORTS
from warrener.worker.instance import Life
from warrener.worker.models import Work
from warrener.worker.results import clean

Stream = Literal["stdout", "stderr"]

MAX_PRINTED = 1024 * 1024
"""Characters kept of one attempt, both streams together: the first half and the newest half."""

MAX_WAITING = 16 * 1024 * 1024
"""Characters of all attempts that may wait here. Beyond this, each attempt keeps only a little of its newest text."""

_LITTLE = 32 * 1024
_EVERY_S = 0.5
_CHUNK = 16 * 1024
_CHUNKS_A_ROUND = 64
_MOST_TURNS = 5_000
"""How often the streams may take turns in one cut; beyond it they follow one another."""
_MOST_A_MESSAGE = 128 * 1024
"""Characters: as JSON, each may take six bytes."""
_CHUNKS_A_MESSAGE = 500


@dataclass(slots=True, eq=False)
class _UnsentLog:
    """The log of one attempt, as far as the broker does not have it yet."""

    work: Work
    fresh: list[tuple[Stream, str]] = field(default_factory=list)
    """Pieces of the first half, in order; not cut yet."""
    chunks: list[LogChunk] = field(default_factory=list)
    """Cut chunks that may be under way, but are not confirmed."""
    newest: deque[tuple[Stream, str]] = field(default_factory=deque)
    newest_size: int = 0
    missing: dict[Stream, int] = field(default_factory=lambda: {"stdout": 0, "stderr": 0})
    """Bytes that were left out before `newest`."""
    room: int = MAX_PRINTED // 2
    """Characters that the first half still takes."""
    ends: dict[Stream, int] = field(default_factory=lambda: {"stdout": 0, "stderr": 0})
    end: int = 0

    def shorten(self, most: int) -> int:
        """Leave out the oldest of the newest half, down to so many characters; return how many went."""
        before = self.newest_size
        while self.newest_size > most:
            stream, text = self.newest.popleft()
            gone = text[: self.newest_size - most]
            self.newest_size -= len(gone)
            self.missing[stream] += len(gone.encode("utf-8", "replace"))
            if len(gone) < len(text):
                self.newest.appendleft((stream, text[len(gone) :]))
        return before - self.newest_size

    def cut(self) -> None:
        """Cut the fresh text into chunks, each of one stream."""
        fresh, self.fresh = self.fresh, []
        if len(fresh) > _MOST_TURNS:  # each turn is a row in the store, however short
            fresh.sort(key=itemgetter(0), reverse=True)
        for stream, text in _joined(fresh):
            for start in range(0, len(text), _CHUNK):
                self._add(stream, clean(text[start : start + _CHUNK]))

    def close(self) -> None:
        """Let the newest half follow, with a line for each stream that lacks something before it."""
        for stream, missing in self.missing.items():
            if missing:
                self.fresh.append((stream, f"\n[{missing:,} bytes are missing here]\n"))
        self.fresh += self.newest
        self.newest.clear()
        self.cut()

    def _add(self, stream: Stream, text: str) -> None:
        ref = self.work.ref
        self.chunks.append(
            LogChunk(
                run=ref.run, n=ref.n, attempt=ref.attempt, token=self.work.assignment.token, stream=stream,
                offset=self.ends[stream], at=self.end, text=text,
            )
        )  # fmt: skip
        self.ends[stream] += len(text)
        self.end += len(text)


class Printer:
    """Collects the logs of attempts, and sends them. The log of an unclaimed call stays here until the call ends."""

    def __init__(self, life: Life) -> None:
        self._life = life
        self._printed: dict[int, _UnsentLog] = {}
        self._waiting = 0
        self._some = asyncio.Event()

    def connect(self, work: Work) -> None:
        """Give an attempt its `log`."""
        work.assignment.log = partial(self._take, work)

    def finish(self, work: Work) -> Sequence[LogChunk]:
        """Return the chunks that `deliver` must send before the end of an attempt is reported; mostly none."""
        printed = self._printed.pop(id(work), None)
        if printed is None:
            return ()
        printed.close()
        return printed.chunks

    def drop(self, work: Work) -> None:
        """Forget the log of an attempt that belongs to another worker."""
        self._count_out(self.finish(work))

    async def deliver(self, shard: int, chunks: Sequence[LogChunk]) -> bool:
        """Send chunks to the owner of a shard; return whether the broker has them all. Repeating it does no harm."""
        for some in _messages(chunks):
            body = Logs(worker=self._life.who.name, boot=self._life.who.boot, chunks=some)
            if not await self._life.post.send(REPORTS, str(shard), body):
                return False
        self._count_out(chunks)
        return True

    async def send(self) -> None:
        """Send new chunks, for ever."""
        pauses = Pauses(self._life.rng, longest_s=10)
        while True:
            await self._some.wait()
            self._some.clear()
            if await self.flush():
                await asyncio.sleep(_EVERY_S)
            else:
                self._some.set()
                await pauses.rest()

    async def flush(self) -> bool:
        """Send the waiting chunks, within the bounds of one round; return whether the broker took them."""
        left = _CHUNKS_A_ROUND
        for printed in list(self._printed.values()):
            if not printed.work.claimed:
                self._some.set()  # the call may get a claim without printing more
                continue
            printed.cut()
            some = printed.chunks[:left]
            if some and not await self.deliver(shard_of(printed.work.ref.run), some):
                return False
            left -= len(some)
            if id(printed.work) in self._printed:
                del printed.chunks[: len(some)]
            else:  # `finish` has handed them out meanwhile: they go once more, and are counted out once more
                self._waiting += size_of(some)
            if printed.chunks or printed.fresh:
                self._some.set()
        return True

    def _take(self, work: Work, stream: Stream, text: str, missing: int = 0) -> None:
        """Take text; `missing`: how many bytes of the stream before it are known to be lost."""
        printed = self._printed.get(id(work))
        if printed is None:
            printed = self._printed[id(work)] = _UnsentLog(work)
        if missing:
            self._waiting -= printed.shorten(0)
            printed.missing[stream] += missing
        if missing or self._waiting > MAX_WAITING:
            printed.room = 0
        first, rest = text[: printed.room], text[printed.room :]
        self._waiting += len(text)
        if first:
            printed.room -= len(first)
            printed.fresh.append((stream, first))
            self._some.set()
        if rest:
            printed.newest.append((stream, rest))
            printed.newest_size += len(rest)
            self._waiting -= printed.shorten(MAX_PRINTED // 2 if self._waiting < MAX_WAITING else _LITTLE)

    def _count_out(self, chunks: Sequence[LogChunk]) -> None:
        self._waiting = max(0, self._waiting - size_of(chunks))  # chunks of an earlier life were never counted in


def size_of(chunks: Sequence[LogChunk]) -> int:
    """Return how many characters chunks have together."""
    return sum(len(chunk.text) for chunk in chunks)


def _joined(texts: Sequence[tuple[Stream, str]]) -> Iterator[tuple[Stream, str]]:
    """Join neighbours of one stream."""
    together: list[str] = []
    for place, (stream, text) in enumerate(texts):
        together.append(text)
        if place + 1 == len(texts) or texts[place + 1][0] != stream:
            yield stream, "".join(together)
            together = []


def _messages(chunks: Sequence[LogChunk]) -> Iterator[list[LogChunk]]:
    """Parcel chunks into messages that the broker takes."""
    some: list[LogChunk] = []
    size = 0
    for chunk in chunks:
        if some and (size + len(chunk.text) > _MOST_A_MESSAGE or len(some) == _CHUNKS_A_MESSAGE):
            yield some
            some, size = [], 0
        some.append(chunk)
        size += len(chunk.text)
    if some:
        yield some
