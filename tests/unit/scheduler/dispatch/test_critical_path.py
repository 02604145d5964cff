"""Tests that ready tasks of equal priority are ordered by the longest expected path to the end of their run."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, job, make_job_worker, submit_run
from warrener.messages.submissions import RunSubmission
from warrener.model.ids import RunId, qualify_workflow
from warrener.model.task_kinds import TaskKind
from warrener_services.scheduler.state import run_times

PATHS = {  # The first task has the shortest path, so definition order would give the wrong result.
    "short": call(expected_duration=2),
    "chain": call(expected_duration=1),
    "middle": call(expected_duration=3),
    "end": call(needs=["chain"], expected_duration="9s"),
}


def run_tasks_sequentially(harness: SchedulerHarness, seconds: float = 0.0) -> list[str]:
    """Run all tasks on a single slot, and return their names in dispatch order."""
    (worker,) = harness.workers.values()
    done = 0
    while done < len(harness.dispatches):
        harness.now += timedelta(seconds=1)
        harness.deliver(worker.report(harness.dispatches[done], seconds=seconds), worker.heartbeat())
        done += 1
    return [dispatch.task_name for dispatch in harness.dispatches]


def get_critical_paths(harness: SchedulerHarness, run: RunId) -> dict[str, float]:
    return {row.name: -row.minus_path_s for row in harness.transact(lambda tx: tx.tasks.list_by_run(run))}


def test_task_with_longest_path_is_dispatched_first(harness: SchedulerHarness) -> None:
    run = harness.submit(PATHS)
    harness.add_workers(FakeWorker("call-a", slots=1))
    assert run_tasks_sequentially(harness) == ["chain", "end", "middle", "short"]
    assert get_critical_paths(harness, run) == {"short": 2, "chain": 10, "middle": 3, "end": 9}


def test_longest_path_is_dispatched_first_after_reload_from_database(harness: SchedulerHarness) -> None:
    harness.submit(PATHS)
    harness.submit({"longest": call(expected_duration=20), "least": call(expected_duration=0)})
    harness.crash()
    assert harness.engine.state.ready_queues.rows == {}
    harness.add_workers(FakeWorker("call-a", slots=1))
    # The task `end` became ready last.
    assert run_tasks_sequentially(harness) == ["longest", "chain", "middle", "short", "least", "end"]


def test_priority_and_deadline_take_precedence_over_path_length(harness: SchedulerHarness) -> None:
    harness.submit(
        {
            "long": call(expected_duration="1h"),
            "soon": call(deadline="1h", expected_duration=1),
            "high": call(priority=5, expected_duration=1),
        }
    )
    harness.add_workers(FakeWorker("call-a", slots=1))
    assert run_tasks_sequentially(harness) == ["high", "soon", "long"]


def test_older_task_is_dispatched_first_when_paths_are_equal(harness: SchedulerHarness) -> None:
    harness.submit({"old": call()})
    harness.now += timedelta(seconds=1)
    harness.submit({"new": call()})
    harness.add_workers(FakeWorker("call-a", slots=1))
    assert run_tasks_sequentially(harness) == ["old", "new"]


# ── Expected durations ────────────────────────────────────────────────────────────────────────────────────────────


def test_task_without_estimate_is_expected_to_take_one_second(harness: SchedulerHarness) -> None:
    assert get_critical_paths(
        harness, harness.submit({"a": call(), "b": call(needs=["a"]), "c": call(expected_duration=5)})
    ) == {
        "a": 2,
        "b": 1,
        "c": 5,
    }


PARTLY_ESTIMATED_TASKS: dict[str, Any] = {"a": call(), "b": call(), "estimated": call(expected_duration=7)}


def record_run_times(harness: SchedulerHarness, **seconds: float) -> None:
    """Complete a run whose tasks take the given numbers of seconds."""
    dispatch_count = len(harness.dispatches)
    harness.submit(PARTLY_ESTIMATED_TASKS)
    for dispatch in harness.dispatches[dispatch_count:]:
        harness.deliver(harness.workers["call-a"].report(dispatch, seconds=seconds[dispatch.task_name]))


def test_previous_run_time_is_used_as_estimate(harness: SchedulerHarness) -> None:
    harness.add_workers(FakeWorker("call-a", slots=4))
    record_run_times(harness, a=40, b=0.5, estimated=100)
    assert get_critical_paths(harness, harness.submit(PARTLY_ESTIMATED_TASKS)) == {"a": 40, "b": 0.5, "estimated": 7}


def test_run_times_of_another_project_are_not_used(harness: SchedulerHarness) -> None:
    harness.add_workers(FakeWorker("call-a", slots=4))
    record_run_times(harness, a=40, b=0.5, estimated=100)
    runs = [submit_run(harness, PARTLY_ESTIMATED_TASKS, {"project": project}) for project in ("default", "ocean")]
    assert [get_critical_paths(harness, run)["a"] for run in runs] == [40, 1]


def test_recorded_run_times_survive_scheduler_restart(harness: SchedulerHarness) -> None:
    harness.add_workers(FakeWorker("call-a", slots=4))
    record_run_times(harness, a=40, b=0.5, estimated=100)
    assert harness.engine.state.history.has_unsaved
    harness.transact(lambda tx: harness.engine.save_run_times(tx, harness.now))
    assert not harness.engine.state.history.has_unsaved
    harness.crash()
    assert get_critical_paths(harness, harness.submit(PARTLY_ESTIMATED_TASKS)) == {"a": 40, "b": 0.5, "estimated": 7}


def test_job_without_timeout_is_sent_with_the_duration_that_its_earlier_runs_suggest(harness: SchedulerHarness) -> None:
    harness.add_workers(worker := make_job_worker("jobs", slots=4))
    tasks = {"a": job(), "limited": job(timeout="9h")}
    harness.submit(tasks)
    for dispatch in [*harness.dispatches]:
        harness.deliver(worker.report(harness.grant(worker, dispatch), seconds=1000), worker.heartbeat())
    harness.submit(tasks)
    sent = [(dispatch.task_name, dispatch.expected_max_s) for dispatch in harness.dispatches]
    assert sent == [("a", None), ("limited", None), ("a", 1725), ("limited", None)]


def test_new_scheduler_knows_the_run_times_of_a_workflow_functions_calls(harness: SchedulerHarness) -> None:
    harness.engine.state.history.record(qualify_workflow("default", "w"), "fit", 40)
    harness.transact(lambda tx: harness.engine.save_run_times(tx, harness.now))
    harness.crash()
    harness.submit({"workflow": {"function": "flows:main", "is_workflow_function": True, "expected_duration": 0.1}})
    assert harness.engine.state.history.get_expected_s(qualify_workflow("default", "w"), "fit") == 40


def test_recorded_run_times_survive_state_reload(harness: SchedulerHarness) -> None:
    harness.add_workers(FakeWorker("call-a", slots=4))
    record_run_times(harness, a=40, b=0.5, estimated=100)
    harness.acquire_shards()
    assert get_critical_paths(harness, harness.submit(PARTLY_ESTIMATED_TASKS))["a"] == 40


def test_run_time_of_failed_attempt_is_not_recorded(harness: SchedulerHarness) -> None:
    harness.add_workers(FakeWorker("call-a", slots=4))
    harness.submit({"a": call()})
    harness.deliver(harness.workers["call-a"].report(harness.last_dispatch(), "failed", seconds=99, cause="error"))
    assert len(harness.engine.state.history) == 0


def test_paths_are_recomputed_only_when_estimates_change(
    harness: SchedulerHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    computed: list[int] = []
    real = run_times.compute_upward_ranks

    def counted(needs: Any, expected_s: Any) -> list[float]:
        computed.append(len(needs))
        return real(needs, expected_s)

    monkeypatch.setattr(run_times, "compute_upward_ranks", counted)
    harness.add_workers(FakeWorker("call-a", slots=100))
    harness.submit(PARTLY_ESTIMATED_TASKS, *(RunSubmission(key=f"r{n}") for n in range(20)))
    assert computed == [3]
    record_run_times(harness, a=40, b=0.5, estimated=100)
    harness.submit(PARTLY_ESTIMATED_TASKS)
    assert computed == [3, 3]
    harness.submit(PATHS)
    harness.submit(PATHS)
    assert computed == [3, 3, 4]


# ── Long tasks wait in the scheduler, not in a broker queue ───────────────────────────────────────────────────────


def test_only_jobs_that_are_known_to_be_short_share_a_message(harness: SchedulerHarness) -> None:
    harness.add_workers(FakeWorker("job-a", TaskKind.JOB, slots=12))
    kinds = {"long": job(expected_duration="100ms"), "unknown": job(), "short": job(expected_duration="99ms")}
    kinds["unrepeatable"] = job(expected_duration="1ms", on_lost="fail")
    harness.submit({f"{name}{n}": task for name, task in kinds.items() for n in range(3)})
    assert [sorted(names) for _, names, _ in harness.routes if len(names) > 1] == [["short0", "short1", "short2"]]


def test_task_expected_to_be_long_is_not_batched(harness: SchedulerHarness) -> None:
    harness.add_workers(FakeWorker("call-a", slots=100))
    harness.submit({f"t{n}": call(expected_duration="100ms" if n < 40 else "99ms") for n in range(100)})
    sizes = {name: len(names) for _, names, _ in harness.routes for name in names}
    assert {sizes[f"t{n}"] for n in range(40)} == {1}
    assert {sizes[f"t{n}"] for n in range(40, 100)} == {30}


def test_task_observed_to_be_long_is_not_batched(harness: SchedulerHarness) -> None:
    harness.add_workers(FakeWorker("call-a", slots=100))
    tasks = {f"t{n}": call() for n in range(50)}
    harness.submit(tasks)
    harness.deliver(
        *(
            harness.workers["call-a"].report(dispatch, seconds=0.001 if dispatch.n else 60)
            for dispatch in harness.dispatches
        )
    )
    harness.engine.state.attempts.queue_loads[
        "call.demo"
    ].mean_s = 0.001  # Simulate the effect of many other short calls.
    harness.routes.clear()
    harness.submit(tasks)
    assert ["t0"] in [names for _, names, _ in harness.routes]
    assert max(len(names) for _, names, _ in harness.routes) > 1


@pytest.mark.parametrize("kind", [TaskKind.CALL, TaskKind.JOB])
def test_long_task_is_dispatched_only_when_slot_is_free(harness: SchedulerHarness, kind: TaskKind) -> None:
    worker = FakeWorker("worker", kind, slots=2)
    harness.add_workers(worker)
    make = call if kind is TaskKind.CALL else job
    harness.submit({f"t{n}": make(expected_duration="1h") for n in range(9)})
    for done in range(3):
        assert len(harness.dispatches) == 2 + done
        dispatch = harness.dispatches[done]
        harness.deliver(worker.report(harness.grant(worker, dispatch), seconds=3600))
    harness.submit({"urgent": make(priority=9, expected_duration="1h")})
    harness.deliver(worker.report(harness.grant(worker, harness.dispatches[3]), seconds=3600))
    assert harness.dispatches[-1].task_name == "urgent"


@pytest.mark.parametrize(("after_s", "ahead"), [(0.96, 1), (0.5, 0), (5, 0)])
def test_long_task_is_dispatched_early_when_another_is_about_to_finish(
    harness: SchedulerHarness, after_s: float, ahead: int
) -> None:
    harness.add_workers(FakeWorker("call-a", slots=2))
    harness.submit({f"t{n}": call(expected_duration=1) for n in range(9)})
    harness.now += timedelta(seconds=after_s)
    harness.deliver(harness.workers["call-a"].report(harness.dispatches[0], seconds=after_s))
    assert len(harness.dispatches) == 3 + ahead
