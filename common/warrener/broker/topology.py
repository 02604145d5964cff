"""The broker's exchanges, queues and routing keys. Their names are part of the public AMQP interface.

exchange               type    routing key                                queue
warrener.up.<pool>     direct  <shard>                                    reports.<shard>@<pool>
                               heartbeat                                  heartbeats.<scheduler>@<pool>
                               requests, rejected                         <routing key>@<pool>
                               reply.<token>                              the control queue of the requester
warrener.dispatches    direct  <task queue>@<pool>                        dispatches.<routing key>
warrener.inbox         direct  worker.<worker>, pool.<pool>               inbox.<worker>.<instance ID>@<pool>
warrener.in            direct  <source>                                   ingest.<source>
warrener.reports       direct  <shard>@<pool> (forwarded or replayed)     reports.<routing key>
                               submissions, alerts                        <routing key>
warrener.events        topic   runs, tasks                                any queue that a subscriber binds
warrener.control       topic   wake, wake.<shard>, demand, member,        the control queues of schedulers, gateways,
                               autoscaler, probe.<token>                  gossip services and autoscalers
                               heartbeat-request                          every inbox, and the gossip services
warrener.dead-letters  fanout                                             dead-letters

The suffix `@<pool>` is omitted for the pool `default`. Workers publish only to their pool's *upstream* exchange, and
consume only their pool's dispatch queues and inboxes. They declare nothing (see `warrener.broker.permissions`). Every
queue that a pool can fill is bounded and belongs to that pool alone, so a flood delays only its sender. No pool can
publish to a queue that it may consume, because unacknowledged messages do not count against the limits of a queue.
"""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta

from warrener.broker.base import QueueDeclaration
from warrener.model import task_queues
from warrener.model.ids import DEFAULT_PROJECT
from warrener.model.pools import DEFAULT_POOL, get_worker_pool, qualify_name, split_name

INGEST_EXCHANGE = "warrener.in"
DISPATCH_EXCHANGE = "warrener.dispatches"
REPORTS_EXCHANGE = "warrener.reports"
EVENTS_EXCHANGE = "warrener.events"
CONTROL_EXCHANGE = "warrener.control"
DEAD_LETTER_EXCHANGE = "warrener.dead-letters"
INBOX_EXCHANGE = "warrener.inbox"
UPSTREAM_EXCHANGE_PREFIX = "warrener.up."


def get_upstream_exchange(pool: str = DEFAULT_POOL) -> str:
    """Return the only exchange to which a pool's workers publish. It is declared with the pool's durable queues."""
    return f"{UPSTREAM_EXCHANGE_PREFIX}{pool}"


EXCHANGES: dict[str, str] = {
    INGEST_EXCHANGE: "direct",
    DISPATCH_EXCHANGE: "direct",
    REPORTS_EXCHANGE: "direct",
    EVENTS_EXCHANGE: "topic",
    CONTROL_EXCHANGE: "topic",
    DEAD_LETTER_EXCHANGE: "fanout",
    INBOX_EXCHANGE: "direct",
    get_upstream_exchange(): "direct",
}
"""The type of each exchange that exists in every installation. All exchanges are durable."""

SUBMISSIONS_QUEUE = QueueDeclaration(
    "submissions",
    [(REPORTS_EXCHANGE, "submissions")],
    max_length=10_000,
    max_bytes=64 * 1024 * 1024,
    rejects_when_full=True,
)
"""The submissions queue is bounded, so that a flood is rejected before it exhausts the broker's memory and disk."""
DEAD_LETTER_QUEUE = QueueDeclaration("dead-letters", [(DEAD_LETTER_EXCHANGE, "")])
ALERTS_QUEUE = QueueDeclaration("alerts", [(REPORTS_EXCHANGE, "alerts")], max_length=10_000, max_bytes=64 * 1024 * 1024)
"""The alerts queue is bounded, so that no process can fill the broker. When it is full, the oldest alerts are dropped.
"""

CLAIM_HEADER = "claim"
"""If this header is `1`, every dispatch in the message must be claimed, regardless of the body's `claim` field."""

_INBOX_TTL = timedelta(minutes=5)
_WORKER_QUEUE_TTL = timedelta(hours=1)
_UPSTREAM_QUEUE_TYPES = frozenset({"reports", "heartbeats", "requests", "rejected"})
_MIB = 1024 * 1024


def get_dispatch_queue(task_queue: str, pool: str = DEFAULT_POOL) -> QueueDeclaration:
    """Return a pool's broker queue for a task queue, such as `env`, `job`, `call.<app>` or `worker.<worker>`.

    The queue fills only if the pool offers slots but takes no work. A dropped dispatch is repeated after its timeout.
    """
    expires = _WORKER_QUEUE_TTL if task_queues.is_worker_queue(task_queue) else None
    key = qualify_name(pool, task_queue)
    return QueueDeclaration(
        f"dispatches.{key}", [(DISPATCH_EXCHANGE, key)], expires=expires, max_bytes=256 * _MIB, untrusted=True
    )


def get_inbox_queue(worker: str, instance_id: str) -> QueueDeclaration:
    """Return the queue from which a worker instance receives all messages other than dispatches."""
    pool = get_worker_pool(worker)
    bindings = [
        (INBOX_EXCHANGE, f"worker.{worker}"),
        (INBOX_EXCHANGE, f"pool.{pool}"),
        (CONTROL_EXCHANGE, "heartbeat-request"),
    ]
    name = qualify_name(pool, f"inbox.{worker}.{instance_id}")
    return QueueDeclaration(name, bindings, expires=_INBOX_TTL, max_length=10_000, max_bytes=16 * _MIB, untrusted=True)


def get_report_queue(shard: int, pool: str = DEFAULT_POOL) -> QueueDeclaration:
    """Return the queue from which the leader of a shard receives a pool's claims, reports and logs."""
    key = qualify_name(pool, str(shard))
    return QueueDeclaration(
        f"reports.{key}",
        [(get_upstream_exchange(pool), str(shard)), (REPORTS_EXCHANGE, key)],
        max_length=20_000,
        max_bytes=32 * _MIB,
        rejects_when_full=True,
        untrusted=True,
    )


def get_heartbeat_queue(consumer: str, pool: str = DEFAULT_POOL) -> QueueDeclaration:
    """Return a scheduler's exclusive queue for a pool's heartbeats."""
    return replace(_build_upstream_queue(f"heartbeats.{consumer}", pool, "heartbeat", exclusive=True), replicated=True)


def get_request_queue(pool: str = DEFAULT_POOL) -> QueueDeclaration:
    """Return the queue for those requests of a pool's workers that any one scheduler can answer."""
    return _build_upstream_queue("requests", pool, "requests")


def get_rejected_queue(pool: str = DEFAULT_POOL) -> QueueDeclaration:
    """Return the queue for the messages that a pool's workers could not use. They are stored as dead letters."""
    return _build_upstream_queue("rejected", pool, "rejected")


def get_reply_queue(requester: str, token: str, pool: str) -> QueueDeclaration:
    """Return the exclusive queue in which a service waits for a worker's reply to one request."""
    return _build_upstream_queue(f"control.{requester}.{token}", pool, f"reply.{token}", exclusive=True)


def _build_upstream_queue(name: str, pool: str, key: str, *, exclusive: bool = False) -> QueueDeclaration:
    return QueueDeclaration(
        qualify_name(pool, name),
        [(get_upstream_exchange(pool), key)],
        exclusive=exclusive,
        max_length=10_000,
        max_bytes=16 * _MIB,
        untrusted=True,
    )


def get_queue_type(queue: str) -> str:
    """Return the first word of a queue's name, such as `reports` or `control`."""
    return queue.partition(".")[0].partition("@")[0]


def get_sending_pool(queue: str) -> str | None:
    """Return the pool whose workers send to one of the schedulers' queues, or `None` if only services do."""
    return split_name(queue)[0] if get_queue_type(queue) in _UPSTREAM_QUEUE_TYPES else None


def find_destination_queue(exchange: str, routing_key: str) -> QueueDeclaration | None:
    """Return the dispatch, report or submission queue to which a message is routed, or `None` for other messages."""
    pool, key = split_name(routing_key)
    if exchange == DISPATCH_EXCHANGE:
        return get_dispatch_queue(key, pool)
    if exchange == REPORTS_EXCHANGE and key.isdecimal():
        return get_report_queue(int(key), pool)
    if exchange.startswith(UPSTREAM_EXCHANGE_PREFIX) and routing_key.isdecimal():
        return get_report_queue(int(routing_key), exchange.removeprefix(UPSTREAM_EXCHANGE_PREFIX))
    return SUBMISSIONS_QUEUE if (exchange, routing_key) in SUBMISSIONS_QUEUE.bindings else None


def get_control_queue(consumer: str, *topics: str) -> QueueDeclaration:
    """Return a service's exclusive queue for the given control topics. It is deleted when the service disconnects."""
    return replace(get_lock_queue(consumer, *topics), replicated=True)


def get_lock_queue(name: str, *topics: str) -> QueueDeclaration:
    """Return a control queue to which only one connection at a time can subscribe."""
    return QueueDeclaration(f"control.{name}", [(CONTROL_EXCHANGE, topic) for topic in topics], exclusive=True)


def get_event_queue(consumer: str, *topics: str) -> QueueDeclaration:
    """Return a subscriber's exclusive event queue. It is bounded, so a hung subscriber cannot fill the disk."""
    bindings = [(EVENTS_EXCHANGE, topic) for topic in topics]
    return QueueDeclaration(f"events.{consumer}", bindings, exclusive=True, replicated=True, max_length=100_000)


def get_ingest_queue(project: str, source: str) -> QueueDeclaration:
    """Return the queue of an event source. When it is full, only the events of this source are rejected."""
    routing_key = source if project == DEFAULT_PROJECT else f"{project}.{source}"
    return QueueDeclaration(
        f"ingest.{routing_key}",
        [(INGEST_EXCHANGE, routing_key)],
        max_length=100_000,
        max_bytes=64 * 1024 * 1024,
        rejects_when_full=True,
    )
