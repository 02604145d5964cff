"""The log of a run's files in storage.

    check             an empty object that tests the server's conditional writes
    generation        a random name for the current log
    <generation>/<i>  segment number i, with one or more records

A writer creates the segment after the last one that it has read, on the condition that it does not exist. If it loses
that race, it reads on and tries again. Segments never change, so a process reads each of them once. A process writes
the records of all its waiting attempts together.

Cleanup deletes `generation` first. A later rerun starts a new log, and a process that remembers the old one notices it.
"""

from __future__ import annotations

import asyncio
import secrets
from functools import partial

from warrener.core.concurrency import map_concurrently
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.ids import RunId
from warrener.fs.work_directory import build_superseded_error
from warrener.storage.base import Storage
from warrener.storage.run_state import SUPERSEDED, LogRecord, RunState, decode_records, encode_records

_GENERATION_KEY = "generation"
_MAX_READ_AHEAD = 32


class RunLog:
    """One process's copy of a run's log. The methods raise the errors of `Storage`, and can be repeated.

    Attributes:
        generation: The name of the log, or an empty string if the run has none.
        state: The result of the records that have been read.
    """

    def __init__(self, storage: Storage, run: RunId) -> None:
        self._storage, self._run = storage, run
        self.generation, self.state, self._length = "", RunState(), 0
        self._lock = asyncio.Lock()
        self._pending: dict[str, tuple[str, LogRecord]] = {}
        self._refreshes_requested = self._refreshes_served = 0

    async def refresh(self, *, create: bool = False) -> None:
        """Read all records that were appended before this call. With `create`, start a log if the run has none."""
        self._refreshes_requested = request = self._refreshes_requested + 1
        async with self._lock:
            if self._refreshes_served < request:
                served = self._refreshes_requested
                await self._read_new()
                self._refreshes_served = served
            if create and not self.generation:
                await self._create()
                await self._read_new()

    async def append(self, record: LogRecord, generation: str) -> None:
        """Append a record, unless the log has it already.

        Raises:
            TaskFailedError: If the record is refused, or if the log with this `generation` has been deleted.
        """
        self._pending[record.id] = generation, record
        try:
            async with self._lock:
                while record.id not in self.state.refusals or generation != self.generation:
                    await self._read_new()
                    if generation != self.generation:
                        message = f"the run's files in {self._storage.url} were deleted while the task ran"
                        raise TaskFailedError(FailureCause.REJECTED, f"{message}; submit a new run")
                    await self._try_write()
        finally:
            self._pending.pop(record.id, None)
        if refusal := self.state.refusals[record.id]:
            raise build_superseded_error() if refusal == SUPERSEDED else TaskFailedError(FailureCause.ERROR, refusal)

    async def _create(self) -> None:
        create = partial(self._storage.create, self._run)
        if await create("check", b"") and await create("check", b""):
            raise TaskFailedError(
                FailureCause.REJECTED,
                f"the server of {self._storage.url} ignores conditional writes, so workers would overwrite each "
                "other's results; upgrade it, or unset WARRENER_STORAGE and use a shared file system",
            )
        await create(_GENERATION_KEY, secrets.token_hex(8).encode())

    async def _try_write(self) -> None:
        current = (record for generation, record in self._pending.values() if generation == self.generation)
        if records := [record for record in current if record.id not in self.state.refusals]:
            content = encode_records(records)
            if await self._storage.create(self._run, f"{self.generation}/{self._length}", content):
                self._apply(content)

    async def _read_new(self) -> None:
        read, count = partial(self._storage.read, self._run), 1
        if (generation := (await read(_GENERATION_KEY) or b"").decode(errors="replace")) != self.generation:
            self.generation, self.state, self._length = generation, RunState(), 0
        while generation:
            keys = [f"{generation}/{self._length + offset}" for offset in range(count)]
            for content in await map_concurrently(read, keys, count):
                if content is None:
                    return
                self._apply(content)
            count = min(2 * count, _MAX_READ_AHEAD)

    def _apply(self, segment: bytes) -> None:
        try:
            records = decode_records(segment)
        except ValueError as error:
            message = f"the list of the run's files in {self._storage.url} is damaged ({error}); submit a new run"
            raise TaskFailedError(FailureCause.REJECTED, message) from error
        for record in records:
            self.state.apply(record)
        self._length += 1
