"""The names of exchanges, queues and routing keys; the public AMQP contract rests on them.

warrener.in       direct  <source>                                → ingest.<source>
warrener.orders   direct  <kind> | call.<app> | worker.<worker>   → orders.<the same>
warrener.reports  direct  <shard> | submissions | answers.<worker> → reports.<shard>, submissions, answers.<worker>
                          | alerts                                → alerts
warrener.events   topic   runs | tasks                            → whoever binds
                          watch.<project>.<subscription>          → a queue of the same name
warrener.control  topic   heartbeat | rollcall | wake | demand |   → every scheduler, worker, gossip, gateway and
                          member | elastic | whole | whole.<token> | elastic, each its own
                          ends | ends.<token> | look.<worker>.<token>
warrener.parked   fanout                                          → parked
(default)         direct  control.<worker>.<boot>                 → that queue alone: looks
"""

from __future__ import annotations

from datetime import timedelta

from warrener.broker.base import QueueDeclaration
from warrener.core import task_queues

INGEST_EXCHANGE = "warrener.in"
DISPATCH_EXCHANGE = "warrener.orders"
REPORTS_EXCHANGE = "warrener.reports"
EVENTS_EXCHANGE = "warrener.events"
CONTROL_EXCHANGE = "warrener.control"
DEAD_LETTER_EXCHANGE = "warrener.parked"

EXCHANGES: dict[str, str] = {
    INGEST_EXCHANGE: "direct",
    DISPATCH_EXCHANGE: "direct",
    REPORTS_EXCHANGE: "direct",
    EVENTS_EXCHANGE: "topic",
    CONTROL_EXCHANGE: "topic",
    DEAD_LETTER_EXCHANGE: "fanout",
}
"""Every exchange and its type; all durable."""

SUBMISSIONS_QUEUE = QueueDeclaration(
    "submissions",
    [(REPORTS_EXCHANGE, "submissions")],
    max_length=10_000,
    max_bytes=64 * 1024 * 1024,
    rejects_when_full=True,
)
"""Bounded: a flood is refused at once, before it fills the broker's memory and disk."""
DEAD_LETTER_QUEUE = QueueDeclaration("parked", [(DEAD_LETTER_EXCHANGE, "")])
ALERTS_QUEUE = QueueDeclaration("alerts", [(REPORTS_EXCHANGE, "alerts")], max_length=10_000, max_bytes=64 * 1024 * 1024)
"""Bounded: no program may fill the broker with alerts. The oldest ones are dropped beyond that."""

REJECT_WHEN_FULL_QUEUES: dict[tuple[str, str], QueueDeclaration] = dict.fromkeys(
    SUBMISSIONS_QUEUE.bindings, SUBMISSIONS_QUEUE
)
"""The queues that refuse messages when they are full, by exchange and routing key: a broker's refusal names no
queue."""

CLAIM_HEADER = "claim"
"""With `1` every order of a message is claimed, whatever the body says."""

_REPLY_QUEUE_TTL = timedelta(hours=24)
_WORKER_QUEUE_TTL = timedelta(hours=24)


def get_dispatch_queue(task_queue: str) -> QueueDeclaration:
    """Return the queue of a lane: `env`, `stage`, `job`, `call.<app>`, or `worker.<worker>`."""
    expires = _WORKER_QUEUE_TTL if task_queues.is_worker_queue(task_queue) else None
    return QueueDeclaration(f"orders.{task_queue}", [(DISPATCH_EXCHANGE, task_queue)], expires=expires)


def get_report_queue(shard: int) -> QueueDeclaration:
    """Return the queue on which the owner of a shard hears from workers."""
    return QueueDeclaration(f"reports.{shard}", [(REPORTS_EXCHANGE, str(shard))])


def get_reply_queue(worker: str) -> QueueDeclaration:
    """Return the queue on which a worker hears from owners."""
    return QueueDeclaration(f"answers.{worker}", [(REPORTS_EXCHANGE, f"answers.{worker}")], expires=_REPLY_QUEUE_TTL)


def get_control_queue(consumer: str, *topics: str) -> QueueDeclaration:
    """Return a program's own queue for these control topics; it goes away with the program."""
    return QueueDeclaration(f"control.{consumer}", [(CONTROL_EXCHANGE, topic) for topic in topics], exclusive=True)


def get_worker_control_queue(worker: str, instance_id: str) -> QueueDeclaration:
    """Return the control queue of one life of a worker."""
    return get_control_queue(f"{worker}.{instance_id}", "rollcall", "whole")


def get_event_queue(consumer: str, *topics: str) -> QueueDeclaration:
    """Return a watcher's own queue of events; bounded, so that a dead watcher cannot fill the broker's disk."""
    return QueueDeclaration(
        f"events.{consumer}", [(EVENTS_EXCHANGE, topic) for topic in topics], exclusive=True, max_length=100_000
    )


def get_ingest_queue(source: str) -> QueueDeclaration:
    """Return the queue of a source. When it is full it refuses its own events, and no others."""
    return QueueDeclaration(
        f"ingest.{source}",
        [(INGEST_EXCHANGE, source)],
        max_length=100_000,
        max_bytes=64 * 1024 * 1024,
        rejects_when_full=True,
    )


def get_subscription_queue(project: str, subscription: str) -> QueueDeclaration:
    """Return the queue of a subscription. When it is full, further events wait in the store."""
    name = f"watch.{project}.{subscription}"
    return QueueDeclaration(
        name, [(EVENTS_EXCHANGE, name)], max_length=10_000, max_bytes=64 * 1024 * 1024, rejects_when_full=True
    )
