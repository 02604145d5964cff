"""Tests that tasks whose file accesses could race are rejected, and that all others are accepted."""

from __future__ import annotations

from collections import deque
from typing import Any

import pytest

from tests.support.complexity import is_superlinear
from warrener.core.errors import InvalidWorkflowError
from warrener.workflows.planning import file_conflicts
from warrener.workflows.planning.definition import WorkflowDefinition


def job(inputs: list[str] | None = None, outputs: list[str] | None = None, **fields: Any) -> dict[str, Any]:
    return {"argv": ["true"], "inputs": inputs or [], "outputs": outputs or [], **fields}


def problems(tasks: dict[str, Any], **top: Any) -> list[str]:
    try:
        WorkflowDefinition.parse({"workflow": "w", "params": {"p": "x"}, "tasks": tasks, **top})
    except InvalidWorkflowError as error:
        return list(error.problems)
    return []


def writes(*outputs: str, **fields: Any) -> dict[str, Any]:
    return job(outputs=list(outputs), **fields)


@pytest.mark.parametrize(("one", "other"), [
    ("done", "done"), ("done", "./done"), ("done", "done/x"), ("done/x/*.png", "done"), ("*.png", "*.png"),
    ("{{ params.p }}", "{{ params.p }}"), ("d/{{ params.p }}", "./d//{{ params.p }}"), ("d", "d/{{ params.p }}"),
])  # fmt: skip
def test_concurrent_tasks_with_overlapping_outputs_are_rejected(one: str, other: str) -> None:
    (description,) = problems({"a": writes(one), "b": writes(other)})
    assert "may write" in description
    assert "at the same time; make one of the two tasks depend on the other" in description


def test_unordered_tasks_that_update_one_file_are_rejected() -> None:
    assert "'b' may write sum at the same time" in problems({name: job(["sum"], ["sum"]) for name in "ab"})[0]


def test_run_directory_itself_is_rejected_as_input() -> None:
    assert problems({"a": job(["."])})


def test_maps_over_the_same_items_cannot_write_the_same_files() -> None:
    (description,) = problems({name: writes("{{ item }}.bam", for_each=[1, 2]) for name in "ab"})
    assert description.startswith("tasks.b.outputs: {{ item }}.bam: 'a' may write {{ item }}.bam at the same time")
    assert not problems({"a": writes("{{ item }}.bam", for_each=[1]), "b": writes("{{ item }}.bam", for_each=[2])})


def test_job_and_stage_task_cannot_write_the_same_file() -> None:
    assert "'a' may write x at the same time" in problems({"a": stages("file:///x", "x"), "b": writes("x")})[0]


def test_ordered_tasks_may_share_files() -> None:
    between = {"a": writes("x"), "b": {"needs": ["a"], "argv": ["true"]}}
    assert not problems({**between, "c": job(["x"], ["x"], needs=["b"]), "d": job(["x"], needs=["c"])})
    assert not problems({"a": writes("x"), "last": writes("x")}, **{"finally": ["last"]})


def test_mutually_exclusive_tasks_may_write_same_file() -> None:
    switch = {"switch": {"on": "params.p", "cases": {"x": "left"}, "default": "right"}}
    branches = {branch: writes("x", needs=[{"task": "fork", "case": branch}]) for branch in ("left", "right")}
    assert not problems({"fork": switch, **branches})
    assert problems({"fork": switch, **branches, "always": writes("x", needs=["fork"])})
    assert not problems({"a": writes("x", when="params.p == 'x'"), "b": writes("x", when="params.p != 'x'")})


def test_tasks_limited_to_one_at_a_time_may_write_same_file() -> None:
    tasks = {name: writes("x") for name in "ab"}
    assert not problems(tasks, max_parallel=1)
    assert problems(tasks, max_parallel=2)


def test_concurrent_map_items_need_distinct_outputs() -> None:
    (description,) = problems({"a": writes("x", for_each=[1, 2])})
    assert "every item would write x; make the name unique, for example with {{ item }}" in description
    assert not problems({"a": writes("x-{{ item }}", for_each=[1, 2])})
    assert not problems({"a": writes("x", for_each=[1])})
    assert not problems({"a": writes("x", for_each={"over": [1, 2], "max_parallel": 1})})
    chain = {"a": writes("a-{{ n }}", for_each={"over": [1, 2], "as": "n"})}
    assert not problems({**chain, "b": writes("b-{{ n }}", needs=[{"task": "a", "each": True}])})
    assert "{{ n }}" in problems({**chain, "b": writes("b", needs=[{"task": "a", "each": True}])})[0]


@pytest.mark.slow
def test_large_workflow_is_analyzed_quickly() -> None:
    chain = {f"t{n}": writes("x", needs=[f"t{n - 1}"] if n else []) for n in range(3_000)}
    assert not problems(chain)


def test_readers_of_same_file_are_not_compared_pairwise() -> None:
    def compare(number: int) -> None:
        deque(
            file_conflicts._iter_overlapping_pairs(
                [file_conflicts._FileUse(n, "config/all", is_output=False) for n in range(number)]
            ),
            maxlen=0,
        )

    assert not is_superlinear(compare, 1_000, 4_000)


def job_with_file(content: str, name: str = "run.sh", **fields: Any) -> dict[str, Any]:
    return {"argv": ["true"], "files": {name: content}, "workdir": "project", **fields}


@pytest.mark.parametrize("other", [
    job_with_file("b"), job_with_file("b", "./run.sh"), job_with_file("b", when="params.p == 'x'"),
    job_with_file("b", needs=["a", "c"], join="any"), job_with_file("b", outputs=["x"]),
    writes("run.sh", workdir="project"),
])  # fmt: skip
def test_file_that_another_task_may_replace_is_rejected(other: dict[str, Any]) -> None:
    (description,) = problems({"a": job_with_file("a"), "b": other, "c": job()})
    assert "'b' may write a different run.sh" in description


@pytest.mark.parametrize("other", [
    job_with_file("a"), job_with_file("b", "other.sh"), job_with_file("b", needs=["c"]),
    {"argv": ["true"], "files": {"run.sh": "b"}}, writes("run.sh"),
])  # fmt: skip
def test_files_that_cannot_conflict_are_accepted(other: dict[str, Any]) -> None:
    assert not problems({"a": job_with_file("a"), "b": other, "c": job(needs=["a"])})


def test_conflicting_files_are_rejected_when_the_analysis_gives_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(file_conflicts, "_MAX_SEARCH_STEPS", 0)
    assert problems({"a": job_with_file("a"), "b": job_with_file("b")})


def test_two_spellings_of_one_file_in_a_job_are_rejected() -> None:
    (description,) = problems({"a": {"argv": ["true"], "files": {"d/x": "1", "./d//x": "2"}}})
    assert "are the same file" in description


def stages(source: str, to: str, **fields: Any) -> dict[str, Any]:
    return {"stage": [{"from": source, "to": to}], **fields}


@pytest.mark.parametrize("tasks", [
    {"a": stages("file:///a", "in/x"), "b": stages("file:///b", "./in//x")},
    {"a": stages("a", "file:///out/x"), "b": stages("b", "file:///out/x")},
    {"a": stages("file:///{{ item }}", "in/x", for_each=[1, 2])},
    {"a": stages("{{ item }}.csv", "file:///{{ params.p }}/x", for_each=[1, 2])},
])  # fmt: skip
def test_staging_different_files_to_one_path_at_the_same_time_is_rejected(tasks: dict[str, Any]) -> None:
    (description,) = problems(tasks)
    assert "use different destinations" in description or "every item would write" in description


@pytest.mark.parametrize("tasks", [
    {"a": stages("file:///a", "x"), "b": stages("file:///a", "x")},
    {"a": stages("file:///a", "x"), "b": stages("file:///b", "x", needs=["a"])},
    {"a": stages("file:///a/", "in/"), "b": stages("file:///b/", "in/")},
    {"a": stages("file:///{{ item }}", "{{ item }}.csv", for_each=[1, 2])},
])  # fmt: skip
def test_staging_without_a_certain_conflict_is_accepted(tasks: dict[str, Any]) -> None:
    assert problems(tasks) == []
