"""The no-op task and the submitter for Taskiq on aio-pika."""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Any

from taskiq import TaskiqMessage, TaskiqMiddleware, TaskiqResult
from taskiq.serializers import ORJSONSerializer
from taskiq_aio_pika import AioPikaBroker
from taskiq_aio_pika.queue import Queue, QueueType

from benchmarks.queues.counters import CounterWriter
from benchmarks.queues.environment import BROKER_URL, COUNTER_DIR, make_padding
from benchmarks.queues.submitters import Submit, open_async_submitter

CONFIRMS_IN_FLIGHT = 100
PREFETCHED = 100
FILLER = make_padding(119)

counter = CounterWriter(COUNTER_DIR)


class CountingMiddleware(TaskiqMiddleware):
    """Counts a message in `post_save`, which follows the acknowledgement with `--ack-type when_executed`."""

    def post_save(self, _message: TaskiqMessage, _result: TaskiqResult[Any]) -> None:
        counter.record_done()


broker = (
    AioPikaBroker(BROKER_URL, qos=PREFETCHED)
    .with_serializer(ORJSONSerializer())
    .with_queue(Queue(name="bench", type=QueueType.CLASSIC, durable=True))
    .with_middlewares(CountingMiddleware())
)


@broker.task("noop")
async def noop(_filler: str) -> None:
    counter.record_start()


def connect() -> AbstractContextManager[Submit]:
    return open_async_submitter(broker.startup, lambda: noop.kiq(FILLER), broker.shutdown, CONFIRMS_IN_FLIGHT)
