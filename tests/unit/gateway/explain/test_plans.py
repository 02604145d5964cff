"""The expected times in the plan of a run."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.scheduler_harness import Rig, job, jobber
from warrener.api.admin import PlanView
from warrener.workflow.planning.definition import Definition
from warrener.workflow.planning.submission import facts_of
from warrener.workflow.scheduling_policy import read_scheduling
from warrener_services.gateway.explain.placement import Outlook
from warrener_services.gateway.explain.plans import plan_view
from warrener_services.gateway.registries import Roll

ITEMS = [*range(60)]


def planned(rig: Rig, tasks: dict[str, Any], **top: Any) -> PlanView:
    """Plan a run for one worker with six slots."""
    roll, run = Roll(), rig.run(rig.submit({"a": job()}))
    roll.hear(jobber("a", slots=6).beat(), rig.now)
    definition = Definition.parse({"workflow": "w", "tasks": tasks, **top})
    plan, workers = definition.plan({}, run=facts_of(run)), roll.call(rig.now)
    return rig.do(
        lambda tx: plan_view(Outlook(tx, roll, workers, read_scheduling({}), rig.now), definition, plan, run, [])
    )


def minutes(view: PlanView) -> list[tuple[float, float]]:
    return [(task.start_s / 60, task.end_s / 60) for task in view.tasks]


@pytest.mark.parametrize(
    ("fields", "top", "end"),
    [
        ({}, {}, 10),
        ({"weight": 2}, {}, 20),
        ({"for_each": {"over": ITEMS, "max_parallel": 4}}, {}, 15),
        ({}, {"max_parallel": 2}, 30),
        ({"for_each": []}, {}, 0),
    ],
)
def test_a_map_takes_as_long_as_all_of_its_items(rig: Rig, fields: Any, top: Any, end: int) -> None:
    tasks = {"map": job(**{"for_each": ITEMS, "expect": "1m", **fields}), "merge": job(needs=["map"], expect="1m")}
    assert minutes(planned(rig, tasks, **top)) == [(0, end), (end, end + 1)]


def test_a_chain_overlaps_with_the_map_that_it_follows(rig: Rig) -> None:
    tasks = {"b": job(needs=[{"task": "a", "each": True}], expect="2m"), "a": job(for_each=ITEMS, expect="1m")}
    view = planned(rig, tasks)
    assert minutes(view) == [(1, 21), (0, 10)]
    assert "30 min, because of the 6 slots" in view.bound


def test_the_bound_by_slots_stands_beside_tasks_of_unknown_length(rig: Rig) -> None:
    view = planned(rig, {"map": job(for_each=ITEMS, expect="1m"), "new": job(for_each="tasks.map.output")})
    assert "history for new. It takes at least 10 min, because of the 6 slots" in view.bound
    assert "new counts as one item, because its list is not known before the run" in view.warnings
