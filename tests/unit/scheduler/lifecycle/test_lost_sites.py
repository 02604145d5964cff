"""Tests that a run stays pinned to its site once a task has succeeded there, and otherwise leaves a lost site."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, job
from warrener.messages.reports import AttemptOutcome
from warrener.messages.submissions import CancelRunsMessage
from warrener.model.run_states import RunState
from warrener.model.task_kinds import TaskKind


def test_run_stays_at_its_site(harness: SchedulerHarness) -> None:
    north, south = FakeWorker("job-n", TaskKind.JOB, site="north"), FakeWorker("job-s", TaskKind.JOB, site="south")
    harness.add_workers(north, south)
    run = harness.submit({"a": job(), "b": job(needs=["a"]), "c": job(needs=["b"])})
    harness.deliver(north.report(harness.grant(north, harness.last_dispatch("a"))))
    assert harness.get_run(run).site == "north"
    assert harness.routes[-1] == ("worker.job-n", ["b"], True)
    harness.crash()
    harness.deliver(north.heartbeat(), south.heartbeat())
    harness.deliver(south.claim(harness.last_dispatch("b")))
    assert south.grants == []
    harness.deliver(north.report(harness.grant(north, harness.last_dispatch("b"))))
    assert harness.routes[-1] == ("worker.job-n", ["c"], True)


def test_run_without_finished_tasks_moves_from_lost_site(harness: SchedulerHarness) -> None:
    north, south = FakeWorker("job-n", TaskKind.JOB, site="north"), FakeWorker("job-s", TaskKind.JOB, site="south")
    harness.add_workers(north, south)
    run = harness.submit({"a": job(), "b": job(needs=["a"])})
    harness.grant(north, harness.last_dispatch("a"))
    harness.expire_other_workers(south)
    assert harness.get_run(run).site is None
    harness.deliver(south.report(harness.grant(south, harness.last_dispatch("a"))))
    assert harness.get_run(run).site == "south"
    harness.deliver(south.report(harness.grant(south, harness.last_dispatch("b"))))
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_run_with_finished_tasks_waits_for_lost_site(harness: SchedulerHarness) -> None:
    north, south = FakeWorker("job-n", TaskKind.JOB, site="north"), FakeWorker("job-s", TaskKind.JOB, site="south")
    harness.add_workers(north, south)
    run = harness.submit({"a": job(), "b": job(needs=["a"])})
    harness.deliver(north.report(harness.grant(north, harness.last_dispatch("a"))))
    harness.grant(north, harness.last_dispatch("b"))
    harness.dispatches.clear()
    harness.expire_other_workers(south)
    assert harness.get_run(run).site == "north"
    assert not harness.dispatches
    harness.deliver(north.heartbeat())
    harness.deliver(north.report(harness.grant(north, harness.last_dispatch("b"))))
    assert harness.get_run(run).state == RunState.SUCCEEDED


@pytest.mark.parametrize("named", [[], ["a"]])
def test_linked_run_repeats_the_work_of_a_lost_site_elsewhere(harness: SchedulerHarness, named: list[str]) -> None:
    north = FakeWorker("job-n", TaskKind.JOB, site="north")
    south = FakeWorker("job-s", TaskKind.JOB, site="south")
    harness.add_workers(north, south)
    run = harness.submit({"a": job(), "b": job(needs=["a"])})
    harness.deliver(north.report(harness.grant(north, harness.last_dispatch("a"))))
    harness.grant(north, harness.last_dispatch("b"))
    harness.expire_other_workers(south)
    del harness.workers["job-n"]
    harness.deliver(CancelRunsMessage(owner="me", runs=[run]))
    run = harness.rerun(run, *named)
    for task in ("a", "b"):
        assert harness.last_dispatch(task).run == run
        harness.deliver(south.report(harness.grant(south, harness.last_dispatch(task))))
    assert (harness.get_run(run).state, harness.get_run(run).site) == (RunState.SUCCEEDED, "south")


@pytest.mark.parametrize("tasks", [{"a": job(), "b": job(needs=["a"])}, {"b": job(checkpoint={"signal": "USR1"})}])
def test_linked_run_returns_to_the_site_of_its_files(harness: SchedulerHarness, tasks: dict[str, Any]) -> None:
    north = FakeWorker("job-n", TaskKind.JOB, site="north")
    south = FakeWorker("job-s", TaskKind.JOB, site="south")
    harness.add_workers(south, north)
    run = harness.submit(tasks)
    for name in tasks:
        outcome = AttemptOutcome.FAILED if name == "b" else AttemptOutcome.SUCCEEDED
        harness.deliver(north.report(harness.grant(north, harness.last_dispatch(name)), outcome))
    assert harness.engine.state.runs.sites == {}
    run = harness.rerun(run)
    assert (harness.last_dispatch().run, harness.routes[-1]) == (run, ("worker.job-n", ["b"], True))
