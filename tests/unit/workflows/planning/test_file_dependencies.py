"""Tests for the dependencies that are inferred from inputs and outputs."""

from __future__ import annotations

from itertools import product
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.complexity import is_superlinear
from tests.support.sampling import case_count
from warrener.core.errors import InvalidWorkflowError
from warrener.files.patterns import has_overlap
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunAttributes, TaskPlan

GLOB = "data/{s}.fastq"
PARAMS = {"p": "x", "samples": ["A", "B"]}
SWITCH = {"switch": {"on": "params.p", "cases": {"x": "left"}, "default": "right"}}


def job(inputs: str = "", outputs: str = "", **fields: Any) -> dict[str, Any]:
    """Return a job with paths separated by commas, in which `<x>` is short for `{{ x }}`."""
    files = {"inputs": inputs, "outputs": outputs}
    paths = {name: text.replace("<", "{{ ").replace(">", " }}").split(",") for name, text in files.items() if text}
    return {"argv": ["true"], **paths, **fields}


def case(name: str) -> list[dict[str, str]]:
    return [{"task": "fork", "case": name}]


def plan(tasks: dict[str, Any], params: dict[str, Any] | None = None, **top: Any) -> dict[str, TaskPlan]:
    definition = WorkflowDefinition.parse({"workflow": "w", "params": PARAMS, "tasks": tasks, **top})
    return {task.name: task for task in definition.plan(params or {}, run=RunAttributes("r", "me")).tasks}


def edges(tasks: dict[str, Any], params: dict[str, Any] | None = None, **top: Any) -> set[str]:
    """Return the edges as `UPSTREAM>DOWNSTREAM`, followed by the condition if there is one."""
    names = list(tasks)
    return {
        f"{names[n]}>{task.name}" + (f" {task.conditions[n].on}" if n in task.conditions else "")
        for task in plan(tasks, params, **top).values()
        for n in task.needs
    }


def get_problem(tasks: dict[str, Any], params: dict[str, Any] | None = None) -> str:
    with pytest.raises(InvalidWorkflowError) as raised:
        plan(tasks, params)
    (problem,) = raised.value.problems
    return problem


def get_produced(task: TaskPlan) -> list[str]:
    return list(task.spec.get("template", task.spec).get("produced", ()))


def test_variant_calling_needs_no_declared_dependency() -> None:
    tasks = {
        "call": job("data/genome.fa,sorted/*.bam,sorted/*.bai", "calls/all.vcf"),
        "bai": job("sorted/<s>.bam", "sorted/<s>.bam.bai"),
        "sort": job("mapped/<s>.bam", "sorted/<s>.bam"),
        "align": job("index/genome.*,data/<s>.fastq", "mapped/<s>.bam", for_each=GLOB),
        "index": job("data/genome.fa", "index/genome.*"),
        "stats": job("sorted/<s>.bam,sorted/<s>.bam.bai,calls/", "stats/<s>.txt"),
    }
    assert edges(tasks) == {
        "index>align", "align>sort each", "sort>bai each", "sort>call", "bai>call",
        "sort>stats each", "bai>stats each", "call>stats",
    }  # fmt: skip
    assert get_produced(plan(tasks)["align"]) == ["index/genome.*"]


@pytest.mark.parametrize(("read", "written", "is_produced"), [
    ("x", "./x", True), ("d/x", "d/", True), ("d/", "d", True), ("d/*.txt", "d/*.txt", True),
    ("<params.p>.txt", "x.txt", True),
    ("x.txt", "<params.p>.txt", True), ("d/", "d/x", False), ("d/*.txt", "d/x.txt", False), ("g.bwt", "g.*", False),
    ("*/x", "d", False), ("<params.p>", "x", False), ("<params.samples>", "B", False),
])  # fmt: skip
def test_overlap_is_a_dependency_and_only_a_certain_one_is_produced(read: str, written: str, is_produced: bool) -> None:
    tasks = {"b": job(read), "a": job("", written)}
    assert edges(tasks) == {"a>b"}
    assert bool(get_produced(plan(tasks)["b"])) == is_produced


@pytest.mark.parametrize("tasks", [
    {"a": job("data/<s>.fastq", "data/<s>.trimmed.fastq", for_each=GLOB), "b": job("data/<s>.fastq", for_each=GLOB)},
    {"a": job("", "<item>.txt", for_each=["A", "B"]), "b": job("config.txt")},
    {"a": job("", "<item>.txt", for_each="params.samples"), "b": job("config.txt")},
    {"a": job("config.txt", "<s>.txt", for_each=GLOB), "b": job("config.txt")},
    {"a": job("", "<item>.txt", for_each=["A"]), "b": job("<item>.txt", for_each=["B"])},
    {"a": job("", "<s>.txt", for_each=GLOB), "b": job("<t>.csv", for_each="other/{t}.x")},
    {"a": job("", "out.txt"), "b": job("<item>", for_each="data/*.fastq")},
    {"a": job("", "t1"), "b": job("t10,<params.p>,t1.txt")},
    {"a": job("x", "x")},
])  # fmt: skip
def test_paths_that_cannot_be_the_same_file_give_no_edge(tasks: dict[str, Any]) -> None:
    assert not edges(tasks)


def test_edges_follow_the_parameters_of_the_run() -> None:
    tasks = {"a": job("", "<item>.txt", for_each="params.samples"), "b": job("config.txt")}
    assert edges(tasks, {"samples": ["config"]}) == {"a>b"}
    loop = {"a": job("<params.p>", "y"), "b": job("y", "z")}
    assert edges(loop) == {"a>b"}
    assert "cycle through files" in get_problem(loop, {"p": "z"})


@pytest.mark.parametrize(("tasks", "expected"), [
    ({"a": job("", "m/<s>.bam", for_each=GLOB), "b": job("m/control.bam")}, {"a>b"}),
    ({"a": job("config.txt", "x.csv"), "b": job("x.csv", "<s>.txt", for_each=GLOB)}, {"a>b"}),
    ({"a": job("data/", "x"), "b": job("x", "data/clean.csv")}, {"a>b"}),
    ({"a": job("g.txt", "<s>.csv", for_each=GLOB), "b": job("h.csv", "<t>.txt", for_each="o/{t}")}, {"a>b each"}),
    ({"a": job("x"), "m": job(needs=["a"]), "b": job("", "x", needs=["m"])}, {"a>m", "m>b"}),
    ({"a": job("", "x"), "m": job(needs=["a"]), "b": job("x", needs=["m"])}, {"a>m", "m>b"}),
    (
        {"a": job("", "x"), "b": job("x", "x"), "c": job("x", "x", needs=["b"]), "d": job("x")},
        {"a>b", "a>c", "b>c", "a>d", "b>d", "c>d"},
    ),
    ({"a": {"stage": [{"from": "file:///in/", "to": "d/"}]}, "b": job("d/x", "y"),
      "c": {"stage": [{"from": "y", "to": "file:///out/y"}]}}, {"a>b", "b>c"}),
    ({"a": job("", "parts/"), "b": job("parts/<n>.txt", "parts/<n>.out.txt", for_each="parts/{n}.txt")}, {"a>b"}),
])  # fmt: skip
def test_possible_overlap_is_an_edge_unless_the_tasks_are_ordered_otherwise(tasks: Any, expected: set[str]) -> None:
    assert edges(tasks) == expected


@pytest.mark.parametrize(("reader", "expected"), [
    (job("m/<s>.bam"), "a>b each"), (job("m/<s>.*"), "a>b each"), (job("m/<s>.bam", for_each=GLOB), "a>b each"),
    (job("m/<s>.bam,m/*.bam"), "a>b"), (job("m/<s>.bam,m/control.bam"), "a>b each"),
    (job("m/<s>.bam", needs=["a"]), "a>b"),
    (job("m/", needs=[{"task": "a", "each": True}]), "a>b"), (job("m/<s>.bam", for_each="other/{s}.txt"), "a>b each"),
    (job("m/<s>.bam", env={"X": "{{ tasks.a.output }}"}), "a>b each"),
    (job("m/<s>.bam", for_each=GLOB, env={"X": "{{ tasks.a.output }}"}), "a>b"),
])  # fmt: skip
def test_map_waits_for_single_items_unless_it_needs_all(reader: dict[str, Any], expected: str) -> None:
    assert edges({"a": job("", "m/<s>.bam", for_each=GLOB), "b": reader}) == {expected}


def test_reader_of_a_group_of_items_waits_only_for_those() -> None:
    glob = "data/{s}_{lane}.fastq"
    tasks = {"a": job("", "m/<s>_<lane>.bam", for_each=glob), "b": job("m/<s>_*.bam", for_each=glob)}
    assert edges(tasks) == {"a>b each"}


def test_writers_that_may_be_skipped_get_tolerant_edges() -> None:
    branches = {"fork": SWITCH, **{name: job("", "x", needs=case(name)) for name in ("left", "right")}}
    forks = {"fork>left case", "fork>right case"}
    assert edges({**branches, "b": job("x")}) - forks == {"left>b any_producer", "right>b any_producer"}
    assert edges({**branches, "b": job("x", needs=case("left"))}) - forks == {"fork>b case", "left>b"}
    fix = job("x", "x", when="params.p == 'y'")
    assert edges({"a": job("", "x"), "fix": fix, "b": job("x")}) == {"a>fix", "a>b", "fix>b not_failed"}


def test_join_applies_to_needs_and_still_waits_for_inputs() -> None:
    tasks = {"a": job("", "x"), "m": job(), "n": job()}
    assert "a>b not_failed" in edges({**tasks, "b": job("x", needs=["m", "n"], join="none_failed")})
    assert "could start before 'a' has written x" in get_problem({**tasks, "b": job("x", needs=["m", "n"], join="any")})


def test_finally_tasks_read_after_the_writer() -> None:
    tasks = {"a": job("y", "x"), "last": job("x", "y")}
    top: dict[str, Any] = {"finally": ["last"]}
    assert edges(tasks, **top) == set()
    assert [get_produced(task) for task in plan(tasks, **top).values()] == [[], ["x"]]


@pytest.mark.parametrize(("tasks", "expected"), [
    (
        {"a": job("z,y", "x"), "b": job("x", "y")},
        "tasks.a.inputs[1]: dependency cycle through files: 'a' reads y, which 'b' writes; 'b' reads x, which 'a'",
    ),
    (
        {"a": job("", "m/<s>.bam", for_each=GLOB), "b": job("n/<s>.bam", "o/<s>"), "c": job("o/<s>")},
        "tasks.b.inputs[0]: n/{{ s }}.bam uses an item variable, but the task has no for_each",
    ),
    (
        {"a": job(for_each=[1]), "b": job(for_each=[2]), "c": job(needs=[{"task": t, "each": True} for t in "ab"])},
        "tasks.c.needs: the task would run for the items of both 'a' and 'b'",
    ),
    ({"a": job(for_each="**/a/**/b/**/c/**")}, "tasks.a.for_each: a glob can have at most 3 **"),
    ({"a": job(for_each="data/{a,b}/*.x")}, "tasks.a.for_each: braces in a glob must enclose"),
    ({"a": job(for_each="data/{params}.x")}, "tasks.a.for_each: 'params' is reserved"),
    ({"a": job(for_each={"over": GLOB, "as": "t"})}, "tasks.a.for_each.as: the glob already names the item s"),
])  # fmt: skip
def test_mistake_is_reported_once_with_its_location(tasks: dict[str, Any], expected: str) -> None:
    assert get_problem(tasks).startswith(expected)


_VALUES = ("a", "b", "ab")


def _paths(*parts: str) -> st.SearchStrategy[str]:
    names = st.lists(st.sampled_from(parts), min_size=1, max_size=2).map("".join)
    return st.lists(names, min_size=1, max_size=2).map("/".join)


@settings(max_examples=case_count(150), deadline=None)
@given(
    read=_paths("a", "b", "*", "<r>"),
    written=_paths("a", "b", "<w>"),
    are_known=st.tuples(st.booleans(), st.booleans()),
)
def test_edge_exists_whenever_some_item_reads_a_written_file(
    read: str, written: str, are_known: tuple[bool, bool]
) -> None:
    sources = [
        {"over": [*_VALUES] if known else f"../in/{{{name}}}", "as": name, "max_parallel": 1}
        for name, known in zip("rw", are_known, strict=True)
    ]
    is_real = any(
        has_overlap([written.replace("<w>", w)], [read.replace("<r>", r)]) for r, w in product(_VALUES, repeat=2)
    )
    found = bool(edges({"b": job(read, for_each=sources[0]), "a": job("", written, for_each=sources[1])}))
    is_exact = all(are_known) and "**" not in read  # Any output may be a directory in which `**` finds something.
    assert found == is_real if is_exact else found >= is_real


@pytest.mark.slow
@pytest.mark.parametrize("directory", ["out", "<params.p>"])
def test_time_grows_linearly_with_the_number_of_tasks(directory: str) -> None:
    def parse(number: int) -> None:
        tasks = {f"t{n}": job(f"ref,{directory}/{n - 1}", f"{directory}/{n}") for n in range(number)}
        definition = {"workflow": "w", "params": PARAMS, "tasks": {**tasks, "ref": job("", "ref")}}
        assert len(WorkflowDefinition.parse(definition, locate=str).task_templates[1].needs) == 2

    assert not is_superlinear(parse, 100, 400)


def publish_here(*files: str) -> dict[str, Any]:
    return {"to": ".", "files": [*files]}


@pytest.mark.parametrize(("tasks", "publish", "expected"), [
    ({"a": job("data/*.csv", "data/all.csv")}, publish_here("data/all.csv"), "data/*.csv would include data/all.csv"),
    ({"a": job("data/", "x"), "b": job("x", "all")}, {"to": "data", "files": "all"}, "data/ would include data/all"),
    ({"a": job("x/*", "all")}, {"to": "{{ params.p }}", "files": "all"}, "x/* would include x/all"),
    ({"a": job("x/*", "all")}, {"to": "/project/x", "files": "all"}, "x/* would include x/all"),
    ({"a": job("/project/x/*", "all")}, {"to": "x", "files": "all"}, "would include /project/x/all"),
    ({"a": job("results/*", "results/all")}, ["results/"], "results/* would include results/all"),
    ({"a": job("", "data/<s>.clean.fastq", for_each=GLOB)}, publish_here("data/"), "include data/*.clean.fastq"),
])  # fmt: skip
def test_result_that_would_become_its_own_input_is_rejected(tasks: dict[str, Any], publish: Any, expected: str) -> None:
    with pytest.raises(InvalidWorkflowError) as raised:
        plan(tasks, publish=publish, directory="/project")
    (problem,) = raised.value.problems
    assert expected in problem


@pytest.mark.parametrize(("tasks", "publish"), [
    ({"a": job("data/*.csv", "data/all.csv")}, ["data/all.csv"]),
    ({"a": job("data/*.csv", "data/all.txt")}, publish_here("data/")),
    ({"a": job("", "data/a.csv"), "b": job("data/*.csv", "all.csv")}, publish_here("data/", "all.csv")),
    ({"a": job("data/<s>.fastq", "data/<s>.bam", for_each=GLOB)}, publish_here("data/")),
    ({"a": job("<fq>", "<sample>", for_each={"table": "in/s.csv"})}, {"to": "out", "files": "*"}),
])  # fmt: skip
def test_result_may_be_published_beside_the_inputs(tasks: dict[str, Any], publish: Any) -> None:
    assert "warrener.publish" in plan(tasks, publish=publish, directory="/project")
