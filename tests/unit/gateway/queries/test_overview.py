"""Tests for the views that summarize the installation: overview, queues, workers, datasets, alerts and dead letters."""

from __future__ import annotations

from datetime import timedelta

import pytest

from tests.support.events_harness import EventsHarness
from tests.support.scheduler_harness import call
from warrener.api.overview import OverviewView
from warrener.broker.topology import DEAD_LETTER_EXCHANGE, REPORTS_EXCHANGE
from warrener.core.errors import InvalidRequestError
from warrener_services.control_plane.db.changes import ChangeSet
from warrener_services.control_plane.db.rows.logs_and_messages import DeadLetterRow
from warrener_services.control_plane.db.rows.workers import WorkerRow
from warrener_services.gateway.queries import overview


@pytest.fixture
def harness() -> EventsHarness:
    harness = EventsHarness()
    harness.transact(lambda tx: tx.workers.save([WorkerRow.from_heartbeat(harness.worker.heartbeat(), harness.now)]))
    return harness


def get_overview(harness: EventsHarness) -> OverviewView:
    return harness.transact(lambda tx: overview.build_overview(tx, harness.now - timedelta(hours=1), harness.now, ""))


def fail_run(harness: EventsHarness, message: str, name: str = "w") -> str:
    harness.advance_and_settle()
    run = harness.start_run({"a": call(retries=0)}, name=name)
    harness.finish_attempts(run, cause="error", message=message)
    return run


def test_overview_groups_recent_failures_by_workflow_and_error(
    harness: EventsHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    fail_run(harness, "too old")
    harness.now += timedelta(hours=2)
    first, other, elsewhere, last = (
        fail_run(harness, message, name)
        for message, name in (("no row 7", "w"), ("disk full", "w"), ("no row 7", "v"), ("no row 81", "w"))
    )
    harness.start_run({"a": call()})
    view = get_overview(harness)
    assert [(group.runs, group.failure.error) for group in view.failures] == [
        ([last, first], "no row 81"), ([elsewhere], "no row 7"), ([other], "disk full"),
    ]  # fmt: skip
    assert [hour.failed for hour in view.hourly] == [0] * 21 + [1, 0, 4]
    assert (view.unfinished, view.open_alerts, view.has_more_failures) == ({"running": 1}, {"error": 5}, False)
    monkeypatch.setattr(overview, "MAX_COUNTED_RUNS", 4)
    monkeypatch.setattr(overview, "MAX_EXAMINED_FAILURES", 2)
    view = get_overview(harness)
    assert ([hour.failed for hour in view.hourly], view.has_more_failures) == ([0, 4], True)


def test_overview_reports_services_that_have_stopped(harness: EventsHarness) -> None:
    fail_run(harness, "no")
    harness.transact(lambda tx: tx.shards.renew(harness.epochs, harness.now))
    assert [service.name for service in get_overview(harness).services if not service.is_healthy] == []
    harness.now += timedelta(minutes=5)
    unhealthy = [service.name for service in get_overview(harness).services if not service.is_healthy]
    assert unhealthy == ["schedulers", "workers", "alerting"]


@pytest.mark.parametrize("attempts", [0, 1])
def test_withheld_slots_of_a_queue_are_not_in_use(harness: EventsHarness, attempts: int) -> None:
    row = WorkerRow.from_heartbeat(harness.worker.heartbeat(), harness.now)
    row = row._replace(slots=8, free=5 - attempts, withheld=3, attempts=attempts)
    harness.transact(lambda tx: tx.workers.save([row]))
    (queue,) = harness.client.get("queues")
    assert (queue.slots, queue.used, queue.free) == (8, attempts, 5 - attempts)


def test_queues_and_workers_show_what_waits_and_what_runs(harness: EventsHarness) -> None:
    began = harness.now
    run = harness.start_run({"busy": call(), "a": call("absent.f"), "b": call("absent.f")})
    harness.deliver(harness.worker.claim(*harness.list_in_flight()))
    harness.advance_and_settle()
    blocked, served = harness.client.get("queues")
    assert (blocked.name, blocked.ready, blocked.oldest_ready_at, blocked.slots) == ("call.absent", 2, began, 0)
    assert (blocked.wait_reason.run, blocked.wait_reason.is_stuck) == (run, True)
    assert (served.ready, served.in_flight, served.workers, served.wait_reason) == (0, 1, ["hand"], None)
    assert [(task.run, task.task) for task in harness.client.get("worker/hand").tasks] == [(run, "busy")]
    with pytest.raises(InvalidRequestError, match="404"):
        harness.client.get("worker/absent")


def test_host_failures_include_attempts_that_were_retried(harness: EventsHarness) -> None:
    harness.start_run({"flaky": call(retries=1)})
    harness.finish_attempts(cause="timeout", message="too slow")
    harness.advance_and_settle(seconds=20)
    harness.finish_attempts()
    fail_run(harness, "no")
    (host,) = harness.client.list_host_failures().hosts
    assert (host.host, host.workers) == (harness.client.get("worker/hand").host, ["hand"])
    assert [(attempt.task, attempt.error) for attempt in host.latest] == [("a", "no"), ("flaky", "too slow")]
    assert (host.count, host.causes) == (2, {"error": 1, "timeout": 1})
    (rated,) = harness.client.list_host_failures(rates=True).hosts
    assert (host.failure_rate, rated.succeeded, rated.failure_rate) == (None, 1, 2 / 3)
    assert not harness.client.list_host_failures(since=harness.now + timedelta(seconds=1)).hosts


def test_alert_refers_to_its_task(harness: EventsHarness) -> None:
    run = fail_run(harness, "no")
    harness.client.request("test", "alerts")
    references = [alert.reference and alert.reference.model_dump() for alert in harness.client.get("alerts")]
    assert references == [None, {"type": "task", "name": "a", "run": run, "project": None}]


def test_dataset_names_its_latest_producer_and_its_waiting_tasks(harness: EventsHarness) -> None:
    producer = harness.start_run({"make": call(produces="sst/1")})
    harness.finish_attempts()
    waiter = harness.start_run({"use": call(awaits={"dataset": "sst/2"})})
    (view,) = harness.client.get("datasets")
    assert (view.latest.dataset, view.latest.run, view.latest.task) == ("sst/1", producer, "make")
    waiting = {path: harness.client.get(f"dataset/{path}").waiting for path in ("sst", "sst/1", "sst/2")}
    assert [(task.run, task.task) for task in waiting["sst"]] == [(waiter, "use")]
    assert (waiting["sst/1"], waiting["sst/2"]) == ([], waiting["sst"])


def test_dead_letters_are_counted_and_listed_by_reason(harness: EventsHarness) -> None:
    changes = ChangeSet()
    for n, (reason, exchange) in enumerate(
        [("a", REPORTS_EXCHANGE), ("b", REPORTS_EXCHANGE), ("b", DEAD_LETTER_EXCHANGE)]
    ):
        changes.messages.dead_letters.append(
            DeadLetterRow(0, f"m{n}", reason, exchange, "1", "reports/1", b"", {}, harness.now)
        )
    harness.transact(lambda tx: tx.write(changes))
    assert [(view.reason, view.count) for view in harness.client.list_dead_letter_reasons()] == [("b", 2), ("a", 1)]
    newer, older = harness.client.get("dead-letters", reason="b")
    assert ("cannot be replayed" in newer.replay_problem, older.replay_problem) == (True, "")
    assert harness.client.get("dead-letters", reason="b", before=newer.id) == [older]
