"""The pipes for what a process of functions, its libraries and its children write to their descriptors 1 and 2."""

from __future__ import annotations

import asyncio
import codecs
import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Literal

from warrener.worker.executor import LogWriter

Stream = Literal["stdout", "stderr"]

_READ_CHUNK_BYTES = 64 * 1024
_MAX_DRAIN_READS = 64
"""The maximum number of reads after a call has ended. A child process that it left behind may write forever."""


class SubprocessLogPipes:
    """The stdout and stderr pipes of a subprocess. Their output goes to the log of the current call."""

    def __init__(self) -> None:
        self._pipes: dict[int, tuple[Stream, codecs.IncrementalDecoder]] = {}
        self._log: LogWriter | None = None
        self._loop: asyncio.AbstractEventLoop | None = None

    @contextmanager
    def open_write_ends(self) -> Iterator[list[int]]:
        """Create the pipes and yield their write ends for the subprocess. The ends are closed here on exit."""
        ends: list[int] = []
        streams: tuple[Stream, Stream] = ("stdout", "stderr")
        try:
            for stream in streams:
                reading, writing = os.pipe()
                os.set_blocking(reading, False)
                self._pipes[reading] = stream, codecs.getincrementaldecoder("utf-8")("replace")
                ends.append(writing)
            yield ends
        finally:
            for end in ends:
                os.close(end)

    def redirect_to(self, log: LogWriter) -> None:
        """Send all further output to the given log."""
        self._log = log
        if self._loop is None:
            self._loop = asyncio.get_running_loop()
            for pipe in self._pipes:
                self._loop.add_reader(pipe, self._read_chunk, pipe)

    def drain(self) -> None:
        """Read the output that a finished call has left in the pipes."""
        for pipe in list(self._pipes):
            for _ in range(_MAX_DRAIN_READS):
                if not self._read_chunk(pipe):
                    break

    def close(self) -> None:
        for pipe in list(self._pipes):
            self._close_pipe(pipe)

    def _read_chunk(self, pipe: int) -> bool:
        """Read one chunk from a pipe, and return whether there may be more."""
        if pipe not in self._pipes:
            return False
        stream, decoder = self._pipes[pipe]
        try:
            data = os.read(pipe, _READ_CHUNK_BYTES)
        except BlockingIOError:
            return False
        if not data:
            self._close_pipe(pipe)
        elif self._log is not None and (text := decoder.decode(data)):
            self._log(stream, text)
        return bool(data)

    def _close_pipe(self, pipe: int) -> None:
        del self._pipes[pipe]
        if self._loop is not None and not self._loop.is_closed():
            self._loop.remove_reader(pipe)
        os.close(pipe)
