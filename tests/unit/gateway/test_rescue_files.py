"""Tests for rescue files, which determine the completed tasks that a new version of a workflow can reuse."""

from __future__ import annotations

from typing import Any

import pytest

from warrener.core.errors import InvalidWorkflowError
from warrener.core.json_utils import Json
from warrener.core.task_states import TaskState
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunAttributes, RunPlan
from warrener.workflows.planning.revision import add_all_generated_tasks
from warrener_services.gateway.rescue_files import (
    compute_task_digests,
    get_pinned_environments,
    get_reusable_outputs,
    list_completed_tasks,
    plan_rescue,
)

TASKS: dict[str, Any] = {
    "a": {"call": {"function": "demo.f", "args": {"x": "{{ params.x }}"}}},
    "b": {"call": {"function": "demo.f", "args": {"x": "{{ tasks.a.output }}"}}},
    "c": {"call": {"function": "demo.f"}},
    "d": {"needs": ["c"], "call": {"function": "demo.f"}},
}


def plan(tasks: dict[str, Any], x: int = 1) -> RunPlan:
    definition = {"workflow": "w", "params": {"x": 1}, "tasks": tasks}
    return WorkflowDefinition.parse(definition).plan({"x": x}, run=RunAttributes("r1", "me"))


def rescue() -> dict[str, Json]:
    known = compute_task_digests(plan(TASKS))
    return {"workflow": "w", "tasks": {name: {"digest": digest, "output": name} for name, digest in known.items()}}


@pytest.mark.parametrize(
    ("tasks", "x", "reused"),
    [
        (TASKS, 1, "abcd"),
        (dict(reversed(TASKS.items())), 1, "abcd"),
        (TASKS, 2, "cd"),
        ({**TASKS, "c": {"call": {"function": "demo.g"}}}, 1, "ab"),
        ({**TASKS, "d": {**TASKS["d"], "needs": []}}, 1, "abc"),
        ({"a": TASKS["a"], "b": TASKS["b"]}, 1, "ab"),
        ({**TASKS, "a": {**TASKS["a"], "priority": 9, "retries": 3}}, 1, "abcd"),
    ],
)
def test_task_is_reused_if_it_and_its_dependencies_are_unchanged(tasks: dict[str, Any], x: int, reused: str) -> None:
    assert get_reusable_outputs(plan(tasks, x), rescue()) == {name: name for name in reused}


@pytest.mark.parametrize(
    "wrong",
    [
        {}, {"workflow": "v", "tasks": {}}, {"workflow": "w", "tasks": 3}, {"workflow": 7},
        {"workflow": "w", "tasks": TASKS}, {"workflow": "w", "tasks": {"a": None}},
    ],
)  # fmt: skip
def test_invalid_or_foreign_rescue_file_is_rejected(wrong: dict[str, Json]) -> None:
    with pytest.raises(InvalidWorkflowError, match="rescue: "):
        get_reusable_outputs(plan(TASKS), wrong)


@pytest.mark.parametrize(("failed", "pinned"), [("", []), ("b", ["built"]), ("ab", [])])
def test_environment_is_pinned_only_if_old_and_new_results_share_it(failed: str, pinned: list[str]) -> None:
    planned = plan({name: {"argv": [name], "pip": ["six"]} for name in "ab"})
    digests = compute_task_digests(planned)
    tasks = {name: {"digest": digests[name], "output": "built"} for name in digests.keys() - {*failed}}
    file = {"workflow": "w", "tasks": tasks}
    assert [*get_pinned_environments(planned, file, get_reusable_outputs(planned, file)).values()] == pinned


def test_digests_are_computed_for_long_dependency_chain() -> None:
    call = {"call": {"function": "demo.f"}}
    assert (
        len(
            compute_task_digests(
                plan({f"t{n}": {**call, "needs": [f"t{n + 1}"] if n < 4_999 else []} for n in range(5_000)})
            )
        )
        == 5_000
    )


def test_digest_of_per_item_successor_is_independent_of_task_position() -> None:
    call = {"call": {"function": "demo.f"}}
    maps = {"one": {**call, "for_each": [1]}, "two": {**call, "needs": [{"task": "one", "each": True}]}}
    assert compute_task_digests(plan(maps)).items() <= compute_task_digests(plan({"new": call, **maps})).items()


def test_output_over_worker_size_limit_is_rejected() -> None:
    known = compute_task_digests(plan(TASKS))
    given: dict[str, Json] = {"a": {"digest": known["a"], "output": "x" * 70_000}}
    with pytest.raises(InvalidWorkflowError, match=r"output: the value has 70,002 bytes as JSON \(limit: 65,536\)"):
        get_reusable_outputs(plan(TASKS), {"workflow": "w", "tasks": given})


def test_output_size_is_measured_in_same_way_as_by_workers() -> None:
    given: dict[str, Json] = {"a": {"digest": compute_task_digests(plan(TASKS))["a"], "output": "é" * 30_000}}
    assert get_reusable_outputs(plan(TASKS), {"workflow": "w", "tasks": given}) == {"a": "é" * 30_000}


@pytest.mark.parametrize("output", ["two", None, ["one"], {}])
def test_switch_runs_again_if_saved_output_matches_no_case(output: Json) -> None:
    switch = {"switch": {"on": "params.x", "cases": {"1": "one"}}}
    its = plan({"s": switch, "b": {**CALL, "needs": [{"task": "s", "case": "one"}]}, "c": CALL})

    def done(case: Json) -> set[str]:
        tasks = {name: {"digest": digest, "output": case} for name, digest in compute_task_digests(its).items()}
        return {*get_reusable_outputs(its, {"workflow": "w", "tasks": tasks})}

    assert (done("one"), done(output)) == ({"s", "b", "c"}, {"c"})


CALL = {"call": {"function": "demo.f"}}
TASKS_WITH_MAPS = {
    "make": CALL,
    "use": {**CALL, "needs": ["make"]},
    "list": {**CALL, "for_each": [1, 2]},
    "cut": {**CALL, "needs": [{"task": "list", "each": True}]},
    "other": CALL,
}


@pytest.mark.parametrize(
    ("ends", "reused"),
    [
        ({}, {"make", "use", "list", "cut", "other"}),
        ({"use": TaskState.FAILED}, {"make", "list", "cut", "other"}),
        ({"cut": TaskState.FAILED}, {"make", "use", "other"}),
    ],
)
def test_map_is_not_reused_if_its_per_item_successor_failed(ends: dict[str, TaskState], reused: set[str]) -> None:
    states = {**dict.fromkeys(TASKS_WITH_MAPS, TaskState.SUCCEEDED), **ends}
    assert list_completed_tasks(plan(TASKS_WITH_MAPS), states) == reused


def test_map_runs_again_if_its_per_item_successor_changed() -> None:
    known = compute_task_digests(plan(TASKS_WITH_MAPS))
    stored = {
        "workflow": "w",
        "tasks": {name: {"digest": known[name]} for name in TASKS_WITH_MAPS if name != "tell"},
    }
    revised = {**TASKS_WITH_MAPS, "cut": {**TASKS_WITH_MAPS["cut"], "call": {"function": "demo.g"}}}
    assert get_reusable_outputs(plan(revised), stored).keys() == {"make", "use", "other"}


def plan_after_failure(
    tasks: dict[str, Any], failed: str, revised: Any = None, outputs: Any = None, **top: Any
) -> tuple[str, str]:
    """Plan the rescue of a run in which the task `failed` has failed.

    Returns:
        The names of the new run's tasks and the names of its reused tasks, each concatenated into one string.
    """

    def planned(definition: WorkflowDefinition) -> RunPlan:
        return definition.plan({}, run=RunAttributes("r1", "me"))

    written, outputs = {"workflow": "w", "tasks": tasks, **top}, outputs or {}
    old = planned(WorkflowDefinition.parse(add_all_generated_tasks(written, outputs)))
    known = compute_task_digests(old)
    done = list_completed_tasks(old, dict.fromkeys(known, TaskState.SUCCEEDED) | {failed: TaskState.FAILED})
    file = {"workflow": "w", "tasks": {name: {"digest": known[name], "output": outputs.get(name)} for name in done}}
    new = plan_rescue(WorkflowDefinition.parse({**written, "tasks": revised or tasks}), file, planned)
    return "".join(new.definition.task_names), "".join(new.done)


GENERATING_TASKS = {
    "a": {**CALL, "generates_tasks": True},
    "b": {**CALL, "needs": [{"task": "a", "with_generated": True}]},
    "c": CALL,
}
GENERATED_OUTPUTS = {
    "a": {"tasks": {"x": {**CALL, "needs": ["c"]}, "y": GENERATING_TASKS["a"]}},
    "y": {"tasks": {"z": CALL}},
}


def test_rescue_includes_tasks_generated_by_completed_tasks() -> None:
    assert plan_after_failure(GENERATING_TASKS, "x", outputs=GENERATED_OUTPUTS) == ("abcxyz", "acyz")
    assert plan_after_failure(GENERATING_TASKS, "y", outputs=GENERATED_OUTPUTS) == ("abcxy", "acx")


def test_generated_map_keeps_outputs_of_all_items() -> None:
    outputs = {"a": {"tasks": {"x": {**CALL, "for_each": [1, 2]}}}, "x": ["x" * 40_000] * 2}
    assert plan_after_failure(GENERATING_TASKS, "b", outputs=outputs) == ("abcx", "acx")


def test_generator_runs_again_if_it_changed_or_its_tasks_are_now_invalid() -> None:
    revised = {**GENERATING_TASKS, "a": {"generates_tasks": True, "call": {"function": "demo.g"}}}
    assert plan_after_failure(GENERATING_TASKS, "x", revised, GENERATED_OUTPUTS) == ("abc", "c")
    assert plan_after_failure(
        GENERATING_TASKS, "x", {"a": GENERATING_TASKS["a"], "b": GENERATING_TASKS["b"]}, GENERATED_OUTPUTS
    ) == ("ab", "")


def job(needs: str = "", **more: Any) -> dict[str, Any]:
    return {"needs": [*needs], "argv": ["true"], **more}


WRITES, FETCHES = job(outputs=["t"]), {"stage": [{"from": "https://example.org/t", "to": "t"}]}
DELIVERS = {"stage": [{"from": "t", "to": "file:t"}]}


@pytest.mark.parametrize(
    ("tasks", "done"),
    [
        ({"a": WRITES, "b": job("a", inputs=["t"]), "z": job("a", inputs=["t"])}, "b"),
        ({"a": CALL, "b": job("a", outputs=["t"]), "c": {**CALL, "needs": ["b"]}, "z": job("c", inputs=["t"])}, "a"),
        ({"a": FETCHES, "b": job("a"), "z": job("b")}, ""),
        ({"a": {"for_each": ["t"], "stage": [{"from": "file:t", "to": "{{ item }}"}]}, "z": job("a")}, ""),
        ({"a": job(), "z": {**DELIVERS, "needs": ["a"]}}, ""),
        ({"b": job(pip=[]), "z": job("b", pip=[])}, "b"),
        ({"a": {**WRITES, "generates_tasks": True}, "b": {**CALL, "needs": ["a"]}, "z": job("a")}, ""),
        ({"a": WRITES, "z": {**CALL, "needs": ["a"]}}, "a"),
        ({"a": WRITES, "z": job("a", outputs=["u"])}, "a"),
        ({"a": job(), "z": job("a")}, "a"),
        ({"a": job(), "b": CALL, "z": {**CALL, "for_each": {"lines": "t", "made_by": "a"}}}, "b"),
    ],
)
def test_task_runs_again_if_remaining_tasks_may_need_its_files(tasks: dict[str, Any], done: str) -> None:
    assert plan_after_failure(tasks, "z")[1] == done


def test_finally_task_may_need_files_of_any_task() -> None:
    assert plan_after_failure({"a": WRITES, "b": CALL, "z": DELIVERS}, "z", **{"finally": ["z"]})[1] == "b"
