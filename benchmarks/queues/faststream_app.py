"""The no-op task and the submitter for FastStream on RabbitMQ."""

from __future__ import annotations

from contextlib import AbstractContextManager

from faststream import AckPolicy, FastStream
from faststream.rabbit import Channel, RabbitBroker, RabbitMessage, RabbitQueue

from benchmarks.queues.counters import CounterWriter
from benchmarks.queues.environment import BROKER_URL, COUNTER_DIR, make_padding
from benchmarks.queues.submitters import Submit, open_async_submitter

CONFIRMS_IN_FLIGHT = 100
PREFETCHED = 100
FILLER = make_padding(0)
QUEUE = RabbitQueue("bench", durable=True)

counter = CounterWriter(COUNTER_DIR)
broker = RabbitBroker(BROKER_URL, default_channel=Channel(prefetch_count=PREFETCHED, publisher_confirms=True))
app = FastStream(broker)


@broker.subscriber(QUEUE, ack_policy=AckPolicy.MANUAL)
async def noop(_filler: str, message: RabbitMessage) -> None:
    counter.record_start()
    await message.ack()
    counter.record_done()


async def _start() -> None:
    await broker.connect()
    await broker.declare_queue(QUEUE)


def connect() -> AbstractContextManager[Submit]:
    return open_async_submitter(
        _start, lambda: broker.publish(FILLER, queue=QUEUE, persist=True), broker.stop, CONFIRMS_IN_FLIGHT
    )
