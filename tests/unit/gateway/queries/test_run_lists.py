"""Tests for what a list of runs says about each run, and for commands on several runs."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest
from sqlalchemy import event

from tests.support.events_harness import EventsHarness
from tests.support.scheduler_harness import call, job, make_job_worker
from warrener.api.runs import RunPage
from warrener.api.tasks import WaitReasonView
from warrener.client.requests import HttpRequest
from warrener.messages.heartbeats import HostAttributes
from warrener_services.control_plane.db.queries import runs


@pytest.fixture
def harness() -> EventsHarness:
    return EventsHarness()


def get_reason(harness: EventsHarness, run: str) -> WaitReasonView | None:
    (view,) = (view for view in harness.client.list_runs(wait_reason=True).runs if view.id == run)
    assert view.wait_reason == harness.client.explain_run(run).wait_reason
    return view.wait_reason


def list_references(reason: Any) -> list[tuple[str, str]]:
    return [(reference.type, reference.name) for reference in reason.references]


def test_run_that_only_executes_has_no_wait_reason(harness: EventsHarness) -> None:
    assert get_reason(harness, harness.start_run({"a": call(), "b": call(needs=["a"])})) is None


def test_wait_reason_is_that_of_the_blocked_task_inside_maps(harness: EventsHarness) -> None:
    run = harness.start_run({"busy": call(), "each": call("absent.f", for_each=[1]), "after": call(needs=["each"])})
    harness.advance_and_settle()
    reason = get_reason(harness, run)
    assert (reason.task, reason.is_stuck, list_references(reason)) == ("each[0]", True, [("queue", "call.absent")])
    assert reason.explanation.startswith(
        "It has been ready since 12:00:00 UTC, but no worker for app absent is running"
    )
    assert (reason.summary, reason.is_run_idle) == ("No worker is up for queue call.absent", False)
    assert list_references(harness.client.explain_task(run, "after")) == [("task", "each")]


def test_wait_reason_refers_to_the_full_limit(harness: EventsHarness) -> None:
    harness.client.apply({"limits": {"db": 0}})
    run = harness.start_run({"a": call(limits=["db"])})
    harness.advance_and_settle()
    reason = get_reason(harness, run)
    assert list_references(reason)[0] == ("limit", "db")
    assert "limit db" in reason.explanation
    assert ". " not in reason.explanation


def test_wait_reason_refers_to_the_awaited_dataset(harness: EventsHarness) -> None:
    reason = get_reason(harness, harness.start_run({"a": call(awaits={"dataset": "sst/2026"})}))
    assert list_references(reason) == [("dataset", "sst/2026")]


def test_wait_reason_of_a_queued_run_refers_to_the_run_that_holds_its_key(harness: EventsHarness) -> None:
    first, second = (harness.start_run({"a": call()}, top={"concurrency": {"key": "k"}}) for _ in range(2))
    reason = get_reason(harness, second)
    assert (reason.task, list_references(reason)) == ("", [("run", first)])


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("fields", "summary"),
    [
        ({"argv": ["true"], "resources": {"gpus": 1}}, "No worker has a GPU"),
        ({"requires": "rack == 'a1'"}, "No worker matches rack == 'a1'"),
        ({"slots": 1_000}, "No worker has 1000 slots"),
        ({"awaits": {"dataset": "sst/2026"}}, "Waiting for dataset sst/2026"),
        ({"awaits": {"event": "landed"}}, "Waiting for event landed"),
        ({"approve": True}, "Needs approval"),
    ],
)
def test_summary_names_the_cause(harness: EventsHarness, fields: dict[str, Any], summary: str) -> None:
    harness.deliver(make_job_worker("node").heartbeat(attributes=HostAttributes(cores=8)))
    harness.transact(lambda tx: tx.workers.save(harness.engine.state.fleet.list_rows()))
    run = harness.start_run({"a": job(**fields)})
    harness.advance_and_settle()
    reason = get_reason(harness, run)
    assert (reason.summary, reason.resumes_at, reason.is_run_idle) == (summary, None, True)


def test_summary_of_a_delay_is_continued_by_its_end(harness: EventsHarness) -> None:
    reason = get_reason(harness, harness.start_run({"a": call(delay="1h")}))
    assert (reason.summary, reason.resumes_at) == ("Will start", harness.now + timedelta(hours=1))


@pytest.mark.parametrize(("function", "is_idle"), [("demo.f", False), ("absent.f", True)])
def test_run_is_idle_only_if_all_of_its_tasks_are(harness: EventsHarness, function: str, is_idle: bool) -> None:
    run = harness.start_run({"gate": call(approve=True), "a": call(function)})
    harness.advance_and_settle()
    reason = get_reason(harness, run)
    assert reason.is_run_idle == is_idle


def test_dispatched_task_is_a_wait_reason_once_no_worker_can_have_started_it(harness: EventsHarness) -> None:
    run = harness.start_run({"a": call()})
    assert get_reason(harness, run) is None
    harness.advance_and_settle(seconds=5)
    reason = get_reason(harness, run)
    assert (reason.task, reason.summary, reason.is_run_idle) == ("a", "No worker has started it", True)
    harness.grant(next(item for item in harness.workers.values() if item.kind == "call"), harness.last_dispatch("a"))
    assert get_reason(harness, run) is None


def test_list_of_tasks_has_the_wait_reasons_of_their_own_explanations(harness: EventsHarness) -> None:
    harness.client.apply({"limits": {"db": 0}})
    tasks = {
        "limited": call(limits=["db"]),
        "stuck": call("absent.f"),
        "retried": call(retries={"count": 1, "delay": "1h"}),
        "awaiting": call(awaits={"dataset": "sst/2026"}),
        "after-one": call(needs=["stuck"]),
        "after-two": call(needs=["stuck", "limited"]),
        "each": call("absent.f", for_each=["x"]),
        "failed": call(retries=0, allow_failure=True),
    }
    run = harness.start_run(tasks)
    harness.finish_attempts(cause="exit")
    harness.advance_and_settle()
    reasons = {task.name: task.wait_reason for task in harness.client.list_tasks(run, wait_reason=True).tasks}
    assert {name for name, reason in reasons.items() if reason is None} == {"each", "failed"}
    for reason in filter(None, reasons.values()):
        full = harness.client.explain_task(run, reason.task)
        assert (reason.summary, reason.resumes_at, reason.is_stuck) == (full.summary, full.resumes_at, full.is_stuck)
    assert not any(task.wait_reason for task in harness.client.list_tasks(run).tasks)


def test_queries_for_wait_reasons_do_not_grow_with_tasks(harness: EventsHarness) -> None:
    def count_queries(size: int) -> int:
        kinds = {
            "retried": call(retries={"count": 1, "delay": "1h"}),
            "stuck": call("absent.f"),
            "after": call(needs=["stuck0"]),
        }
        run = harness.start_run({f"{name}{n}": task for name, task in kinds.items() for n in range(size)})
        harness.finish_attempts(cause="exit")
        gated = harness.start_run({f"t{n}": call(approve=True) for n in range(size)})
        harness.advance_and_settle()
        statements.clear()
        assert all(task.wait_reason for task in harness.client.list_tasks(run, wait_reason=True).tasks)
        assert harness.client._send(HttpRequest("GET", f"/runs/{gated}/explanation", {"max_tasks": 0}))["wait_reason"]
        return len(statements)

    statements: list[str] = []
    event.listen(harness._database, "before_cursor_execute", lambda *args: statements.append(args[2]))
    assert count_queries(12) >= count_queries(24) > 0


def test_explanation_counts_dependencies_that_it_does_not_read(harness: EventsHarness) -> None:
    names = [f"t{n}" for n in range(60)]
    run = harness.start_run({**{name: call("absent.f") for name in names}, "last": call(needs=names)})
    assert "and 55 more" in harness.client.explain_task(run, "last").explanation


def test_progress_from_counters_equals_progress_from_tasks(harness: EventsHarness) -> None:
    tasks = {
        "each": call(for_each=[1, 2, 3]),
        "bad": call(needs=["each"], retries=0, for_each=[1, 2]),
        "after": call(needs=["bad"]),
    }
    run = harness.start_run(tasks)
    seen = set()
    for report in ({}, {"cause": "exit"}, {}):
        rows = [*harness.transact(lambda tx: tx.runs.load([run])).values()]
        exact, quick = (harness.transact(lambda tx: tx.monitoring.count_progress(rows, size)) for size in (99, 0))  # noqa: B023
        assert exact == quick
        seen.add((exact[run].succeeded, exact[run].failed, exact[run].total))
        harness.finish_attempts(**report)
    assert seen == {(0, 0, 5), (3, 0, 6), (3, 2, 6)}


def test_client_continues_a_search_that_the_gateway_cuts_short(
    harness: EventsHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(runs, "MAX_SEARCHED_RUNS", 2)
    ids = []
    for n in range(5):
        harness.now += timedelta(seconds=1)
        ids.append(harness.start_run({"a": call()}, top={"params": {"n": 0}}, params={"n": n}))
    page = RunPage(**harness.client._send(HttpRequest("GET", "/runs", {"param": "n=0"})))
    assert (page.runs, page.next, page.searched_until) == ([], ids[3], harness.now - timedelta(seconds=1))
    whole = harness.client.list_runs(params={"n": 0})
    assert ([run.id for run in whole.runs], whole.next) == (ids[:1], None)


def test_bulk_commands_do_what_their_dry_runs_report(harness: EventsHarness) -> None:
    client = harness.client
    failed, succeeded, running = (harness.start_run({"a": call(retries=0)}) for _ in range(3))
    harness.finish_attempts(failed, cause="exit")
    harness.finish_attempts(succeeded)
    ids = [failed, succeeded, running, "0" * 16]
    for send, affected in ((client.rerun_many, [failed]), (client.cancel_many, [failed, running])):
        states = [run.state for run in client.list_runs().runs]
        latest = client.get_status(failed).latest_run or failed
        preview = send(ids, dry_run=True)
        harness.settle()
        assert [run.state for run in client.list_runs().runs] == states
        assert [item.summary and item.summary.id for item in preview] == [latest, succeeded, running, None]
        assert [item.run for item in preview if not item.problem] == affected
        assert [item.problem for item in send(ids, reason="why")] == [item.problem for item in preview]
        harness.settle()
    log = client.get_status(client.get_status(failed).latest_run).audit_log
    assert [(entry.action, entry.reason, entry.problem) for entry in log] == [
        ("rerun", "why", None),
        ("cancel", "why", None),
    ]
