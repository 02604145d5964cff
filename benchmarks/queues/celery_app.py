"""The no-op task and the submitter for Celery."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from celery import Celery
from celery.worker.request import Request

from benchmarks.queues.counters import CounterWriter
from benchmarks.queues.environment import BROKER_URL, COUNTER_DIR, RESULTS_URL, THREADS, make_padding
from benchmarks.queues.submitters import Submit, open_threaded_submitter

FILLER = make_padding(79)

counter = CounterWriter(COUNTER_DIR)
app = Celery("bench", broker=BROKER_URL, backend=RESULTS_URL or None)
app.conf.update(
    broker_transport_options={"confirm_publish": True},
    task_acks_late=True,
    task_ignore_result=not RESULTS_URL,
    task_default_queue="bench",
)


class CountedRequest(Request):
    """A request that is counted once its message is acknowledged."""

    def acknowledge(self) -> None:
        super().acknowledge()
        counter.record_done()


@app.task(name="noop", Request=CountedRequest)
def noop(_filler: str) -> None:
    counter.record_start()


@contextmanager
def connect() -> Iterator[Submit]:
    with open_threaded_submitter(lambda: noop.delay(FILLER), THREADS) as submit:
        yield submit
    app.close()
