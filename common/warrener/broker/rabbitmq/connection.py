"""RabbitMQ connection management: URL parsing and automatic reconnection.

A broker URL lists one or more cluster nodes, and may select the queue type:

    amqp://user:password@one:5672,two:5672,three:5672/vhost?queues=quorum

aio-pika's `RobustConnection` is deliberately not used. If it fails once to restore a channel (for example, because a
queue has different arguments), the consumer is lost permanently while the connection still looks healthy.
`ReconnectingConnection` instead drops the whole connection after any failure and rebuilds everything.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from random import SystemRandom
from typing import Generic, TypeVar

import structlog
from aio_pika import Connection
from aio_pika.abc import AbstractConnection, UnderlayConnection
from aio_pika.exceptions import ChannelInvalidStateError
from yarl import URL

from warrener.broker.rabbitmq.errors import AMQP_ERRORS, describe_error
from warrener.broker.rabbitmq.lenient_decoding import install_lenient_decoders
from warrener.core.backoff import compute_backoff_s
from warrener.core.concurrency import count_cancellations, raise_if_cancelled
from warrener.core.errors import BrokerUnavailableError, InvalidSettingsError
from warrener.core.tls import create_system_tls_context
from warrener.formats.redaction import URL_ENCODING_HINT, has_unencoded_password

_URL_FORMAT_HINT = (
    "use amqp://user:password@host:port/vhost, or for a cluster amqp://user:password@one,two,three/vhost?queues=quorum"
)


def create_connection(url: URL) -> Connection:
    """Return an unopened connection. With TLS, it trusts the system's authorities unless the URL has TLS options."""
    has_options = any(name in url.query for name in ("cafile", "capath", "cadata", "certfile", "no_verify_ssl"))
    uses_defaults = url.scheme == "amqps" and not has_options
    return Connection(url, ssl_context=create_system_tls_context() if uses_defaults else None)


@dataclass(frozen=True, slots=True)
class BrokerNodes:
    """A parsed broker URL: the nodes to try in turn, and whether durable queues are quorum queues."""

    urls: Sequence[URL]
    quorum: bool = False

    @property
    def display_address(self) -> str:
        """The addresses of all nodes without credentials, for use in messages."""
        return ", ".join(f"{url.host}:{url.port or (5671 if url.scheme == 'amqps' else 5672)}" for url in self.urls)


def parse_broker_url(text: str) -> BrokerNodes:
    """Parse the value of `WARRENER_BROKER`.

    Raises:
        InvalidSettingsError: If the URL is invalid. The error message never contains the password.
    """
    scheme, _, rest = text.partition("://")
    # Split off the query first. In a URL without a path, it would otherwise apply only to the last address.
    rest, query_separator, query = rest.partition("?")
    authority, slash, path = rest.partition("/")
    credentials, at, hosts = authority.rpartition("@")
    try:
        urls = [
            URL(f"{scheme}://{credentials}{at}{host.strip()}{slash}{path}{query_separator}{query}")
            for host in hosts.split(",")
        ]
    except ValueError:
        urls = []  # The exception is discarded because its message may contain the password.
    if scheme not in ("amqp", "amqps") or not urls or not all(url.host for url in urls):
        raise InvalidSettingsError(
            f"WARRENER_BROKER is not a valid RabbitMQ URL; {_URL_FORMAT_HINT}. {URL_ENCODING_HINT}"
        )
    if has_unencoded_password(text):
        raise InvalidSettingsError(f"WARRENER_BROKER has an @ after its host name. {URL_ENCODING_HINT}")
    for name in ("cafile", "certfile", "keyfile"):  # The error of `ssl` would not name the file.
        if (file := urls[0].query.get(name)) and not os.access(file, os.R_OK):
            raise InvalidSettingsError(f"WARRENER_BROKER: cannot read the file that the URL gives as {name}: {file}")
    queues = urls[0].query.get("queues", "classic")
    if queues not in ("classic", "quorum"):
        raise InvalidSettingsError(
            f"WARRENER_BROKER: queues={queues} is neither classic nor quorum; {_URL_FORMAT_HINT}"
        )
    return BrokerNodes([url.without_query_params("queues") for url in urls], quorum=queues == "quorum")


_INITIAL_BACKOFF_S = 0.1
_MAX_BACKOFF_S = 3.0
_CLOSE_TIMEOUT_S = 5.0
_CONNECT_TIMEOUT_S = 5.0
"""The timeout of one connection attempt. It is short, so that reconnecting after a network outage is not delayed."""

log = structlog.get_logger(__name__)

install_lenient_decoders()

T = TypeVar("T")


class ReconnectingConnection(Generic[T]):
    """A connection that is reopened whenever it is lost.

    After each connect, `prepare` creates the resource (such as a channel) that `get` returns. `run` maintains the
    connection and must run in a task. The other methods can be called at any time.
    """

    def __init__(
        self,
        nodes: BrokerNodes,
        *,
        name: str,
        heartbeat_s: int,
        timeout_s: float,
        prepare: Callable[[AbstractConnection], Awaitable[T]],
    ) -> None:
        self.address = nodes.display_address
        self._urls = [url.update_query(heartbeat=str(heartbeat_s), name=name) for url in nodes.urls]
        self._name = name
        self._timeout_s = timeout_s
        self._prepare = prepare
        self._resource: T | None = None
        self._connected = asyncio.Event()
        self._lost: asyncio.Future[str] | None = None
        self._last_error = "not connected yet"
        self._failures = 0
        self._rng = SystemRandom()
        # Start at a random node, to spread the connections of all services across the cluster.
        self._node_index = self._rng.randrange(len(self._urls))

    @property
    def is_connected(self) -> bool:
        return self._connected.is_set()

    async def get(self) -> T:
        """Wait until the connection is open, and return the object that `prepare` created for it, such as a channel.

        The caller must apply a timeout.
        """
        while self._resource is None:
            await self._connected.wait()
        return self._resource

    def build_unavailable_error(self) -> BrokerUnavailableError:
        """Build the error for a caller that timed out waiting for the connection."""
        return BrokerUnavailableError(f"no connection to the broker at {self.address}: {self._last_error}")

    def reconnect(self, reason: str) -> None:
        """Drop the current connection because it does not work. `run` then opens a new one."""
        if self._lost is not None and not self._lost.done():
            self._lost.set_result(reason)

    async def run(self) -> None:
        """Connect, and reconnect after every failure, until cancelled."""
        loop = asyncio.get_running_loop()
        while True:
            started_s = loop.time()
            try:
                await self._run_connection()
            except asyncio.CancelledError as error:
                if count_cancellations():
                    raise
                # aiormq cancels its own pending calls when a connection breaks.
                self._on_disconnected(describe_error(error))
            except (BrokerUnavailableError, *AMQP_ERRORS) as error:
                self._on_disconnected(describe_error(error))
            except Exception as error:  # An unexpected error must not stop the reconnection loop.
                log.exception("broker connection failed unexpectedly", broker=self.address, connection=self._name)
                self._on_disconnected(describe_error(error))
            # An attempt that has timed out needs no further delay, during which the network might already be back.
            spent_s = loop.time() - started_s if self._failures > 1 else 0.0
            await asyncio.sleep(max(0.0, self._get_backoff_s() - spent_s))

    async def _run_connection(self) -> None:
        """Open one connection and keep it until it is lost."""
        # Create the object before connecting, so that it can be closed even if connecting fails. An unclosed connection
        # tries to close itself when it is garbage collected, which can happen in any thread.
        connection = create_connection(self._urls[self._node_index % len(self._urls)])
        try:
            async with asyncio.timeout(min(self._timeout_s, _CONNECT_TIMEOUT_S)):
                await connection.connect()
            self._lost = lost = asyncio.get_running_loop().create_future()
            connection.close_callbacks.add(lambda _, error: self._mark_lost(lost, error))
            async with asyncio.timeout(self._timeout_s):
                self._resource = await self._prepare(connection)
            raise_if_cancelled()
            self._on_connected()
            raise BrokerUnavailableError(await lost)
        finally:
            self._resource = None
            self._connected.clear()
            await _close_connection(connection)

    @staticmethod
    def _mark_lost(lost: asyncio.Future[str], error: BaseException | None) -> None:
        if not lost.done():
            lost.set_result(describe_error(error) if error else "the broker closed the connection")

    def _on_connected(self) -> None:
        if self._failures:
            log.info("broker connection restored", broker=self.address, connection=self._name)
        self._failures = 0
        self._connected.set()

    def _on_disconnected(self, reason: str) -> None:
        self._last_error = reason
        self._failures += 1
        self._node_index += 1
        if self._failures == 1:
            log.warning("broker unreachable, retrying", broker=self.address, connection=self._name, reason=reason)

    def _get_backoff_s(self) -> float:
        rounds = 1 + (self._failures - 1) // len(self._urls)
        return compute_backoff_s(rounds, self._rng, initial_s=_INITIAL_BACKOFF_S, max_s=_MAX_BACKOFF_S)


async def _close_connection(connection: AbstractConnection) -> None:
    with suppress(*AMQP_ERRORS):
        async with asyncio.timeout(_CLOSE_TIMEOUT_S):
            await connection.close()


def get_transport(connection: AbstractConnection) -> UnderlayConnection:
    """Return the transport of a connection. Raise `ChannelInvalidStateError` if the connection has been closed."""
    if connection.transport is None:
        raise ChannelInvalidStateError("the connection was closed")
    return connection.transport


async def is_blocked(transport: UnderlayConnection) -> bool:
    """Return whether the broker blocks a connection because of an alarm. It blocks only those that have published."""
    try:
        async with asyncio.timeout(0):
            await transport.ready()  # This waits only while the connection is blocked.
    except TimeoutError:
        return True
    return False


def describe_alarm(address: str) -> str:
    """Say that the broker at an address is blocked, and what to do about it."""
    return (
        f"the broker at {address} is blocked by a memory or disk alarm, which `rabbitmq-diagnostics alarms` shows; "
        "let its queues drain, or give it more memory or disk space"
    )
