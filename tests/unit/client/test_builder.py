"""Tests that the Python builder API produces the same workflows as YAML."""

from __future__ import annotations

from datetime import timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

import warrener
from warrener.client.workflow_builder import BuilderTask, WorkflowBuilder
from warrener.core.errors import InvalidWorkflowError
from warrener.workflows.loader import load_workflow
from warrener.workflows.planning.plan import RunAttributes
from warrener.workflows.planning.unresolved_spec import resolve_spec
from warrener.workflows.spec.task import TaskFieldsSpec
from warrener.workflows.templates.filters import TemplateCostBudget

YAML = """\
workflow: weather
version: "1"
params: {year: 2012}
defaults: {timeout: 600}
tasks:
  python:
    environment: {pip: [numpy==2.1.3]}
  plot:
    retries: {count: 2, delay: 5}
    argv: [python, plot.py, "{{ params.year }}", "run-{{ run.id }}"]
    conda: [gdal]
    files: {plot.py: "import numpy\\n\\nprint('{{}}')\\n"}
    needs: [python]
  thumb:
    call:
      function: images.thumb
      args: {path: "{{ tasks.plot.output.path }}", first: "{{ tasks.plot.output['a-b'][0] }}"}
      once: true
"""


def weather():
    flow = WorkflowBuilder("weather", version="1", params={"year": 2012}, defaults={"timeout": timedelta(minutes=10)})
    python = flow.task("python", environment={"pip": ["numpy==2.1.3"]})
    plot = BuilderTask(
        "plot",
        needs=[python],
        retries={"count": 2, "delay": timedelta(seconds=5)},
        argv=["python", "plot.py", flow.params["year"], f"run-{flow.run['id']}"],
        conda=["gdal"],
        files={"plot.py": "import numpy\n\nprint('{{}}')\n"},
    )
    flow.add(plot)
    flow.call("images.thumb", path=plot.output["path"], first=plot.output["a-b"][0], once=True)
    return flow


def test_the_builder_gives_the_same_definition_as_yaml():
    assert weather().definition() == load_workflow(YAML).definition


def test_built_workflow_round_trips_through_yaml():
    assert load_workflow(weather().to_yaml()).digest == weather().parse().digest


def test_calls_are_named_after_their_function():
    flow = WorkflowBuilder("w")
    names = [flow.call("app.count").name, flow.call("app.count", n=1).name, flow.call("app.count", name="x").name]
    assert names == ["count", "count-2", "x"]
    assert flow.parse().task_names == ("count", "count-2", "x")


def test_duplicate_task_name_is_rejected():
    flow = WorkflowBuilder("w")
    flow.call("app.count", name="a")
    with pytest.raises(InvalidWorkflowError, match=r"tasks\.a: a task with this name already exists"):
        flow.call("app.count", name="a")


def test_call_accepts_task_fields():
    flow = WorkflowBuilder("w")
    task = flow.call("app.count", task={"retries": 3, "timeout": timedelta(hours=1)})
    assert task.to_dict() == {"retries": 3, "timeout": 3600, "call": {"function": "app.count"}}


def test_unknown_parameter_is_rejected_immediately():
    with pytest.raises(KeyError, match="params has no 'yaer'; available names: year"):
        weather().params["yaer"]


def test_output_reference_cannot_be_iterated():
    with pytest.raises(TypeError, match="known only when the task runs"):
        list(BuilderTask("a").output)


def test_problems_are_reported_when_workflow_is_parsed():
    flow = WorkflowBuilder("w")
    flow.task("a", shell="x", before={"argvs": ["x"]})
    with pytest.raises(InvalidWorkflowError, match="did you mean 'argv'"):
        flow.parse()


TEXT = st.text(st.characters(exclude_categories=["Cs"], exclude_characters="\0"), max_size=12) | st.sampled_from(
    ["on", "1e3", "010", "null", "~", "", "true", "2020-01-01", "a\nb\n", " a\n", "a\n\n", "- a", "#", "a: b", "\t"]
)


@given(st.dictionaries(TEXT, TEXT | st.lists(TEXT | st.integers(-9, 9) | st.floats(-9, 9)), max_size=5))
def test_any_text_round_trips_through_yaml(args):
    flow = WorkflowBuilder("w", description="Ünïcode")
    flow.task("a", call={"function": "x.y", "args": {"inner": args}})
    if any("{" in text for text in str(args)):
        return  # Templates are tested elsewhere.
    assert load_workflow(flow.to_yaml()).definition == flow.definition()


@given(st.lists(TEXT | st.integers(0, 3), min_size=1, max_size=3))
def test_any_path_into_output_resolves_to_its_value(steps):
    flow = WorkflowBuilder("w")
    reference, value = flow.task("a", argv=["x"]).output, "found"
    for step in steps:
        reference = reference[step]
    for step in reversed(steps):
        value = {step: value} if isinstance(step, str) else [None] * step + [value]
    flow.call("x.y", it=reference, name="b")
    spec = flow.parse().plan({}, run=RunAttributes("0123456789abcdef", "ana")).tasks[1].spec
    assert resolve_spec(spec, {"a": {"output": value}}, eval_budget=TemplateCostBudget())["args"] == {"it": "found"}


def test_expected_duration_can_be_set_per_task_or_as_default() -> None:
    wf = WorkflowBuilder("w", defaults={"expected_duration": timedelta(minutes=2)})
    wf.task("own", expected_duration="1.5s", argv=["a"])
    wf.task("general", argv=["a"])
    tasks = wf.parse().plan({}, run=RunAttributes(id="r", owner="me")).tasks
    assert [task.policy.expected_duration_s for task in tasks] == [1.5, 120]


@pytest.mark.parametrize("expected_duration", ["soon", -1, True])
def test_invalid_expected_duration_is_rejected(expected_duration: object) -> None:
    wf = WorkflowBuilder("w")
    wf.task("a", expected_duration=expected_duration, argv=["a"])
    with pytest.raises(InvalidWorkflowError, match=r"tasks\.a\.expected_duration: "):
        wf.parse()


def test_public_names_are_exported_from_top_level_package():
    assert warrener.InvalidWorkflowError is InvalidWorkflowError
    assert all(getattr(warrener, name).__name__ == name for name in warrener.__all__)


def test_branches_built_in_python_match_yaml() -> None:
    wf = WorkflowBuilder("branches", params={"items": [1, 2]})
    kind = wf.switch("kind", wf.params["items"][0], cases={1: "one", 2: "two"}, default="other")
    one = wf.call("x.y", name="one", needs=[kind.case("one")])
    rest = wf.call("x.y", name="rest", needs=[kind.case("two", "other")])
    wf.call("x.y", name="after", needs=[one, rest], task={"join": "none_failed"})
    wf.call("x.y", name="repair", needs=[one.failed], task={"handles_failure": True, "when": one.state == "failed"})
    wf.call("x.y", name="last", needs=[one.done, rest.skipped], task={"join": "any", "allow_failure": True})
    text = """
        workflow: branches
        params: {items: [1, 2]}
        tasks:
          kind: {switch: {on: "{{ params.items[0] }}", cases: {1: one, 2: two}, default: other}}
          one: {needs: [{task: kind, case: one}], call: {function: x.y}}
          rest: {needs: [{task: kind, case: [two, other]}], call: {function: x.y}}
          after: {needs: [one, rest], join: none_failed, call: {function: x.y}}
          repair:
            needs: [{task: one, on: failed}]
            handles_failure: true
            when: "{{ (tasks.one.state == 'failed') }}"
            call: {function: x.y}
          last:
            needs: [{task: one, on: done}, {task: rest, on: skipped}]
            join: any
            allow_failure: true
            call: {function: x.y}
    """
    assert load_workflow(text).digest == wf.parse().digest == load_workflow(wf.to_yaml()).digest


def test_condition_operators_evaluate_as_in_python() -> None:
    wf = WorkflowBuilder("w", params={"n": 3, "name": "it's {{ 1 }}", "none": None})
    n, name, none = (wf.params[item] for item in ("n", "name", "none"))
    holds = [n > 2, n >= 3, ~(n < 3), n <= 3, n != 4, name == "it's {{ 1 }}", none == None, (n > 5) | (n == 3.0)]  # noqa: E711
    for number, condition in enumerate(holds):
        wf.call("x.y", name=f"t{number}", task={"when": condition & True})
    wf.call("x.y", name="not", task={"when": n == [3, True]})
    planned = wf.parse().plan({}, run=RunAttributes("0123456789abcdef", "ana")).tasks
    assert [task.is_unresolved for task in planned] == [False] * len(holds) + [True]
    with pytest.raises(TypeError, match="combine conditions with & and"):
        bool(n > 2)
    with pytest.raises(TypeError, match="cannot contain"):
        n == object()  # noqa: B015


def test_attempt_number_can_be_referenced():
    flow = WorkflowBuilder("w")
    flow.task("a", argv=["solve", flow.attempt, f"solve-{flow.attempt}.log"])
    (task,) = flow.parse().plan({}, run=RunAttributes("0123456789abcdef", "ana")).tasks
    assert resolve_spec(task.spec, {}, attempt=2, eval_budget=TemplateCostBudget())["argv"] == [
        "solve",
        "2",
        "solve-2.log",
    ]


def test_job_application_built_in_python_matches_yaml() -> None:
    flow = WorkflowBuilder("w", params={"steps": 10})
    job = {
        "application": "gromacs",
        "args": ["mdrun", flow.params["steps"]],
        "target": "hpc",
        "target_options": {"qos": "long"},
    }
    flow.task("t", **job)
    assert load_workflow(flow.to_yaml()).definition == flow.parse().definition
    assert flow.parse().task_templates[0].spec["application"] == "gromacs"


def test_every_yaml_field_is_available_in_python() -> None:
    text = {name: [name] for name in TaskFieldsSpec.model_fields}
    assert WorkflowBuilder("w").task("a", **text).to_dict() == text


def _running(name: str, *children: WorkflowBuilder, command: str = "true") -> WorkflowBuilder:
    wf = WorkflowBuilder(name)
    wf.task("own", argv=[command])
    for n, child in enumerate(children):
        wf.task(f"child-{n}", workflow=child)
    return wf


def test_different_workflows_with_same_name_are_rejected_at_any_depth() -> None:
    one, other = _running("i"), _running("i", command="false")
    for children in ([one, other], [one, _running("between", other)], [_running("i", one)]):
        with pytest.raises(InvalidWorkflowError, match=r"workflows\.i: two different workflows"):
            _running("w", *children).definition()
    assert list(_running("w", one, one, _running("i")).parse().children) == ["i"]


def test_recursive_workflow_is_rejected() -> None:
    wf = WorkflowBuilder("w")
    wf.task("again", workflow=_running("i", wf))
    with pytest.raises(InvalidWorkflowError, match="cannot run itself"):
        wf.parse()


def test_workflow_from_yaml_keeps_empty_fields_and_can_be_extended() -> None:
    text = "{workflow: w, groups: {}, tasks: {a: {needs: [], timeout: null, for_each: [1], argv: [x]}}}"
    wf = WorkflowBuilder.from_yaml(text)
    assert wf.parse().digest == load_workflow(text).digest
    wf.call("demo.b", needs=[wf.tasks["a"].done], states=wf.tasks["a"].states)
    assert [task.needs for task in wf.parse().task_templates] == [(), (0,)]


def test_file_name_passed_to_from_yaml_suggests_using_path() -> None:
    with pytest.raises(InvalidWorkflowError, match=r"pass Path\('plots.yaml'\)"):
        WorkflowBuilder.from_yaml("plots.yaml")


def test_workflow_and_task_have_short_repr() -> None:
    wf = WorkflowBuilder("plots")
    last = wf.task("b", needs=[wf.task("a", approve=True)], approve=True)
    assert repr([wf, last]) == "[<WorkflowBuilder plots, tasks: 2>, BuilderTask(name='b', approve=True)]"


def test_task_used_as_a_value_stands_for_its_output() -> None:
    wf = WorkflowBuilder("etl")
    rows = wf.call("etl.extract")
    wf.call("etl.transform", rows=rows, environment=[rows], label=f"of {rows}")
    wf.task("each", for_each=rows, argv=["echo", rows])
    tasks, output = wf.parse().definition["tasks"], "{{ tasks.extract.output }}"
    assert tasks["transform"]["call"]["args"] == {"rows": output, "environment": [output], "label": f"of {output}"}
    assert tasks["each"] == {"for_each": output, "argv": ["echo", output]}
