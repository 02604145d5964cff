"""The broker's exchanges, queues and routing keys. Their names are part of the public AMQP interface.

exchange               type    routing key                                queue
warrener.in            direct  <source>                                   ingest.<source>
warrener.dispatches    direct  <kind>, call.<app>, worker.<worker>        dispatches.<routing key>
warrener.reports       direct  <shard>                                    reports.<shard>
                               submissions, alerts,                       <routing key>
                               worker-replies.<worker>
warrener.events        topic   runs, tasks                                any queue that a subscriber binds
                               subscriptions.<project>.<name>             <routing key>
warrener.control       topic   heartbeat, heartbeat-request, wake,        the control queue of each scheduler, worker,
                               demand, member, autoscaler,                gossip service, gateway and autoscaler
                               full-log, full-log.<token>,
                               run-file, run-file.<token>, cache-probe.<token>,
                               run-completions, run-completions.<token>,
                               sensor-results.<worker>.<token>
warrener.dead-letters  fanout                                             dead-letters
(default)              direct  control.<worker>.<instance ID>             <routing key> (for sensor checks)
"""

from __future__ import annotations

from datetime import timedelta

from warrener.broker.base import QueueDeclaration
from warrener.core import task_queues
from warrener.core.ids import DEFAULT_PROJECT

INGEST_EXCHANGE = "warrener.in"
DISPATCH_EXCHANGE = "warrener.dispatches"
REPORTS_EXCHANGE = "warrener.reports"
EVENTS_EXCHANGE = "warrener.events"
CONTROL_EXCHANGE = "warrener.control"
DEAD_LETTER_EXCHANGE = "warrener.dead-letters"

EXCHANGES: dict[str, str] = {
    INGEST_EXCHANGE: "direct",
    DISPATCH_EXCHANGE: "direct",
    REPORTS_EXCHANGE: "direct",
    EVENTS_EXCHANGE: "topic",
    CONTROL_EXCHANGE: "topic",
    DEAD_LETTER_EXCHANGE: "fanout",
}
"""The type of each exchange. All exchanges are durable."""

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

REJECT_WHEN_FULL_QUEUES: dict[tuple[str, str], QueueDeclaration] = dict.fromkeys(
    SUBMISSIONS_QUEUE.bindings, SUBMISSIONS_QUEUE
)
"""The queues that reject messages when they are full, by exchange and routing key.

This lookup is needed because the broker's rejection does not name the queue.
"""

CLAIM_HEADER = "claim"
"""If this header is `1`, every dispatch in the message must be claimed, regardless of the body's `claim` field."""

_REPLY_QUEUE_TTL = timedelta(hours=24)
_WORKER_QUEUE_TTL = timedelta(hours=24)


def get_dispatch_queue(task_queue: str) -> QueueDeclaration:
    """Return the broker queue for a task queue, such as `env`, `stage`, `job`, `call.<app>` or `worker.<worker>`."""
    expires = _WORKER_QUEUE_TTL if task_queues.is_worker_queue(task_queue) else None
    return QueueDeclaration(f"dispatches.{task_queue}", [(DISPATCH_EXCHANGE, task_queue)], expires=expires)


def get_report_queue(shard: int) -> QueueDeclaration:
    """Return the queue from which the scheduler that leads a shard receives messages from workers."""
    return QueueDeclaration(f"reports.{shard}", [(REPORTS_EXCHANGE, str(shard))])


def get_reply_queue(worker: str) -> QueueDeclaration:
    """Return the queue from which a worker receives the schedulers' replies."""
    return QueueDeclaration(
        f"worker-replies.{worker}", [(REPORTS_EXCHANGE, f"worker-replies.{worker}")], expires=_REPLY_QUEUE_TTL
    )


def get_control_queue(consumer: str, *topics: str) -> QueueDeclaration:
    """Return a service's exclusive queue for the given control topics. It is deleted when the service disconnects."""
    return QueueDeclaration(f"control.{consumer}", [(CONTROL_EXCHANGE, topic) for topic in topics], exclusive=True)


def get_worker_control_queue(worker: str, instance_id: str) -> QueueDeclaration:
    """Return the control queue of one worker instance."""
    return get_control_queue(f"{worker}.{instance_id}", "heartbeat-request", "full-log")


def get_event_queue(consumer: str, *topics: str) -> QueueDeclaration:
    """Return a subscriber's exclusive event queue. It is bounded, so a hung subscriber cannot fill the disk."""
    return QueueDeclaration(
        f"events.{consumer}", [(EVENTS_EXCHANGE, topic) for topic in topics], exclusive=True, max_length=100_000
    )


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


def get_subscription_queue(project: str, subscription: str) -> QueueDeclaration:
    """Return the queue to which an event subscription is pushed. When it is full, events wait in the database."""
    name = f"subscriptions.{project}.{subscription}"
    return QueueDeclaration(
        name, [(EVENTS_EXCHANGE, name)], max_length=10_000, max_bytes=64 * 1024 * 1024, rejects_when_full=True
    )
