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

from warrener.broker.base import Queue
from warrener.core import task_queues

IN = "warrener.in"
ORDERS = "warrener.orders"
REPORTS = "warrener.reports"
EVENTS = "warrener.events"
CONTROL = "warrener.control"
PARKED = "warrener.parked"

EXCHANGES: dict[str, str] = {
    IN: "direct",
    ORDERS: "direct",
    REPORTS: "direct",
    EVENTS: "topic",
    CONTROL: "topic",
    PARKED: "fanout",
}
"""Every exchange and its type; all durable."""

SUBMISSIONS = Queue(
    "submissions", [(REPORTS, "submissions")], max_length=10_000, max_bytes=64 * 1024 * 1024, refuses=True
)
"""Bounded: a flood is refused at once, before it fills the broker's memory and disk."""
PARKED_QUEUE = Queue("parked", [(PARKED, "")])
ALERTS = Queue("alerts", [(REPORTS, "alerts")], max_length=10_000, max_bytes=64 * 1024 * 1024)
"""Bounded: no program may fill the broker with alerts. The oldest ones are dropped beyond that."""

REFUSING: dict[tuple[str, str], Queue] = dict.fromkeys(SUBMISSIONS.bindings, SUBMISSIONS)
"""The queues that refuse messages when they are full, by exchange and routing key: a broker's refusal names no
queue."""

CLAIM_HEADER = "claim"
"""With `1` every order of a message is claimed, whatever the body says."""

_QUEUES_OF_ANSWERS_LIVE = timedelta(hours=24)
_WORKER_ORDERS_LIVE = timedelta(hours=24)


def orders(lane: str) -> Queue:
    """Return the queue of a lane: `env`, `stage`, `job`, `call.<app>`, or `worker.<worker>`."""
    expires = _WORKER_ORDERS_LIVE if task_queues.is_of_worker(lane) else None
    return Queue(f"orders.{lane}", [(ORDERS, lane)], expires=expires)


def reports(shard: int) -> Queue:
    """Return the queue on which the owner of a shard hears from workers."""
    return Queue(f"reports.{shard}", [(REPORTS, str(shard))])


def answers(worker: str) -> Queue:
    """Return the queue on which a worker hears from owners."""
    return Queue(f"answers.{worker}", [(REPORTS, f"answers.{worker}")], expires=_QUEUES_OF_ANSWERS_LIVE)


def control(who: str, *topics: str) -> Queue:
    """Return a program's own queue for these control topics; it goes away with the program."""
    return Queue(f"control.{who}", [(CONTROL, topic) for topic in topics], exclusive=True)


def control_of_worker(worker: str, boot: str) -> Queue:
    """Return the control queue of one life of a worker."""
    return control(f"{worker}.{boot}", "rollcall", "whole")


def events(who: str, *topics: str) -> Queue:
    """Return a watcher's own queue of events; bounded, so that a dead watcher cannot fill the broker's disk."""
    return Queue(f"events.{who}", [(EVENTS, topic) for topic in topics], exclusive=True, max_length=100_000)


def ingest(source: str) -> Queue:
    """Return the queue of a source. When it is full it refuses its own events, and no others."""
    return Queue(f"ingest.{source}", [(IN, source)], max_length=100_000, max_bytes=64 * 1024 * 1024, refuses=True)


def watch(project: str, subscription: str) -> Queue:
    """Return the queue of a subscription. When it is full, further events wait in the store."""
    name = f"watch.{project}.{subscription}"
    return Queue(name, [(EVENTS, name)], max_length=10_000, max_bytes=64 * 1024 * 1024, refuses=True)
