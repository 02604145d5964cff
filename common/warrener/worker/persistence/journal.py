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

from warrener.fs.safe_io import read_regular_file
from warrener.messages.heartbeats import EndedInstance
from warrener.worker.models import ActiveAttempt

MAX_JOURNAL_ENTRIES = 1024
"""How many attempts are noted at most."""

JOURNAL_ENTRY_BYTES = 256
JOURNAL_SIZE_BYTES = MAX_JOURNAL_ENTRIES * JOURNAL_ENTRY_BYTES


class JournalBuffer(Protocol):
    """Bytes that can be read and written in parts."""

    def __getitem__(self, part: slice, /) -> bytes | bytearray: ...

    def __setitem__(self, part: slice, data: bytes, /) -> None: ...


log = structlog.get_logger("warrener.worker")


@dataclass(frozen=True, slots=True)
class InterruptedAttempt:
    """An attempt that an earlier life had in hand when it died. `what`: the task's name, cut to the room of a note."""

    instance: EndedInstance
    task_name: str


class AttemptJournal:
    """The notes of one worker. `open` comes first."""

    def __init__(self) -> None:
        self._buffer: JournalBuffer = bytearray()
        self._interrupted: dict[int, InterruptedAttempt] = {}
        self._free_offsets: list[int] = []
        self._offsets: dict[int, int] = {}

    def open(self, buffer: JournalBuffer) -> None:
        """Take over memory of `SIZE` bytes, with the notes of earlier lives."""
        self._buffer = buffer
        self._interrupted = dict(_read_entries(buffer))
        self._free_offsets = [
            offset for offset in range(0, JOURNAL_SIZE_BYTES, JOURNAL_ENTRY_BYTES) if offset not in self._interrupted
        ]

    @property
    def interrupted(self) -> list[InterruptedAttempt]:
        """The attempts that earlier lives had in hand when they died."""
        return list(self._interrupted.values())

    def clear_interrupted(self) -> None:
        """Cross out the notes of earlier lives."""
        for offset in self._interrupted:
            self._clear_entry(offset)
        self._interrupted.clear()

    def add(self, attempt: ActiveAttempt) -> None:
        """Note an attempt that is about to start."""
        if not self._free_offsets:
            return
        offset = self._offsets[id(attempt)] = self._free_offsets.pop()
        dispatch, assignment = attempt.assignment.dispatch, attempt.assignment
        entry = (
            f"{assignment.instance_id} {dispatch.run} {dispatch.n} {dispatch.attempt} {assignment.token} "
            f"{dispatch.task_name}"
        ).encode()
        self._buffer[offset : offset + JOURNAL_ENTRY_BYTES] = entry[:JOURNAL_ENTRY_BYTES].ljust(
            JOURNAL_ENTRY_BYTES, b"\0"
        )

    def remove(self, attempt: ActiveAttempt) -> None:
        """Cross out an attempt that is over, however it ended."""
        offset = self._offsets.pop(id(attempt), None)
        if offset is not None:
            self._clear_entry(offset)

    def _clear_entry(self, offset: int) -> None:
        self._buffer[offset : offset + 1] = b"\0"
        self._free_offsets.append(offset)


def read_interrupted_attempts(directory: Path) -> list[InterruptedAttempt]:
    """Return the attempts in hand when the process of the worker with this spool folder died; none if unreadable."""
    try:
        return [
            interrupted
            for _, interrupted in _read_entries(
                bytearray(
                    read_regular_file(get_journal_path(directory), JOURNAL_SIZE_BYTES).ljust(JOURNAL_SIZE_BYTES, b"\0")
                )
            )
        ]
    except OSError:
        return []


def _read_entries(buffer: JournalBuffer) -> Iterator[tuple[int, InterruptedAttempt]]:
    for offset in range(0, JOURNAL_SIZE_BYTES, JOURNAL_ENTRY_BYTES):
        if buffer[offset : offset + 1] != b"\0":
            interrupted = _parse_entry(bytes(buffer[offset : offset + JOURNAL_ENTRY_BYTES]))
            if interrupted is not None:
                yield offset, interrupted


def _parse_entry(entry: bytes) -> InterruptedAttempt | None:
    """Read a note; None if it was cut off in the middle, or spoilt by the disk."""
    text = entry.partition(b"\0")[0].decode("utf-8", "ignore")
    fields = text.split(" ", 5)
    try:
        instance_id, run, n, attempt, token, task_name = fields
        instance = EndedInstance.model_validate(
            {"boot": instance_id, "run": run, "n": int(n), "attempt": int(attempt), "token": token}
        )
    except (ValueError, ValidationError):
        return None
    return InterruptedAttempt(instance, task_name)


def get_journal_path(directory: Path) -> Path:
    """Return where a worker with this spool folder keeps its notes."""
    return directory / "in-hand"


_pwrite = ctypes.PyDLL(None).pwrite
"""Keeps Python's lock. `os.pwrite` lends it to other threads, and to get it back costs more than the write."""
_pwrite.argtypes = ctypes.c_int, ctypes.c_char_p, ctypes.c_size_t, ctypes.c_int64


class JournalFile:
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
        _pwrite(self._descriptor, data, len(data), part.start)  # a full disk: the note is missing, and the work goes on


def open_journal(directory: Path) -> JournalBuffer:
    """Open the notes in a worker's spool folder; if the disk cannot keep them, they end with the process."""
    try:
        directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        path = get_journal_path(directory)
        if path.exists() and not path.is_file():
            path.rename(path.with_name(f"{path.name}.{os.urandom(4).hex()}"))  # a job has put it there
        return JournalFile(os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600))
    except OSError as error:
        log.warning("the attempts in hand cannot be noted", folder=str(directory), error=str(error))
        return bytearray(JOURNAL_SIZE_BYTES)
