"""The spool, which keeps the reports of claimed attempts on disk until a scheduler acknowledges them.

A report is stored before it is first sent, and deleted when its receipt arrives. A finished attempt therefore survives
a broker outage, a lost queue and a restart of the worker. Each report has its own file, which is written under a
temporary name, synced and renamed. A file with its final name is therefore complete unless the disk has corrupted it,
in which case it is moved aside.

Jobs run as the same user and could find the directory, so its files are opened through `warrener.fs.safe_io`.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Protocol

import structlog
from pydantic import ValidationError

from warrener.core.ids import AttemptRef, InstanceId
from warrener.fs.safe_io import open_directory, read_regular_file, write_atomically
from warrener.messages.base import InstanceIdText, MessageModel, WorkerNameText
from warrener.messages.dispatches import WorkerSlotLimit
from warrener.messages.heartbeats import EndedWorkerInstance
from warrener.messages.reports import AttemptReport, LogChunk
from warrener.worker.persistence.running_attempts import SliceableByteBuffer, open_attempt_table

_MAX_FILE_BYTES = 16 * 1024 * 1024
"""The maximum size of a spool file, which holds a report and the end of the attempt's log."""

_WRITER_THREADS = 4
"""The number of writer threads. The file system combines concurrent syncs into one write of its table."""

log = structlog.get_logger("warrener.worker")


class SpooledReport(MessageModel):
    """An attempt's report as it is stored on the worker's disk until a scheduler acknowledges it.

    The log chunks must be sent before the report.
    """

    worker: WorkerNameText
    instance_id: InstanceIdText
    report: AttemptReport
    log_chunks: Sequence[LogChunk] = ()

    @property
    def ref(self) -> AttemptRef:
        return self.report.ref


class WorkerStorage(Protocol):
    """All persistent storage of a worker. Failures raise `OSError`.

    A worker uses its spool directory at the site. The simulation replaces that with storage in memory.
    """

    async def load(self) -> Sequence[SpooledReport]:
        """Return all stored reports."""
        ...

    async def put(self, entries: Sequence[SpooledReport]) -> None:
        """Store reports so that they survive any crash, replacing any earlier entry for the same attempt."""
        ...

    async def delete(self, refs: Sequence[AttemptRef]) -> None:
        """Delete the reports of these attempts, ignoring those that do not exist."""
        ...

    async def list_instances(self) -> Sequence[EndedWorkerInstance]:
        """Return the saved tokens with which the worker proves that its earlier processes have ended."""
        ...

    async def save_instance(self, instance: EndedWorkerInstance) -> None:
        """Save the token with which a later process can prove that this one has ended. A host crash may lose it."""
        ...

    async def delete_instances(self, instance_ids: Sequence[InstanceId]) -> None:
        """Delete the saved tokens of these earlier worker processes."""
        ...

    async def open_attempt_table(self) -> SliceableByteBuffer:
        """Return the buffer for the attempt table (see `running_attempts.py`). Its content outlives the process."""
        ...

    async def load_limit(self) -> WorkerSlotLimit | None:
        """Return the saved slot limit (see `warrener.worker.host.slot_limiter`), or `None` if there is none."""
        ...

    async def save_limit(self, limit: WorkerSlotLimit) -> None:
        """Replace the saved slot limit. It may be lost if the host crashes."""
        ...


class DirectoryWorkerStorage:
    """Keeps a worker's unacknowledged reports and its other persistent state as files in a directory.

    Disk I/O runs in threads, and reports that are stored together share the syncs of the directory.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    async def load(self) -> Sequence[SpooledReport]:
        return await asyncio.to_thread(self._load)

    async def put(self, entries: Sequence[SpooledReport]) -> None:
        parts = [entries[first::_WRITER_THREADS] for first in range(min(_WRITER_THREADS, len(entries)))]
        writing = [asyncio.to_thread(self._put, part) for part in parts]
        for done in await asyncio.gather(*writing, return_exceptions=True):
            if isinstance(done, BaseException):
                raise done

    async def delete(self, refs: Sequence[AttemptRef]) -> None:
        await asyncio.to_thread(self._delete, refs)

    async def list_instances(self) -> Sequence[EndedWorkerInstance]:
        return await asyncio.to_thread(self._list_instances)

    async def save_instance(self, instance: EndedWorkerInstance) -> None:
        await asyncio.to_thread(self._save_instance, instance)

    async def delete_instances(self, instance_ids: Sequence[InstanceId]) -> None:
        await asyncio.to_thread(self._delete_instances, instance_ids)

    async def open_attempt_table(self) -> SliceableByteBuffer:
        return await asyncio.to_thread(open_attempt_table, self._directory)

    async def load_limit(self) -> WorkerSlotLimit | None:
        return await asyncio.to_thread(self._load_limit)

    async def save_limit(self, limit: WorkerSlotLimit) -> None:
        await asyncio.to_thread(self._save_limit, limit)

    def _load_limit(self) -> WorkerSlotLimit | None:
        path = self._directory / "limit" / "limit.json"
        try:
            return WorkerSlotLimit.model_validate_json(read_regular_file(path, _MAX_FILE_BYTES))
        except FileNotFoundError:
            return None
        except (OSError, ValidationError):  # A scheduler repeats the limit soon.
            _try_unlink(path)
            return None

    def _save_limit(self, limit: WorkerSlotLimit) -> None:
        path = self._directory / "limit" / "limit.json"
        if limit.slots is None:
            path.unlink(missing_ok=True)
            return
        _write_model(path, limit)

    def _list_instances(self) -> list[EndedWorkerInstance]:
        found = []
        for path in sorted((self._directory / "instances").glob("*.json")):
            try:
                found.append(EndedWorkerInstance.model_validate_json(read_regular_file(path, _MAX_FILE_BYTES)))
            # Without the token, that instance's attempts end when their leases expire.
            except (OSError, ValidationError):
                _try_unlink(path)
        return found

    def _save_instance(self, instance: EndedWorkerInstance) -> None:
        _write_model(self._directory / "instances" / f"{instance.instance_id}.json", instance)

    def _delete_instances(self, instance_ids: Sequence[InstanceId]) -> None:
        for instance_id in instance_ids:
            (self._directory / "instances" / f"{instance_id}.json").unlink(missing_ok=True)

    def _load(self) -> list[SpooledReport]:
        self._directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        for temp_path in (*self._directory.glob(".*.draft"), *self._directory.glob(".*.warrener-new")):
            _try_unlink(temp_path)  # Left by a crash before the rename, so `put` never returned for this report.
        loaded = (self._read(path) for path in sorted(self._directory.glob("*.json")))
        return [entry for entry in loaded if entry is not None]

    def _read(self, path: Path) -> SpooledReport | None:
        try:
            entry = SpooledReport.model_validate_json(read_regular_file(path, _MAX_FILE_BYTES))
        except (OSError, ValidationError) as error:
            self._quarantine_file(path, error)
            return None
        if path.name != _get_file_name(entry.ref):
            self._quarantine_file(path, ValueError(f"the file contains the report of another attempt, {entry.ref}"))
            return None
        return entry

    def _quarantine_file(self, path: Path, error: Exception) -> None:
        bad = self._directory / "bad"
        log.error("cannot read a spooled report, quarantining it", file=str(path), to=str(bad), error=str(error))
        try:
            bad.mkdir(exist_ok=True, mode=0o700)
            path.replace(bad / path.name)
        except OSError as failure:
            log.error("cannot quarantine the unreadable report", file=str(path), error=str(failure))

    def _put(self, entries: Iterable[SpooledReport]) -> None:
        self._directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        with open_directory(self._directory) as directory:
            for entry in entries:
                data = entry.model_dump_json(exclude_defaults=True).encode()
                write_atomically(directory, _get_file_name(entry.ref), data, sync=True)
            os.fsync(directory)

    def _delete(self, refs: Iterable[AttemptRef]) -> None:
        # Deletions are not synced. A report that reappears after a power failure is just sent and acknowledged again.
        for ref in refs:
            (self._directory / _get_file_name(ref)).unlink(missing_ok=True)


def _write_model(path: Path, model: MessageModel) -> None:
    path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    with open_directory(path.parent) as directory:
        write_atomically(directory, path.name, model.model_dump_json().encode())


def _try_unlink(path: Path) -> None:
    """Remove an unusable file, ignoring errors, for example if it is a directory."""
    with suppress(OSError):
        path.unlink()


def _get_file_name(ref: AttemptRef) -> str:
    return f"{ref.file_name}.json"
