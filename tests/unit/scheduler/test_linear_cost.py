"""Tests that the database's work for a pipeline grows no faster than the pipeline, whether its jobs run or are cached.

SQLite reports its statements and the steps of its virtual machine. The steps count every row that a query visits.
"""

from __future__ import annotations

from collections import Counter
from datetime import timedelta
from typing import Any

import pytest

from tests.support.events_harness import EventsHarness
from tests.support.scheduler_harness import NO_FILES, job, make_job_worker
from warrener.messages.files import InputDigests, hash_layers
from warrener.model.run_states import RunState

FILES = NO_FILES._replace(outputs="a" * 64, output_digest="b" * 32)
STEPS_PER_CALLBACK = 10


def build_pipeline(size: int, **second: Any) -> dict[str, Any]:
    return {
        "setup": job(outputs="setup"),
        "first": job(for_each=[f"s{n}" for n in range(size)], outputs="a/{{ item }}"),
        "second": job(inputs="a/{{ item }}", outputs="b/{{ item }}", **second),
        "merge": job(inputs="b/*", outputs="total"),
    }


def measure_run(harness: EventsHarness, tasks: dict[str, Any], top: dict[str, Any]) -> Counter[str]:
    """Run a workflow whose jobs end one at a time, and return the numbers of `jobs`, `queries` and `steps`."""
    counts, worker = Counter[str](), harness.workers["worker"]
    database = harness.transact(lambda tx: tx._connection.connection.driver_connection)
    assert database is not None
    database.set_trace_callback(lambda sql: counts.update(queries=sql.startswith("SELECT")))
    database.set_progress_handler(lambda: counts.update(steps=STEPS_PER_CALLBACK), STEPS_PER_CALLBACK)
    harness.dispatches.clear()
    run = harness.start_run(tasks, top=top)
    while run in harness.engine.state.runs.cached:
        harness.now += timedelta(milliseconds=50)
        if harness.dispatches:
            counts["jobs"] += 1
            dispatch = harness.dispatches.pop(0)
            layers_digest = hash_layers(dispatch.layers)
            inputs = InputDigests(n=dispatch.n, digest=FILES.input_digest, trace="[]", layers_digest=layers_digest)
            report = worker.report(harness.grant(worker, dispatch), files=FILES, inputs=inputs)
            harness.deliver(report, worker.heartbeat())
        else:
            harness.settle()
    harness.settle()
    assert harness.get_run(run).state is RunState.SUCCEEDED
    return counts


def measure_twice(size: int, second: dict[str, Any], top: dict[str, Any]) -> tuple[Counter[str], Counter[str]]:
    harness, tasks = EventsHarness(), build_pipeline(size, **second)
    harness.add_workers(make_job_worker("worker", slots=2))
    return measure_run(harness, tasks, top), measure_run(harness, tasks, top)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("second", "top"),
    [
        pytest.param({}, {}, id="plain"),
        pytest.param({"needs": ["setup"]}, {"max_parallel": 2}, id="throttled"),
    ],
)
def test_four_times_as_many_items_cost_about_four_times_as_much(second: dict[str, Any], top: dict[str, Any]) -> None:
    (small, small_again), (large, large_again) = measure_twice(40, second, top), measure_twice(160, second, top)

    assert [run["jobs"] for run in (small, small_again, large, large_again)] == [82, 0, 322, 0]
    assert large["steps"] < 4.4 * small["steps"]
    assert large["queries"] < 4.4 * small["queries"]
    assert large_again["steps"] < 4.4 * small_again["steps"]
    assert large_again["queries"] - small_again["queries"] < (322 - 82) / 4, "hits must be looked up in batches"
