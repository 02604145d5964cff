"""Tests that a run stays pinned to its site once a task has succeeded there, and otherwise leaves a lost site."""

from __future__ import annotations

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, job
from warrener.core.errors import FailureCause
from warrener.core.run_states import RunState
from warrener.core.task_kinds import TaskKind
from warrener.db.changes import ChangeSet, RunCommandChanges
from warrener.db.rows.run_commands import NewRunCommand
from warrener.messages.reports import AttemptOutcome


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


def test_run_leaves_lost_site_when_rerun_from_start(harness: SchedulerHarness) -> None:
    north, south = FakeWorker("job-n", TaskKind.JOB, site="north"), FakeWorker("job-s", TaskKind.JOB, site="south")
    harness.add_workers(north, south)
    run = harness.submit({"a": job(), "b": job(needs=["a"])})
    harness.deliver(north.report(harness.grant(north, harness.last_dispatch("a"))))
    harness.grant(north, harness.last_dispatch("b"))
    harness.expire_other_workers(south)
    for task_name, site in (("b", "north"), ("a", None)):
        harness.transact(
            lambda tx, task_name=task_name: tx.write(
                ChangeSet(
                    commands=RunCommandChanges(
                        new=[NewRunCommand(run, "rerun", harness.now, None, f'{{"tasks":["{task_name}"]}}')]
                    )
                )
            )
        )
        harness.advance(seconds=2)
        assert harness.get_run(run).site == site
    harness.deliver(south.heartbeat())
    for task in ("a", "b"):
        harness.deliver(south.report(harness.grant(south, harness.last_dispatch(task))))
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_retried_run_returns_to_its_site(harness: SchedulerHarness) -> None:
    north, south = FakeWorker("job-n", TaskKind.JOB, site="north"), FakeWorker("job-s", TaskKind.JOB, site="south")
    harness.add_workers(north, south)
    run = harness.submit({"a": job()})
    harness.deliver(
        north.report(harness.grant(north, harness.last_dispatch()), AttemptOutcome.FAILED, cause=FailureCause.EXIT)
    )
    assert harness.engine.state.runs.sites == {}
    harness.transact(
        lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(run, "rerun", harness.now)])))
    )
    harness.advance(seconds=2)
    assert harness.routes[-1] == ("worker.job-n", ["a"], True)
