"""The spool, which keeps the reports of claimed attempts on disk until a scheduler acknowledges them.

A report is stored before it is first sent, and deleted when its receipt arrives. A finished attempt therefore survives
a broker outage, a lost queue and a restart of the worker. The reports, the instance tokens and the slot limit are
entries of one record file, which `record_file.py` describes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TypeVar

import structlog
from pydantic import ValidationError

from warrener.messages.base import InstanceIdText, MessageModel, WorkerNameText
from warrener.messages.dispatches import WorkerSlotLimit
from warrener.messages.heartbeats import EndedWorkerInstance
from warrener.messages.reports import AttemptReport, LogChunk
from warrener.model.ids import AttemptRef, InstanceId
from warrener.worker.persistence.record_file import RecordFile
from warrener.worker.persistence.running_attempts import SliceableByteBuffer, open_attempt_table

JOURNAL_FILE = "journal"

ModelT = TypeVar("ModelT", bound=MessageModel)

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


class WorkerStorage:
    """Keeps a worker's unacknowledged reports and its other persistent state in a directory.

    Disk I/O runs in threads, and reports that are stored together share one sync. Failures raise `OSError`. The
    simulation replaces this with storage in memory.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._file = RecordFile(directory / JOURNAL_FILE)

    async def load(self) -> Sequence[SpooledReport]:
        """Return all stored reports."""
        return await self._read("report/", SpooledReport)

    async def put(self, entries: Sequence[SpooledReport]) -> None:
        """Store reports so that they survive any crash, replacing any earlier entry for the same attempt."""
        await self._write({f"report/{entry.ref.file_name}": entry for entry in entries}, sync=True)

    async def delete(self, refs: Sequence[AttemptRef]) -> None:
        """Delete the reports of these attempts, ignoring those that do not exist."""
        # Deletions are not synced. A report that reappears after a power failure is just sent and acknowledged again.
        await self._write({f"report/{ref.file_name}": None for ref in refs})

    async def list_instances(self) -> Sequence[EndedWorkerInstance]:
        """Return the saved tokens with which the worker proves that its earlier processes have ended."""
        return await self._read("instance/", EndedWorkerInstance)

    async def save_instance(self, instance: EndedWorkerInstance) -> None:
        """Save the token with which a later process can prove that this one has ended. A host crash may lose it."""
        await self._write({f"instance/{instance.instance_id}": instance})

    async def delete_instances(self, instance_ids: Sequence[InstanceId]) -> None:
        """Delete the saved tokens of these earlier worker processes."""
        await self._write({f"instance/{instance_id}": None for instance_id in instance_ids})

    async def open_attempt_table(self) -> SliceableByteBuffer:
        """Return the buffer for the attempt table (see `running_attempts.py`). Its content outlives the process."""
        return await asyncio.to_thread(open_attempt_table, self._directory)

    async def load_limit(self) -> WorkerSlotLimit | None:
        """Return the saved slot limit (see `warrener.worker.host.slot_limiter`), or `None` if there is none."""
        return next(iter(await self._read("limit", WorkerSlotLimit)), None)

    async def save_limit(self, limit: WorkerSlotLimit) -> None:
        """Replace the saved slot limit. It may be lost if the host crashes."""
        await self._write({"limit": None if limit.slots is None else limit})

    async def _read(self, prefix: str, model: type[ModelT]) -> list[ModelT]:
        found = []
        for key, value in (await asyncio.to_thread(self._file.read)).items():
            if key.startswith(prefix):
                try:
                    found.append(model.model_validate_json(value))
                except ValidationError:  # It stays, because another version may be able to read it.
                    log.error("skipping an unreadable entry of the spool", directory=str(self._directory), key=key)
        return found

    async def _write(self, models: Mapping[str, MessageModel | None], *, sync: bool = False) -> None:
        """Store models under their keys. `None` deletes a key."""
        changes = {
            key: b"" if model is None else model.model_dump_json(exclude_defaults=True).encode()
            for key, model in models.items()
        }
        if changes:
            await asyncio.to_thread(self._file.write, changes, sync=sync)
