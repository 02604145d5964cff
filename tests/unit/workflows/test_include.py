"""`include` gives one plain definition, and its errors name the file that has the mistake."""

import json
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from warrener.core.errors import InvalidWorkflowError
from warrener.formats.json_utils import Json
from warrener.workflows.loader import load_workflow
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunAttributes
from warrener.workflows.planning.unresolved_spec import evaluate_when, resolve_spec

FILES = {
    "main.yaml": "workflow: w\ninclude: [a.yaml, lib/b.yaml]\nparams: {n: 3}\ntasks: {last: {shell: ls, needs: [b]}}",
    "a.yaml": "include: [base.yaml]\nparams: {n: 1, k: 1}",
    "lib/b.yaml": "include: [./base.yaml]\nparams: {n: 2}\ntasks: {b: {shell: sh lib/b.sh, pip: lib/pip.txt}}",
    "base.yaml": "workflow: base\ntasks: {base: {shell: ls}}",
    "lib/b.sh": "",
    "lib/pip.txt": "six",
}


def load(directory: Path, changes: dict[str, str]) -> WorkflowDefinition:
    (directory / "lib").mkdir(exist_ok=True)
    for name, text in (FILES | changes).items():
        (directory / name).write_text(text)
    return load_workflow(directory / "main.yaml", "main.yaml")


def test_definition_is_that_of_a_single_file(tmp_path: Path) -> None:
    single = """
workflow: w
params: {n: 3, k: 1}
tasks: {base: {shell: ls}, b: {shell: sh lib/b.sh, pip: lib/pip.txt}, last: {shell: ls, needs: [b]}}
"""
    assert load(tmp_path, {}).digest == load(tmp_path, {"main.yaml": single}).digest


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("tasks:\n  b:\n    shell: ls\n    neds: []", "lib/b.yaml:4: tasks.b.neds: unknown field"),
        ("tasks:\n  b: {shell: ls, conda: no.yml}", "lib/b.yaml:2: tasks.b.conda: there is no file"),
        ("tasks: {base: {shell: ls}}", "lib/b.yaml:1: tasks.base: another task has this name (base.yaml:2"),
        ("params: {k: 2}", "lib/b.yaml:1: params.k: this differs from another declaration (a.yaml:2"),
        ("include: [main.yaml]", "main.yaml → lib/b.yaml → main.yaml"),
        ("include: [no.yaml]", "lib/b.yaml:1: include[0]: there is no file"),
        ("include: [/etc/passwd]", "outside"),
        ("defaults: {retries: 1}", "lib/b.yaml:1: defaults: an included file can add only"),
        ("tasks: {b: {shell: sh b.sh}}", "write lib/b.sh"),
        ("tasks: []", "lib/b.yaml:1: tasks: expected a mapping"),
        ("", "lib/b.yaml:1: an included file must be a mapping"),
    ],
)
def test_mistake_is_reported_with_its_file(tmp_path: Path, text: str, expected: str) -> None:
    with pytest.raises(InvalidWorkflowError) as caught:
        load(tmp_path, {"lib/b.yaml": text})
    assert expected in str(caught.value)


MODULE = """
params:
  name: {pattern: "[a-z]+"}
  reads: {type: string}
  genome: hg38
  options: {fields: {depth: 10, tags: [x]}}
tasks:
  align:
    for_each: params.options.tags
    inputs: "{{ params.reads }}"
    outputs: "{{ params.name }}/{{ item }}.bam"
    shell: echo params.name {{ 'params.name' }} {{ params.reads }} {{ params.genome }} > {{ outputs }}
  call:
    needs: [{task: align, on: done}, setup]
    when: tasks.align.state == 'succeeded' and params['options'].depth > 5
    files: {note: params.name}
    argv: [echo, "{{ tasks['align'].output }}", "{{ tasks.setup.output.params }}", "{{ params.options.depth }}"]
"""
TWICE = """
workflow: w
params: {folder: my data}
include:
  - {file: a.yaml, prefix: t_, params: {name: tumor, reads: t.fq, options: {depth: 30}}}
  - {file: a.yaml, prefix: n-, params: {name: normal, reads: "{{ params.folder }}/n.fq", options: {tags: [y, z]}}}
tasks: {setup: {shell: ls}}
"""


def test_file_that_is_used_twice_keeps_its_own_references(tmp_path: Path) -> None:
    definition = load(tmp_path, {"main.yaml": TWICE, "a.yaml": MODULE})
    assert definition.task_names == ("t_align", "t_call", "n-align", "n-call", "setup")
    assert list(definition.params) == ["genome", "folder"]
    plan = definition.plan({"genome": "mm10"}, run=RunAttributes("0" * 16, "ada"))
    assert [task.needs for task in plan.tasks] == [(), (0, 4), (), (2, 4), ()]
    assert [task.spec["for_each"]["size"] for task in (plan.tasks[0], plan.tasks[2])] == [1, 2]

    align = resolve_spec(plan.tasks[2].spec, {}, {"item": "y"})
    assert (align["inputs"], align["outputs"]) == (["my data/n.fq"], ["normal/y.bam"])
    assert "echo params.name 'params.name' 'my data/n.fq' 'mm10' > 'normal/y.bam'" in " ".join(align["argv"])

    results = {"t_align": {"state": "succeeded", "output": 7}, "setup": {"output": {"params": "p"}}}
    assert evaluate_when(plan.tasks[1].spec, results)
    call = resolve_spec(plan.tasks[1].spec, results)
    assert (call["argv"], call["files"]) == (["echo", "7", "p", "30"], {"note": "params.name"})


def test_prefixes_and_values_reach_nested_files(tmp_path: Path) -> None:
    files = {
        "main.yaml": "workflow: w\ninclude: [{file: a.yaml, prefix: a_, params: {n: one}}]",
        "a.yaml": "params: {n: x}\ninclude: [{file: base.yaml, prefix: b_, params: {m: '{{ params.n }}.txt'}}]",
        "base.yaml": "params: {m: y}\ntasks: {c: {outputs: '{{ params.m }}', shell: ls}, d: {needs: [c], shell: ls}}",
    }
    tasks = load(tmp_path, files).definition["tasks"]
    assert tasks == {"a_b_c": {"outputs": "one.txt", "shell": "ls"}, "a_b_d": {"needs": ["a_b_c"], "shell": "ls"}}


@settings(max_examples=40, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(st.recursive(st.none() | st.booleans() | st.integers(-9, 9) | st.text("a' \"\\}-é\n"), st.lists, max_leaves=4))
def test_included_value_renders_as_a_parameter_does(tmp_path: Path, value: Json) -> None:
    task = {"env": {"A": "{{ params.x | tojson }}", "B": "{{ {'k': params.x } | tojson }}"}, "shell": "ls"}
    module = {"params": {"x": {"type": "any", "default": 0}}, "tasks": {"t": task}}
    main = {"workflow": "w", "include": [{"file": "a.yaml", "params": {"x": value}}]}
    included = load(tmp_path, {"main.yaml": json.dumps(main), "a.yaml": json.dumps(module)})
    plain = WorkflowDefinition.parse({"workflow": "w", **module})
    run = RunAttributes("0" * 16, "ada")
    assert included.plan({}, run=run).tasks[0].spec["env"] == plain.plan({"x": value}, run=run).tasks[0].spec["env"]


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        ("name: tumor", "nme: tumor", "main.yaml:5: include[0].params.nme: the file declares no such parameter; did"),
        ("name: tumor", "name: T", "main.yaml:5: include[0].params.name: the text 'T' does not match"),
        ("depth: 30", "dept: 30", "include[0].params.options.dept: there is no such key; did you mean 'depth'?"),
        ("prefix: n-", "prefix: t_", "give each entry of include its own prefix"),
        ("prefix: n-", "prefx: n-", "main.yaml:6: include[1].prefx: unknown field"),
        ("{{ params.name }}/{{ item }}", "all", "'t_align' and 'n-align' would both write all.bam; put a parameter"),
        ("{{ params.genome }}", "{{ params | tojson }}", "a.yaml:12: tasks.align.shell: in a file that is included"),
        ("params.folder", "params.foldr", "a.yaml:10: tasks.align.inputs (in n-align): params.foldr: the workflow has"),
    ],
)
def test_mistake_in_a_file_that_is_used_twice(tmp_path: Path, old: str, new: str, expected: str) -> None:
    with pytest.raises(InvalidWorkflowError) as caught:
        load(tmp_path, {"main.yaml": TWICE.replace(old, new), "a.yaml": MODULE.replace(old, new)})
    assert expected in str(caught.value)


def test_definition_without_a_file_cannot_include() -> None:
    with pytest.raises(InvalidWorkflowError, match="include: only a workflow that is loaded from a file"):
        load_workflow(FILES["main.yaml"])
