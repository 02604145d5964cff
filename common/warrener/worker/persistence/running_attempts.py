"""A file that records which attempts a worker is running, so that the next process knows what a crash interrupted.

A function can kill its process instantly, through a fault in C code, `os._exit`, or by using up the host's memory.
Direct calls are not claimed, so no other service would know which of them were running. Each attempt is therefore
written to the table before it starts, and cleared when it ends.

Writing an entry takes about two microseconds, and is never synced. Entries may be lost if the host crashes, but no task
is to blame for such a crash. The table is separate from the worker's record file, because an entry must be cleared even
on a full disk, and the event loop must not wait for a sync.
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
from warrener.messages.heartbeats import EndedWorkerInstance
from warrener.worker.models import ActiveAttempt

MAX_TABLE_ENTRIES = 1024
"""The maximum number of attempts in the table."""

TABLE_ENTRY_BYTES = 256
TABLE_SIZE_BYTES = MAX_TABLE_ENTRIES * TABLE_ENTRY_BYTES


class SliceableByteBuffer(Protocol):
    """A byte buffer that can be read and written by slice."""

    def __getitem__(self, part: slice, /) -> bytes | bytearray: ...

    def __setitem__(self, part: slice, data: bytes, /) -> None: ...


log = structlog.get_logger("warrener.worker")


@dataclass(frozen=True, slots=True)
class InterruptedAttempt:
    """An attempt that was running when an earlier instance died. `task_name` may be truncated to fit the entry."""

    instance: EndedWorkerInstance
    task_name: str


class RunningAttemptTable:
    """Records on disk which attempts a worker is running, so that its next process knows what a crash interrupted.

    Call `open` before anything else.
    """

    def __init__(self) -> None:
        self._buffer: SliceableByteBuffer = bytearray()
        self._interrupted: dict[int, InterruptedAttempt] = {}
        self._free_offsets: list[int] = []
        self._offsets: dict[int, int] = {}

    def open(self, buffer: SliceableByteBuffer) -> None:
        """Use a buffer of `TABLE_SIZE_BYTES` bytes, and load the entries that earlier instances left in it."""
        self._buffer = buffer
        self._interrupted = dict(_read_entries(bytearray(buffer[0:TABLE_SIZE_BYTES])))
        self._free_offsets = [
            offset for offset in range(0, TABLE_SIZE_BYTES, TABLE_ENTRY_BYTES) if offset not in self._interrupted
        ]

    @property
    def interrupted(self) -> list[InterruptedAttempt]:
        """The attempts that were running when earlier instances died."""
        return list(self._interrupted.values())

    def clear_interrupted(self) -> None:
        """Remove the table entries of the attempts that were running when earlier worker processes died."""
        for offset in self._interrupted:
            self._clear_entry(offset)
        self._interrupted.clear()

    def add(self, attempt: ActiveAttempt) -> None:
        """Record an attempt that is about to start."""
        if not self._free_offsets:
            return
        offset = self._offsets[id(attempt)] = self._free_offsets.pop()
        dispatch = attempt.assignment.dispatch
        assignment = attempt.assignment
        entry = (
            f"{assignment.instance_id} {dispatch.run} {dispatch.n} {dispatch.attempt} {assignment.token} "
            f"{dispatch.task_name}"
        ).encode()
        self._buffer[offset : offset + TABLE_ENTRY_BYTES] = entry[:TABLE_ENTRY_BYTES].ljust(TABLE_ENTRY_BYTES, b"\0")

    def remove(self, attempt: ActiveAttempt) -> None:
        """Clear the entry of an attempt that has ended, whatever its outcome."""
        offset = self._offsets.pop(id(attempt), None)
        if offset is not None:
            self._clear_entry(offset)

    def _clear_entry(self, offset: int) -> None:
        self._buffer[offset : offset + 1] = b"\0"
        self._free_offsets.append(offset)


def read_interrupted_attempts(directory: Path) -> list[InterruptedAttempt]:
    """Return the interrupted attempts from the table in a spool directory, or none if it is unreadable."""
    try:
        content = read_regular_file(get_table_path(directory), TABLE_SIZE_BYTES)
    except OSError:
        return []
    return [interrupted for _, interrupted in _read_entries(bytearray(content.ljust(TABLE_SIZE_BYTES, b"\0")))]


def _read_entries(buffer: SliceableByteBuffer) -> Iterator[tuple[int, InterruptedAttempt]]:
    for offset in range(0, TABLE_SIZE_BYTES, TABLE_ENTRY_BYTES):
        if buffer[offset : offset + 1] != b"\0":
            interrupted = _parse_entry(bytes(buffer[offset : offset + TABLE_ENTRY_BYTES]))
            if interrupted is not None:
                yield offset, interrupted


def _parse_entry(entry: bytes) -> InterruptedAttempt | None:
    """Parse a table entry. Returns `None` if it is incomplete or corrupt."""
    text = entry.partition(b"\0")[0].decode("utf-8", "ignore")
    fields = text.split(" ", 5)
    try:
        instance_id, run, n, attempt, token, task_name = fields
        instance = EndedWorkerInstance.model_validate(
            {"instance_id": instance_id, "run": run, "n": int(n), "attempt": int(attempt), "token": token}
        )
    except (ValueError, ValidationError):
        return None
    return InterruptedAttempt(instance, task_name)


def get_table_path(directory: Path) -> Path:
    """Return the path of the table in a worker's spool directory."""
    return directory / "active-attempts"


_pwrite = ctypes.PyDLL(None).pwrite
"""A `pwrite` that keeps the GIL. `os.pwrite` releases it, and reacquiring it costs more than the write itself."""
_pwrite.argtypes = ctypes.c_int, ctypes.c_char_p, ctypes.c_size_t, ctypes.c_int64


class TableFile:
    """A `SliceableByteBuffer` that is backed by a file.

    Each write reaches the kernel immediately, so it survives a crash of the process. The file is not memory-mapped,
    because the process would crash if a job truncated it.
    """

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        weakref.finalize(self, os.close, descriptor)

    def __getitem__(self, part: slice) -> bytes:
        size = part.stop - part.start
        return os.pread(self._descriptor, size, part.start).ljust(size, b"\0")

    def __setitem__(self, part: slice, data: bytes) -> None:
        # Errors are ignored. On a full disk, the entry is missing and the work continues.
        _pwrite(self._descriptor, data, len(data), part.start)


def open_attempt_table(directory: Path) -> SliceableByteBuffer:
    """Open the table in a worker's spool directory, or fall back to an in-memory buffer if that fails."""
    try:
        directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        path = get_table_path(directory)
        if path.exists() and not path.is_file():
            path.rename(path.with_name(f"{path.name}.{os.urandom(4).hex()}"))  # A job has put something else there.
        return TableFile(os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600))
    except OSError as error:
        log.warning("cannot open the table of running attempts", directory=str(directory), error=str(error))
        return bytearray(TABLE_SIZE_BYTES)
