"""Reads the log files that `warrener.runner.output` writes, during a job and after it.

The job may have modified or replaced the files. Unreadable parts are skipped, and a read never returns more bytes than
requested.
"""

from __future__ import annotations

import contextlib
import os
import re
from collections import deque
from collections.abc import Sequence
from pathlib import Path
from typing import Final, Literal

from warrener.fs.safe_io import open_directory, open_regular_fd, open_regular_file
from warrener.targets.attempt_creation import OUTPUT_FILE, PROGRESS_FILE, get_output_dir
from warrener.targets.base import JobOutputChunk

_STREAMS: Final[tuple[Literal["stdout", "stderr"], ...]] = ("stdout", "stderr")
_FILE = re.compile(r"log\.(\d{1,9})")
_FIRST_LINE = re.compile(rb"(\d{1,18}) (\d{1,18})\n")
_HEAD_BYTES = 5
_PROGRESS_BYTES = 4096
_MAX_READ_BYTES = 256 * 1024


class LocalOutputReader:
    """A `JobOutputReader` that reads the numbered log files of an attempt directory in order."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._file_number = -1
        self._open = False
        self._offset = 0
        self._stream = 0
        self._chunk_remaining = 0
        """The number of bytes of the current chunk that have not been read yet."""
        self._stream_offsets = [0, 0]

    @property
    def position(self) -> list[int]:
        """The read position, which can be assigned to another reader so that it continues from there."""
        return [self._file_number, self._open, self._offset, self._stream, self._chunk_remaining, *self._stream_offsets]

    @position.setter
    def position(self, position: list[int]) -> None:
        self._file_number, is_open, self._offset, self._stream, self._chunk_remaining, *self._stream_offsets = position
        self._open = bool(is_open)

    def read(self, max_bytes: int) -> Sequence[JobOutputChunk]:
        chunks: list[JobOutputChunk] = []
        with contextlib.suppress(OSError), open_directory(self._directory) as directory:
            # List the files before reading, so that all but the last one are known to be complete.
            later = deque(self._list_later_files(directory))
            while max_bytes > 0:
                found = self._read_current_file(directory, max_bytes)
                if not found:
                    if not later or (len(later) == 1 and not _get_file_size(directory, later[0])):
                        break  # A file that has just been created has no header line yet.
                    found = self._open_file(directory, later.popleft())
                chunks += found
                max_bytes -= sum(len(chunk.data) for chunk in found)
        return chunks

    def skip_to_tail(self, tail_bytes: int) -> None:
        with contextlib.suppress(OSError), open_directory(self._directory) as directory:
            later = self._list_later_files(directory)
            sizes = [_get_file_size(directory, file_number) for file_number in later]
            left = sum(sizes)
            for number, size in zip(later, sizes, strict=True):
                if left < tail_bytes:
                    break
                self._file_number = number - 1
                self._open = False
                left -= size

    def read_result(self, max_bytes: int) -> bytes | None:
        directory = get_output_dir(self._directory)
        try:
            with open_directory(directory) as dir_fd, open_regular_file(OUTPUT_FILE, dir_fd=dir_fd) as file:
                return file.read(max_bytes)
        except FileNotFoundError:
            return None

    def read_progress(self) -> str:
        directory = get_output_dir(self._directory)
        try:
            with open_directory(directory) as dir_fd, open_regular_file(PROGRESS_FILE, dir_fd=dir_fd) as file:
                start = file.seek(max(0, file.seek(0, os.SEEK_END) - _PROGRESS_BYTES))
                # Drop the partial lines at both ends.
                lines = file.read(_PROGRESS_BYTES).split(b"\n")[1 if start else 0 : -1]
        except OSError:
            return ""
        return lines[-1].decode(errors="replace") if lines else ""

    def _list_later_files(self, directory: int) -> list[int]:
        """Return the numbers of the files that follow the current one."""
        return [number for number in _list_file_numbers(directory) if number > self._file_number]

    def _open_file(self, directory: int, number: int) -> list[JobOutputChunk]:
        """Switch to a file, and return empty chunks that report how many bytes were dropped before it."""
        self._file_number = number
        self._open = False
        try:
            with open_regular_fd(f"log.{number}", dir_fd=directory) as file:
                first = _FIRST_LINE.match(os.read(file, 64))
        except OSError:
            return []
        if first is None:
            return []
        self._open = True
        self._offset = first.end()
        self._chunk_remaining = 0
        before, self._stream_offsets = self._stream_offsets, [int(count) for count in first.groups()]
        lost = [max(0, now - previous) for now, previous in zip(self._stream_offsets, before, strict=True)]
        return [JobOutputChunk(stream, b"", missing) for stream, missing in zip(_STREAMS, lost, strict=True) if missing]

    def _read_current_file(self, directory: int, max_bytes: int) -> list[JobOutputChunk]:
        """Read the next chunks from the current file."""
        if not self._open:
            return []
        try:
            with open_regular_fd(f"log.{self._file_number}", dir_fd=directory) as file:
                data = os.pread(file, min(max_bytes, _MAX_READ_BYTES) + _HEAD_BYTES, self._offset)
        except OSError:
            self._open = False
            return []
        chunks: list[JobOutputChunk] = []
        at = 0
        while at < len(data) and max_bytes > 0:
            if not self._chunk_remaining:
                head = data[at : at + _HEAD_BYTES]
                self._stream = b"oe".find(head[:1])
                if self._stream < 0 or len(head) < _HEAD_BYTES:
                    self._open = self._stream >= 0  # An unknown stream marker means that the file is damaged.
                    break
                self._chunk_remaining = int.from_bytes(head[1:], "big")
                at += _HEAD_BYTES
            text = data[at : at + min(self._chunk_remaining, max_bytes)]
            at += len(text)
            max_bytes -= len(text)
            self._chunk_remaining -= len(text)
            self._stream_offsets[self._stream] += len(text)
            if text:
                chunks.append(JobOutputChunk(_STREAMS[self._stream], text))
        self._offset += at
        return chunks


def _get_file_size(directory: int, number: int) -> int:
    return os.stat(f"log.{number}", dir_fd=directory, follow_symlinks=False).st_size


def _list_file_numbers(directory: int) -> list[int]:
    names = (_FILE.fullmatch(name) for name in os.listdir(directory))
    return sorted(int(name[1]) for name in names if name)


class MemoryOutputReader:
    """The `JobOutputReader` of a job whose log and result are known. It never blocks.

    Args:
        log: The chunks of a log file.
        result: The result file, unless this is empty.
    """

    def __init__(self, log: bytes = b"", result: bytes = b"") -> None:
        self._log = log
        self._result = result

    def read(self, max_bytes: int) -> Sequence[JobOutputChunk]:  # noqa: ARG002 - such a log is shorter than any read
        log, self._log = self._log, b""
        chunks = []
        at = 0
        while at < len(log):
            end = at + _HEAD_BYTES + int.from_bytes(log[at + 1 : at + _HEAD_BYTES], "big")
            chunks.append(JobOutputChunk(_STREAMS[log.startswith(b"e", at)], log[at + _HEAD_BYTES : end]))
            at = end
        return chunks

    def skip_to_tail(self, tail_bytes: int) -> None:
        pass

    def read_result(self, max_bytes: int) -> bytes | None:
        return self._result[:max_bytes] or None

    def read_progress(self) -> str:
        return ""
