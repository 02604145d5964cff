"""Send calls from forked web processes, and print the calls per second: `driver SYSTEM CALLS`.

The clock starts when every process has warmed up, and stops when the system's database has all results. Only then do
the processes fetch and check their results, because a web site does not wait for them.
"""

from __future__ import annotations

import json
import multiprocessing
import os
import sys
import time
from collections.abc import Callable
from contextlib import closing
from multiprocessing.synchronize import Barrier
from typing import Any, NamedTuple

import django
import psycopg2

WEB_PROCESSES = 4
_WARM_UP_CALLS = 25
_POLL_S = 0.05
_WARRENER_COUNT = "SELECT count(*) FROM runs WHERE finished_at IS NOT NULL"


class _System(NamedTuple):
    """How to send a call, how to wait for the value of what `send` has returned, and the SQL that counts results."""

    send: Callable[[int], Any]
    fetch: Callable[[Any], object]
    count_query: str


def _load_system(name: str) -> _System:
    if name == "celery":
        from benchmarks.queues.django_site.celery_tasks import read_with_celery

        query = "SELECT count(*) FROM celery_taskmeta WHERE status IN ('SUCCESS', 'FAILURE')"
        return _System(read_with_celery.delay, lambda result: result.get(interval=_POLL_S), query)

    from benchmarks.queues.django_site.tasks import read_with_django, read_with_warrener
    from warrener import Client

    if name == "warrener":
        return _System(read_with_warrener.delay, lambda call: call.result(), _WARRENER_COUNT)
    client = Client()  # It waits for a result, which Django's API could only poll.
    return _System(read_with_django.enqueue, lambda result: client.get_call(result.id).result(), _WARRENER_COUNT)


def _check_results(system: _System, calls: dict[int, Any]) -> None:
    for pk, call in calls.items():
        if (value := system.fetch(call)) != f"sample-{pk}":
            raise ValueError(f"the call for row {pk} returned {value!r}")


def _run_web_process(system: _System, pks: range, barrier: Barrier) -> None:
    try:
        _check_results(system, {pk: system.send(pk) for pk in range(_WARM_UP_CALLS)})
        barrier.wait()  # All processes are warm.
        barrier.wait()  # The clock has started.
        calls = {pk: system.send(pk) for pk in pks}
        barrier.wait()  # All calls are sent.
        barrier.wait()  # All results are stored.
    except BaseException:
        barrier.abort()
        raise
    _check_results(system, calls)


def _count_results(system: _System, cursor: Any) -> int:
    cursor.execute(system.count_query)
    return int(cursor.fetchone()[0])


def _time_calls(system: _System, calls: int, barrier: Barrier) -> dict[str, float]:
    with closing(psycopg2.connect(os.environ["BENCH_RESULTS_DATABASE"])) as connection, connection.cursor() as cursor:
        connection.autocommit = True
        barrier.wait()  # All processes are warm.
        expected = _count_results(system, cursor) + calls
        started_s = time.perf_counter()
        barrier.wait()  # The clock has started.
        barrier.wait()  # All calls are sent.
        sending_s = time.perf_counter() - started_s
        while _count_results(system, cursor) < expected:
            time.sleep(_POLL_S)
        total_s = time.perf_counter() - started_s
        barrier.wait()  # All results are stored.
    return {"calls_per_s": calls / total_s, "sent_per_s": calls / sending_s}


def main(name: str, calls: int) -> None:
    django.setup()
    system = _load_system(name)  # Before the fork, as with `gunicorn --preload`.
    context = multiprocessing.get_context("fork")
    barrier = context.Barrier(WEB_PROCESSES + 1)
    processes = [
        context.Process(target=_run_web_process, args=(system, range(first, calls, WEB_PROCESSES), barrier))
        for first in range(WEB_PROCESSES)
    ]
    for process in processes:
        process.start()
    metrics = _time_calls(system, calls, barrier)
    for process in processes:
        process.join()
    if any(process.exitcode for process in processes):
        sys.exit("a result is wrong or missing, so the measurement is invalid")
    print(json.dumps(metrics))


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
