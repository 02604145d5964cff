"""Connections to the primary among several PostgreSQL servers. Warrener follows a promotion, but never makes one.

The drivers' own support for several hosts is not enough. asyncpg spends its whole timeout on a first host that hangs.
Like libpq, it also takes the first server that claims to be a primary, and keeps waiting on the connections to a server
that has been replaced. `PrimaryConnector` therefore polls the other servers. Each promotion starts a new timeline, so
when it finds a primary on a later timeline, it aborts all connections to the old one and never returns to it.

Several hosts may lead to the same server, as redundant proxies do. Another one takes over when a connection fails.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from datetime import datetime
from typing import Any
from weakref import WeakSet

import asyncpg
import structlog
from sqlalchemy import URL

from warrener.core.concurrency import cancel_and_wait
from warrener.core.errors import InvalidSettingsError, explain_connection_error

_CONNECT_TIMEOUT_S = 5.0
_POLL_INTERVAL_S = 2.0
_OTHER_SERVERS_TIMEOUT_S = 1.0
"""How long a search waits for the other servers after it has found a primary. One of them may be a newer primary."""
_PRIMARY_QUERY = (
    "SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8), pg_postmaster_start_time() WHERE NOT pg_is_in_recovery()"
)
_SET_QUERY = "SELECT set_config(name, value, false) FROM unnest($1::text[], $2::text[]) AS setting (name, value)"
_SERVER_ERRORS = (OSError, UnicodeError, asyncpg.PostgresError, asyncpg.InterfaceError)
"""The errors of a server that cannot be used. A malformed host name causes a `UnicodeError`."""
_FILE_PARAMETERS = ("sslrootcert", "sslcrl", "sslcert", "sslkey")

log = structlog.get_logger(__name__)


class PrimaryConnection(asyncpg.Connection):  # type: ignore[misc]
    """A connection that knows whether its commits have to reach a standby, and whether one of them may not have."""

    is_replicated = False
    has_unconfirmed_commit = False

    def abort(self) -> None:
        """Drop the connection as a network failure would. Unlike `terminate`, this is safe while a task uses it."""
        if not self.is_closed():
            self._transport.abort()

    def handle_notice(self, notice: asyncpg.PostgresLogMessage) -> None:
        """Record a cancelled wait for the standby, which PostgreSQL reports as a successful commit with a warning."""
        if notice.server_source_function == "SyncRepWaitForLSN":  # The text depends on the server's language.
            self.has_unconfirmed_commit = True


class PrimaryConnector:
    """Opens connections to the current primary. `servers` has one URL for each host. A single host is never polled."""

    def __init__(self, servers: Sequence[URL]) -> None:
        self._servers = servers
        self._primary = servers[0] if len(servers) == 1 else None
        self._timeline = 0
        self._primary_started_at: datetime | None = None  # Identifies the server, whichever host leads to it.
        self._is_primary_reachable = True
        self._connections: WeakSet[PrimaryConnection] = WeakSet()
        self._keeps_sessions = set[URL]()
        self._polling: asyncio.Task[None] | None = None

    async def find_primary(self) -> URL:
        """Return the URL of the primary. If there is none, raise `ConnectionError` with the reason for each server."""
        if self._primary is None:
            reasons = await self._search()
            if self._primary is None:
                raise ConnectionError(f"no primary was found ({'; '.join(reasons)})")
        return self._primary

    async def connect(self, session_settings: Mapping[str, str] | None = None, **options: Any) -> PrimaryConnection:
        """Connect to the primary.

        Args:
            session_settings: Are set after the login, because a pooler refuses them as startup parameters.
            **options: The options of `asyncpg.connect`.

        Raises:
            ConnectionError: If the primary cannot be reached.
            InvalidSettingsError: If a pooler in front of it does not keep sessions.
        """
        server = await self.find_primary()
        if len(self._servers) > 1 and self._polling is None:
            self._polling = asyncio.create_task(self._poll(), name="search for a new primary database")
        try:
            return await self._connect_to_primary(server, session_settings or {}, options)
        except _SERVER_ERRORS as error:  # SQLAlchemy 2.0 does not translate the errors of a new connection.
            if server == self._primary:
                self._is_primary_reachable = False
            raise ConnectionError(str(error) or "no response") from error

    async def _connect_to_primary(
        self, server: URL, settings: Mapping[str, str], options: dict[str, Any]
    ) -> PrimaryConnection:
        connection = await self._open(server, **options)
        try:
            await connection.execute(_SET_QUERY, [*settings], [*settings.values()], timeout=_CONNECT_TIMEOUT_S)
            if len(self._servers) > 1:
                connection.is_replicated = True
                await self._check_server(server, connection)
            else:
                names = await connection.fetchval("SHOW synchronous_standby_names", timeout=_CONNECT_TIMEOUT_S)
                connection.is_replicated = bool(names)
        except BaseException:
            connection.terminate()
            raise
        connection.add_log_listener(PrimaryConnection.handle_notice)
        self._connections.add(connection)
        return connection

    async def _open(self, server: URL, **options: Any) -> PrimaryConnection:
        if server not in self._keeps_sessions:
            await _require_sessions(server)
            self._keeps_sessions.add(server)
        return await _connect(server, **options)

    async def close(self) -> None:
        """Stop polling. The callers of `connect` close their own connections."""
        polling, self._polling = self._polling, None
        if polling is not None:
            await cancel_and_wait(polling)

    async def _poll(self) -> None:
        while True:
            await asyncio.sleep(_POLL_INTERVAL_S)
            try:
                await self._search()
            except Exception:  # An unexpected error must not disable failover.
                log.exception("the search for a new primary database failed unexpectedly")

    async def _search(self) -> list[str]:
        """Probe all servers but the known primary at once, and return why those that failed cannot be used."""
        probes = [asyncio.create_task(self._probe(server)) for server in self._servers if server != self._primary]
        try:
            pending = set(probes)
            timeline = self._timeline
            while pending and self._timeline == timeline:
                _, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
            if pending:
                await asyncio.wait(pending, timeout=_OTHER_SERVERS_TIMEOUT_S)
            return [reason for probe in probes if probe.done() and (reason := probe.result())]
        finally:
            await cancel_and_wait(*probes)

    async def _probe(self, server: URL) -> str:
        """Check one server, and return why it cannot be used, or an empty string if it is the primary."""
        try:
            connection = await self._open(server)
            try:
                await self._check_server(server, connection)
                with suppress(*_SERVER_ERRORS):
                    await connection.close(timeout=_OTHER_SERVERS_TIMEOUT_S)
            finally:
                connection.terminate()
        except _SERVER_ERRORS as error:
            return f"{format_address(server)}: {explain_connection_error(str(error)) or 'no response'}"
        return ""

    async def _check_server(self, server: URL, connection: PrimaryConnection) -> None:
        """Switch to the server if it is the newest primary so far. Raise `ConnectionError` if it is not the primary."""
        row = await connection.fetchrow(_PRIMARY_QUERY, timeout=_CONNECT_TIMEOUT_S)
        if row is None:
            raise ConnectionError("the server is a standby that has not been promoted")
        timeline = int(row[0], 16)
        started_at = row[1]
        is_other_route = server != self._primary and started_at == self._primary_started_at
        if timeline > self._timeline or (is_other_route and not self._is_primary_reachable):
            if self._polling is not None:
                log.warning("switching to a new primary database", server=format_address(server), timeline=timeline)
            self._primary = server
            self._timeline = timeline
            while self._connections:
                self._connections.pop().abort()
        elif (server, timeline) != (self._primary, self._timeline):
            raise ConnectionError(
                f"the server is a former primary (on timeline {timeline}; the latest is {self._timeline}); "
                "if you have recreated or upgraded the database cluster, restart this service"
            )
        self._primary_started_at = started_at
        self._is_primary_reachable = True


def format_address(server: URL) -> str:
    """Return the host and port of a server as they appear in a URL."""
    return URL.create("", host=server.host, port=server.port).render_as_string().removeprefix("://")


async def _require_sessions(server: URL) -> None:
    """Raise `InvalidSettingsError` if a pooler lets clients share the server's processes.

    The settings and prepared statements of one client would then reach another. A pooler does not tell its mode to
    clients, so two of them take turns asking which process serves them.
    """

    async def open_client() -> PrimaryConnection:
        client = await _connect(server, statement_cache_size=0, command_timeout=_CONNECT_TIMEOUT_S)
        stack.callback(client.terminate)
        return client

    with ExitStack() as stack:
        first = await open_client()
        own_pid = await first.fetchval("SELECT pg_backend_pid()")
        if own_pid == first.get_server_pid():  # A pooler invents the process ID that it reports at the login.
            return
        second = await open_client()
        for client in (second, first, first, second):
            if (await client.fetchval("SELECT pg_backend_pid()") == own_pid) != (client is first):
                raise InvalidSettingsError(
                    f"the pooler at {format_address(server)} shares the database's connections between clients, as "
                    "PgBouncer does in transaction or statement mode; set pool_mode = session for this database, or "
                    "let WARRENER_STORE name PostgreSQL itself"
                )


async def _connect(server: URL, **options: Any) -> PrimaryConnection:
    for name in _FILE_PARAMETERS:  # The error of `ssl` would not name the file.
        if name in server.query and not os.access(str(server.query[name]), os.R_OK):
            raise ConnectionError(f"cannot read the file {server.query[name]}, which the URL gives as {name}")
    connection: PrimaryConnection = await asyncpg.connect(
        URL.create("postgresql", query=server.query).render_as_string(),  # Passes the TLS options.
        **server.translate_connect_args(username="user"),
        timeout=_CONNECT_TIMEOUT_S,
        connection_class=PrimaryConnection,
        **options,
    )
    return connection
