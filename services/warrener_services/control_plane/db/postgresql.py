"""The PostgreSQL backend, which uses SQLAlchemy Core over asyncpg.

With a synchronous standby, a commit that times out or is interrupted becomes visible on the primary although the
standby may lack it. A retry then finds its own rows and writes nothing, and PostgreSQL waits for the standby only in
transactions that wrote something. The retry would thus acknowledge a run that a failover loses. To prevent that, every
read-write transaction on a replicated database writes a WAL record. The WAL is replicated in order, so when such a
transaction succeeds, the standby has everything that it read.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from typing import TYPE_CHECKING, Any, cast

from sqlalchemy import URL, Connection
from sqlalchemy.exc import DisconnectionError

from warrener.core.concurrency import wait_for_event
from warrener.core.errors import FencedError, StoreRejectedError
from warrener.fs.threads import await_uninterruptibly
from warrener.plugins import require_extra
from warrener_services.control_plane.db.backend import ChangeProducer, PendingDatabaseWrite, T, TransactionMode
from warrener_services.control_plane.db.change_writer import (
    FENCED_MESSAGE,
    NOTICE_CHANNEL,
    WRITE_WAL_RECORD,
    build_postgresql_write,
)
from warrener_services.control_plane.db.changes import ChangeSet
from warrener_services.control_plane.db.migrations import get_application_name

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine

    from warrener_services.control_plane.db.failover import PrimaryConnection

_STATEMENT_TIMEOUT_S = 60.0
"""The timeout for a statement. SQLAlchemy discards a connection on which a statement timed out."""
_APPLY_TIMEOUT_S = 15.0
"""The timeout for a scheduler's writes. It is shorter than that for migrations, because the scheduler is blocked."""
_LISTENER_CHECK_S = 120.0
_SHORT_QUERY_SETTINGS = {"jit": "off", "max_parallel_workers_per_gather": "0"}
"""Warrener runs many short statements, for which JIT compilation and parallel workers cost more than they save."""
_INDEX_ONLY_SETTINGS = {
    # Planning a statement with this many parts takes longer than executing it.
    "plan_cache_mode": "force_generic_plan",
    "enable_seqscan": "off",
    "enable_hashjoin": "off",
    "enable_mergejoin": "off",
    "join_collapse_limit": "1",  # Join tables in the order in which the statement lists them.
}
"""Settings that make a scheduler's statements always use indexes, regardless of table size and statistics."""


class _WriteOrderingConnection:
    """A connection proxy that delays every use until the previous write, on another connection, has committed."""

    def __init__(self, connection: Connection, previous: PendingDatabaseWrite) -> None:
        self._connection = connection
        self._previous = previous
        self.dialect = connection.dialect

    def __getattr__(self, name: str) -> Any:
        adapter: Any = self._connection.connection.dbapi_connection
        adapter.run_async(lambda _driver: self._previous.wait())
        return getattr(self._connection, name)


def _defer_connection(connection: Connection, previous: PendingDatabaseWrite | None) -> Connection:
    return connection if previous is None else cast("Connection", _WriteOrderingConnection(connection, previous))


class PostgresqlBackend:
    """A `DatabaseBackend` for PostgreSQL, with a separate connection pool for `apply`. It takes one URL per host."""

    def __init__(self, servers: Sequence[URL], *, connections: int = 4) -> None:
        require_extra("postgresql", "PostgreSQL", "asyncpg", "greenlet")
        from warrener_services.control_plane.db.failover import PrimaryConnector, format_address

        first = servers[0]
        login = URL.create(first.drivername, first.username, first.password).render_as_string(hide_password=True)
        self.description = f"the database {login}{','.join(map(format_address, servers))}/{first.database or ''}"
        self._connector = PrimaryConnector(servers)
        connect = self._connector.connect
        self._engine = _create_postgresql_engine(connect, connections, {}, timeout_s=_STATEMENT_TIMEOUT_S)
        self._apply_engine = _create_postgresql_engine(
            connect, 2, _INDEX_ONLY_SETTINGS, timeout_s=_APPLY_TIMEOUT_S, isolation_level="AUTOCOMMIT"
        )
        self._read_lock = asyncio.Lock()

    async def apply(self, read: ChangeProducer[T], previous: PendingDatabaseWrite | None) -> T:
        """Run `read` while the previous call's changes are still being written, then write its own changes."""
        async with AsyncExitStack() as stack:
            async with self._read_lock:
                connection = await stack.enter_async_context(_connect(self._apply_engine))
                result, changes = await connection.run_sync(lambda own: read(_defer_connection(own, previous)))
            if previous is not None:
                await previous.wait()
            await _write_changes(connection, changes)
            return result

    async def listen(self, on_notice: Callable[[int], None]) -> None:
        """Pass on the notices of commits until cancelled. Raise `OSError` if the connection is lost."""
        import asyncpg

        is_closed = asyncio.Event()
        session = await self._connector.connect(server_settings={"application_name": get_application_name()})
        try:
            session.add_termination_listener(lambda _: is_closed.set())
            await session.add_listener(NOTICE_CHANNEL, lambda *notice: on_notice(int(notice[-1])))
            while not await wait_for_event(is_closed, _LISTENER_CHECK_S):
                await session.execute("SELECT 1", timeout=_APPLY_TIMEOUT_S)  # A firewall may have dropped it silently.
        except (asyncpg.PostgresError, asyncpg.InterfaceError) as error:
            raise ConnectionError(str(error)) from error
        finally:
            session.terminate()
        raise ConnectionError("the connection was closed")

    async def run(self, work: Callable[[Connection], T], mode: TransactionMode) -> T:
        async with _connect(self._engine) as connection:
            return await connection.run_sync(_run_in_transaction, work, mode)

    async def find_primary(self) -> URL:
        """Return the URL of the primary server, or raise `ConnectionError`."""
        return await self._connector.find_primary()

    async def close(self) -> None:
        await self._connector.close()
        await self._engine.dispose()
        await self._apply_engine.dispose()


def _run_in_transaction(connection: Connection, work: Callable[[Connection], T], mode: TransactionMode) -> T:
    if mode == "read":
        connection.execution_options(isolation_level="REPEATABLE READ", postgresql_readonly=True)
    session = _get_session(connection)
    with connection.begin():
        result = work(connection)
        if mode == "transact" and session.is_replicated:
            connection.exec_driver_sql(f"SELECT {WRITE_WAL_RECORD}")
    _require_confirmed_commit(session)
    return result


async def _write_changes(connection: AsyncConnection, changes: ChangeSet) -> None:
    """Execute the statement with asyncpg directly, which saves each commit the overhead of SQLAlchemy."""
    import asyncpg

    assert connection.sync_connection is not None
    session = _get_session(connection.sync_connection)
    statement, arguments = build_postgresql_write(changes, force_wal=session.is_replicated)
    try:
        if statement:
            await session.fetchval(statement, *arguments)
    except asyncpg.DivisionByZeroError:
        raise FencedError(FENCED_MESSAGE) from None
    except (asyncpg.DataError, asyncpg.IntegrityConstraintViolationError) as error:
        raise StoreRejectedError(f"the database rejected the data: {str(error).splitlines()[0][:300]}") from error
    except BaseException as error:
        session.terminate()  # The statement may still be running, so the pool must replace this connection.
        if isinstance(error, asyncpg.PostgresError | asyncpg.InterfaceError | asyncpg.InternalClientError):
            raise ConnectionError(str(error)) from error
        raise
    _require_confirmed_commit(session)


def _get_session(connection: Connection) -> PrimaryConnection:
    return cast("PrimaryConnection", connection.connection.driver_connection)


def _require_confirmed_commit(session: PrimaryConnection) -> None:
    if session.has_unconfirmed_commit:
        session.has_unconfirmed_commit = False
        raise ConnectionError("the commit was cancelled before the synchronous standby had confirmed it")


@asynccontextmanager
async def _connect(engine: AsyncEngine) -> AsyncIterator[AsyncConnection]:
    connection = await engine.connect()
    try:
        yield connection
    finally:
        # A cancelled caller may close the store next, so the connection must be back in the pool by then.
        await await_uninterruptibly(asyncio.ensure_future(connection.close()))


def _replace_if_closed(connection: Any, *_: object) -> None:
    """Make the pool reconnect if the server has restarted while a connection was idle. This needs no round trip."""
    if connection.driver_connection.is_closed():
        raise DisconnectionError


def _create_postgresql_engine(
    connect: Callable[..., Awaitable[PrimaryConnection]],
    connections: int,
    settings: dict[str, str],
    *,
    timeout_s: float,
    **options: Any,
) -> AsyncEngine:
    from sqlalchemy.ext.asyncio import create_async_engine  # It imports the entire ORM, which SQLite does not need.

    return create_async_engine(
        "postgresql+asyncpg://",
        pool_size=connections,
        max_overflow=0,
        pool_timeout=10,
        pool_events=[(_replace_if_closed, "checkout")],
        hide_parameters=True,  # Errors are logged, and submitted values must not appear in the log.
        connect_args={
            "async_creator_fn": connect,
            "command_timeout": timeout_s,
            "prepared_statement_cache_size": 500,  # Warrener has more statements than the default of 100.
            "server_settings": {"application_name": get_application_name()},
            "session_settings": {
                # The locks of a frozen process's open transaction must not keep other schedulers from taking over its
                # shards.
                "idle_in_transaction_session_timeout": "4000",  # milliseconds
                **_SHORT_QUERY_SETTINGS,
                **settings,
            },
        },
        **options,
    )
