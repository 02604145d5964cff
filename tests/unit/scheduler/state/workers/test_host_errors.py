"""Tests for deciding whether a failure is the fault of its host."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

from warrener.model.ids import RunId
from warrener.model.task_states import TaskState
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener.scheduling.task_policy import parse_policy
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.rules.stored_spec import EMPTY_SPEC
from warrener_services.scheduler.state.workers.hosts import FAILURE_WINDOW, HostFailureHistory

NOW = datetime(2026, 3, 1, 12, tzinfo=UTC)
TASK = TaskRow(
    run=RunId("r"),
    n=0,
    shard=0,
    name="a",
    kind="stage",
    scheduling_key=SchedulingKey("stage"),
    workflow="w",
    spec=EMPTY_SPEC,
    templated=False,
    policy=parse_policy("{}"),
    priority=4,
    slots=1,
    deadline_at=NOW,
    fanout=0,
    state=TaskState.RUNNING,
    unmet_needs=0,
    level=5,
    ready_at=NOW,
)


def test_host_is_blamed_only_if_another_succeeded_and_no_other_failed() -> None:
    history = HostFailureHistory()
    assert not history.record_failure(TASK, "a", NOW), "nobody could"
    history.record_success("stage", "b", NOW)
    assert history.record_failure(TASK, "a", NOW)
    assert not history.record_failure(TASK, "c", NOW), "a failed too"
    assert not history.record_failure(TASK, "c", NOW + FAILURE_WINDOW), "that somebody could is long ago"


def test_short_lived_hosts_are_forgotten() -> None:
    history = HostFailureHistory()
    for n in range(100):
        now = NOW + n * timedelta(minutes=1)
        history.record_success("stage", f"container-{n}", now)
        history.record_failure(TASK, f"container-{n}", now)
    stored = FAILURE_WINDOW / timedelta(minutes=1)
    assert len(history._succeeded_at) == len(history._failed["w", "a"]) == stored


def test_host_that_keeps_reporting_is_remembered() -> None:
    history = HostFailureHistory()
    for n in range(100):
        history.record_success("stage", "b", NOW + n * timedelta(minutes=1))
        history.record_success("env", "c", NOW + n * timedelta(minutes=1))
    assert list(history._succeeded_at) == [("stage", "b"), ("env", "c")]
