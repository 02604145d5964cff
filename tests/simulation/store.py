"""An in-memory store that outlives all simulated processes. A transaction can fail before, in or after its commit."""

from __future__ import annotations

import asyncio
import json
import sqlite3
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from random import Random
from typing import Any, TypeVar

from tests.simulation.faults import FaultRates
from tests.simulation.loop import CURRENT_PROCESS
from tests.simulation.trace import Trace
from tests.support.inline_sqlite import InlineSqliteBackend
from tests.support.scheduler_harness import migrated_engine
from warrener.core.errors import StoreUnavailableError
from warrener_services.control_plane.db.backend import PendingDatabaseWrite
from warrener_services.control_plane.db.base import InstallationInfo, Transaction
from warrener_services.control_plane.db.changes import ChangeSet
from warrener_services.control_plane.db.store import SqlStore

T = TypeVar("T")

START_TIME = datetime(2026, 1, 1, tzinfo=UTC)


LIMITS = {"tape": 1, "seat:*": 3, "api": 9}
_SCHEDULING = {"shares": {}, "classes": {"quick": {"priority": 8, "reserve": {"stage": 1}}}, "starvation_timeout": "5s"}


class SimDatabase:
    """The shared database. `connection` gives access to it without going through the code under test."""

    def __init__(self, shards: int) -> None:
        self.engine = migrated_engine(shards)
        connection = self.engine.raw_connection().driver_connection
        assert isinstance(connection, sqlite3.Connection)
        self.connection = connection
        self.up = True
        self.in_transaction = False
        """Whether a transaction is open. All processes share one connection, so none may block inside a transaction."""

        self.listeners: list[asyncio.Queue[int]] = []

    def set_limits(self) -> None:
        """Insert the limits, classes and shares that the simulated workflows use."""
        rows = [(name, maximum, "tester", "", 0) for name, maximum in LIMITS.items()]
        self.connection.executemany("INSERT INTO limits (name, maximum, by, reason, at) VALUES (?, ?, ?, ?, ?)", rows)
        self.connection.execute("UPDATE limits SET starts = 1, per_s = 1, burst = 1 WHERE name = 'api'")
        self.connection.execute("INSERT INTO scheduling VALUES (1, ?, 'tester', 0)", [json.dumps(_SCHEDULING)])
        self.connection.commit()

    def close(self) -> None:
        self.engine.dispose()


class SimStore:
    """The store of one simulated process, which adds latency and failures to the shared database."""

    def __init__(
        self, database: SimDatabase, rng: Random, faults: FaultRates, trace: Trace, committed: Callable[[], None]
    ) -> None:
        self._database, self._rng, self._faults, self._trace = database, rng, faults, trace
        self._committed = committed
        self._sql = SqlStore(InlineSqliteBackend(database.engine))
        self._last = PendingDatabaseWrite()

    async def migrate(self, *, shards: int) -> InstallationInfo:
        return await self._sql.migrate(shards=shards)

    async def now(self) -> datetime:
        await self._simulate_latency()
        return START_TIME + timedelta(seconds=asyncio.get_running_loop().time())

    async def transact(self, work: Callable[[Transaction], T]) -> T:
        await self._simulate_latency()
        self._maybe_fail(self._faults.store_before, "before")
        rolled_back = self._rng.random() < self._faults.store_rolled_back
        result = await self._sql.transact(
            self._track_transaction(lambda tx: _fail_commit(work(tx)) if rolled_back else work(tx))
        )
        self._committed()
        await self._simulate_latency()
        self._maybe_fail(self._faults.store_after, "after")
        return result

    async def apply(self, work: Callable[[Transaction], tuple[T, ChangeSet]]) -> T:
        def read_and_write(tx: Transaction) -> T:
            result, changes = work(tx)
            tx.write(changes)
            return result

        before, own = self._last, PendingDatabaseWrite()
        self._last = own
        with own:
            if not before.is_done:
                await before.wait()
            return await self.transact(read_and_write)

    async def read(self, work: Callable[[Transaction], T]) -> T:
        await self._simulate_latency()
        self._maybe_fail(self._faults.store_before, "read")
        return await self._sql.read(self._track_transaction(work))

    has_notices = True

    async def listen(self, on_notice: Callable[[int], None]) -> None:
        self._database.listeners.append(notices := asyncio.Queue[int]())
        try:
            while True:
                on_notice(await notices.get())
        finally:
            self._database.listeners.remove(notices)

    def notify(self, shard: int) -> None:
        """Send the notice of a commit. Each listener may miss it, or get it late or twice."""
        for notices in self._database.listeners:
            for delay_s in self._rng.choices((0.0, 0.0, 0.05, 3.0, 40.0), k=self._rng.choice((0, 1, 1, 2))):
                asyncio.get_running_loop().call_later(delay_s, notices.put_nowait, shard)

    def _track_transaction(self, work: Callable[[Transaction], T]) -> Callable[[Transaction], T]:
        def tracked(tx: Transaction) -> T:
            self._database.in_transaction = True
            try:
                return work(tx)
            finally:
                self._database.in_transaction = False

        return tracked

    async def close(self) -> None:
        """Do nothing, because the database outlives its users."""

    async def _simulate_latency(self) -> None:
        if not self._database.up:
            await asyncio.sleep(1)
            raise StoreUnavailableError("the simulated database is away")
        await asyncio.sleep(self._rng.choice((0.0, 0.0, 0.002, 0.02)))

    def _maybe_fail(self, probability: float, when: str) -> None:
        if self._rng.random() < probability:
            self._trace.add(CURRENT_PROCESS.get(), "store", "fails", when)
            raise StoreUnavailableError(f"the simulated database went away {when} the commit")


def _fail_commit(result: Any) -> Any:
    raise StoreUnavailableError("the simulated database went away in the commit")
