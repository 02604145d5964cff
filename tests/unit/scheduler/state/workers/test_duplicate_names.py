"""Tests for detecting two workers with the same name on different hosts, and for cases that only look similar."""

from __future__ import annotations

from datetime import timedelta

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, job
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import TaskState


@pytest.fixture
def first(harness: SchedulerHarness) -> FakeWorker:
    worker = FakeWorker("job-a", TaskKind.JOB, instance_id="b1")
    harness.add_workers(worker)
    return worker


def list_alert_texts(harness: SchedulerHarness) -> list[str]:
    return [alert.text for alert in harness.alerts if alert.subject == "job-a" and not alert.resolved]


def test_newer_of_two_workers_with_same_name_is_evicted_and_alert_names_both(
    harness: SchedulerHarness, first: FakeWorker
) -> None:
    run = harness.submit({"a": job()})
    grant = harness.grant(first, harness.last_dispatch())
    second = FakeWorker("job-a", TaskKind.JOB, instance_id="b2")
    for _ in range(6):
        harness.now += timedelta(seconds=1)
        harness.deliver(second.heartbeat(host="copy"))
        harness.deliver(first.heartbeat(grant, host="original"))
    assert list_alert_texts(harness) == ["two workers are using the name job-a: on original and copy"]
    assert set(harness.evicted_instances) == {"b2"}
    harness.deliver(first.report(grant))
    assert harness.get_task(run).state is TaskState.SUCCEEDED
    harness.advance(minutes=2)  # The broker may have been down, so nothing is known.
    assert not harness.alerts[-1].resolved
    for _ in range(5):
        harness.deliver(first.heartbeat())
        harness.advance(seconds=5)
    assert harness.alerts[-1].resolved


def test_forged_instance_without_attempts_evicts_no_worker(harness: SchedulerHarness, first: FakeWorker) -> None:
    # Its instance ID makes it appear to have started earlier.
    forged = FakeWorker("job-a", TaskKind.JOB, instance_id="a0")
    harness.submit({"a": job()})
    grant = harness.grant(first, harness.last_dispatch())
    for _ in range(10):
        harness.advance(seconds=1)
        harness.deliver(forged.heartbeat())
        harness.deliver(first.heartbeat(grant))
    assert len(list_alert_texts(harness)) == 1
    assert harness.evicted_instances == []
    harness.deliver(forged.heartbeat(slots=0))
    known = harness.engine.state.fleet.get("job-a")
    assert known is not None
    assert (known.instance_id, known.slots) == (first.instance_id, first.slots)


def test_late_heartbeats_of_restarted_worker_are_not_a_duplicate(harness: SchedulerHarness, first: FakeWorker) -> None:
    late = [first.heartbeat() for _ in range(5)]
    del harness.workers["job-a"]  # The old instance has exited, so it no longer responds.
    restarted = FakeWorker("job-a", TaskKind.JOB, instance_id="b2")
    for old in late:
        harness.deliver(restarted.heartbeat(), old)
    for _ in range(5):
        harness.advance(seconds=10)
        harness.deliver(restarted.heartbeat())
    assert (list_alert_texts(harness), harness.evicted_instances) == ([], [])


def test_repeatedly_killed_worker_is_not_a_duplicate(harness: SchedulerHarness, first: FakeWorker) -> None:
    del harness.workers["job-a"]
    for number in range(2, 12):
        harness.advance(seconds=2)
        harness.deliver(FakeWorker("job-a", TaskKind.JOB, instance_id=f"c{number:02}").heartbeat())
    assert (list_alert_texts(harness), harness.evicted_instances) == ([], [])
