"""The spool: reports of claimed attempts, kept until the scheduler's receipt.

A report goes in before it is sent for the first time, and comes out at its receipt. So a finished attempt survives a
broker outage, a lost queue and a restart of its worker. Each attempt has a file, written aside, synced and renamed. So
a file with its final name is whole, unless the disk spoils it; a spoilt file is moved aside.

Jobs run as the same user and may find the folder, so its files are opened as `warrener.fs.safe_io` says.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterable, Sequence
from concurrent.futures import Executor
from contextlib import suppress
from pathlib import Path
from typing import Protocol

import structlog
from pydantic import ValidationError

from warrener.core.ids import AttemptRef, BootId
from warrener.fs.safe_io import entered, read_regular, replace_regular
from warrener.messages.base import BootText, Part, WorkerText
from warrener.messages.dispatches import Limit
from warrener.messages.heartbeats import EndedLife
from warrener.messages.reports import LogChunk, Report
from warrener.worker.persistence.journal import SIZE, Memory, open_notes

_MOST_BYTES = 16 * 1024 * 1024
"""The largest file: a report, and the last text that its attempt printed."""

_AT_ONCE = 4
"""How many threads write: the file system puts syncs that wait together into one write of its journal."""

log = structlog.get_logger("warrener.worker")


class Spooled(Part):
    """A report, with its worker and life. `printed` must travel before it."""

    worker: WorkerText
    boot: BootText
    report: Report
    printed: Sequence[LogChunk] = ()

    @property
    def ref(self) -> AttemptRef:
        return self.report.ref


class Spool(Protocol):
    """Keeps reports. A report survives any crash once `put` has returned. Failures raise OSError."""

    async def load(self) -> Sequence[Spooled]:
        """Return all kept reports."""
        ...

    async def put(self, entries: Sequence[Spooled]) -> None:
        """Keep these reports; an entry of the same attempt is replaced."""
        ...

    async def drop(self, refs: Sequence[AttemptRef]) -> None:
        """Forget these reports, as far as they are there."""
        ...


class Keepsakes(Protocol):
    """Keeps the facts that the next life of a worker must know. Failures raise OSError."""

    async def lives(self) -> Sequence[EndedLife]:
        """Return the kept proofs of lives (see `warrener.worker.persistence.instances`)."""
        ...

    async def keep_life(self, life: EndedLife) -> None:
        """Keep the proof of a life; a crash of the host may lose it."""
        ...

    async def forget_lives(self, boots: Sequence[BootId]) -> None:
        """Forget the proofs of these lives."""
        ...

    async def notes(self) -> Memory:
        """Return the memory for notes of attempts in hand (see `in_hand.py`); it outlives the process."""
        ...

    async def limit(self) -> Limit | None:
        """Return the kept limit (see `warrener.worker.host.slot_limiter`); None without one."""
        ...

    async def keep_limit(self, limit: Limit) -> None:
        """Keep a limit instead of the one before; a crash of the host may lose it."""
        ...


class Kept(Spool, Keepsakes, Protocol):
    """All files of a worker: its folder at the site."""


class MemorySpool:
    """A spool for tests and the simulation. It lives as long as its object, through the crashes of workers."""

    def __init__(self) -> None:
        self.entries: dict[AttemptRef, Spooled] = {}
        self.proofs: dict[BootId, EndedLife] = {}
        self.kept_limit: Limit | None = None
        self.noted = bytearray(SIZE)

    async def load(self) -> Sequence[Spooled]:
        return list(self.entries.values())

    async def put(self, entries: Sequence[Spooled]) -> None:
        self.entries.update((entry.ref, entry) for entry in entries)

    async def drop(self, refs: Sequence[AttemptRef]) -> None:
        for ref in refs:
            self.entries.pop(ref, None)

    async def lives(self) -> Sequence[EndedLife]:
        return list(self.proofs.values())

    async def keep_life(self, life: EndedLife) -> None:
        self.proofs[life.boot] = life

    async def forget_lives(self, boots: Sequence[BootId]) -> None:
        for boot in boots:
            self.proofs.pop(boot, None)

    async def notes(self) -> Memory:
        return self.noted

    async def limit(self) -> Limit | None:
        return self.kept_limit

    async def keep_limit(self, limit: Limit) -> None:
        self.kept_limit = limit


class FolderSpool:
    """A spool in a folder. Threads wait for the disk; entries that are given together share the syncs of the folder."""

    def __init__(self, folder: Path, executor: Executor | None = None) -> None:
        self._folder = folder
        self._executor = executor

    async def load(self) -> Sequence[Spooled]:
        return await asyncio.get_running_loop().run_in_executor(self._executor, self._load)

    async def put(self, entries: Sequence[Spooled]) -> None:
        parts = [entries[first::_AT_ONCE] for first in range(min(_AT_ONCE, len(entries)))]
        loop = asyncio.get_running_loop()
        writing = [loop.run_in_executor(self._executor, self._put, part) for part in parts]
        for done in await asyncio.gather(*writing, return_exceptions=True):
            if isinstance(done, BaseException):
                raise done

    async def drop(self, refs: Sequence[AttemptRef]) -> None:
        await asyncio.get_running_loop().run_in_executor(self._executor, self._drop, refs)

    async def lives(self) -> Sequence[EndedLife]:
        return await asyncio.get_running_loop().run_in_executor(self._executor, self._lives)

    async def keep_life(self, life: EndedLife) -> None:
        await asyncio.get_running_loop().run_in_executor(self._executor, self._keep_life, life)

    async def forget_lives(self, boots: Sequence[BootId]) -> None:
        await asyncio.get_running_loop().run_in_executor(self._executor, self._forget_lives, boots)

    async def notes(self) -> Memory:
        return await asyncio.get_running_loop().run_in_executor(self._executor, open_notes, self._folder)

    async def limit(self) -> Limit | None:
        return await asyncio.get_running_loop().run_in_executor(self._executor, self._limit)

    async def keep_limit(self, limit: Limit) -> None:
        await asyncio.get_running_loop().run_in_executor(self._executor, self._keep_limit, limit)

    def _limit(self) -> Limit | None:
        path = self._folder / "limit" / "limit.json"
        try:
            return Limit.model_validate_json(read_regular(path, _MOST_BYTES))
        except FileNotFoundError:
            return None
        except (OSError, ValidationError):  # a scheduler repeats the limit soon
            _clear_away(path)
            return None

    def _keep_limit(self, limit: Limit) -> None:
        path = self._folder / "limit" / "limit.json"
        if limit.slots is None:
            path.unlink(missing_ok=True)
            return
        _replace(path, limit)

    def _lives(self) -> list[EndedLife]:
        found = []
        for path in sorted((self._folder / "lives").glob("*.json")):
            try:
                found.append(EndedLife.model_validate_json(read_regular(path, _MOST_BYTES)))
            except (OSError, ValidationError):  # unreadable: the leases end the attempts of that life
                _clear_away(path)
        return found

    def _keep_life(self, life: EndedLife) -> None:
        _replace(self._folder / "lives" / f"{life.boot}.json", life)

    def _forget_lives(self, boots: Sequence[BootId]) -> None:
        for boot in boots:
            (self._folder / "lives" / f"{boot}.json").unlink(missing_ok=True)

    def _load(self) -> list[Spooled]:
        self._folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        for draft in (*self._folder.glob(".*.draft"), *self._folder.glob(".*.warrener-new")):
            _clear_away(draft)  # a crash before its rename: the report was never promised
        loaded = (self._read(path) for path in sorted(self._folder.glob("*.json")))
        return [entry for entry in loaded if entry is not None]

    def _read(self, path: Path) -> Spooled | None:
        try:
            entry = Spooled.model_validate_json(read_regular(path, _MOST_BYTES))
        except (OSError, ValidationError) as error:
            self._move_aside(path, error)
            return None
        if path.name != _name(entry.ref):
            self._move_aside(path, ValueError(f"it holds the report of {entry.ref}"))
            return None
        return entry

    def _move_aside(self, path: Path, error: Exception) -> None:
        bad = self._folder / "bad"
        log.error("a spooled report cannot be read; it was moved aside", file=str(path), to=str(bad), error=str(error))
        try:
            bad.mkdir(exist_ok=True, mode=0o700)
            path.replace(bad / path.name)
        except OSError as failure:
            log.error("the unreadable report stays where it is", file=str(path), error=str(failure))

    def _put(self, entries: Iterable[Spooled]) -> None:
        self._folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        with entered(self._folder) as folder:
            for entry in entries:
                data = entry.model_dump_json(exclude_defaults=True).encode()
                replace_regular(folder, _name(entry.ref), data, sync=True)
            os.fsync(folder)

    def _drop(self, refs: Iterable[AttemptRef]) -> None:
        # Not synced: a report that comes back after a power cut is sent again, and answered again.
        for ref in refs:
            (self._folder / _name(ref)).unlink(missing_ok=True)


def _replace(path: Path, part: Part) -> None:
    path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    with entered(path.parent) as folder:
        replace_regular(folder, path.name, part.model_dump_json().encode())


def _clear_away(path: Path) -> None:
    """Remove a useless file; a folder or the like may stay."""
    with suppress(OSError):
        path.unlink()


def _name(ref: AttemptRef) -> str:
    return f"{ref.file_name}.json"
