"""One connection to RabbitMQ that is made again, for ever, whenever it is lost.

The library's own self-restoring connection is not used. If it fails once to restore a channel (because a queue has
other arguments, say), the consumer is gone for good, while the connection still looks healthy. Here the rule is plain:
after any failure, drop the whole connection and build everything anew.

The broker's alarms: out of memory or disk, the broker stops reading from publishers, and says so.

Messages that are written into such a connection lie in its buffers until the alarm is over, and then arrive all at
once. So no more are written: publishers wait for the end of the alarm, as long as they may, and then get its reason.

The address of RabbitMQ: a URL with one address or several, and the kind of its queues.

amqp://user:password@one:5672,two:5672,three:5672/vhost?queues=quorum
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from random import SystemRandom
from typing import Generic, TypeVar

import structlog
from aio_pika.abc import AbstractConnection
from aio_pika.connection import make_url
from aiormq import spec
from yarl import URL

from warrener.broker.rabbitmq.errors import AMQP_ERRORS, describe_error, raise_if_cancelled
from warrener.broker.rabbitmq.frames import AmqpConnection, install_lenient_decoders
from warrener.core.backoff import compute_backoff_s
from warrener.core.errors import BrokerBlockedError, BrokerUnavailableError, InvalidSettingsError

_URL_FORMAT_HINT = (
    "give amqp://user:password@host:port/vhost, for a cluster amqp://user:password@one,two,three/vhost?queues=quorum"
)
_URL_ENCODING_HINT = (
    "Special characters in the user name, password or virtual host need percent-encoding:"
    " write / as %2F, @ as %40, : as %3A, ? as %3F, # as %23 and % as %25"
)


@dataclass(frozen=True, slots=True)
class BrokerNodes:
    """The nodes of a broker, tried in turn, and whether its durable queues are quorum queues."""

    urls: Sequence[URL]
    quorum: bool = False

    @property
    def display_address(self) -> str:
        """All addresses, for people: without user and password."""
        return ", ".join(f"{url.host}:{url.port or (5671 if url.scheme == 'amqps' else 5672)}" for url in self.urls)


def parse_broker_url(text: str) -> BrokerNodes:
    """Read WARRENER_BROKER; raises InvalidSettings, which shows no password."""
    scheme, _, rest = text.partition("://")
    rest, query_separator, query = rest.partition(
        "?"
    )  # first: without a path, it would stay with the last address alone
    authority, slash, path = rest.partition("/")
    credentials, at, hosts = authority.rpartition("@")
    try:
        urls = [
            URL(f"{scheme}://{credentials}{at}{host.strip()}{slash}{path}{query_separator}{query}")
            for host in hosts.split(",")
        ]
    except ValueError:
        urls = []  # its text may quote the password: the cause is not kept
    if scheme not in ("amqp", "amqps") or not urls or not all(url.host for url in urls):
        raise InvalidSettingsError(
            f"WARRENER_BROKER is not a valid RabbitMQ URL; {_URL_FORMAT_HINT}. {_URL_ENCODING_HINT}"
        )
    if "@" in path or "@" in query.partition("=")[0] or "#" in authority:
        # `amqp://me:12/34@host/` parses as the host `me`, and connection errors would then show part of the password.
        raise InvalidSettingsError(f"WARRENER_BROKER has an @ after its host name. {_URL_ENCODING_HINT}")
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
"""A try that met a silent network must not outlast the silence by much."""
_LIVENESS_INTERVAL_S = 1.0
_MAX_MISSED_HEARTBEATS = 3
"""The broker sends two in that time; the library itself gives up later, and looks seldom."""
_MIN_IDLE_TIMEOUT_S = 5.0
_LAST_FRAME_TIME_ATTR = "_Connection__last_frame_time"

log = structlog.get_logger(__name__)

install_lenient_decoders()

T = TypeVar("T")


class ReconnectingConnection(Generic[T]):
    """A connection, and the object that `prepare` makes on it (a channel, say) each time it comes up.

    `run` is its life and belongs into a task; all else may be called at any time.
    """

    def __init__(
        self,
        nodes: BrokerNodes,
        *,
        name: str,
        heartbeat_s: int,
        timeout_s: float,
        prepare: Callable[[AmqpConnection], Awaitable[T]],
    ) -> None:
        self.address = nodes.display_address
        self._urls = [url.update_query(heartbeat=str(heartbeat_s), name=name) for url in nodes.urls]
        self._name = name
        self._idle_timeout_s = max(_MIN_IDLE_TIMEOUT_S, heartbeat_s * _MAX_MISSED_HEARTBEATS)
        self._timeout_s = timeout_s
        self._prepare = prepare
        self._resource: T | None = None
        self._connected = asyncio.Event()
        self._lost: asyncio.Future[str] | None = None
        self._last_error = "not connected yet"
        self._failures = 0
        self._rng = SystemRandom()
        self._node_index = self._rng.randrange(
            len(self._urls)
        )  # the connections of a fleet begin at different addresses

    @property
    def is_connected(self) -> bool:
        return self._connected.is_set()

    async def get(self) -> T:
        """Wait until the connection is up; return its prepared object. The caller limits the time."""
        while self._resource is None:
            await self._connected.wait()
        return self._resource

    def build_unavailable_error(self) -> BrokerUnavailableError:
        """Return the error for a caller that could not wait any longer."""
        return BrokerUnavailableError(f"no connection to the broker at {self.address}: {self._last_error}")

    def reconnect(self, reason: str) -> None:
        """Give up the present connection, because it does not work; a new one follows."""
        if self._lost is not None and not self._lost.done():
            self._lost.set_result(reason)

    async def run(self) -> None:
        """Connect, and connect again, until cancelled."""
        while True:
            try:
                await self._run_connection()
            except asyncio.CancelledError as error:
                if _is_task_cancelled():
                    raise
                self._on_disconnected(
                    describe_error(error)
                )  # the library cancels its own waiters when a connection breaks
            except (BrokerUnavailableError, *AMQP_ERRORS) as error:
                self._on_disconnected(describe_error(error))
            except Exception as error:  # a surprise must not end the reconnecting
                log.exception("broker connection failed unexpectedly", broker=self.address, connection=self._name)
                self._on_disconnected(describe_error(error))
            await asyncio.sleep(self._get_backoff_s())

    async def _run_connection(self) -> None:
        """Live through one connection, from its beginning to its loss."""
        # Made by hand, to be closed even if it never opens: a connection that the garbage collector finds unclosed
        # tries to close itself, in whatever thread that happens.
        connection = AmqpConnection(make_url(self._urls[self._node_index % len(self._urls)]))
        try:
            async with asyncio.timeout(min(self._timeout_s, _CONNECT_TIMEOUT_S)):
                await connection.connect()
            self._lost = lost = asyncio.get_running_loop().create_future()
            connection.close_callbacks.add(lambda _, error: self._mark_lost(lost, error))
            async with asyncio.timeout(self._timeout_s):
                self._resource = await self._prepare(connection)
            raise_if_cancelled()
            self._on_connected()
            raise BrokerUnavailableError(await self._wait_for_disconnect(connection, lost))
        finally:
            self._resource = None
            self._connected.clear()
            await _close_connection(connection)

    async def _wait_for_disconnect(self, connection: AmqpConnection, lost: asyncio.Future[str]) -> str:
        """Wait for the end of a connection; return the reason."""
        loop = asyncio.get_running_loop()
        checked_at_s = loop.time()
        while not (await asyncio.wait([lost], timeout=_LIVENESS_INTERVAL_S))[0]:
            late_s, checked_at_s = loop.time() - checked_at_s - _LIVENESS_INTERVAL_S, loop.time()
            if late_s > _LIVENESS_INTERVAL_S or connection.transport is None:
                continue  # this program itself stood still; frames that came meanwhile are not read yet
            silent_s = checked_at_s - getattr(connection.transport.connection, _LAST_FRAME_TIME_ATTR, checked_at_s)
            if silent_s > self._idle_timeout_s:
                return f"nothing was heard from it for {silent_s:.0f} s"
        return lost.result()

    @staticmethod
    def _mark_lost(lost: asyncio.Future[str], error: BaseException | None) -> None:
        if not lost.done():
            lost.set_result(describe_error(error) if error else "the broker closed the connection")

    def _on_connected(self) -> None:
        if self._failures:
            log.info("broker is back", broker=self.address, connection=self._name)
        self._failures = 0
        self._connected.set()

    def _on_disconnected(self, reason: str) -> None:
        self._last_error = reason
        self._failures += 1
        self._node_index += 1
        if self._failures == 1:
            log.warning("broker is away, retrying", broker=self.address, connection=self._name, why=reason)

    def _get_backoff_s(self) -> float:
        rounds = 1 + (self._failures - 1) // len(self._urls)
        return compute_backoff_s(rounds, self._rng, initial_s=_INITIAL_BACKOFF_S, max_s=_MAX_BACKOFF_S)


async def _close_connection(connection: AmqpConnection) -> None:
    with suppress(*AMQP_ERRORS):
        async with asyncio.timeout(_CLOSE_TIMEOUT_S):
            await connection.close()


def _is_task_cancelled() -> bool:
    task = asyncio.current_task()
    return task is None or task.cancelling() > 0


_ALARM_NAMES = {
    "low on memory": "memory alarm",
    "low on disk": "disk alarm",
    "low on memory & disk": "memory and disk alarm",
}
"""RabbitMQ's words for a short resource, and those of its own tools."""

_BLOCKED_HANDLER_ATTR = "_Connection__handle_connection_blocked"
_UNBLOCKED_HANDLER_ATTR = "_Connection__handle_connection_unblocked"
"""The library keeps the broker's words to itself: only these methods of its connections hear them."""


class ResourceAlarm:
    """The alarm of the present connection, if there is one, and its reason."""

    def __init__(self, address: str) -> None:
        self._address = address
        self._cleared = asyncio.Event()
        self._cleared.set()
        self.reason = ""
        """Empty while there is no alarm."""

    def watch(self, connection: AbstractConnection) -> None:
        """Hear of alarms on a new connection, which begins without one."""
        self._clear()
        assert connection.transport is not None
        aiormq_connection = connection.transport.connection
        handle_blocked, handle_unblocked = (
            getattr(aiormq_connection, _BLOCKED_HANDLER_ATTR),
            getattr(aiormq_connection, _UNBLOCKED_HANDLER_ATTR),
        )

        async def on_blocked(frame: spec.Connection.Blocked) -> None:
            self._activate(str(frame.reason))
            await handle_blocked(frame)

        async def on_unblocked(frame: spec.Connection.Unblocked) -> None:
            self._clear()
            await handle_unblocked(frame)

        setattr(aiormq_connection, _BLOCKED_HANDLER_ATTR, on_blocked)
        setattr(aiormq_connection, _UNBLOCKED_HANDLER_ATTR, on_unblocked)

    async def wait_until_cleared(self) -> None:
        """Wait until there is no alarm. The caller limits the time."""
        await self._cleared.wait()

    def describe(self) -> str:
        """Name the alarm and its remedy; empty without an alarm."""
        if not self.reason:
            return ""
        name = _ALARM_NAMES.get(self.reason, "alarm")
        return (
            f"the broker at {self._address} is blocked: {name} ({self.reason}); "
            "it takes messages again when it has room:"
            " let its queues drain, or give it more memory or disk"
        )

    def build_blocked_error(self, kind: str) -> BrokerBlockedError:
        """Return the error for a publisher that could not wait any longer."""
        return BrokerBlockedError(f"publishing a {kind} message: {self.describe()}")

    def _activate(self, reason: str) -> None:
        self.reason = reason or "no reason given"
        self._cleared.clear()
        log.warning("the broker is blocked", broker=self._address, why=self.reason)

    def _clear(self) -> None:
        if self.reason:
            log.info("the broker takes messages again", broker=self._address)
        self.reason = ""
        self._cleared.set()
