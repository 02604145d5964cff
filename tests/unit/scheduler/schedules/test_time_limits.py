"""Tests for time limits: the earliest start and the expiry of a run, and start timeouts and deadlines of tasks."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest

from tests.support.scheduler_harness import START, FakeWorker, SchedulerHarness, call, job, make_job_worker
from tests.support.schedules_harness import SchedulesHarness
from warrener.messages.submissions import RunSubmission, SubmitMessage
from warrener.model.ids import RunId
from warrener_services.alerts.delay_alerts import DeadlinePredictor
from warrener_services.control_plane.db.changes import ChangeSet, RunCommandChanges
from warrener_services.control_plane.db.rows.run_commands import CommandAction, NewRunCommand

HOUR = timedelta(hours=1)


def send_command(harness: SchedulerHarness, run: RunId, what: CommandAction) -> None:
    harness.transact(
        lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(run, what, harness.now)])))
    )
    advance_with_heartbeats(harness, seconds=1)
    advance_with_heartbeats(harness, seconds=1)


def advance_with_heartbeats(harness: SchedulerHarness, **length: float) -> None:
    harness.advance(**length)
    harness.deliver(*(worker.heartbeat() for worker in harness.workers.values()))


def test_not_before_survives_crash_and_deadlines_count_from_it() -> None:
    harness = SchedulerHarness()
    run = harness.submit({"a": call(deadline="1h")}, RunSubmission(key="k", not_before=START + HOUR))
    advance_with_heartbeats(harness, minutes=59)
    assert harness.get_states(run) == {}
    harness.crash()
    advance_with_heartbeats(harness, minutes=2)
    assert (harness.get_states(run), harness.get_task(run).deadline_at) == ({"a": "ready"}, START + 2 * HOUR)


def test_run_waiting_for_not_before_does_not_hold_concurrency_key() -> None:
    harness, workflow = SchedulerHarness(), {"workflow": "w", "concurrency": {"key": "k"}, "tasks": {"a": call()}}
    runs = [RunSubmission(key="then", not_before=START + HOUR), RunSubmission(key="now")]
    then, now = (
        result.run
        for result in harness.submit_and_get_reply(SubmitMessage(owner="me", workflow=workflow, runs=runs)).results
    )
    for hours in (0, 2):
        advance_with_heartbeats(harness, hours=hours)
        assert (harness.get_run(then).state, harness.get_run(now).state) == ("accepted", "running")
    send_command(harness, now, "cancel")
    assert harness.get_run(then).state == "running"


@pytest.mark.parametrize("times", [{}, {"not_before": START + HOUR / 2}, {"expires": START - HOUR}])
def test_unstarted_run_expires_and_retry_starts_it(times: dict[str, Any]) -> None:
    harness = SchedulerHarness()
    run = harness.submit({"a": call()}, RunSubmission(**{"key": "k", "expires": START + HOUR, **times}))
    advance_with_heartbeats(harness, seconds=1)
    harness.now += 2 * HOUR
    harness.add_workers(FakeWorker("hand"))
    assert (harness.get_run(run).state, harness.dispatches) == ("cancelled", [])
    assert "expired" in harness.transact(lambda tx: tx.commands.list_audit_entries(run))[0].reason
    harness.rerun(run)
    assert len(harness.dispatches) == 1


@pytest.mark.parametrize(("is_claimed", "state"), [(True, "running"), (False, "cancelled")])
def test_claim_prevents_run_expiry_but_dispatch_does_not(is_claimed: bool, state: str) -> None:
    harness, worker = SchedulerHarness(), make_job_worker("hand")
    harness.add_workers(worker)
    run = harness.submit({"a": job()}, RunSubmission(key="k", expires=START + timedelta(seconds=5)))
    advance_with_heartbeats(harness, seconds=1)
    if is_claimed:
        harness.grant(worker, harness.last_dispatch())
    harness.advance(seconds=5)
    assert harness.get_run(run).state == state


@pytest.mark.parametrize("is_claimed", [True, False])
def test_start_timeout_spans_all_dispatches_until_one_starts(is_claimed: bool) -> None:
    harness, worker = SchedulerHarness(), make_job_worker("hand")
    harness.add_workers(worker)
    run = harness.submit({"a": job(start_timeout="20s")})
    if is_claimed:
        harness.grant(worker, harness.last_dispatch())
    harness.now += timedelta(seconds=70)
    harness.add_workers(make_job_worker("other"))
    assert (harness.get_task(run).state == "expired") != is_claimed


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("origin", "ended", "state"),
    [
        ("ready", "50", "dispatched"),
        ("run", "50", "expired"),
        ("run", "30", "dispatched"),
        ("logical", "30", "expired"),
    ],
)
def test_task_expires_and_names_upstream_task_that_finished_too_late(origin: str, ended: str, state: str) -> None:
    schedules_harness = SchedulesHarness()
    schedules_harness.deploy(
        "@hourly",
        tasks={"parent": call(), "child": call(needs=["parent"], start_timeout="25s", start_timeout_from=origin)},
    )
    schedules_harness.advance_to("12:00:20")
    (run,) = schedules_harness.list_active_runs()
    schedules_harness.advance_to(f"12:00:{ended}")
    schedules_harness.finish_calls()
    assert schedules_harness.get_states(run)["child"] == state
    if state == "expired":
        assert schedules_harness.get_task(run, 1).message == "parent finished too late for its start timeout of 25 s"
        run = schedules_harness.rerun(run)
        assert schedules_harness.get_states(run)["child"] == "dispatched"


@pytest.mark.parametrize(("wall", "due"), [("6:00", "29 04:00"), ("02:30", "29 01:00"), ("22:00 UTC", "29 22:00")])
def test_wall_clock_deadline_is_next_such_time_in_schedule_zone(wall: str, due: str) -> None:
    schedules_harness = SchedulesHarness("2026-03-28T12:00Z")
    schedules_harness.deploy({"cron": "0 23 * * *", "zone": "Europe/Berlin"}, tasks={"a": call(deadline_at=wall)})
    schedules_harness.advance_to("22:00")
    assert f"{schedules_harness.get_task(schedules_harness.list_active_runs()[0]).deadline_at:%d %H:%M}" == due


def test_predicted_deadline_miss_names_critical_path() -> None:
    harness, predictor = SchedulerHarness(), DeadlinePredictor()
    tasks = {
        "short": call(expected_duration="1m"),
        "long": call(expected_duration="40m"),
        "aside": call(expected_duration="9h"),
    }
    harness.submit({**tasks, "end": call(needs=["short", "long"], expected_duration="10m", deadline="1h")})
    assert harness.transact(lambda tx: predictor.poll(tx, START + timedelta(minutes=9))) == []
    (alert,) = harness.transact(lambda tx: predictor.poll(tx, START + timedelta(minutes=12)))
    assert "2m late" in alert.text
    assert "long (40m) → end (10m)." in alert.cause
