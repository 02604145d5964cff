"""The no-op task and the submitter for Dramatiq."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import dramatiq
from dramatiq.brokers.rabbitmq import RabbitmqBroker

from benchmarks.queues.counters import CounterWriter
from benchmarks.queues.environment import BROKER_URL, COUNTER_DIR, make_padding
from benchmarks.queues.submitters import Submit, open_threaded_submitter

THREADS = 4
FILLER = make_padding(165)

counter = CounterWriter(COUNTER_DIR)


class CountingMiddleware(dramatiq.Middleware):
    """Counts a message once it is acknowledged."""

    def after_ack(self, _broker: dramatiq.Broker, _message: dramatiq.MessageProxy) -> None:
        counter.record_done()


broker = RabbitmqBroker(url=BROKER_URL, confirm_delivery=True)
broker.add_middleware(CountingMiddleware())
dramatiq.set_broker(broker)


@dramatiq.actor(queue_name="bench")
def noop(_filler: str) -> None:
    counter.record_start()


@contextmanager
def connect() -> Iterator[Submit]:
    with open_threaded_submitter(lambda: noop.send(FILLER), THREADS) as submit:
        yield submit
    broker.close()
