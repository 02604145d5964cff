"""Worker storage in memory, and helpers for the storage on disk."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from random import Random

from warrener.messages.dispatches import WorkerSlotLimit
from warrener.messages.heartbeats import EndedWorkerInstance
from warrener.model.ids import AttemptRef, InstanceId
from warrener.worker.persistence.record_file import _read_entries
from warrener.worker.persistence.running_attempts import TABLE_SIZE_BYTES, SliceableByteBuffer
from warrener.worker.persistence.spool import JOURNAL_FILE, SpooledReport, WorkerStorage


def read_journal(path: Path) -> dict[str, bytes]:
    """Return the entries of a journal without changing any file."""
    return _read_entries(path)[0]


def list_spooled(directory: Path) -> list[AttemptRef]:
    """Return the attempts whose reports are on disk in a spool directory, which a worker may be using."""
    entries = read_journal(directory / JOURNAL_FILE)
    return [SpooledReport.model_validate_json(entries[key]).ref for key in entries if key.startswith("report/")]


def tear_journal(directory: Path, rng: Random) -> bool:
    """Make it look as if a dead worker had been killed during an append. Return whether it has a record to imitate."""
    path = directory / JOURNAL_FILE
    records = path.read_bytes().splitlines() if path.exists() else []
    if not any(records):
        return False
    record = rng.choice([record for record in records if record])
    with path.open("ab") as file:
        file.write(record[: rng.randint(1, len(record))])
    return True


class MemorySpool(WorkerStorage):
    """In-memory storage for tests and the simulation. Its content survives simulated worker crashes."""

    def __init__(self) -> None:
        self.entries: dict[AttemptRef, SpooledReport] = {}
        self.instances: dict[InstanceId, EndedWorkerInstance] = {}
        self.saved_limit: WorkerSlotLimit | None = None
        self.attempt_table = bytearray(TABLE_SIZE_BYTES)

    async def load(self) -> Sequence[SpooledReport]:
        return list(self.entries.values())

    async def put(self, entries: Sequence[SpooledReport]) -> None:
        self.entries.update((entry.ref, entry) for entry in entries)

    async def delete(self, refs: Sequence[AttemptRef]) -> None:
        for ref in refs:
            self.entries.pop(ref, None)

    async def list_instances(self) -> Sequence[EndedWorkerInstance]:
        return list(self.instances.values())

    async def save_instance(self, instance: EndedWorkerInstance) -> None:
        self.instances[instance.instance_id] = instance

    async def delete_instances(self, instance_ids: Sequence[InstanceId]) -> None:
        for instance_id in instance_ids:
            self.instances.pop(instance_id, None)

    async def open_attempt_table(self) -> SliceableByteBuffer:
        return self.attempt_table

    async def load_limit(self) -> WorkerSlotLimit | None:
        return self.saved_limit

    async def save_limit(self, limit: WorkerSlotLimit) -> None:
        self.saved_limit = limit
