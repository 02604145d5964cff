"""Tests for `warrener why`, which explains in one line what a task is waiting for and how to unblock it."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from typing import Any

import pytest

from warrener.api.admin import WorkerView
from warrener.messages.usage_and_progress import ProgressSnapshot
from warrener.model.ids import RunId, WorkerName
from warrener.model.task_queues import TaskQueue
from warrener.model.task_states import DeferredWaitType, TaskFlag, TaskState
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener.scheduling.task_policy import parse_policy
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.tasks import EndedAttemptRow, TaskRow
from warrener_services.control_plane.rules.stored_spec import EMPTY_SPEC, StoredSpec
from warrener_services.gateway.explain.blocked_tasks import RunExplanationContext
from warrener_services.gateway.explain.tasks import explain_run_state, explain_task_state

NOW = datetime(2026, 11, 21, 12, 0, 0, tzinfo=UTC)
RUN_ID = RunId("d1zpagaeg9nc67d8")


def run(**fields: Any) -> RunRow:
    defaults = {
        "id": RUN_ID, "shard": 1, "owner": "ada", "key": "k", "workflow": "plots", "digest": "d", "params": "{}",
        "priority": None, "logical_time": None, "state": "running", "accepted_at": NOW - timedelta(seconds=90),
    }  # fmt: skip
    return RunRow(**(defaults | fields))


def task(name: str = "plot", **fields: Any) -> TaskRow:
    defaults = {
        "run": RUN_ID, "n": 0, "shard": 1, "name": name, "kind": "job", "workflow": "plots",
        "scheduling_key": SchedulingKey(TaskQueue("job")),
        "spec": EMPTY_SPEC, "templated": False, "policy": parse_policy("{}"), "priority": 4, "slots": 1,
        "deadline_at": NOW,
        "fanout": 0, "state": TaskState.WAITING, "unmet_needs": 0, "level": 5,
    }  # fmt: skip
    return TaskRow(**(defaults | fields))


def worker(name: str = "job-a", **fields: Any) -> WorkerView:
    defaults = {
        "name": name,
        "kind": "job",
        "site": "local",
        "host": "a",
        "slots": 4,
        "free": 0,
        "last_heartbeat_at": NOW,
    }
    return WorkerView(**(defaults | fields))


def get_explanation(
    row: TaskRow,
    *,
    of: RunRow | None = None,
    needs: Any = (),
    attempts: Any = (),
    workers: Any = (),
    description: Any = None,
) -> str:
    explainer: Any = SimpleNamespace(now=NOW, workers=workers, get_demand=lambda _: None, get_wait=lambda *_: None)
    explanation = explain_task_state(
        explainer,
        row,
        of or run(),
        upstream=needs,
        attempts=attempts,
        progress=description,
        context=RunExplanationContext(),
        is_brief=True,
    )
    assert explanation.text.endswith(".")
    assert "\n" not in explanation.text
    assert re.fullmatch(r"[A-Z][^`:\n]{3,58}[^.]", explanation.summary), "a summary is short, without times or commands"
    return explanation.text


def test_waiting_task_lists_unfinished_dependencies_with_states() -> None:
    needs = [
        task("fetch", state=TaskState.RUNNING),
        task("done", state=TaskState.SUCCEEDED),
        task("build", state=TaskState.READY),
    ]
    assert (
        get_explanation(task(unmet_needs=2), needs=needs)
        == "It is waiting for fetch (running) and build (ready) to finish."
    )


def test_long_dependency_list_is_truncated() -> None:
    needs = [task(f"t{n}") for n in range(9)]
    assert "t4 (waiting) and 4 more to finish" in get_explanation(task(unmet_needs=9), needs=needs)


@pytest.mark.parametrize(
    ("fields", "description"),
    [
        ({}, "It is waiting for its items"),
        ({"kind": "approve", "spec": StoredSpec('{"fields":{"limit":1}}')}, "/plot -a limit=…`"),
        (
            {"kind": "approve", "spec": StoredSpec('{"template":{"fields":{"limit":1}},"attempt":true}')},
            "/plot -a limit=…`",
        ),
        (
            {"policy": parse_policy('{"approve":{}}'), "wait_type": DeferredWaitType.APPROVAL},
            f"`warrener tasks approve {RUN_ID}/plot`",
        ),
    ],
)
def test_deferred_task_explains_what_it_waits_for(fields: dict[str, Any], description: str) -> None:
    assert description in get_explanation(task(state=TaskState.DEFERRED, **fields))


def test_paused_run_suggests_resume_command() -> None:
    paused = run(paused_at=NOW - timedelta(minutes=3))
    assert "paused since" in explain_run_state(paused, 2, NOW).text
    assert f"`warrener resume {RUN_ID}`" in get_explanation(task(), of=paused)


def test_task_waiting_for_retry_shows_time_and_previous_failure() -> None:
    row = task(tries=1, attempt=1, due_at=NOW + timedelta(seconds=185), policy=parse_policy('{"retries":{"count":2}}'))
    failed = EndedAttemptRow(RUN_ID, 0, 1, "failed", "job-a", NOW, NOW, NOW, cause="exit", exit_code=1)
    assert get_explanation(row, attempts=[failed]) == (
        "It is waiting until 12:03:05 UTC to start try 2 of 3, because the previous try exited with code 1."
    )


def test_in_flight_task_shows_worker_and_start_time() -> None:
    dispatched = task(
        state=TaskState.DISPATCHED, dispatched_at=NOW - timedelta(seconds=5), due_at=NOW + timedelta(seconds=55)
    )
    assert "at 11:59:55 UTC (5 s ago)" in get_explanation(dispatched)
    assert "by 12:00:55 UTC, it will be dispatched again" in get_explanation(dispatched)
    row = task(state=TaskState.RUNNING, worker=WorkerName("job-a"), started_at=NOW - timedelta(minutes=5))
    assert get_explanation(row) == "It has been running on job-a since 11:55:00 UTC (5 min ago)."
    assert get_explanation(row, description=ProgressSnapshot(message="meshing", at=NOW)).endswith(
        "(5 min ago). Progress: meshing."
    )
    waiting = get_explanation(row, description=ProgressSnapshot(message="job 7 is held there", at=NOW, is_waiting=True))
    assert ("running" in waiting, waiting.endswith("Status: job 7 is held there.")) == (False, True)


@pytest.mark.parametrize(
    ("on_lost", "then"), [("retry", "will be requeued"), ("fail", "will fail"), ("hold", "cancel")]
)
def test_unreachable_task_explains_what_happens_if_worker_does_not_return(on_lost: str, then: str) -> None:
    row = task(
        state=TaskState.UNREACHABLE, worker=WorkerName("job-a"), policy=parse_policy(f'{{"on_lost":"{on_lost}"}}')
    )
    assert then in get_explanation(row)


def test_unmonitored_remote_job_shows_last_heartbeat_time() -> None:
    row = task(state=TaskState.UNREACHABLE, worker=WorkerName("hpc"), flags=TaskFlag.SURVIVES_WORKER)
    silent = worker("hpc", state="silent", last_heartbeat_at=NOW - timedelta(hours=2))
    assert "no worker has monitored it since 10:00:00 UTC (2 h ago)" in get_explanation(row, workers=[silent])
    assert "no worker has monitored it. Start its worker hpc on the same or another host" in get_explanation(row)


@pytest.mark.parametrize("state", list(TaskState))
def test_every_task_state_has_explanation(state: TaskState) -> None:
    get_explanation(task(state=state, worker=WorkerName("job-a"), started_at=NOW, dispatched_at=NOW, finished_at=NOW))


def test_failure_is_explained_in_one_line_with_retry_command() -> None:
    row = task(state=TaskState.FAILED, finished_at=NOW, message="the command ended with exit code 3\ndead")
    assert get_explanation(row) == (
        f"It failed at 12:00:00 UTC: the command ended with exit code 3: dead; retry it with `warrener rerun {RUN_ID}`."
    )


def test_run_explanation_covers_accepted_running_and_failed_states() -> None:
    assert "`warrener serve scheduler`" in explain_run_state(run(state="accepted"), 0, NOW).text
    assert explain_run_state(run(), 2, NOW).text == "It is waiting for 2 unfinished tasks."
    assert explain_run_state(run(state="failed", finished_at=NOW), 0, NOW).text == (
        f"It failed at 12:00:00 UTC; see `warrener status {RUN_ID}` for the cause."
    )


def test_failed_run_names_its_first_failed_task_with_cause_and_log_command() -> None:
    def failed(name: str, n: int, age_s: int, **fields: Any) -> TaskRow:
        return task(name, n=n, state=TaskState.FAILED, finished_at=NOW - timedelta(seconds=age_s), **fields)

    tasks = [
        failed("later", 0, 1),
        failed("allowed", 1, 9, excused=True),
        failed("fit", 2, 5),
        task("tolerant", n=3, state=TaskState.SUCCEEDED),
        failed("tolerant[0]", 4, 9, parent=3, excused=True),
        failed("fit[7]", 5, 5, parent=2, excused=True, message="out of memory"),
    ]
    assert explain_run_state(run(state="failed", finished_at=NOW), 0, NOW, tasks=tasks).text == (
        f"It failed at 12:00:00 UTC; task fit[7] failed first: out of memory; see `warrener logs '{RUN_ID}/fit[7]'`."
    )


def test_continued_run_names_the_latest_run_of_its_chain() -> None:
    continued = run(state="failed", finished_at=NOW, latest_run="0123456789abcdef")
    assert explain_run_state(continued, 0, NOW).text == "It has ended (failed), and run 0123456789abcdef continues it."


@pytest.mark.parametrize("gone", [{"last_heartbeat_at": NOW - timedelta(seconds=16)}, {"state": "gone"}])
def test_task_on_dead_worker_is_not_reported_as_running(gone: dict[str, Any]) -> None:
    row = task(state=TaskState.RUNNING, worker=WorkerName("job-a"), started_at=NOW, due_at=NOW + timedelta(seconds=20))
    assert get_explanation(row, workers=[worker()]).startswith("It has been running on job-a")
    assert get_explanation(row, workers=[worker(**gone)]) == (
        "Its worker job-a is not responding; unless the worker returns, the task will be requeued at 12:00:20 UTC."
    )
