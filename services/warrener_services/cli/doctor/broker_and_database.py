"""Check the message broker and the database.

The broker must be reachable and usable, deliver a test message, and have consumers on its queues. The database must be
reachable, have a known schema revision, and be configured for durability.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

from warrener.broker.rabbitmq.diagnostics import BrokerDiagnostics, diagnose_broker
from warrener.broker.topology import DEAD_LETTER_QUEUE, EXCHANGES, SUBMISSIONS_QUEUE, get_dispatch_queue
from warrener.config.settings import Settings
from warrener.config.transport_security import TransportSecurity, get_tls_remedy, get_transport_security
from warrener.core.doctor_findings import DoctorFinding, fault, ok, skipped, warning
from warrener.core.errors import BrokerUnavailableError, InvalidSettingsError, StoreRejectedError, StoreUnavailableError
from warrener.model.task_kinds import TaskKind
from warrener_services.control_plane.db.inspection import StoreDiagnostics, inspect_store

_BROKER_SUBJECT = "broker"
_TESTED_VERSIONS = ((3, 10), (4, 3))
"""The oldest and newest RabbitMQ versions that have been tested."""
_SLOW_ROUND_TRIP_S = 0.5
_HEARTBEAT_RANGE_S = (1, 30)
_QUEUES = (
    SUBMISSIONS_QUEUE.name,
    DEAD_LETTER_QUEUE.name,
    *(get_dispatch_queue(kind.value).name for kind in TaskKind if kind is not TaskKind.CALL),
)


async def check_encryption(settings: Settings) -> list[DoctorFinding]:
    """Report how the connections to other hosts are protected. Each server's own check reports a refused URL."""
    urls = {"WARRENER_BROKER": settings.broker, "WARRENER_STORE": settings.store, "WARRENER_GATEWAY": settings.gateway}
    findings = []
    for variable, url in urls.items():
        security = get_transport_security(url)
        if security is TransportSecurity.VERIFIED_TLS:
            findings.append(ok("encryption", f"{variable} requires TLS with a verified certificate"))
        elif security is TransportSecurity.INSECURE and settings.trust_network:
            message = f"{variable} does not use verified TLS, which WARRENER_TRUST_NETWORK allows"
            findings.append(warning("encryption", message, f"unless the network is private, {get_tls_remedy(url)}"))
    return findings


async def check_broker(settings: Settings) -> list[DoctorFinding]:
    """Check the configured broker."""
    if settings.has_memory_broker:
        where = "gossip has not provided its address" if settings.join else "`warrener up` uses an in-process broker"
        return [skipped(_BROKER_SUBJECT, f"WARRENER_BROKER is not set: {where}")]
    try:
        nodes = await diagnose_broker(settings.broker_url, _QUEUES)
    except InvalidSettingsError as error:
        return [fault(_BROKER_SUBJECT, str(error), "correct it; no service can start until then")]
    return list(evaluate_broker_nodes(nodes))


def evaluate_broker_nodes(nodes: Sequence[BrokerDiagnostics | BrokerUnavailableError]) -> Iterator[DoctorFinding]:
    """Yield the findings for all broker nodes. An unavailable node is only a warning if another node works."""
    diagnostics = next((node for node in nodes if isinstance(node, BrokerDiagnostics)), None)
    for node in nodes:
        if isinstance(node, BrokerUnavailableError) and diagnostics:
            yield warning(_BROKER_SUBJECT, str(node), "start this node; services use the other nodes until then")
        elif isinstance(node, BrokerUnavailableError):
            yield fault(
                _BROKER_SUBJECT, str(node), "start it, or set WARRENER_BROKER to amqps://user:password@host:port/vhost"
            )
    if diagnostics:
        yield from evaluate_broker(diagnostics)


def evaluate_broker(diagnostics: BrokerDiagnostics) -> Iterator[DoctorFinding]:
    """Yield the findings for a broker node that accepted the credentials."""
    label = f"{diagnostics.product} {diagnostics.version} at {diagnostics.address}"
    if diagnostics.alarm:
        yield fault(_BROKER_SUBJECT, diagnostics.alarm, "free memory or disk on its host, or raise its watermarks")
    if diagnostics.has_excess_permissions or (diagnostics.pool and diagnostics.access_error):
        problem = diagnostics.access_error or "it may create queues, which lets it impersonate a scheduler"
        yield fault(
            _BROKER_SUBJECT,
            f"{label}: the user of the pool {diagnostics.pool} has the wrong permissions: {problem}",
            f"replace it with the user that `warrener admin pools rotate {diagnostics.pool}` prints",
        )
    elif diagnostics.pool and diagnostics.missing_exchanges:
        yield fault(
            _BROKER_SUBJECT,
            f"{label}: no scheduler has created the exchange of the pool {diagnostics.pool}",
            "check that a scheduler is running, and that `warrener admin pools list` shows this pool",
        )
    elif len(diagnostics.missing_exchanges) == len(EXCHANGES):
        yield ok(
            _BROKER_SUBJECT,
            f"{label}; no exchanges yet: the first service whose user may configure ^warrener\\. will create them",
        )
    elif diagnostics.missing_exchanges:
        yield fault(
            _BROKER_SUBJECT,
            f"{label}: the exchanges {', '.join(diagnostics.missing_exchanges)} are missing",
            "start a scheduler, which creates them",
        )
    elif diagnostics.access_error:
        yield warning(
            _BROKER_SUBJECT,
            f"{label}; no test message was sent because this user lacks the permission: {diagnostics.access_error}",
            "this is fine for a client's user; a service's user comes from `warrener admin broker-users`",
        )
    elif diagnostics.round_trip_s is None:
        yield fault(
            _BROKER_SUBJECT,
            f"{label}: the test message did not arrive",
            "check the broker's log to see whether it is blocked",
        )
    elif diagnostics.round_trip_s > _SLOW_ROUND_TRIP_S:
        yield warning(
            _BROKER_SUBJECT,
            f"{label}: a test message took {diagnostics.round_trip_s:.1f} s to arrive",
            "check the network, and the broker's load and disk",
        )
    else:
        yield ok(_BROKER_SUBJECT, f"{label}; a test message arrived in {diagnostics.round_trip_s * 1000:.0f} ms")
    yield from _evaluate_broker_version(diagnostics)
    yield from _evaluate_heartbeat(diagnostics)
    yield from _evaluate_queues(diagnostics)


def _evaluate_broker_version(diagnostics: BrokerDiagnostics) -> Iterator[DoctorFinding]:
    number = _parse_version(diagnostics.version)
    if diagnostics.product != "RabbitMQ":
        yield warning(
            _BROKER_SUBJECT, f"{diagnostics.product} is not RabbitMQ", "use RabbitMQ 3.10 to 4.x, which were tested"
        )
    elif number < _TESTED_VERSIONS[0]:
        yield fault(_BROKER_SUBJECT, f"RabbitMQ {diagnostics.version} is too old", "upgrade it to 3.10 or newer")
    elif number > _TESTED_VERSIONS[1]:
        yield warning(
            _BROKER_SUBJECT, f"RabbitMQ {diagnostics.version} is newer than the tested 4.x", "watch its log for errors"
        )


def _evaluate_heartbeat(diagnostics: BrokerDiagnostics) -> Iterator[DoctorFinding]:
    minimum, maximum = _HEARTBEAT_RANGE_S
    if not minimum <= diagnostics.heartbeat_s <= maximum:
        yield warning(
            "broker timeouts",
            f"the broker negotiated a heartbeat interval of {diagnostics.heartbeat_s} s (0 means none), "
            "so a broker failure is detected late",
            "set `heartbeat` in rabbitmq.conf to a value from 5 to 30",
        )
    else:
        yield ok(
            "broker timeouts",
            f"heartbeats every {diagnostics.heartbeat_s} s, so a broker failure is detected within "
            f"{3 * (diagnostics.heartbeat_s + 1)} s; messages are acknowledged within seconds, "
            "so any consumer_timeout of a minute or more is enough",
        )


def _evaluate_queues(diagnostics: BrokerDiagnostics) -> Iterator[DoctorFinding]:
    if unchecked := diagnostics.unchecked:
        queues = [name for name in unchecked if name not in EXCHANGES]
        names = ["the exchanges"] * (len(queues) < len(unchecked)) + queues
        yield skipped(
            "broker queues",
            f"this user may not inspect {', '.join(names)}; to check them, use the scheduler's WARRENER_BROKER",
        )
    dead_letters = diagnostics.queues.get(DEAD_LETTER_QUEUE.name)
    if dead_letters is not None and dead_letters.messages:
        yield warning(
            "broker queues",
            f"{dead_letters.messages} dead letters have not been collected by a scheduler yet",
            "start a scheduler; then `warrener admin get dead-letters` shows them",
        )
    for name in _QUEUES:
        queue = diagnostics.queues.get(name)
        if queue is not None and not queue.consumers and name != DEAD_LETTER_QUEUE.name:
            waiting = f"{queue.messages} messages are waiting in" if queue.messages else "no service consumes"
            consumer = (
                "a scheduler"
                if name == SUBMISSIONS_QUEUE.name
                else f"a worker for {name.removeprefix('dispatches.')} tasks"
            )
            yield warning("broker queues", f"{waiting} the queue {name}", f"start {consumer}")


def _parse_version(text: str) -> tuple[int, int]:
    parts = [int(part) if part.isdecimal() else 0 for part in text.split(".")[:2]]
    major, minor = [*parts, 0, 0][:2]
    return major, minor


_STORE_SUBJECT = "store"
_MIN_POSTGRESQL_VERSION = 15
_MAX_CLOCK_SKEW_S = 2.0
_UNSAFE_SETTINGS = {"fsync": ("off",), "synchronous_commit": ("off",), "full_page_writes": ("off",)}
"""PostgreSQL settings with which it can acknowledge commits that are not safely on disk."""


async def check_store(settings: Settings) -> list[DoctorFinding]:
    """Check the configured database."""
    if not settings.store and (settings.join or not settings.has_memory_broker):
        return [skipped(_STORE_SUBJECT, "WARRENER_STORE is not set; schedulers and gateways need it, workers do not")]
    try:
        return list(evaluate_store(await inspect_store(settings.store_url)))
    except InvalidSettingsError as error:
        return [fault(_STORE_SUBJECT, str(error), "check WARRENER_STORE and the installation of Warrener")]
    except StoreUnavailableError as error:
        if settings.store_url.startswith("sqlite") and "there is no" in str(error):
            return [skipped(_STORE_SUBJECT, str(error))]
        return [
            fault(
                _STORE_SUBJECT,
                str(error),
                "start it, or set WARRENER_STORE to postgresql://user:password@host/database",
            )
        ]
    except StoreRejectedError as error:
        return [fault(_STORE_SUBJECT, str(error), "check the database's log")]


def evaluate_store(diagnostics: StoreDiagnostics) -> Iterator[DoctorFinding]:
    """Yield the findings for a database that accepted the credentials."""
    label = f"{diagnostics.product} {diagnostics.version}"
    if not diagnostics.revision:
        yield ok(_STORE_SUBJECT, f"{label}; empty: the first service that starts will create the tables")
    elif diagnostics.revision != diagnostics.newest_revision:
        yield ok(
            _STORE_SUBJECT,
            f"{label}; at schema revision {diagnostics.revision}: "
            f"the next service that starts will migrate it to {diagnostics.newest_revision}",
        )
    else:
        yield ok(_STORE_SUBJECT, f"{label}; at schema revision {diagnostics.revision}, the newest")
    if diagnostics.product == "PostgreSQL":
        yield from _evaluate_postgresql(diagnostics)


def _evaluate_postgresql(diagnostics: StoreDiagnostics) -> Iterator[DoctorFinding]:
    major = int(re.sub(r"\D.*", "", diagnostics.version) or 0)  # Handles "15.18 (Debian)" and "17beta1".
    if major < _MIN_POSTGRESQL_VERSION:
        advice = f"upgrade it to {_MIN_POSTGRESQL_VERSION} or newer"
        yield warning(_STORE_SUBJECT, f"PostgreSQL {major} is older than the tested versions", advice)
    for name, unsafe_values in _UNSAFE_SETTINGS.items():
        if diagnostics.settings.get(name) in unsafe_values:
            yield fault(
                _STORE_SUBJECT,
                f"{name} is {diagnostics.settings[name]}: a power failure may lose accepted runs",
                f"set {name} = on in postgresql.conf, and restart PostgreSQL",
            )
    if abs(diagnostics.clock_skew_s) > _MAX_CLOCK_SKEW_S:
        yield warning(
            "clocks",
            f"the database's clock is {abs(diagnostics.clock_skew_s):.1f} s "
            f"{'ahead of' if diagnostics.clock_skew_s > 0 else 'behind'} this host's; schedulers, "
            "gateways and alerts use the database's clock, but logs and certificate checks use the host's",
            "synchronize both hosts with a time server (chrony, systemd-timesyncd)",
        )
    else:
        yield ok("clocks", f"this host and the database agree within {abs(diagnostics.clock_skew_s) + 0.05:.1f} s")
