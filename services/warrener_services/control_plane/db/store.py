"""The `Store` implementation for both PostgreSQL and SQLite, and the parser for `WARRENER_STORE`.

Queries use SQLAlchemy Core, over asyncpg for PostgreSQL and over sqlite3 for SQLite. A transaction is one synchronous
function. On PostgreSQL, it runs on the event loop's thread through SQLAlchemy's greenlet bridge, so waiting for the
server does not block the loop. On SQLite, the whole function runs in a separate thread, which costs one thread switch
per transaction instead of one per statement.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from pathlib import Path

import structlog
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

from warrener.core.closeable import AsyncCloseable
from warrener.core.errors import (
    InvalidSettingsError,
    StoreRejectedError,
    StoreUnavailableError,
    explain_connection_error,
)
from warrener.core.tls import find_system_bundle
from warrener.formats.redaction import has_unescaped_at_sign, split_host_list
from warrener_services.control_plane.db import migrations
from warrener_services.control_plane.db.backend import DatabaseBackend, PendingDatabaseWrite, T, TransactionMode
from warrener_services.control_plane.db.base import BackupRestoreRecord, InstallationInfo, Transaction
from warrener_services.control_plane.db.changes import ChangeSet
from warrener_services.control_plane.db.commit_events import CommitTopic, announce_commit, list_topics
from warrener_services.control_plane.db.postgresql import PostgresqlBackend
from warrener_services.control_plane.db.sqlite import SqliteBackend, raise_if_corrupt
from warrener_services.control_plane.db.tables import installation, restore_points, shards

log = structlog.get_logger(__name__)

_PUBLIC_MESSAGE = "the database is not available; try again later, or ask an administrator to read the gateway's log"
_LOG_INTERVAL_S = 10.0
_SQLITE_PREFIX = "sqlite:///"
_URL_PARAMETERS = {"sslmode", "sslrootcert", "sslcert", "sslkey", "sslcrl"}
"""The supported query parameters of a PostgreSQL URL. The client programs that create backups support them too."""
_SESSION_PARAMETER = "target_session_attrs"
"""libpq needs this parameter to choose the primary. Warrener accepts it, but always chooses the primary."""


def parse_database_url(text: str) -> list[URL]:
    """Parse the value of `WARRENER_STORE`, and return one URL for each of its comma-separated hosts.

    The text after `sqlite:///` is used as a literal path, without percent-decoding or options.

    Raises:
        InvalidSettingsError: If the URL is invalid. The message never contains the password.
    """
    path = text.removeprefix(_SQLITE_PREFIX)
    if path not in (text, "", ":memory:"):
        return [URL.create("sqlite", database=path)]
    try:
        before, hosts, after = split_host_list(text)
        urls = [make_url(f"{before}{host}{after}") for host in hosts]
        if (len(hosts) == 1 or all(hosts)) and urls[0].get_backend_name() in ("postgresql", "postgres"):
            _reject_unknown_parameters(urls[0])
            if has_unescaped_at_sign(text):  # Error messages would show the rest of the password as the host.
                raise InvalidSettingsError("WARRENER_STORE has an @ in its password; write it as %40")
            return [_resolve_system_certificates(url.difference_update_query([_SESSION_PARAMETER])) for url in urls]
    except (ValueError, ArgumentError):
        pass  # The exception's message may contain the password, so it is not chained.
    raise InvalidSettingsError(
        "WARRENER_STORE is not a valid database URL; "
        "use postgresql://user:password@host:port/database or sqlite:///path/to/file"
    )


def _reject_unknown_parameters(url: URL) -> None:
    if url.query.get(_SESSION_PARAMETER, "primary") not in ("primary", "read-write"):
        raise InvalidSettingsError(f"WARRENER_STORE must select the primary server; remove {_SESSION_PARAMETER}")
    is_socket = not url.host and str(url.query.get("host")).startswith("/")
    unknown = sorted(url.query.keys() - _URL_PARAMETERS - {_SESSION_PARAMETER, *["host"] * is_socket})
    if unknown:
        raise InvalidSettingsError(
            f"WARRENER_STORE has an unknown parameter {unknown[0][:40]!r}; for an encrypted connection, "
            "end the URL with ?sslmode=verify-full&sslrootcert=/path/to/ca.crt"
        )


def _resolve_system_certificates(url: URL) -> URL:
    """Replace `sslrootcert=system`, which neither asyncpg nor the client programs before version 16 know."""
    if url.query.get("sslrootcert") != "system":
        return url
    if url.query.get("sslmode", "verify-full") != "verify-full":  # Anyone can get a certificate for their own host.
        raise InvalidSettingsError("WARRENER_STORE has sslrootcert=system, which needs sslmode=verify-full")
    import ssl

    paths = ssl.get_default_verify_paths()
    bundle = find_system_bundle() or paths.cafile or paths.openssl_cafile
    return url.update_query_dict({"sslrootcert": bundle, "sslmode": "verify-full"})


class SqlStore(AsyncCloseable):
    """The implementation of `Store` on top of a `DatabaseBackend`. See `open_store` for `is_public`."""

    def __init__(self, database: DatabaseBackend, *, is_public: bool = False) -> None:
        self._database = database
        self._is_public = is_public
        self._log_after_s = 0.0
        self._last_write = PendingDatabaseWrite()

    async def migrate(self, *, shards: int) -> InstallationInfo:
        try:
            revision = await self._run(migrations.read_revision, "read")
        except StoreUnavailableError as error:
            raise_if_corrupt(self._database.description, error)
            raise
        notice = ""
        if revision < migrations.get_newest_revision():
            if revision:
                log.warning("migrating the database; if this is interrupted, nothing is lost, and it can be repeated")
            try:
                notice = await self._run(migrations.upgrade, "transact")
            except (StoreRejectedError, StoreUnavailableError) as error:
                raise type(error)(f"the migration did not finish, and nothing was lost: {error}") from error
        return await self._run(lambda connection: _ensure_installation(connection, shards, notice), "transact")

    async def now(self) -> datetime:
        return await self._run(_read_database_time, "read")

    async def transact(self, work: Callable[[Transaction], T]) -> T:
        def write(connection: Connection) -> tuple[T, set[CommitTopic]]:
            tx = Transaction(connection)
            return work(tx), tx.topics

        result, topics = await self._run(write, "transact")
        announce_commit(topics)
        return result

    async def apply(self, work: Callable[[Transaction], tuple[T, ChangeSet]]) -> T:
        previous = self._last_write
        current = PendingDatabaseWrite()
        self._last_write = current

        def read(connection: Connection) -> tuple[tuple[T, set[CommitTopic]], ChangeSet]:
            result, changes = work(Transaction(connection))
            return (result, list_topics(changes)), changes

        with current:
            applying = self._database.apply(read, None if previous.is_done else previous)
            result, topics = await self._translate_errors(applying)
        announce_commit(topics)
        return result

    async def read(self, work: Callable[[Transaction], T]) -> T:
        return await self._run(lambda connection: work(Transaction(connection)), "read")

    @property
    def has_notices(self) -> bool:
        return isinstance(self._database, PostgresqlBackend)

    async def listen(self, on_notice: Callable[[int], None]) -> None:
        assert isinstance(self._database, PostgresqlBackend)
        await self._translate_errors(self._database.listen(on_notice))

    async def read_raw(self, work: Callable[[Connection], T]) -> T:
        """Run a read-only function on the raw connection, for cases in which the tables may be missing or newer."""
        return await self._run(work, "read")

    async def find_primary(self) -> URL:
        """Return the URL of the primary server, for PostgreSQL's client programs. The store must not use SQLite."""
        assert isinstance(self._database, PostgresqlBackend)
        return await self._translate_errors(self._database.find_primary())

    async def close(self) -> None:
        await self._database.close()

    async def _run(self, work: Callable[[Connection], T], mode: TransactionMode) -> T:
        return await self._translate_errors(self._database.run(work, mode))

    async def _translate_errors(self, operation: Awaitable[T]) -> T:
        try:
            return await operation
        except (DBAPIError, DisconnectionError, ResourceClosedError, PoolTimeoutError, OSError) as error:
            if _is_data_error(error):
                raise StoreRejectedError(f"the database rejected the data: {_describe_cause(error)}") from error
            message = f"{self._database.description} is not available: {_describe_cause(error)}"
            if self._is_public and time.monotonic() >= self._log_after_s:
                self._log_after_s = time.monotonic() + _LOG_INTERVAL_S
                log.warning("cannot use the database", reason=message)
            raise StoreUnavailableError(_PUBLIC_MESSAGE if self._is_public else message) from error
        except StatementError as error:
            if isinstance(error.orig, StoreRejectedError):  # A column type rejected the value.
                raise error.orig from None
            raise


def open_store(url: str, *, is_public: bool = False) -> SqlStore:
    """Create the store for a `postgresql://…` or `sqlite:///path` URL. It connects on first use.

    With `is_public`, users see its errors, so a server's address and messages go only to the log.
    """
    servers = parse_database_url(url)
    if servers[0].get_backend_name() == "sqlite":
        path = Path(servers[0].database or "")
        return SqlStore(SqliteBackend(path))
    return SqlStore(PostgresqlBackend(servers), is_public=is_public)


def _read_database_time(connection: Connection) -> datetime:
    if connection.dialect.name != "postgresql":
        return datetime.now(UTC)  # SQLite has no clock other than this host's.
    now: datetime = connection.execute(select(func.clock_timestamp())).scalar_one()
    return now


def _ensure_installation(connection: Connection, shard_count: int, notice: str) -> InstallationInfo:
    migrations.acquire_lock(connection)
    found: int | None = connection.scalar(select(installation.c.shards))
    if found is None:
        connection.execute(insert(installation), {"id": 1, "shards": shard_count})
        connection.execute(
            insert(shards),
            [{"shard": shard, "leader": None, "epoch": 0, "heartbeat": 0} for shard in range(shard_count)],
        )
    restored = connection.execute(select(restore_points).order_by(restore_points.c.number))
    return InstallationInfo(
        shard_count if found is None else found, tuple(BackupRestoreRecord(*row) for row in restored), notice
    )


def _is_data_error(error: Exception) -> bool:
    """Return whether the database rejected a value, as opposed to being unavailable."""
    # asyncpg reports invalid values as a plain DBAPIError, which only the SQLSTATE classes 22 and 23 identify.
    code = getattr(error.orig, "sqlstate", None) if isinstance(error, DBAPIError) else None
    return isinstance(error, IntegrityError | BadValueError) or str(code or "")[:2] in ("22", "23")


def _describe_cause(error: Exception) -> str:
    cause = error.orig if isinstance(error, DBAPIError) and error.orig else error
    return (
        explain_connection_error(str(cause).strip().splitlines()[0][:300])
        if str(cause).strip()
        else type(cause).__name__
    )


__all__ = ["open_store"]
