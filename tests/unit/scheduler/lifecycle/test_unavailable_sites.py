"""Tests that tasks wait or fail when their site is lost."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, job, submit_run
from warrener.core.errors import FailureCause
from warrener.model.ids import RunId
from warrener.model.run_states import RunState
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import IN_FLIGHT_STATES, TaskState
from warrener_services.control_plane.db.changes import ChangeSet, RunCommandChanges
from warrener_services.control_plane.db.rows.run_commands import CommandAction, NewRunCommand

AFTER_S, LONG_S = 30, 60
PAIR = {"a": job(), "b": job(needs=["a"])}


class Sites:
    """Two sites, `north` and `south`, and a worker for calls. Runs start at `north`."""

    def __init__(self, harness: SchedulerHarness) -> None:
        self.harness = harness
        harness.config = replace(harness.config, site_lost_after=timedelta(seconds=AFTER_S))
        harness.engine.reconfigure(harness.config)
        caller = FakeWorker("caller")
        self.north, self.south = (
            [*(FakeWorker(f"{kind}-{site}", kind, site=site) for kind in (TaskKind.JOB, TaskKind.STAGE)), caller]
            for site in ("north", "south")
        )
        harness.add_workers(*self.north, *self.south)

    def start_run(self, tasks: dict[str, Any], *done: str, on_site_lost: str = "fail", **top: Any) -> RunId:
        run = submit_run(self.harness, tasks, defaults={"on_site_lost": on_site_lost}, **top)
        self.harness.advance(seconds=1)
        self.complete_tasks(self.north, *done)
        return run

    def complete_tasks(self, workers: list[FakeWorker], *names: str) -> None:
        for name in names:
            dispatch = self.harness.last_dispatch(name)
            worker = next(worker for worker in workers if worker.kind is dispatch.task_kind)
            self.harness.deliver(
                worker.report(dispatch if worker.kind is TaskKind.CALL else self.harness.grant(worker, dispatch))
            )

    def heartbeat_only(self, workers: list[FakeWorker], seconds: int = LONG_S, **more: Any) -> None:
        for _ in range(seconds // 5):
            self.harness.now += timedelta(seconds=5)
            self.harness.deliver(*(worker.heartbeat(**more) for worker in workers))
        self.harness.check_invariants()

    def send_command(self, run: RunId, what: CommandAction) -> None:
        self.harness.transact(
            lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(run, what, self.harness.now)])))
        )


@pytest.fixture
def sites(harness: SchedulerHarness) -> Sites:
    return Sites(harness)


@pytest.mark.parametrize(("on_site_lost", "state"), [("wait", TaskState.READY), ("fail", TaskState.FAILED)])
def test_task_at_lost_site_waits_or_fails_as_configured(
    harness: SchedulerHarness, sites: Sites, on_site_lost: str, state: TaskState
) -> None:
    run = sites.start_run(PAIR, "a", on_site_lost=on_site_lost)
    sites.heartbeat_only(sites.south)
    row = harness.get_task(run, 1)
    assert (row.state, harness.get_run(run).site) == (state, "north")
    assert (row.cause == FailureCause.LOST and "site north, which has" in str(row.message)) == (on_site_lost == "fail")


@pytest.mark.sampled
@pytest.mark.parametrize("interruption", ["restart", "broker", "one worker", "pause", "just ready"])
def test_site_lost_timer_restarts_after_interruption(
    harness: SchedulerHarness, sites: Sites, interruption: str
) -> None:
    run = sites.start_run(
        {"a": job(), "b": job(needs=["a"], delay="55s" if interruption == "just ready" else "0s")}, "a"
    )
    sites.heartbeat_only(sites.south, 20)
    if interruption == "restart":
        harness.crash()
    elif interruption == "broker":
        # No messages arrive, not even the scheduler's own, so this looks like a broker outage.
        harness.advance(seconds=LONG_S)
    elif interruption == "one worker":
        sites.heartbeat_only(sites.north[1:], state="draining")
    elif interruption == "pause":
        sites.send_command(run, "pause")
        sites.heartbeat_only(sites.south)
        sites.send_command(run, "resume")
    else:
        sites.heartbeat_only(sites.south, 35)
    sites.heartbeat_only(sites.south, AFTER_S - 5)
    assert harness.get_states(run)["b"] is not TaskState.FAILED
    sites.heartbeat_only(sites.south, AFTER_S)
    assert harness.get_states(run)["b"] is TaskState.FAILED


def test_job_that_outlives_its_worker_does_not_fail_with_its_site(harness: SchedulerHarness, sites: Sites) -> None:
    run = sites.start_run({**PAIR, "long": job()}, "a")
    harness.deliver(sites.north[0].heartbeat(detached_jobs=True))
    harness.grant(sites.north[0], harness.last_dispatch("long"))
    sites.heartbeat_only(sites.south)
    assert harness.get_states(run)["b"] is TaskState.FAILED
    assert harness.get_states(run)["long"] in IN_FLIGHT_STATES


def test_map_items_at_lost_site_fail_without_separate_timeouts(harness: SchedulerHarness, sites: Sites) -> None:
    run = sites.start_run({"m": job(for_each={"over": [1, 2, 3, 4], "max_parallel": 1})}, "m[0]", on_site_lost="fail")
    sites.heartbeat_only(sites.south)
    assert harness.get_run(run).state == RunState.FAILED


def test_cancelled_run_finishes_even_if_site_of_its_finally_task_is_lost(
    harness: SchedulerHarness, sites: Sites
) -> None:
    run = sites.start_run({**PAIR, "tidy": job()}, "a", **{"finally": ["tidy"]})
    sites.send_command(run, "cancel")
    sites.heartbeat_only(sites.south, 2 * LONG_S)
    assert harness.get_states(run)["tidy"] is TaskState.FAILED
    assert harness.get_run(run).finished_at is not None


def test_poll_checks_few_runs_and_waiting_runs_do_not_block_others(
    harness: SchedulerHarness, sites: Sites, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("warrener_services.scheduler.lifecycle.sites.RUNS_PER_POLL", 1)
    runs, failed = [], set()
    for on_site_lost in ("wait", "fail", "fail"):
        runs.append(harness.submit({"a": job(), "b": job(needs=["a"], on_site_lost=on_site_lost)}))
        sites.complete_tasks(sites.north, "a")
    for _ in range(LONG_S // 5):
        sites.heartbeat_only(sites.south, 5)
        failed.add(sum(harness.get_run(run).failed for run in runs))
    assert failed == {0, 1, 2}


def test_cross_site_job_fails_undispatched_when_site_of_its_run_is_lost(
    harness: SchedulerHarness, sites: Sites
) -> None:
    cross_site_job = {"needs": ["a"], "site": "south", "delay": "20s", "argv": ["x"], "inputs": ["x"]}
    run = sites.start_run({"a": job(), "b": cross_site_job}, "a")
    sites.heartbeat_only(sites.south, 2 * LONG_S)
    assert harness.get_states(run)["b"] is TaskState.FAILED
    assert "b" not in [dispatch.task_name for dispatch in harness.dispatches]
