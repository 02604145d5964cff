"""One store for both databases: SQLAlchemy Core over asyncpg for PostgreSQL, over sqlite3 in a thread for SQLite.

A transaction is one synchronous function. On PostgreSQL it runs on the event loop's own thread (SQLAlchemy's
greenlet bridge): waiting for the server does not block the loop. On SQLite it runs as a whole in one thread, which
costs one hop per transaction instead of one per statement.

The URL of a database, as WARRENER_STORE has it.

The stores: one code for PostgreSQL and SQLite, behind `warrener.db.base`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from pathlib import Path

from sqlalchemy import URL, Connection, func, insert, make_url, select
from sqlalchemy.exc import (
    ArgumentError,
    DBAPIError,
    DisconnectionError,
    IntegrityError,
    ResourceClosedError,
    StatementError,
)
from sqlalchemy.exc import DataError as BadValueError
from sqlalchemy.exc import TimeoutError as PoolTimeoutError

from warrener.core.closeable import Closing
from warrener.core.credentials import is_cut_short
from warrener.core.errors import InvalidSettings, StoreRefused, StoreUnavailable, plain_words
from warrener.db import migrations
from warrener.db.base import Changes, Deployment, Incarnation, Transaction
from warrener.db.driver import Applied, Database, Mode, T
from warrener.db.postgresql import PostgreSQL
from warrener.db.sqlite import SQLite, refuse_damaged
from warrener.db.tables import deployment, incarnations, shards
from warrener.db.transaction import transaction_on

_FILE = "sqlite:///"
_PARAMETERS = {"sslmode", "sslrootcert", "sslcert", "sslkey", "sslcrl"}
"""Options of PostgreSQL's own URLs that are passed on; its client programs, which make backups, know them too."""


def read_url(text: str) -> URL:
    """Read WARRENER_STORE; raises InvalidSettings, which shows no password.

    The text behind `sqlite:///` is a path as it is, without quoting or options.
    """
    path = text.removeprefix(_FILE)
    if path not in (text, "", ":memory:"):
        return URL.create("sqlite", database=path)
    try:
        url = make_url(text)
        if url.get_backend_name() in ("postgresql", "postgres"):
            _refuse_unknown(url)
            if is_cut_short(text):  # errors would show the rest of the password as the host
                raise InvalidSettings("WARRENER_STORE has an @ in its password; write it as %40")
            return url
    except (ValueError, ArgumentError):
        pass  # its text may quote the password: the cause is not kept
    raise InvalidSettings(
        "WARRENER_STORE is no URL of a database; give postgresql://user:password@host:port/database or"
        " sqlite:///path/to/file"
    )


def _refuse_unknown(url: URL) -> None:
    unknown = sorted(url.query.keys() - _PARAMETERS)
    if unknown:
        raise InvalidSettings(
            f"WARRENER_STORE has no parameter {unknown[0][:40]!r}; for an encrypted connection end it with"
            " ?sslmode=verify-full&sslrootcert=/path/to/ca.crt"
        )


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


__all__ = ["open_store"]
