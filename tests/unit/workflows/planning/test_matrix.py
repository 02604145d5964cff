"""A matrix is a table: it joins with sheets, tasks gather over it, and its items are named by their values."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from warrener.core.errors import InvalidWorkflowError
from warrener.workflows.loader import load_workflow
from warrener.workflows.planning.item_builder import build_items, finish
from warrener.workflows.planning.item_names import name_listed_items
from warrener.workflows.planning.plan import RunAttributes
from warrener.workflows.planning.unresolved_spec import build_item_spec, identify_item
from warrener.workflows.sources import KnownRun, find_missing_inputs

SHEET = "Name,T\ncold,0.10\nhot,3e2\n"
RUNS = "runs/{{ T }}/{{ seed }}"


def load(directory: Path, sheet: str = SHEET, **tasks: dict[str, Any]) -> Any:
    (directory / "s.csv").write_text(sheet)
    jobs = {name: {"shell": "true", **task} for name, task in tasks.items()}
    (directory / "w.yaml").write_text(json.dumps({"workflow": "w", "params": {"n": 2}, "tasks": jobs}))
    return load_workflow(directory / "w.yaml")


def list_rows(directory: Path, **for_each: Any) -> list[tuple[Any, ...]]:
    items = KnownRun(load(directory, t={"for_each": for_each}), {}).items[0]
    return [(*item.variables["item"].values(),) for item in items]


@pytest.mark.parametrize(("for_each", "expected"), [
    ({"matrix": {"seed": "range(params.n)"}},
     [("cold", "0.10", 0), ("cold", "0.10", 1), ("hot", "3e2", 0), ("hot", "3e2", 1)]),
    ({"matrix": {"T": [300, 0.1]}}, [("cold", 0.1), ("hot", 300)]),
    ({"matrix": {"T": [0.1]}, "exclude": [{"T": 300}]}, [("cold", 0.1)]),
    ({"matrix": {"T": [0.1, 300, 7]}, "exclude": [{"T": 7}]}, [("cold", 0.1), ("hot", 300)]),
    ({"matrix": {"seed": [1]}, "exclude": [{"name": "cold"}]}, [("hot", "3e2", 1)]),
    ({"matrix": {"seed": []}, "include": [{"T": 300, "seed": 9}]}, [("hot", 300, 9)]),
    ({"matrix": {"T": [0.1, 300], "seed": []}, "include": [{"name": "cold", "seed": 9}]}, [("cold", 0.1, 9)]),
    ({"matrix": {"seed": []}, "include": [{"seed": 9}]}, [("cold", "0.10", 9), ("hot", "3e2", 9)]),
])  # fmt: skip
def test_matrix_joins_with_a_sheet(tmp_path: Path, for_each: dict[str, Any], expected: list[Any]) -> None:
    assert list_rows(tmp_path, table="s.csv", **for_each) == expected


@pytest.mark.parametrize(("for_each", "expected"), [
    ({"matrix": {"T": [0.1]}}, "s.csv:3: the matrix has no T '3e2'; add it to the matrix"),
    ({"matrix": {"T": [0.1]}, "include": [{"name": "hot"}]}, "s.csv:3: the matrix has no T '3e2'"),
    ({"matrix": {"seed": [1]}, "include": [{"nam": "hot", "seed": 2}]}, "include has the unknown name 'nam'"),
    ({"matrix": {"T": [0.1, 300, 7]}}, "no row of s.csv has T '7'"),
    ({"matrix": {"T": ["0.1", 300]}}, "s.csv:2: the matrix has no T '0.10'"),
    ({"matrix": {"name": ["Cold", "hot"]}}, "s.csv:2: the matrix has no name 'cold'"),
    ({"matrix": {"seed": [1]}, "include": [{"name": "warm", "seed": 2}]}, "no row of s.csv has name 'warm'"),
    ({"matrix": {"seed": [1]}, "exclude": [{"sead": 1}]}, "exclude has the unknown name 'sead'; did you mean 'seed'?"),
    ({"matrix": {"a": "range(1000)", "b": "range(1000)"}}, "1,000,000 items exceed max_items (100,000)"),
    ({"matrix": {"a": "range(10000000000000000)"}}, "a range can have at most 1,000,000 numbers"),
    ({"matrix": {"a": "range(0.5, 2)"}}, "range needs whole numbers, not the number 0.5"),
])  # fmt: skip
def test_mistake_stops_the_run(tmp_path: Path, for_each: dict[str, Any], expected: str) -> None:
    [problem] = find_missing_inputs(load(tmp_path, t={"for_each": {"table": "s.csv", **for_each}}), {})
    assert problem.message.startswith(expected)


def test_range_that_yaml_has_split_is_explained() -> None:
    with pytest.raises(InvalidWorkflowError, match="put the expression in quotes"):
        load_workflow("workflow: w\ntasks: {t: {for_each: {matrix: {seed: range(1, 4)}}, shell: 'true'}}")


@pytest.mark.parametrize("gather", [{}, {"for_each": {"matrix": {"T": [0.5, -1], "seed": [1, 2]}, "group_by": "T"}}])
def test_task_gathers_the_seeds_of_each_value(tmp_path: Path, gather: dict[str, Any]) -> None:
    simulate = {"for_each": {"matrix": {"T": [0.5, -1], "seed": [1, 2]}}, "outputs": RUNS}
    run = KnownRun(load(tmp_path, simulate=simulate, mean={"inputs": RUNS, "outputs": "m/{{ T }}", **gather}), {})
    assert [item.key for item in run.items[0]] == ["0.5,1", "0.5,2", "-1,1", "-1,2"]
    assert [(item.key, item.variables["T"], [file.path for file in item.files[RUNS]]) for item in run.items[1]] == [
        ("0.5", 0.5, ["runs/0.5/1", "runs/0.5/2"]),
        ("-1", -1, ["runs/-1/1", "runs/-1/2"]),
    ]


def test_gathering_by_a_field_of_the_item_says_what_to_write(tmp_path: Path) -> None:
    runs = "runs/{{ item.T }}/{{ item.seed }}"
    simulate = {"for_each": {"matrix": {"T": [1], "seed": [1, 2]}}, "outputs": runs}
    [problem] = find_missing_inputs(
        load(tmp_path, simulate=simulate, m={"inputs": runs, "outputs": "m/{{ item.T }}"}), {}
    )
    assert "write {{ T }} instead of {{ item.T }}" in problem.message


def test_item_has_only_its_row_as_its_identity_and_not_the_lists(tmp_path: Path) -> None:
    workflow = load(tmp_path, t={"for_each": {"matrix": {"seed": "range(params.n)"}}})
    spec = workflow.plan({}, run=RunAttributes("run", "me")).tasks[0].spec
    item_spec = build_item_spec(spec, finish(build_items(spec, {}, []))[1])
    assert (identify_item(item_spec), item_spec["known"]["params"]) == ({"item": {"seed": 1}}, {})


@pytest.mark.parametrize(("has_old_names", "expected"), [(False, ["a b", "5 mg/L", "#2"]), (True, ["0", "1", "2"])])
@pytest.mark.parametrize("for_each", [{"table": "s.csv"}, {"matrix": {"x": ["a b", "5 mg/L", "it's"]}}])
def test_odd_value_renames_only_its_own_item(
    tmp_path: Path, for_each: dict[str, Any], expected: list[str], *, has_old_names: bool
) -> None:
    sheet = "x\na b\n5 mg/L\nit's\n"
    workflow = load(tmp_path, sheet, t={"for_each": for_each, "outputs": "o/{{ x }}.txt"})
    spec = workflow.plan({}, run=RunAttributes("run", "me")).tasks[0].spec
    items = finish(build_items(spec, {}, [], listed=[("s.csv", sheet)], has_old_names=has_old_names))
    assert [item.key for item in items] == expected


@pytest.mark.parametrize(("texts", "names", "old_names"), [
    (["in/a.fq", "in/b.fq"], ["a.fq", "b.fq"], ["a.fq", "b.fq"]),
    (["a/x.fq", "b/x.fq"], ["a/x.fq", "b/x.fq"], ["0", "1"]),
    (["a", "b?", "c*"], ["a", "#1", "#2"], ["0", "1", "2"]),
    (["https://me:secret@a/x", "https://me:secret@b/x"], ["0", "1"], ["0", "1"]),
    (["a", "a"], ["0", "1"], ["0", "1"]),
])  # fmt: skip
def test_names_of_listed_items(texts: list[str], names: list[str], old_names: list[str]) -> None:
    assert (name_listed_items(texts), name_listed_items(texts, has_old_names=True)) == (names, old_names)


@pytest.mark.parametrize(("cells", "use", "is_refused"), [
    ("0,50;2", "{{ T }}", True), ("0,50;2", "{{ T | string }}", False), ("0,50;2", "a", False),
    ("1,2;1,2,3", "{{ T }}", False), ("0.5;2", "{{ T }}", False),
])  # fmt: skip
def test_decimal_comma_stops_the_task_that_would_get_it(
    tmp_path: Path, cells: str, use: str, *, is_refused: bool
) -> None:
    sheet = "name;T\n" + "".join(f"r{n};{cell}\n" for n, cell in enumerate(cells.split(";")))
    first = {"for_each": {"table": "s.csv"}, "outputs": "a/{{ name }}_{{ T }}"}
    second = {"inputs": first["outputs"], "outputs": "b/{{ name }}_{{ T }}", "shell": f"echo {use}"}
    messages = [problem.message[:70] for problem in find_missing_inputs(load(tmp_path, sheet, a=first, b=second), {})]
    assert messages == ["s.csv:2: the cell T, '0,50', seems to have a decimal comma; for a numb"][:is_refused]


@pytest.mark.parametrize(("reader", "is_refused"), [
    ({"inputs": "runs/*/*"}, True),
    ({"inputs": "runs/**/*"}, False),
    ({"inputs": "runs/"}, False),
    ({"inputs": "runs/{{ T }}/*", "for_each": {"over": ["a", "50/50"], "as": "T"}}, False),
])  # fmt: skip
def test_slash_in_a_value_is_not_left_out_by_a_pattern(
    tmp_path: Path, reader: dict[str, Any], *, is_refused: bool
) -> None:
    simulate = {"for_each": {"matrix": {"T": ["a", "50/50"], "seed": [1]}}, "outputs": RUNS}
    messages = [problem.message[:37] for problem in find_missing_inputs(load(tmp_path, s=simulate, r=reader), {})]
    assert messages == ["runs/*/* would leave out runs/50/50/1"][:is_refused]


@pytest.mark.parametrize("values", [42, "1..3", ["1..3"], ["range(3)"]])
def test_what_only_looks_like_a_list_is_refused(tmp_path: Path, values: Any) -> None:
    with pytest.raises(InvalidWorkflowError, match=r"matrix\.seed: .*brackets"):
        load(tmp_path, t={"for_each": {"matrix": {"seed": values}}})


def test_name_that_the_outputs_lack_is_named(tmp_path: Path) -> None:
    task = {"for_each": {"table": "s.csv", "matrix": {"seed": [1, 2]}}, "outputs": "o/{{ name }}"}
    [problem] = find_missing_inputs(load(tmp_path, t=task), {})
    assert problem.message.startswith("s.csv:2: the items for each seed would all write o/cold; add {{ seed }}")
