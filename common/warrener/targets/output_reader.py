"""Reading a job's output, during the job and after; `warrener.targets.runner.Record` writes it.

The job may have changed or replaced the files. Unreadable parts are left out, and no read returns more bytes than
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

from warrener.fs.safe_io import entered, open_regular
from warrener.targets.attempt_dir import read_output, read_progress
from warrener.targets.base import Piece

_STREAMS: Final[tuple[Literal["stdout", "stderr"], ...]] = ("stdout", "stderr")
_FILE = re.compile(r"printed\.(\d{1,9})")
_FIRST_LINE = re.compile(rb"(\d{1,18}) (\d{1,18})\n")
_HEAD_BYTES = 5
_AT_ONCE = 256 * 1024


class RecordReader:
    """Reads the files of a record one after another."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._number = -1
        self._open = False
        self._offset = 0
        self._stream = 0
        self._left = 0
        """Bytes of the last piece that were not read yet."""
        self._seen = [0, 0]

    @property
    def place(self) -> list[int]:
        """How far it has read, for another reader that goes on from there."""
        return [self._number, self._open, self._offset, self._stream, self._left, *self._seen]

    @place.setter
    def place(self, place: list[int]) -> None:
        self._number, is_open, self._offset, self._stream, self._left, *self._seen = place
        self._open = bool(is_open)

    def read(self, most: int) -> Sequence[Piece]:
        pieces: list[Piece] = []
        with contextlib.suppress(OSError), entered(self._folder) as folder:
            later = deque(self._later(folder))  # the list comes first: all but the last of these are complete
            while most > 0:
                found = self._read_on(folder, most)
                if not found:
                    if not later or (len(later) == 1 and not _size(folder, later[0])):
                        break  # a file that was made a moment ago has not got its first line yet
                    found = self._enter(folder, later.popleft())
                pieces += found
                most -= sum(len(piece.data) for piece in found)
        return pieces

    def skip(self, all_but: int) -> None:
        with contextlib.suppress(OSError), entered(self._folder) as folder:
            later = self._later(folder)
            sizes = [_size(folder, one) for one in later]
            left = sum(sizes)
            for number, size in zip(later, sizes, strict=True):
                if left < all_but:
                    break
                self._number, self._open = number - 1, False
                left -= size

    def output(self, most: int) -> bytes | None:
        return read_output(self._folder, most)

    def progress(self) -> str:
        return read_progress(self._folder)

    def _later(self, folder: int) -> list[int]:
        """Return the numbers of the files behind this one."""
        return [number for number in _numbers(folder) if number > self._number]

    def _enter(self, folder: int, number: int) -> list[Piece]:
        """Open a file, and note how much is missing before it."""
        self._number, self._open = number, False
        try:
            with open_regular(f"printed.{number}", folder=folder) as file:
                first = _FIRST_LINE.match(file.read(64))
        except OSError:
            return []
        if first is None:
            return []
        self._open, self._offset, self._left = True, first.end(), 0
        before, self._seen = self._seen, [int(count) for count in first.groups()]
        lost = [max(0, now - then) for now, then in zip(self._seen, before, strict=True)]
        return [Piece(stream, b"", missing) for stream, missing in zip(_STREAMS, lost, strict=True) if missing]

    def _read_on(self, folder: int, most: int) -> list[Piece]:
        """Read on in the file that was entered."""
        if not self._open:
            return []
        try:
            with open_regular(f"printed.{self._number}", folder=folder) as file:
                file.seek(self._offset)
                data = file.read(min(most, _AT_ONCE) + _HEAD_BYTES)
        except OSError:
            self._open = False
            return []
        pieces: list[Piece] = []
        at = 0
        while at < len(data) and most > 0:
            if not self._left:
                head = data[at : at + _HEAD_BYTES]
                self._stream = b"oe".find(head[:1])
                if self._stream < 0 or len(head) < _HEAD_BYTES:
                    self._open = self._stream >= 0  # else it is damaged
                    break
                self._left = int.from_bytes(head[1:], "big")
                at += _HEAD_BYTES
            text = data[at : at + min(self._left, most)]
            at += len(text)
            most -= len(text)
            self._left -= len(text)
            self._seen[self._stream] += len(text)
            if text:
                pieces.append(Piece(_STREAMS[self._stream], text))
        self._offset += at
        return pieces


def _size(folder: int, number: int) -> int:
    return os.stat(f"printed.{number}", dir_fd=folder, follow_symlinks=False).st_size


def _numbers(folder: int) -> list[int]:
    names = (_FILE.fullmatch(name) for name in os.listdir(folder))
    return sorted(int(name[1]) for name in names if name)
