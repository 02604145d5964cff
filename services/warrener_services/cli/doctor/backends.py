"""The broker: whether programs can reach and use it, a message goes round, and its queues have readers.

The store: whether programs can reach it, and it has this version and keeps its promises.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

from warrener.broker.rabbitmq.diagnostics import BrokerSeen, examine
from warrener.config.settings import Settings
from warrener.core.errors import BrokerUnavailable, InvalidSettings, StoreRefused, StoreUnavailable
from warrener.core.kinds import Kind
from warrener.db.inspection import StoreSeen
from warrener.db.inspection import examine as inspection_examine
from warrener.messages.topology import EXCHANGES, PARKED_QUEUE, SUBMISSIONS, orders
from warrener.worker.startup import worker_name
from warrener_services.cli.doctor.findings import Finding, fault, unused, warning, well

_ABOUT = "broker"
_TESTED = ((3, 10), (4, 3))
"""The range of RabbitMQ's versions that are known."""
_SLOW_S = 0.5
_HEARTBEATS_S = (1, 30)
_QUEUES = (SUBMISSIONS.name, PARKED_QUEUE.name, *(orders(kind.value).name for kind in Kind if kind is not Kind.CALL))


async def look(settings: Settings) -> list[Finding]:
    """Look at the broker of the settings."""
    if settings.broker.startswith("memory:"):
        where = (
            "gossip has not told where it is" if settings.join else "`warrener up` has its broker in its own process"
        )
        return [unused(_ABOUT, f"WARRENER_BROKER is not set: {where}")]
    try:
        nodes = await examine(settings.broker, _QUEUES, _owners(settings))
    except InvalidSettings as error:
        return [fault(_ABOUT, str(error), "correct it: no program starts before")]
    return list(judge_nodes(nodes))


def _owners(settings: Settings) -> list[str]:
    """Return the possible owners of a queue here: workers by their names, elastic by its own, others by any."""
    workers = [worker_name(settings, kind) for kind in Kind if kind is not Kind.CALL]
    return [*dict.fromkeys(workers), "elastic"]


def judge_nodes(nodes: Sequence[BrokerSeen | BrokerUnavailable]) -> Iterator[Finding]:
    """Return the findings about a broker of one node or several; one good node is enough for programs."""
    seen = next((node for node in nodes if isinstance(node, BrokerSeen)), None)
    for node in nodes:
        if isinstance(node, BrokerUnavailable) and seen:
            yield warning(_ABOUT, str(node), "start it; programs use the other nodes meanwhile")
        elif isinstance(node, BrokerUnavailable):
            yield fault(_ABOUT, str(node), "start it, or set WARRENER_BROKER to amqp://user:password@host:port/vhost")
    if seen:
        yield from judge(seen)


def judge(seen: BrokerSeen) -> Iterator[Finding]:
    """Return the findings about a broker that accepts our login."""
    named = f"{seen.product} {seen.version} at {seen.where}"
    if seen.alarm:
        yield fault(_ABOUT, seen.alarm, "free memory or disk on its host, or raise its watermarks")
    if len(seen.missing) == len(EXCHANGES):
        yield well(
            _ABOUT, f"{named}; empty: the first program whose user may configure ^warrener\\. makes the exchanges"
        )
    elif seen.missing:
        yield fault(
            _ABOUT,
            f"{named}: the exchanges {', '.join(seen.missing)} are missing",
            "let a user who may configure ^warrener\\. start one program once (docs/operating/deploying.md)",
        )
    elif seen.refused:
        yield warning(
            _ABOUT,
            f"{named}; this user may not send itself a message, so none was tried: {seen.refused}",
            "well for a client's user; a program's needs the permissions of docs/operating/deploying.md",
        )
    elif seen.round_s is None:
        yield fault(_ABOUT, f"{named}: a message did not come round", "look into the broker's log; is it blocked?")
    elif seen.round_s > _SLOW_S:
        yield warning(
            _ABOUT, f"{named}: a message took {seen.round_s:.1f} s there and back", "look at its load and disk"
        )
    else:
        yield well(_ABOUT, f"{named}; a message went round in {seen.round_s * 1000:.0f} ms")
    yield from _judge_version(seen)
    yield from _judge_times(seen)
    yield from _judge_queues(seen)


def _judge_version(seen: BrokerSeen) -> Iterator[Finding]:
    number = _version(seen.version)
    if seen.product != "RabbitMQ":
        yield warning(_ABOUT, f"{seen.product} is not RabbitMQ", "use RabbitMQ 3.10 to 4.x, which were tested")
    elif number < _TESTED[0]:
        yield fault(_ABOUT, f"RabbitMQ {seen.version} is too old", "upgrade it to 3.10 or newer")
    elif number > _TESTED[1]:
        yield warning(_ABOUT, f"RabbitMQ {seen.version} is newer than the tested 4.x", "watch its log at first")


def _judge_times(seen: BrokerSeen) -> Iterator[Finding]:
    least, most = _HEARTBEATS_S
    if not least <= seen.heartbeat_s <= most:
        yield warning(
            "broker time-outs",
            f"the broker agreed to heartbeats of {seen.heartbeat_s} s (0: none): its death is noticed late",
            "set `heartbeat` in rabbitmq.conf to 5 or more, at most 30",
        )
    else:
        yield well(
            "broker time-outs",
            f"heartbeats every {seen.heartbeat_s} s, so its death is noticed within {3 * (seen.heartbeat_s + 1)} s;"
            " messages are settled within seconds, so any consumer_timeout from a minute on will do",
        )


def _judge_queues(seen: BrokerSeen) -> Iterator[Finding]:
    parked = seen.queues.get(PARKED_QUEUE.name)
    if parked is not None and parked.messages:
        yield warning(
            "broker queues",
            f"{parked.messages} parked messages have not been taken by a scheduler yet",
            "start a scheduler; then `warrener parked list` shows them",
        )
    for name in _QUEUES:
        queue = seen.queues.get(name)
        if queue is not None and not queue.consumers and name != PARKED_QUEUE.name:
            waiting = f"{queue.messages} messages wait in" if queue.messages else "no program reads"
            who = "a scheduler" if name == SUBMISSIONS.name else f"a worker of {name.removeprefix('orders.')}"
            yield warning("broker queues", f"{waiting} the queue {name}", f"start {who}")


def _version(text: str) -> tuple[int, int]:
    parts = [int(part) if part.isdecimal() else 0 for part in text.split(".")[:2]]
    major, minor = [*parts, 0, 0][:2]
    return major, minor


_ABOUT_STORE = "store"
_OLDEST_POSTGRESQL = 14
_CLOCKS_APART_S = 2.0
_LOSES = {"fsync": ("off",), "synchronous_commit": ("off",), "full_page_writes": ("off",)}
"""Settings of PostgreSQL under which it confirms changes that are not on the disk."""


async def look_store(settings: Settings) -> list[Finding]:
    """Look at the store of the settings."""
    if not settings.store and (settings.join or not settings.broker.startswith("memory:")):
        return [unused(_ABOUT_STORE, "WARRENER_STORE is not set; schedulers and gateways need it, workers do not")]
    try:
        return list(judge_store(await inspection_examine(settings.store_url)))
    except InvalidSettings as error:
        return [fault(_ABOUT_STORE, str(error), "correct WARRENER_STORE")]
    except StoreUnavailable as error:
        if settings.store_url.startswith("sqlite") and "there is no" in str(error):
            return [unused(_ABOUT_STORE, str(error))]
        return [
            fault(
                _ABOUT_STORE, str(error), "start it, or set WARRENER_STORE to postgresql://user:password@host/database"
            )
        ]
    except StoreRefused as error:
        return [fault(_ABOUT_STORE, str(error), "look into the database's log")]


def judge_store(seen: StoreSeen) -> Iterator[Finding]:
    """Return the findings about a database that accepts our login."""
    named = f"{seen.product} {seen.version}"
    if not seen.known:
        yield fault(
            _ABOUT_STORE,
            f"{named}: the database has schema revision {seen.migration}, which this version of Warrener does not know"
            f" (its newest revision is {seen.newest})",
            "use the version of Warrener that last migrated it, or set WARRENER_STORE to a new, empty database",
        )
    elif seen.migration is None:
        yield well(_ABOUT_STORE, f"{named}; empty: the first program that starts makes the tables")
    elif seen.migration != seen.newest:
        yield well(
            _ABOUT_STORE,
            f"{named}; at migration {seen.migration}: the next program that starts brings it to {seen.newest}",
        )
    else:
        yield well(_ABOUT_STORE, f"{named}; at migration {seen.migration}, the newest")
    if seen.product == "PostgreSQL":
        yield from _judge_postgresql(seen)


def _judge_postgresql(seen: StoreSeen) -> Iterator[Finding]:
    major = int(re.sub(r"\D.*", "", seen.version) or 0)  # of 15.18 (Debian), and of 17beta1
    if major < _OLDEST_POSTGRESQL:
        yield warning(
            _ABOUT_STORE, f"PostgreSQL {major} is older than the tested versions", "upgrade it to 14 or newer"
        )
    for name, wrong in _LOSES.items():
        if seen.settings.get(name) in wrong:
            yield fault(
                _ABOUT_STORE,
                f"{name} is {seen.settings[name]}: a power failure may lose accepted runs",
                f"set {name} = on in postgresql.conf, and restart PostgreSQL",
            )
    if abs(seen.clock_s) > _CLOCKS_APART_S:
        yield warning(
            "clocks",
            f"the database's clock is {abs(seen.clock_s):.1f} s {'ahead of' if seen.clock_s > 0 else 'behind'} this"
            " host's: schedulers, gateways and alerts go by the database's, but logs and certificates go by this one",
            "let both hosts follow a time server (chrony, systemd-timesyncd)",
        )
    else:
        yield well("clocks", f"this host and the database agree within {abs(seen.clock_s) + 0.05:.1f} s")
