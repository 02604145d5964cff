"""Tests that moving tasks into a sub-workflow does not change the settings that apply to them."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest

from tests.support.run_driver import RunDriver
from tests.support.scheduler_harness import SchedulerHarness, call, job
from warrener.core.errors import InvalidWorkflowError
from warrener.core.run_states import FINAL_RUN_STATES, RunState
from warrener.db.rows.limits import LimitRow
from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.limits import LimitUse
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.spec.task import TaskDefaultsSpec

SETTINGS: dict[str, Any] = {
    "priority": 7,
    "slots": 2,
    "timeout": "9m",
    "lease": "50s",
    "start_timeout": "8m",
    "start_timeout_from": "logical",
    "deadline": "7h",
    "deadline_at": "18:00",
    "expected_duration": "3m",
    "retries": {"count": 2, "delay": "1s"},
    "on_lost": "hold",
    "on_site_lost": "fail",
    "limits": [{"name": "db:{{ params.db }}", "units": 2}],
    "task_class": "batch",
    "requires": ["cpus > 1"],
    "prefer": ["cpus > 8"],
    "spread": {"max": 3},
    "together": {"by": "site"},
}


def with_limits(**maximums: int) -> SchedulerHarness:
    harness = SchedulerHarness()
    for name, maximum in maximums.items():
        harness.transact(
            lambda tx, name=name, maximum=maximum: tx.limits.set(LimitRow(name, maximum, "anna", "", harness.now))
        )
    return harness


def nested(tasks: dict[str, Any]) -> dict[str, Any]:
    """Return workflow definitions in which `middle` runs `inner`, which contains the given tasks."""
    return {"middle": {"tasks": {"down": {"workflow": "inner"}}}, "inner": {"tasks": tasks}}


def rows_of(driver: RunDriver) -> dict[str, TaskRow]:
    harness = driver.harness
    return {
        row.name: row
        for run in harness.list_runs()
        for row in harness.transact(lambda tx, run=run: tx.tasks.list_by_run(run))
    }


def settings_of(row: TaskRow) -> tuple[Any, ...]:
    policy = row.policy.model_dump(exclude={"outer_workflows", "deadline_s", "deadline_at"})
    return policy, row.limits, row.site, row.priority, row.slots, row.deadline_at


@pytest.mark.slow
def test_all_defaults_apply_to_child_tasks_as_to_parent_tasks() -> None:
    assert SETTINGS.keys() == {field.alias or name for name, field in TaskDefaultsSpec.model_fields.items()}
    own = {"limits": [], "slots": 1, "retries": 5}
    driver = RunDriver(
        {"flat": job(), "flat-own": job(**own), "part": {"workflow": "middle"}},
        with_limits(**{"db:*": 9}),
        workflows=nested({"moved": job(), "moved-own": job(**own)}),
        defaults=SETTINGS,
        params={"db": "a"},
        site="west",
    )
    rows = rows_of(driver)
    assert settings_of(rows["moved"]) == settings_of(rows["flat"])
    assert settings_of(rows["moved-own"]) == settings_of(rows["flat-own"])
    assert [rows[name].policy.retries.count for name in ("part", "down")] == [0, 0]


def test_fields_of_calling_task_apply_to_child_tasks() -> None:
    fields = {
        name: value for name, value in SETTINGS.items() if name not in ("timeout", "expected_duration", "retries")
    }
    driver = RunDriver(
        {"flat": job(**fields, retries=0), "part": {"workflow": "middle", **fields, "retries": 0}},
        with_limits(**{"db:*": 9, "tape": 1}),
        workflows=nested({"moved": job(), "own": job(limits=["tape", "db:a"], requires="gpu.count > 0")}),
        params={"db": "a"},
    )
    rows = rows_of(driver)
    assert settings_of(rows["moved"]) == settings_of(rows["flat"])
    assert (rows["own"].limits, rows["own"].policy.requires) == (
        (LimitUse("db:a", 2), LimitUse("tape", 1)),
        ("cpus > 1", "gpu.count > 0"),
    )


@pytest.mark.parametrize("where", ["task", "defaults"])
def test_limit_applies_to_tasks_of_all_child_runs(where: str) -> None:
    limited: dict[str, Any] = {"limits": ["licence"]}
    driver = RunDriver(
        {"each": {"workflow": "inner", "for_each": [0, 1], **(limited if where == "task" else {})}},
        with_limits(licence=1),
        workflows={"inner": {"tasks": {"plain": call(), "same-limit": call(**limited)}}},
        defaults=limited if where == "defaults" else {},
    )
    for _ in range(4):
        (only,) = driver.running
        driver.succeed(only)
    assert driver.state == RunState.SUCCEEDED


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(4))
def test_max_parallel_is_shared_with_child_runs(seed: int) -> None:
    rng = Random(seed)
    wide = {"wide": call(for_each=[0, 1, 2]), "one": call(), "two": call()}
    workflows = {"middle": {"tasks": {"down": {"workflow": "inner"}, "beside": call()}}, "inner": {"tasks": wide}}
    tasks = {"a": {"workflow": "middle"}, "b": {"workflow": "inner"}, "c": call()}
    driver = RunDriver(tasks, workflows=workflows, max_parallel=2 + seed)
    for left in range(12, 0, -1):
        assert len(driver.running) == min(2 + seed, left)
        driver.succeed(rng.choice(driver.running))
        if left == 9 - seed:
            driver.harness.crash()
            driver.settle()
    assert driver.state == RunState.SUCCEEDED


def test_fail_fast_stops_all_tasks_when_child_task_fails() -> None:
    tasks = {"part": {"workflow": "middle"}, "outside": call()}
    driver = RunDriver(tasks, workflows=nested({"breaks": call(), "beside": call()}), on_failure="fail_fast")
    driver.fail("breaks")
    assert driver.running == ["outside"]  # This task keeps running until the child runs have finished.
    driver.settle(seconds=6)
    assert driver.running == []


def test_pausing_workflow_by_name_also_pauses_its_child_tasks() -> None:
    driver = RunDriver({"part": {"workflow": "middle"}}, workflows=nested({"one": call(), "two": call(needs=["one"])}))
    driver.harness.drain("workflow", "w")
    driver.settle(seconds=2)
    driver.succeed("one")
    assert driver.running == []
    assert driver.state not in FINAL_RUN_STATES


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"limits": [{"name": "tape", "keep": "task"}]}, "limits: each task of the sub-workflow acquires the limit"),
        ({"generates_tasks": True}, "generates_tasks: the output of a sub-workflow cannot add tasks"),
        ({"abort_on": {"exit": 3}}, "abort_on: a sub-workflow has no exit code"),
        ({"together": {"with": "first"}}, "together: the tasks of a sub-workflow cannot be placed"),
        ({"retries": {"count": 1, "on": ["exit:3"]}}, "retries: a sub-workflow fails only with"),
        ({"workflow": "middle"}, "workflow: a task of middle uses the group 'archive'"),
    ],
)
def test_field_that_cannot_take_effect_is_rejected(fields: dict[str, Any], message: str) -> None:
    tasks = {"first": call(), "part": {"workflow": "plain", "needs": ["first"], **fields}}
    workflows = {"plain": {"tasks": {"a": call()}}, **nested({"a": call(group="archive")})}
    with pytest.raises(InvalidWorkflowError, match=f"tasks.part.{message}"):
        WorkflowDefinition.parse(
            {"workflow": "w", "tasks": tasks, "workflows": workflows, "groups": {"archive": {"max": 1}}}
        )
