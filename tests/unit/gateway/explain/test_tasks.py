"""Tests for `warrener why`, which explains in one line what a task is waiting for and how to unblock it."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from warrener.api.admin import SuspensionView, WorkerView
from warrener.core.ids import RunId, WorkerName
from warrener.core.task_queues import TaskQueue
from warrener.core.task_states import DeferredWaitType, TaskFlag, TaskState
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import EndedAttemptRow, TaskRow
from warrener.messages.usage_and_progress import ProgressSnapshot
from warrener.scheduling.ordering import NEVER
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener.scheduling.stored_spec import EMPTY_SPEC, StoredSpec
from warrener.scheduling.task_policy import parse_policy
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
    explanation = explain_task_state(row, of or run(), needs, attempts, workers, NOW, progress=description)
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


def test_task_without_worker_of_its_kind_suggests_service_to_start() -> None:
    explanation = get_explanation(task(state=TaskState.READY))
    assert "no worker for kind job is running" in explanation
    assert "`warrener serve job_submission`" in explanation
    assert "check its log" in explanation, "its host or its batch system may not answer"


def test_worker_without_heartbeats_is_named_in_explanation() -> None:
    assert "(job-a is silent)" in get_explanation(task(state=TaskState.READY), workers=[worker(state="silent")])


def test_call_waits_for_worker_of_its_own_app() -> None:
    row = task(state=TaskState.READY, kind="call", scheduling_key=SchedulingKey("call.images"))
    other = worker("call-b", kind="call", apps=["sounds"])
    assert "no worker for app images is running" in get_explanation(row, workers=[other])
    assert "are in use" in get_explanation(row, workers=[worker("call-a", kind="call", apps=["images"])])


def test_explanation_counts_occupied_slots() -> None:
    workers = [worker("job-a"), worker("job-b", slots=2)]
    assert "all 6 slots for kind job are in use" in get_explanation(
        task(state=TaskState.READY, ready_at=NOW), workers=workers
    )


@pytest.mark.parametrize(
    ("fields", "criteria"),
    [
        ({"deadline_at": NEVER}, "(priority 4)"),
        (
            {"deadline_at": NEVER, "minus_path_s": -0.25},
            "(priority 4, its age, an estimated 0.25 s left on its critical path)",
        ),
        ({"priority": 9, "minus_path_s": -7200}, "(priority 9, its deadline, its age, an estimated 2 h left"),
    ],
)
def test_explanation_lists_criteria_that_order_queue(fields: Any, criteria: str) -> None:
    row = task(state=TaskState.READY, **fields)
    assert f"it will start in queue order {criteria}" in get_explanation(row, workers=[worker()])
    assert f"not been given a slot for kind job yet; it will start in queue order {criteria}" in get_explanation(
        row, workers=[worker(free=1)]
    )


@pytest.mark.parametrize(
    ("slots", "free", "explanation"),
    [
        (8, 4, "it needs 8 slots on one worker, and the largest worker, job-a, has only 4"),
        (1, 2, "not been given a slot for kind job yet"),
    ],
)
def test_explanation_compares_required_slots_with_largest_worker(slots: int, free: int, explanation: str) -> None:
    assert explanation in get_explanation(task(state=TaskState.READY, slots=slots), workers=[worker(free=free)])


def test_worker_of_a_pool_is_started_through_its_unit() -> None:
    context = RunExplanationContext(pools=["lab"])
    explanation = explain_task_state(task(state=TaskState.READY), run(), (), (), (), NOW, context=context).text
    assert "`systemctl start warrener-pool-lab`" in explanation
    assert "warrener serve" not in explanation


def test_task_that_crashed_workers_is_reported_as_isolated() -> None:
    ready = task(state=TaskState.READY, ready_at=NOW, deadline_at=NEVER)
    explanation = explain_task_state(ready, run(), (), (), [worker(free=4)], NOW, crash_count=2).text
    assert (
        "workers crashed 2 times while running it, and each host runs only one such task at a time; it will start"
        in explanation
    )
    assert "crashed" not in explain_task_state(ready, run(), (), (), [worker(free=4)], NOW, crash_count=1).text


def test_run_pinned_to_site_waits_for_worker_at_that_site() -> None:
    explanation = get_explanation(task(state=TaskState.READY), of=run(site="cluster"), workers=[worker()])
    assert "running at site cluster" in explanation


def test_task_at_unavailable_site_explains_what_happens_next() -> None:
    row = task(state=TaskState.READY, policy=parse_policy('{"on_site_lost":"fail"}'))
    assert get_explanation(row, of=run(site="north"), workers=[worker()]).endswith(
        "The task will fail if site north stays unavailable for WARRENER_SITE_LOST_AFTER."
    )
    assert "site local" not in get_explanation(row, of=run(site="local"), workers=[worker()])


def test_unavailable_site_explanation_names_tasks_with_files_there() -> None:
    needs = [
        task("fetch", kind="stage", scheduling_key=SchedulingKey("stage"), state=TaskState.SUCCEEDED),
        task("ask", scheduling_key=SchedulingKey("call.a")),
    ]
    explanation = get_explanation(task(state=TaskState.READY), of=run(site="cluster"), needs=needs, workers=[worker()])
    assert "The files of fetch are at that site; if they are lost, " in explanation
    assert explanation.endswith(f"recreate them with `warrener rerun {RUN_ID} --from fetch`.")


def test_explanation_shows_when_start_timeout_expires() -> None:
    row = task(
        state=TaskState.READY, ready_at=NOW - timedelta(seconds=10), policy=parse_policy('{"start_timeout_s":60}')
    )
    row.due_at = NOW + timedelta(seconds=50)
    assert "(it expires at 12:00:50 UTC)" in get_explanation(row, workers=[worker()])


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


def test_task_with_paused_target_suggests_resume_command() -> None:
    row = task(state=TaskState.READY, ready_at=NOW, scheduling_key=SchedulingKey("job.hpc"))
    suspension = SuspensionView(scope="target", name="hpc", by="ada", reason="new disks", at=NOW)
    paused = worker(
        state="drained", apps=["hpc"], suspension=suspension, note="its target was paused by ada: new disks"
    )
    description = "its target was paused by ada: new disks; resume it with `warrener resume target/hpc`"
    assert get_explanation(row, workers=[paused]) == f"It is ready, but {description}."


def test_explanation_names_drained_and_quarantined_workers() -> None:
    row = task(state=TaskState.READY, ready_at=NOW)
    drained = worker(state="drained", note="drained by anna: new disk")
    quarantined = worker("job-b", state="quarantined", note="quarantined until 12:01:00 UTC: no space left on device")
    assert get_explanation(row, workers=[drained, quarantined]) == (
        "It is ready, but no worker for kind job is accepting tasks (job-a is drained by anna: new disk and job-b is"
        " quarantined until 12:01:00 UTC: no space left on device): start one with `warrener serve job_submission`."
    )


@pytest.mark.parametrize(
    ("scope", "name", "arguments"), [("worker", "job-a", "worker/job-a"), ("host", "n7", "host/n7")]
)
def test_task_with_drained_worker_suggests_resume_command(scope: str, name: str, arguments: str) -> None:
    suspension = SuspensionView(scope=scope, name=name, by="ada", at=NOW)
    drained = worker(state="drained", suspension=suspension, note="drained by ada")
    assert get_explanation(task(state=TaskState.READY, ready_at=NOW), workers=[drained]).endswith(
        f": end the drain with `warrener resume {arguments}`, or start one with `warrener serve job_submission`."
    )


def test_explanation_names_slots_withheld_for_host_load() -> None:
    row = task(state=TaskState.READY, ready_at=NOW)
    loaded = worker(withheld=4, note="4 slots withheld because of high host load")
    assert "(job-a: 4 slots withheld because of high host load)" in get_explanation(row, workers=[loaded])


@pytest.mark.parametrize("gone", [{"last_heartbeat_at": NOW - timedelta(seconds=16)}, {"state": "gone"}])
def test_task_on_dead_worker_is_not_reported_as_running(gone: dict[str, Any]) -> None:
    row = task(state=TaskState.RUNNING, worker=WorkerName("job-a"), started_at=NOW, due_at=NOW + timedelta(seconds=20))
    assert get_explanation(row, workers=[worker()]).startswith("It has been running on job-a")
    assert get_explanation(row, workers=[worker(**gone)]) == (
        "Its worker job-a is not responding; unless the worker returns, the task will be requeued at 12:00:20 UTC."
    )
