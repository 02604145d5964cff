"""The attempts in a worker's hands, noted where the note outlives the process: in a file.

A function can end its process at once, by a fault in C code, `os._exit`, or all the memory of the host. No other
program knows then which calls were at work, because direct calls are not claimed. So each attempt is noted before it
starts, and crossed out at its end. The next life finds the attempts that were at work when the process died.

A note takes some two microseconds, and is never synced. A crash of the host may lose it, but no task is to blame for
such a crash.
"""

from __future__ import annotations

import ctypes
import os
import weakref
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

import structlog
from pydantic import ValidationError

from warrener.fs.safe_io import read_regular
from warrener.messages.heartbeats import EndedLife
from warrener.worker.models import Work

NOTES = 1024
"""How many attempts are noted at most."""

NOTE_BYTES = 256
SIZE = NOTES * NOTE_BYTES


class Memory(Protocol):
    """Bytes that can be read and written in parts."""

    def __getitem__(self, part: slice, /) -> bytes | bytearray: ...

    def __setitem__(self, part: slice, data: bytes, /) -> None: ...


log = structlog.get_logger("warrener.worker")


@dataclass(frozen=True, slots=True)
class Left:
    """An attempt that an earlier life had in hand when it died. `what`: the task's name, cut to the room of a note."""

    life: EndedLife
    what: str


class InHand:
    """The notes of one worker. `open` comes first."""

    def __init__(self) -> None:
        self._memory: Memory = bytearray()
        self._left: dict[int, Left] = {}
        self._free: list[int] = []
        self._taken: dict[int, int] = {}

    def open(self, memory: Memory) -> None:
        """Take over memory of `SIZE` bytes, with the notes of earlier lives."""
        self._memory = memory
        self._left = dict(_read(memory))
        self._free = [place for place in range(0, SIZE, NOTE_BYTES) if place not in self._left]

    @property
    def left(self) -> list[Left]:
        """The attempts that earlier lives had in hand when they died."""
        return list(self._left.values())

    def forget_left(self) -> None:
        """Cross out the notes of earlier lives."""
        for place in self._left:
            self._cross_out(place)
        self._left.clear()

    def take(self, work: Work) -> None:
        """Note an attempt that is about to start."""
        if not self._free:
            return
        place = self._taken[id(work)] = self._free.pop()
        order, assignment = work.assignment.order, work.assignment
        note = f"{assignment.boot} {order.run} {order.n} {order.attempt} {assignment.token} {order.task_name}".encode()
        self._memory[place : place + NOTE_BYTES] = note[:NOTE_BYTES].ljust(NOTE_BYTES, b"\0")

    def drop(self, work: Work) -> None:
        """Cross out an attempt that is over, however it ended."""
        place = self._taken.pop(id(work), None)
        if place is not None:
            self._cross_out(place)

    def _cross_out(self, place: int) -> None:
        self._memory[place : place + 1] = b"\0"
        self._free.append(place)


def left_in(folder: Path) -> list[Left]:
    """Return the attempts in hand when the process of the worker with this spool folder died; none if unreadable."""
    try:
        return [left for _, left in _read(bytearray(read_regular(notes_file(folder), SIZE).ljust(SIZE, b"\0")))]
    except OSError:
        return []


def _read(memory: Memory) -> Iterator[tuple[int, Left]]:
    for place in range(0, SIZE, NOTE_BYTES):
        if memory[place : place + 1] != b"\0":
            left = _parse(bytes(memory[place : place + NOTE_BYTES]))
            if left is not None:
                yield place, left


def _parse(note: bytes) -> Left | None:
    """Read a note; None if it was cut off in the middle, or spoilt by the disk."""
    text = note.partition(b"\0")[0].decode("utf-8", "ignore")
    words = text.split(" ", 5)
    try:
        boot, run, n, attempt, token, what = words
        life = EndedLife.model_validate(
            {"boot": boot, "run": run, "n": int(n), "attempt": int(attempt), "token": token}
        )
    except (ValueError, ValidationError):
        return None
    return Left(life, what)


def notes_file(folder: Path) -> Path:
    """Return where a worker with this spool folder keeps its notes."""
    return folder / "in-hand"


_write = ctypes.PyDLL(None).pwrite
"""Keeps Python's lock. `os.pwrite` lends it to other threads, and to get it back costs more than the write."""
_write.argtypes = ctypes.c_int, ctypes.c_char_p, ctypes.c_size_t, ctypes.c_int64


class Notes:
    """The notes in a file, used like a `bytearray`.

    The kernel has each one at once, also when the process dies.

    The file is not mapped: if a job emptied it, the process would end.
    """

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        weakref.finalize(self, os.close, descriptor)

    def __getitem__(self, part: slice) -> bytes:
        size = part.stop - part.start
        return os.pread(self._descriptor, size, part.start).ljust(size, b"\0")

    def __setitem__(self, part: slice, data: bytes) -> None:
        _write(self._descriptor, data, len(data), part.start)  # a full disk: the note is missing, and the work goes on


def open_notes(folder: Path) -> Memory:
    """Open the notes in a worker's spool folder; if the disk cannot keep them, they end with the process."""
    try:
        folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        path = notes_file(folder)
        if path.exists() and not path.is_file():
            path.rename(path.with_name(f"{path.name}.{os.urandom(4).hex()}"))  # a job has put it there
        return Notes(os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600))
    except OSError as error:
        log.warning("the attempts in hand cannot be noted", folder=str(folder), error=str(error))
        return bytearray(SIZE)
