"""Runs the real store in simulations, which cannot use threads."""

from __future__ import annotations

from collections.abc import Callable

from sqlalchemy import Connection, Engine

from warrener_services.control_plane.db.backend import ChangeProducer, PendingDatabaseWrite, T, TransactionMode
from warrener_services.control_plane.db.sqlite import _apply_after, _run_in_transaction


class InlineSqliteBackend:
    """A `DatabaseBackend` for simulations. It runs SQLite without a thread, and therefore blocks the event loop."""

    description = "the in-memory database"

    def __init__(self, engine: Engine) -> None:
        self._engine = engine

    async def run(self, work: Callable[[Connection], T], mode: TransactionMode) -> T:
        with self._engine.connect() as connection:
            return _run_in_transaction(connection, work, mode)

    async def apply(self, read: ChangeProducer[T], previous: PendingDatabaseWrite | None) -> T:
        return await _apply_after(self, read, previous)

    async def close(self) -> None:
        """Do nothing, because the engine belongs to its creator and must survive simulated crashes."""
