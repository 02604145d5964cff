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

from warrener.core.ids import AttemptRef, InstanceId
from warrener.fs.safe_io import open_directory, read_regular_file, write_atomically
from warrener.messages.base import InstanceIdText, MessageModel, WorkerNameText
from warrener.messages.dispatches import SlotLimit
from warrener.messages.heartbeats import EndedInstance
from warrener.messages.reports import AttemptReport, LogChunk
from warrener.worker.persistence.journal import JOURNAL_SIZE_BYTES, JournalBuffer, open_journal

_MAX_FILE_BYTES = 16 * 1024 * 1024
"""The largest file: a report, and the last text that its attempt printed."""

_WRITER_THREADS = 4
"""How many threads write: the file system puts syncs that wait together into one write of its journal."""

log = structlog.get_logger("warrener.worker")


class SpoolEntry(MessageModel):
    """A report, with its worker and life. `printed` must travel before it."""

    worker: WorkerNameText
    boot: InstanceIdText
    report: AttemptReport
    printed: Sequence[LogChunk] = ()

    @property
    def ref(self) -> AttemptRef:
        return self.report.ref


class ReportSpool(Protocol):
    """Keeps reports. A report survives any crash once `put` has returned. Failures raise OSError."""

    async def load(self) -> Sequence[SpoolEntry]:
        """Return all kept reports."""
        ...

    async def put(self, entries: Sequence[SpoolEntry]) -> None:
        """Keep these reports; an entry of the same attempt is replaced."""
        ...

    async def delete(self, refs: Sequence[AttemptRef]) -> None:
        """Forget these reports, as far as they are there."""
        ...


class WorkerStateStore(Protocol):
    """Keeps the facts that the next life of a worker must know. Failures raise OSError."""

    async def list_instances(self) -> Sequence[EndedInstance]:
        """Return the kept proofs of lives (see `warrener.worker.persistence.instances`)."""
        ...

    async def save_instance(self, instance: EndedInstance) -> None:
        """Keep the proof of a life; a crash of the host may lose it."""
        ...

    async def delete_instances(self, instance_ids: Sequence[InstanceId]) -> None:
        """Forget the proofs of these lives."""
        ...

    async def open_journal(self) -> JournalBuffer:
        """Return the memory for notes of attempts in hand (see `journal.py`); it outlives the process."""
        ...

    async def load_limit(self) -> SlotLimit | None:
        """Return the kept limit (see `warrener.worker.host.slot_limiter`); None without one."""
        ...

    async def save_limit(self, limit: SlotLimit) -> None:
        """Keep a limit instead of the one before; a crash of the host may lose it."""
        ...


class WorkerStorage(ReportSpool, WorkerStateStore, Protocol):
    """All files of a worker: its folder at the site."""


class MemorySpool:
    """A spool for tests and the simulation. It lives as long as its object, through the crashes of workers."""

    def __init__(self) -> None:
        self.entries: dict[AttemptRef, SpoolEntry] = {}
        self.instances: dict[InstanceId, EndedInstance] = {}
        self.saved_limit: SlotLimit | None = None
        self.journal = bytearray(JOURNAL_SIZE_BYTES)

    async def load(self) -> Sequence[SpoolEntry]:
        return list(self.entries.values())

    async def put(self, entries: Sequence[SpoolEntry]) -> None:
        self.entries.update((entry.ref, entry) for entry in entries)

    async def delete(self, refs: Sequence[AttemptRef]) -> None:
        for ref in refs:
            self.entries.pop(ref, None)

    async def list_instances(self) -> Sequence[EndedInstance]:
        return list(self.instances.values())

    async def save_instance(self, instance: EndedInstance) -> None:
        self.instances[instance.boot] = instance

    async def delete_instances(self, instance_ids: Sequence[InstanceId]) -> None:
        for instance_id in instance_ids:
            self.instances.pop(instance_id, None)

    async def open_journal(self) -> JournalBuffer:
        return self.journal

    async def load_limit(self) -> SlotLimit | None:
        return self.saved_limit

    async def save_limit(self, limit: SlotLimit) -> None:
        self.saved_limit = limit


class DirectorySpool:
    """A spool in a folder. Threads wait for the disk; entries that are given together share the syncs of the folder."""

    def __init__(self, directory: Path, executor: Executor | None = None) -> None:
        self._directory = directory
        self._executor = executor

    async def load(self) -> Sequence[SpoolEntry]:
        return await asyncio.get_running_loop().run_in_executor(self._executor, self._load)

    async def put(self, entries: Sequence[SpoolEntry]) -> None:
        parts = [entries[first::_WRITER_THREADS] for first in range(min(_WRITER_THREADS, len(entries)))]
        loop = asyncio.get_running_loop()
        writing = [loop.run_in_executor(self._executor, self._put, part) for part in parts]
        for done in await asyncio.gather(*writing, return_exceptions=True):
            if isinstance(done, BaseException):
                raise done

    async def delete(self, refs: Sequence[AttemptRef]) -> None:
        await asyncio.get_running_loop().run_in_executor(self._executor, self._delete, refs)

    async def list_instances(self) -> Sequence[EndedInstance]:
        return await asyncio.get_running_loop().run_in_executor(self._executor, self._list_instances)

    async def save_instance(self, instance: EndedInstance) -> None:
        await asyncio.get_running_loop().run_in_executor(self._executor, self._save_instance, instance)

    async def delete_instances(self, instance_ids: Sequence[InstanceId]) -> None:
        await asyncio.get_running_loop().run_in_executor(self._executor, self._delete_instances, instance_ids)

    async def open_journal(self) -> JournalBuffer:
        return await asyncio.get_running_loop().run_in_executor(self._executor, open_journal, self._directory)

    async def load_limit(self) -> SlotLimit | None:
        return await asyncio.get_running_loop().run_in_executor(self._executor, self._load_limit)

    async def save_limit(self, limit: SlotLimit) -> None:
        await asyncio.get_running_loop().run_in_executor(self._executor, self._save_limit, limit)

    def _load_limit(self) -> SlotLimit | None:
        path = self._directory / "limit" / "limit.json"
        try:
            return SlotLimit.model_validate_json(read_regular_file(path, _MAX_FILE_BYTES))
        except FileNotFoundError:
            return None
        except (OSError, ValidationError):  # a scheduler repeats the limit soon
            _try_unlink(path)
            return None

    def _save_limit(self, limit: SlotLimit) -> None:
        path = self._directory / "limit" / "limit.json"
        if limit.slots is None:
            path.unlink(missing_ok=True)
            return
        _write_model(path, limit)

    def _list_instances(self) -> list[EndedInstance]:
        found = []
        for path in sorted((self._directory / "lives").glob("*.json")):
            try:
                found.append(EndedInstance.model_validate_json(read_regular_file(path, _MAX_FILE_BYTES)))
            except (OSError, ValidationError):  # unreadable: the leases end the attempts of that life
                _try_unlink(path)
        return found

    def _save_instance(self, instance: EndedInstance) -> None:
        _write_model(self._directory / "lives" / f"{instance.boot}.json", instance)

    def _delete_instances(self, instance_ids: Sequence[InstanceId]) -> None:
        for instance_id in instance_ids:
            (self._directory / "lives" / f"{instance_id}.json").unlink(missing_ok=True)

    def _load(self) -> list[SpoolEntry]:
        self._directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        for temp_path in (*self._directory.glob(".*.draft"), *self._directory.glob(".*.warrener-new")):
            _try_unlink(temp_path)  # a crash before its rename: the report was never promised
        loaded = (self._read(path) for path in sorted(self._directory.glob("*.json")))
        return [entry for entry in loaded if entry is not None]

    def _read(self, path: Path) -> SpoolEntry | None:
        try:
            entry = SpoolEntry.model_validate_json(read_regular_file(path, _MAX_FILE_BYTES))
        except (OSError, ValidationError) as error:
            self._quarantine_file(path, error)
            return None
        if path.name != _get_file_name(entry.ref):
            self._quarantine_file(path, ValueError(f"it holds the report of {entry.ref}"))
            return None
        return entry

    def _quarantine_file(self, path: Path, error: Exception) -> None:
        bad = self._directory / "bad"
        log.error("a spooled report cannot be read; it was moved aside", file=str(path), to=str(bad), error=str(error))
        try:
            bad.mkdir(exist_ok=True, mode=0o700)
            path.replace(bad / path.name)
        except OSError as failure:
            log.error("the unreadable report stays where it is", file=str(path), error=str(failure))

    def _put(self, entries: Iterable[SpoolEntry]) -> None:
        self._directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        with open_directory(self._directory) as directory:
            for entry in entries:
                data = entry.model_dump_json(exclude_defaults=True).encode()
                write_atomically(directory, _get_file_name(entry.ref), data, sync=True)
            os.fsync(directory)

    def _delete(self, refs: Iterable[AttemptRef]) -> None:
        # Not synced: a report that comes back after a power cut is sent again, and answered again.
        for ref in refs:
            (self._directory / _get_file_name(ref)).unlink(missing_ok=True)


def _write_model(path: Path, model: MessageModel) -> None:
    path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    with open_directory(path.parent) as directory:
        write_atomically(directory, path.name, model.model_dump_json().encode())


def _try_unlink(path: Path) -> None:
    """Remove a useless file; a folder or the like may stay."""
    with suppress(OSError):
        path.unlink()


def _get_file_name(ref: AttemptRef) -> str:
    return f"{ref.file_name}.json"
