"""One store for both databases: SQLAlchemy Core over asyncpg for PostgreSQL, over sqlite3 in a thread for SQLite.

A transaction is one synchronous function. On PostgreSQL it runs on the event loop's own thread (SQLAlchemy's
greenlet bridge): waiting for the server does not block the loop. On SQLite it runs as a whole in one thread, which
costs one hop per transaction instead of one per statement.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from pathlib import Path

from sqlalchemy import Connection, func, insert, select
from sqlalchemy.exc import DataError as BadValueError
from sqlalchemy.exc import (
    DBAPIError,
    DisconnectionError,
    IntegrityError,
    ResourceClosedError,
    StatementError,
)
from sqlalchemy.exc import TimeoutError as PoolTimeoutError

from warrener.closing import Closing
from warrener.errors import StoreRefused, StoreUnavailable, plain_words
from warrener.store import Changes, Deployment, Incarnation, Transaction
from warrener.stores import migrations
from warrener.stores.applied import Applied
from warrener.stores.database import Database, Mode, T
from warrener.stores.opened_file import refuse_damaged
from warrener.stores.postgresql import PostgreSQL
from warrener.stores.sqlite import SQLite
from warrener.stores.tables import deployment, incarnations, shards
from warrener.stores.transaction import transaction_on
from warrener.stores.urls import read_url


class SqlStore(Closing):
    """The store over a database."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._last = Applied()

    async def migrate(self, *, shards: int) -> Deployment:
        try:
            done = await self._run(migrations.is_done, "read")
        except StoreUnavailable as error:
            refuse_damaged(self._database.where, error)
            raise
        if not done:
            migrations.prepare()
            await self._run(migrations.upgrade, "transact")
        return await self._run(lambda connection: _make_deployment(connection, shards), "transact")

    async def now(self) -> datetime:
        return await self._run(_time_of_day, "read")

    async def transact(self, work: Callable[[Transaction], T]) -> T:
        return await self._run(lambda connection: work(transaction_on(connection)), "transact")

    async def apply(self, work: Callable[[Transaction], tuple[T, Changes]]) -> T:
        before, own = self._last, Applied()
        self._last = own

        def read(connection: Connection) -> tuple[T, Changes]:
            return work(transaction_on(connection))

        with own:
            return await self._translated(self._database.apply(read, None if before.over else before))

    async def read(self, work: Callable[[Transaction], T]) -> T:
        return await self._run(lambda connection: work(transaction_on(connection)), "read")

    async def look(self, work: Callable[[Connection], T]) -> T:
        """Run a function on the bare connection, without writing; tables may be missing or newer."""
        return await self._run(work, "read")

    async def close(self) -> None:
        await self._database.close()

    async def _run(self, work: Callable[[Connection], T], mode: Mode) -> T:
        return await self._translated(self._database.run(work, mode))

    async def _translated(self, running: Awaitable[T]) -> T:
        try:
            return await running
        except (DBAPIError, DisconnectionError, ResourceClosedError, PoolTimeoutError, OSError) as error:
            if _refused(error):
                raise StoreRefused(f"{self._database.where} refused the data: {_reason(error)}") from error
            raise StoreUnavailable(f"{self._database.where} is not available: {_reason(error)}") from error
        except StatementError as error:
            if isinstance(error.orig, StoreRefused):  # by a column's type
                raise error.orig from None
            raise


def open_store(url: str) -> SqlStore:
    """Make the store of a URL (`postgresql://…`, `sqlite:///path`); connects at the first use."""
    parsed = read_url(url)
    if parsed.get_backend_name() == "sqlite":
        path = Path(parsed.database or "")
        return SqlStore(SQLite(path))
    return SqlStore(PostgreSQL(parsed))


def _time_of_day(connection: Connection) -> datetime:
    if connection.dialect.name != "postgresql":
        return datetime.now(UTC)  # SQLite has no clock but that of this host
    now: datetime = connection.execute(select(func.clock_timestamp())).scalar_one()
    return now


def _make_deployment(connection: Connection, number: int) -> Deployment:
    migrations.take_turn(connection)
    found: int | None = connection.scalar(select(deployment.c.shards))
    if found is None:
        connection.execute(insert(deployment), {"id": 1, "shards": number})
        connection.execute(
            insert(shards),
            [{"shard": shard, "owner": None, "epoch": 0, "beat": 0} for shard in range(number)],
        )
    restored = connection.execute(select(incarnations).order_by(incarnations.c.number))
    return Deployment(number if found is None else found, tuple(Incarnation(*row) for row in restored))


def _refused(error: Exception) -> bool:
    """Tell a value that the database will never take from an absent database."""
    # asyncpg's bad values come as a plain DBAPIError: only their code tells (classes 22 and 23 of PostgreSQL's codes).
    code = getattr(error.orig, "sqlstate", None) if isinstance(error, DBAPIError) else None
    return isinstance(error, IntegrityError | BadValueError) or str(code or "")[:2] in ("22", "23")


def _reason(error: Exception) -> str:
    cause = error.orig if isinstance(error, DBAPIError) and error.orig else error
    return plain_words(str(cause).strip().splitlines()[0][:300]) if str(cause).strip() else type(cause).__name__
