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

from warrener.broker.rabbitmq.errors import FAILURES, explain, stop_if_cancelled
from warrener.broker.rabbitmq.frames import Connection, read_wrong_words
from warrener.core.backoff import backoff_s
from warrener.core.errors import BrokerBlocked, BrokerUnavailable, InvalidSettings

_FORM = (
    "give amqp://user:password@host:port/vhost, for a cluster amqp://user:password@one,two,three/vhost?queues=quorum"
)
_ENCODING = (
    "Special characters in the user name, password or virtual host need percent-encoding:"
    " write / as %2F, @ as %40, : as %3A, ? as %3F, # as %23 and % as %25"
)


@dataclass(frozen=True, slots=True)
class Nodes:
    """The nodes of a broker, tried in turn, and whether its durable queues are quorum queues."""

    urls: Sequence[URL]
    quorum: bool = False

    @property
    def shown(self) -> str:
        """All addresses, for people: without user and password."""
        return ", ".join(f"{url.host}:{url.port or (5671 if url.scheme == 'amqps' else 5672)}" for url in self.urls)


def read_place(text: str) -> Nodes:
    """Read WARRENER_BROKER; raises InvalidSettings, which shows no password."""
    scheme, _, rest = text.partition("://")
    rest, mark, query = rest.partition("?")  # first: without a path, it would stay with the last address alone
    authority, slash, path = rest.partition("/")
    who, at, hosts = authority.rpartition("@")
    try:
        urls = [URL(f"{scheme}://{who}{at}{host.strip()}{slash}{path}{mark}{query}") for host in hosts.split(",")]
    except ValueError:
        urls = []  # its text may quote the password: the cause is not kept
    if scheme not in ("amqp", "amqps") or not urls or not all(url.host for url in urls):
        raise InvalidSettings(f"WARRENER_BROKER is not a valid RabbitMQ URL; {_FORM}. {_ENCODING}")
    if "@" in path or "@" in query.partition("=")[0] or "#" in authority:
        # `amqp://me:12/34@host/` parses as the host `me`, and connection errors would then show part of the password.
        raise InvalidSettings(f"WARRENER_BROKER has an @ after its host name. {_ENCODING}")
    queues = urls[0].query.get("queues", "classic")
    if queues not in ("classic", "quorum"):
        raise InvalidSettings(f"WARRENER_BROKER: queues={queues} is neither classic nor quorum; {_FORM}")
    return Nodes([url.without_query_params("queues") for url in urls], quorum=queues == "quorum")


_FIRST_DELAY_S = 0.1
_LONGEST_DELAY_S = 3.0
_CLOSE_TIMEOUT_S = 5.0
_CONNECT_TIMEOUT_S = 5.0
"""A try that met a silent network must not outlast the silence by much."""
_LOOK_EVERY_S = 1.0
_SILENT_HEARTBEATS = 3
"""The broker sends two in that time; the library itself gives up later, and looks seldom."""
_LEAST_SILENCE_S = 5.0
_LAST_FRAME = "_Connection__last_frame_time"

log = structlog.get_logger(__name__)

read_wrong_words()

T = TypeVar("T")


class Link(Generic[T]):
    """A connection, and the object that `prepare` makes on it (a channel, say) each time it comes up.

    `run` is its life and belongs into a task; all else may be called at any time.
    """

    def __init__(
        self,
        place: Nodes,
        *,
        name: str,
        heartbeat_s: int,
        timeout_s: float,
        prepare: Callable[[Connection], Awaitable[T]],
    ) -> None:
        self.where = place.shown
        self._urls = [url.update_query(heartbeat=str(heartbeat_s), name=name) for url in place.urls]
        self._name = name
        self._silence_s = max(_LEAST_SILENCE_S, heartbeat_s * _SILENT_HEARTBEATS)
        self._timeout_s = timeout_s
        self._prepare = prepare
        self._thing: T | None = None
        self._up = asyncio.Event()
        self._lost: asyncio.Future[str] | None = None
        self._why = "not connected yet"
        self._failures = 0
        self._rng = SystemRandom()
        self._turn = self._rng.randrange(len(self._urls))  # the connections of a fleet begin at different addresses

    @property
    def up(self) -> bool:
        return self._up.is_set()

    async def get(self) -> T:
        """Wait until the connection is up; return its prepared object. The caller limits the time."""
        while self._thing is None:
            await self._up.wait()
        return self._thing

    def unavailable(self) -> BrokerUnavailable:
        """Return the error for a caller that could not wait any longer."""
        return BrokerUnavailable(f"no connection to the broker at {self.where}: {self._why}")

    def drop(self, why: str) -> None:
        """Give up the present connection, because it does not work; a new one follows."""
        if self._lost is not None and not self._lost.done():
            self._lost.set_result(why)

    async def run(self) -> None:
        """Connect, and connect again, until cancelled."""
        while True:
            try:
                await self._live()
            except asyncio.CancelledError as error:
                if _cancelled_by_us():
                    raise
                self._went_down(explain(error))  # the library cancels its own waiters when a connection breaks
            except (BrokerUnavailable, *FAILURES) as error:
                self._went_down(explain(error))
            except Exception as error:  # a surprise must not end the reconnecting
                log.exception("broker connection failed unexpectedly", broker=self.where, connection=self._name)
                self._went_down(explain(error))
            await asyncio.sleep(self._delay_s())

    async def _live(self) -> None:
        """Live through one connection, from its beginning to its loss."""
        # Made by hand, to be closed even if it never opens: a connection that the garbage collector finds unclosed
        # tries to close itself, in whatever thread that happens.
        connection = Connection(make_url(self._urls[self._turn % len(self._urls)]))
        try:
            async with asyncio.timeout(min(self._timeout_s, _CONNECT_TIMEOUT_S)):
                await connection.connect()
            self._lost = lost = asyncio.get_running_loop().create_future()
            connection.close_callbacks.add(lambda _, error: self._lose(lost, error))
            async with asyncio.timeout(self._timeout_s):
                self._thing = await self._prepare(connection)
            stop_if_cancelled()
            self._came_up()
            raise BrokerUnavailable(await self._loss(connection, lost))
        finally:
            self._thing = None
            self._up.clear()
            await _close(connection)

    async def _loss(self, connection: Connection, lost: asyncio.Future[str]) -> str:
        """Wait for the end of a connection; return the reason."""
        loop = asyncio.get_running_loop()
        looked_s = loop.time()
        while not (await asyncio.wait([lost], timeout=_LOOK_EVERY_S))[0]:
            late_s, looked_s = loop.time() - looked_s - _LOOK_EVERY_S, loop.time()
            if late_s > _LOOK_EVERY_S or connection.transport is None:
                continue  # this program itself stood still; frames that came meanwhile are not read yet
            silent_s = looked_s - getattr(connection.transport.connection, _LAST_FRAME, looked_s)
            if silent_s > self._silence_s:
                return f"nothing was heard from it for {silent_s:.0f} s"
        return lost.result()

    @staticmethod
    def _lose(lost: asyncio.Future[str], error: BaseException | None) -> None:
        if not lost.done():
            lost.set_result(explain(error) if error else "the broker closed the connection")

    def _came_up(self) -> None:
        if self._failures:
            log.info("broker is back", broker=self.where, connection=self._name)
        self._failures = 0
        self._up.set()

    def _went_down(self, why: str) -> None:
        self._why = why
        self._failures += 1
        self._turn += 1
        if self._failures == 1:
            log.warning("broker is away, retrying", broker=self.where, connection=self._name, why=why)

    def _delay_s(self) -> float:
        rounds = 1 + (self._failures - 1) // len(self._urls)
        return backoff_s(rounds, self._rng, first_s=_FIRST_DELAY_S, longest_s=_LONGEST_DELAY_S)


async def _close(connection: Connection) -> None:
    with suppress(*FAILURES):
        async with asyncio.timeout(_CLOSE_TIMEOUT_S):
            await connection.close()


def _cancelled_by_us() -> bool:
    task = asyncio.current_task()
    return task is None or task.cancelling() > 0


_NAMES = {"low on memory": "memory alarm", "low on disk": "disk alarm", "low on memory & disk": "memory and disk alarm"}
"""RabbitMQ's words for a short resource, and those of its own tools."""

_BLOCKED = "_Connection__handle_connection_blocked"
_UNBLOCKED = "_Connection__handle_connection_unblocked"
"""The library keeps the broker's words to itself: only these methods of its connections hear them."""


class Alarm:
    """The alarm of the present connection, if there is one, and its reason."""

    def __init__(self, where: str) -> None:
        self._where = where
        self._over = asyncio.Event()
        self._over.set()
        self.reason = ""
        """Empty while there is no alarm."""

    def watch(self, connection: AbstractConnection) -> None:
        """Hear of alarms on a new connection, which begins without one."""
        self._end()
        assert connection.transport is not None
        lower = connection.transport.connection
        hear_blocked, hear_unblocked = getattr(lower, _BLOCKED), getattr(lower, _UNBLOCKED)

        async def blocked(frame: spec.Connection.Blocked) -> None:
            self._begin(str(frame.reason))
            await hear_blocked(frame)

        async def unblocked(frame: spec.Connection.Unblocked) -> None:
            self._end()
            await hear_unblocked(frame)

        setattr(lower, _BLOCKED, blocked)
        setattr(lower, _UNBLOCKED, unblocked)

    async def over(self) -> None:
        """Wait until there is no alarm. The caller limits the time."""
        await self._over.wait()

    def trouble(self) -> str:
        """Name the alarm and its remedy; empty without an alarm."""
        if not self.reason:
            return ""
        name = _NAMES.get(self.reason, "alarm")
        return (
            f"the broker at {self._where} is blocked: {name} ({self.reason}); it takes messages again when it has room:"
            " let its queues drain, or give it more memory or disk"
        )

    def blocked(self, kind: str) -> BrokerBlocked:
        """Return the error for a publisher that could not wait any longer."""
        return BrokerBlocked(f"publishing a {kind} message: {self.trouble()}")

    def _begin(self, reason: str) -> None:
        self.reason = reason or "no reason given"
        self._over.clear()
        log.warning("the broker is blocked", broker=self._where, why=self.reason)

    def _end(self) -> None:
        if self.reason:
            log.info("the broker takes messages again", broker=self._where)
        self.reason = ""
        self._over.set()
