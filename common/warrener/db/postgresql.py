"""PostgreSQL through asyncpg."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any, cast

from sqlalchemy import URL, Connection, Engine, create_engine
from sqlalchemy.util import await_only, greenlet_spawn

from warrener.db.change_writer import write_to_postgresql
from warrener.db.driver import Applied, Mode, Reading, T
from warrener.fs.threads import outlast

_ANSWER_S = 60.0
"""How long the answer to a statement may take; SQLAlchemy leaves a connection whose answer did not come."""
_APPLY_ANSWER_S = 15.0
"""The time-out for the writes of a scheduler, which stands still meanwhile; migrations may take longer."""
_SHORT = {"jit": "off", "max_parallel_workers_per_gather": "0"}
"""Statements are many and short: compiling one, or starting processes for it, takes longer than running it."""
_KEYED = {
    "plan_cache_mode": "force_generic_plan",  # to plan a statement with so many parts takes longer than to execute it
    "enable_seqscan": "off",
    "enable_hashjoin": "off",
    "enable_mergejoin": "off",
    "join_collapse_limit": "1",  # tables are joined in the order in which a statement names them
}
"""Settings for a scheduler's statements: each finds its rows by an index, whatever their number and the statistics."""


class _Behind:
    """A connection whose first use waits until the changes on another one are readable."""

    def __init__(self, connection: Connection, before: Applied) -> None:
        self._connection, self._before = connection, before
        self.dialect = connection.dialect

    def __getattr__(self, name: str) -> Any:
        await_only(self._before.wait())
        return getattr(self._connection, name)


def _behind(connection: Connection, before: Applied | None) -> Connection:
    return connection if before is None else cast("Connection", _Behind(connection, before))


class PostgreSQL:
    """PostgreSQL through asyncpg."""

    def __init__(self, url: URL, *, connections: int = 4) -> None:
        self.where = f"the database {url.set(query={}).render_as_string(hide_password=True)}"
        parsed = url.set(drivername="postgresql+asyncpg")
        self._engine = _postgresql_engine(parsed, connections, {}, answer_s=_ANSWER_S)
        self._applying = _postgresql_engine(parsed, 2, _KEYED, answer_s=_APPLY_ANSWER_S, isolation_level="AUTOCOMMIT")
        self._reading = asyncio.Lock()

    async def apply(self, read: Reading[T], before: Applied | None) -> T:
        """Let a function read and compute while the database writes the changes of the one before."""
        async with AsyncExitStack() as stack:
            async with self._reading:
                connection = await stack.enter_async_context(_connected(self._applying))
                result, changes = await _greenly(read, _behind(connection, before))
            if before is not None:
                await before.wait()
            await _greenly(write_to_postgresql, connection, changes)
            return result

    async def run(self, work: Callable[[Connection], T], mode: Mode) -> T:
        async with _connected(self._engine) as connection:
            return await _greenly(_in_one_transaction, connection, work, mode)

    async def close(self) -> None:
        await _greenly(self._engine.dispose)
        await _greenly(self._applying.dispose)


def _in_one_transaction(connection: Connection, work: Callable[[Connection], T], mode: Mode) -> T:
    if mode == "read":
        connection.execution_options(isolation_level="REPEATABLE READ", postgresql_readonly=True)
    with connection.begin():
        return work(connection)


@asynccontextmanager
async def _connected(engine: Engine) -> AsyncIterator[Connection]:
    connection = await _greenly(engine.connect)
    try:
        yield connection
    finally:
        # A cancelled caller may close the store next: the pool must have the connection back by then.
        await outlast(asyncio.ensure_future(_greenly(connection.close)))


async def _greenly(work: Callable[..., T], *given: Any) -> T:
    """Run a synchronous function on the loop's own thread; while it waits for the database, other tasks go on.

    SQLAlchemy's AsyncEngine does the same, but imports the whole ORM.
    """
    return await greenlet_spawn(work, *given, _require_await=False)


def _postgresql_engine(
    url: URL, connections: int, settings: dict[str, str], *, answer_s: float, **options: Any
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
            "command_timeout": answer_s,
            "prepared_statement_cache_size": 500,  # there are more statements than SQLAlchemy's default of 100
            "server_settings": {
                "application_name": "warrener",
                # A frozen program must not keep others from its shards by the locks of an open transaction.
                "idle_in_transaction_session_timeout": "4000",  # milliseconds
                **_SHORT,
                **settings,
            },
        },
        **options,
    )
