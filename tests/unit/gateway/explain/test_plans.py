"""Tests for the estimated start and end times in a run's plan."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.scheduler_harness import SchedulerHarness, job, make_job_worker
from warrener.api.admin import RunPlanView
from warrener.db.rows.workers import WorkerRow
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.run_admission import get_run_context
from warrener.workflows.scheduling_policy import parse_scheduling_policy
from warrener_services.gateway.explain.placement import PlacementExplainer
from warrener_services.gateway.explain.run_prediction import build_plan_view

ITEMS = [*range(60)]


def build_plan(harness: SchedulerHarness, tasks: dict[str, Any], **top: Any) -> RunPlanView:
    """Plan a run for one worker with six slots."""
    run = harness.get_run(harness.submit({"a": job()}))
    worker = WorkerRow.from_heartbeat(make_job_worker("a", slots=6).heartbeat(), harness.now)
    harness.transact(lambda tx: tx.workers.save([worker]))
    definition = WorkflowDefinition.parse({"workflow": "w", "tasks": tasks, **top})
    plan = definition.plan({}, run=get_run_context(run))
    return harness.transact(
        lambda tx: build_plan_view(
            PlacementExplainer(tx, parse_scheduling_policy({}), harness.now), definition, plan, run, []
        )
    )


def minutes(view: RunPlanView) -> list[tuple[float, float]]:
    return [(task.start_s / 60, task.end_s / 60) for task in view.tasks]


@pytest.mark.parametrize(
    ("fields", "top", "end"),
    [
        ({}, {}, 10),
        ({"slots": 2}, {}, 20),
        ({"for_each": {"over": ITEMS, "max_parallel": 4}}, {}, 15),
        ({}, {"max_parallel": 2}, 30),
        ({"for_each": []}, {}, 0),
    ],
)
def test_map_duration_covers_all_items(harness: SchedulerHarness, fields: Any, top: Any, end: int) -> None:
    tasks = {
        "map": job(**{"for_each": ITEMS, "expected_duration": "1m", **fields}),
        "merge": job(needs=["map"], expected_duration="1m"),
    }
    assert minutes(build_plan(harness, tasks, **top)) == [(0, end), (end, end + 1)]


def test_per_item_successor_overlaps_with_its_map(harness: SchedulerHarness) -> None:
    tasks = {
        "b": job(needs=[{"task": "a", "each": True}], expected_duration="2m"),
        "a": job(for_each=ITEMS, expected_duration="1m"),
    }
    view = build_plan(harness, tasks)
    assert minutes(view) == [(1, 21), (0, 10)]
    assert "30 min, because of the 6 slots" in view.bound


def test_slot_bound_is_reported_despite_tasks_of_unknown_duration(harness: SchedulerHarness) -> None:
    view = build_plan(
        harness, {"map": job(for_each=ITEMS, expected_duration="1m"), "new": job(for_each="tasks.map.output")}
    )
    assert "history for new. The run will take at least 10 min, because of the 6 slots" in view.bound
    assert "new is counted as one item, because its item list is not known until the run starts" in view.warnings
