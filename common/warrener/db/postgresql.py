"""PostgreSQL through asyncpg."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any, cast

from sqlalchemy import URL, Connection, Engine, create_engine
from sqlalchemy.util import await_only, greenlet_spawn

from warrener.db.change_writer import write_to_postgresql
from warrener.db.driver import ChangeProducer, PendingWrite, T, TransactionMode
from warrener.fs.threads import await_uninterruptibly

_STATEMENT_TIMEOUT_S = 60.0
"""How long the answer to a statement may take; SQLAlchemy leaves a connection whose answer did not come."""
_APPLY_TIMEOUT_S = 15.0
"""The time-out for the writes of a scheduler, which stands still meanwhile; migrations may take longer."""
_SHORT_QUERY_SETTINGS = {"jit": "off", "max_parallel_workers_per_gather": "0"}
"""Statements are many and short: compiling one, or starting processes for it, takes longer than running it."""
_INDEX_ONLY_SETTINGS = {
    "plan_cache_mode": "force_generic_plan",  # to plan a statement with so many parts takes longer than to execute it
    "enable_seqscan": "off",
    "enable_hashjoin": "off",
    "enable_mergejoin": "off",
    "join_collapse_limit": "1",  # tables are joined in the order in which a statement names them
}
"""Settings for a scheduler's statements: each finds its rows by an index, whatever their number and the statistics."""


class _DeferredConnection:
    """A connection whose first use waits until the changes on another one are readable."""

    def __init__(self, connection: Connection, previous: PendingWrite) -> None:
        self._connection, self._previous = connection, previous
        self.dialect = connection.dialect

    def __getattr__(self, name: str) -> Any:
        await_only(self._previous.wait())
        return getattr(self._connection, name)


def _defer_connection(connection: Connection, previous: PendingWrite | None) -> Connection:
    return connection if previous is None else cast("Connection", _DeferredConnection(connection, previous))


class PostgresqlDriver:
    """PostgreSQL through asyncpg."""

    def __init__(self, url: URL, *, connections: int = 4) -> None:
        self.description = f"the database {url.set(query={}).render_as_string(hide_password=True)}"
        parsed = url.set(drivername="postgresql+asyncpg")
        self._engine = _create_postgresql_engine(parsed, connections, {}, timeout_s=_STATEMENT_TIMEOUT_S)
        self._apply_engine = _create_postgresql_engine(
            parsed, 2, _INDEX_ONLY_SETTINGS, timeout_s=_APPLY_TIMEOUT_S, isolation_level="AUTOCOMMIT"
        )
        self._read_lock = asyncio.Lock()

    async def apply(self, read: ChangeProducer[T], previous: PendingWrite | None) -> T:
        """Let a function read and compute while the database writes the changes of the one before."""
        async with AsyncExitStack() as stack:
            async with self._read_lock:
                connection = await stack.enter_async_context(_connect(self._apply_engine))
                result, changes = await _run_in_greenlet(read, _defer_connection(connection, previous))
            if previous is not None:
                await previous.wait()
            await _run_in_greenlet(write_to_postgresql, connection, changes)
            return result

    async def run(self, work: Callable[[Connection], T], mode: TransactionMode) -> T:
        async with _connect(self._engine) as connection:
            return await _run_in_greenlet(_run_in_transaction, connection, work, mode)

    async def close(self) -> None:
        await _run_in_greenlet(self._engine.dispose)
        await _run_in_greenlet(self._apply_engine.dispose)


def _run_in_transaction(connection: Connection, work: Callable[[Connection], T], mode: TransactionMode) -> T:
    if mode == "read":
        connection.execution_options(isolation_level="REPEATABLE READ", postgresql_readonly=True)
    with connection.begin():
        return work(connection)


@asynccontextmanager
async def _connect(engine: Engine) -> AsyncIterator[Connection]:
    connection = await _run_in_greenlet(engine.connect)
    try:
        yield connection
    finally:
        # A cancelled caller may close the store next: the pool must have the connection back by then.
        await await_uninterruptibly(asyncio.ensure_future(_run_in_greenlet(connection.close)))


async def _run_in_greenlet(work: Callable[..., T], *arguments: Any) -> T:
    """Run a synchronous function on the loop's own thread; while it waits for the database, other tasks go on.

    SQLAlchemy's AsyncEngine does the same, but imports the whole ORM.
    """
    return await greenlet_spawn(work, *arguments, _require_await=False)


def _create_postgresql_engine(
    url: URL, connections: int, settings: dict[str, str], *, timeout_s: float, **options: Any
) -> Engine:
    return create_engine(
        url.set(query={}),
        pool_size=connections,
        max_overflow=0,
        pool_timeout=10,
        hide_parameters=True,  # errors are logged, and submitted values do not belong into the log
        connect_args={
            "dsn": URL.create("postgresql", query=url.query).render_as_string(),  # how it is encrypted
            "timeout": 5,
            "command_timeout": timeout_s,
            "prepared_statement_cache_size": 500,  # there are more statements than SQLAlchemy's default of 100
            "server_settings": {
                "application_name": "warrener",
                # A frozen program must not keep others from its shards by the locks of an open transaction.
                "idle_in_transaction_session_timeout": "4000",  # milliseconds
                **_SHORT_QUERY_SETTINGS,
                **settings,
            },
        },
        **options,
    )
