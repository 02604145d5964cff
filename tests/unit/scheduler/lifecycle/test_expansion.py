"""Tests for large runs, whose tasks are written in chunks over many ticks while other events occur."""

from __future__ import annotations

from collections import Counter
from datetime import timedelta
from itertools import pairwise
from random import Random

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, insert_run
from warrener.messages.reports import AttemptOutcome
from warrener.messages.submissions import CancelRunsMessage, RunSubmission, SubmitMessage
from warrener.model.ids import RunId
from warrener.model.run_states import RunState
from warrener.model.task_states import TaskState
from warrener_services.scheduler.handlers import run_commands
from warrener_services.scheduler.lifecycle import expansion as parts


@pytest.fixture(autouse=True)
def small(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lower the size thresholds so that a run with a few tasks counts as large."""
    monkeypatch.setattr(parts, "LARGE_RUN_TASKS", 5)
    monkeypatch.setattr(parts, "CHUNK_ROWS", 4)
    monkeypatch.setattr(run_commands, "CANCEL_BATCH_SIZE", 3)


def make_random_tasks(size: int) -> dict[str, object]:
    """Return `size` tasks, each of which depends on up to two random earlier tasks."""
    rng = Random(size)
    return {
        f"t{n}": call() | {"needs": [f"t{item}" for item in rng.sample(range(n), min(n, rng.randrange(3)))]}
        for n in range(size)
    }


def finish(harness: SchedulerHarness, worker: FakeWorker, run: RunId) -> None:
    """Report success for all dispatches until the run finishes."""
    done = 0
    for _ in range(100):
        dispatches, done = harness.dispatches[done:], len(harness.dispatches)
        harness.deliver(*(worker.report(dispatch) for dispatch in dispatches))
        if harness.get_run(run).finished_at is not None:
            return
    raise AssertionError("the run does not end")


@pytest.mark.sampled
@pytest.mark.parametrize("crashes", [(), (1,), (2, 3), (5,)])
def test_large_run_is_written_in_chunks_without_duplicates(harness: SchedulerHarness, crashes: tuple[int, ...]) -> None:
    worker = FakeWorker("a", slots=100)
    harness.add_workers(worker)
    run = insert_run(harness, make_random_tasks(30))
    sizes = []
    harness.now += timedelta(seconds=1)
    for tick in range(40):
        if tick in crashes:
            harness.crash()
            harness.add_workers(worker)
        harness.advance(seconds=0)
        sizes.append(len(harness.get_states(run)))
        if harness.get_run(run).state != RunState.ACCEPTED:
            break
    assert sizes[-1] == 30
    assert max(after - before for before, after in pairwise(sizes)) <= parts.CHUNK_ROWS
    finish(harness, worker, run)
    row = harness.get_run(run)
    assert (row.state, row.tasks, row.failed) == (RunState.SUCCEEDED, 30, 0)
    assert set(Counter(dispatch.task_name for dispatch in harness.dispatches).values()) <= (
        {1} if not crashes else {1, 2}
    )


def test_tasks_start_before_run_is_fully_written(harness: SchedulerHarness) -> None:
    worker = FakeWorker("a", slots=100)
    harness.add_workers(worker)
    run = harness.submit({f"t{n}": call() for n in range(20)})
    harness.advance(seconds=0)
    assert harness.get_run(run).state == RunState.ACCEPTED
    assert harness.dispatches
    harness.deliver(*(worker.report(dispatch, AttemptOutcome.FAILED) for dispatch in harness.dispatches))
    finish(harness, worker, run)
    assert harness.get_run(run).failed == 4


def start_large_run(
    harness: SchedulerHarness, tasks: dict[str, object], top: dict[str, object]
) -> tuple[FakeWorker, RunId]:
    """Submit a run, and run ticks until its first task is dispatched."""
    worker = FakeWorker("a", slots=100)
    harness.add_workers(worker)
    request = SubmitMessage(
        owner="me", workflow={"workflow": "w", "tasks": tasks, **top}, runs=[RunSubmission(key="k")]
    )
    run = harness.submit_and_get_reply(request).results[0].run
    for _ in range(20):
        if not harness.dispatches:
            harness.advance(seconds=0)
    return worker, run


def test_large_run_executes_finally_task_when_all_tasks_are_skipped_on_write(harness: SchedulerHarness) -> None:
    tasks = {f"t{n}": call(when="run.id == ''") for n in range(8)} | {"end": call()}
    worker, run = start_large_run(harness, tasks, {"finally": ["end"]})
    finish(harness, worker, run)
    assert harness.get_states(run)["end"] is TaskState.SUCCEEDED


def test_failure_stops_run_that_is_still_being_written(harness: SchedulerHarness) -> None:
    tasks = {"first": call()} | {f"t{n}": call(delay="1h") for n in range(30)}
    worker, run = start_large_run(harness, tasks, {"on_failure": "stop"})
    harness.deliver(worker.report(harness.dispatches[0], AttemptOutcome.FAILED))
    finish(harness, worker, run)
    assert harness.get_run(run).cancelled == 30


def test_small_run_does_not_wait_for_large_run(harness: SchedulerHarness) -> None:
    harness.add_workers(FakeWorker("a", slots=100))
    insert_run(harness, make_random_tasks(100))
    harness.advance(seconds=1)
    small = harness.submit({"a": call()})
    assert harness.get_run(small).state == RunState.RUNNING
    assert harness.dispatches[-1].run == small


@pytest.mark.sampled
@pytest.mark.parametrize("after", [0, 1, 3, 20])
def test_large_run_can_be_cancelled_at_any_point_of_expansion(harness: SchedulerHarness, after: int) -> None:
    worker = FakeWorker("a", slots=2)
    harness.add_workers(worker)
    run = insert_run(harness, make_random_tasks(40))
    harness.now += timedelta(seconds=1)
    for _ in range(after):
        harness.advance(seconds=0)
    harness.deliver(CancelRunsMessage(owner="me", runs=[run]))
    dispatched = len(harness.dispatches)
    for _ in range(30):
        harness.advance(seconds=0)
    harness.advance(seconds=10)
    harness.advance(seconds=10)
    row = harness.get_run(run)
    assert (row.state, row.failed) == (RunState.CANCELLED, 0)
    assert len(harness.dispatches) == dispatched
    assert set(harness.get_states(run).values()) <= {TaskState.CANCELLED}
    assert len(harness.get_states(run)) == (40 if after > 1 else 0)
