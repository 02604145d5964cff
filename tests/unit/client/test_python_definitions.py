"""Tests of the definitions that Python workflows are compiled to, and of their errors."""

from __future__ import annotations

import asyncio
import inspect
import json
import re
import shlex
import subprocess
import sys
from collections.abc import Callable, Iterator
from datetime import date, timedelta
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import python_examples as examples
from python_examples import Window, add, add_two, count_to, echo, total
from tests.support.sampling import case_count
from warrener import File, InvalidWorkflowError, shell, task, workflow
from warrener.client.workflow_files import load_python_workflow, load_workflow_file
from warrener.sdk.job import decode_argument
from warrener.sdk.options import TaskOptions, WorkflowOptions
from warrener.sdk.serialization import Decoder
from warrener.sdk.storage import ValueStore
from warrener.workflows.planning.plan import RunAttributes
from warrener.workflows.spec.json_schema import build_json_schema

RUN = RunAttributes("0123456789abcdef", "ana")


@pytest.fixture(autouse=True, scope="module")
def _leave_the_tests_out_of_code_packages() -> Iterator[None]:
    """Treat workflows in this module as if they were defined next to their tasks."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(globals(), "__file__", examples.__file__)
        yield


def compile_body(body: Callable[..., Any], **options: Any) -> dict[str, Any]:
    return load_python_workflow(workflow(as_function(body), **options)).definition.definition


def as_function(body: Callable[..., Any]) -> Callable[..., Any]:
    body.__name__ = "example"
    return body


def list_edges(body: Callable[..., Any]) -> dict[str, set[str]]:
    definition = load_python_workflow(workflow(as_function(body))).definition
    return {plan.name: {definition.task_names[n] for n in plan.needs} for plan in definition.task_templates}


def test_outside_a_workflow_a_task_is_an_ordinary_function() -> None:
    assert (add(1), add.options(retries=1)(1, b=2), add.map([1, 2], b=5), total(1, 2)) == (2, 3, [6, 7], 3)
    assert asyncio.run(count_to(2)) == [0, 1]
    assert branch(False, lambda: 1, lambda: 2) == 2
    assert [*inspect.signature(add).parameters] == ["a", "b"]
    with pytest.raises(RuntimeError, match="only in a workflow"):
        shell("true")


def test_decorators_load_only_the_standard_library() -> None:
    script = """
import sys
before = {*sys.modules}
from warrener import Dataset, File, branch, shell, task, workflow
loaded = {name.partition(".")[0] for name in {*sys.modules} - before}
assert loaded <= {*sys.stdlib_module_names, "warrener"} - {"inspect", "asyncio"}, loaded
"""
    subprocess.run([sys.executable, "-c", script], check=True)


def test_dependencies_come_from_nested_arguments_and_from_after() -> None:
    def body() -> None:
        first, second, third = add(1), add(2), add(3)
        echo({"a": [(first,)], "b": Window(second)})  # type: ignore[arg-type]
        echo.options(needs=[third, add_two(first)], name="last")(0)

    assert list_edges(body) == {
        "add": set(),
        "add-2": set(),
        "add-3": set(),
        "echo": {"add", "add-2"},
        "add_two.add": {"add"},
        "add_two.add-2": {"add_two.add"},
        "last": {"add-3", "add_two.add-2"},
    }


def test_after_waits_for_all_tasks_of_a_workflow_that_returns_nothing() -> None:
    @workflow
    def inner() -> None:
        add(1)
        branch(echo(True), lambda: add(2))

    edges = list_edges(lambda: total.options(needs=inner())(1))
    assert edges["total"] == {"inner.add", "inner.echo", "inner.branch", "inner.branch-result"}
    assert edges["inner.branch-result"] == {"inner.branch", "inner.add-2"}


@settings(max_examples=case_count(25), deadline=None)
@given(st.lists(st.sampled_from(["a", "a-2", "a-3", "_a", "ä", "a b", "a" * 200]), min_size=1, max_size=8))
def test_names_are_valid_and_distinct_and_do_not_depend_on_later_calls(names: list[str]) -> None:
    def list_names(wanted: list[str]) -> list[str]:
        return [*compile_body(lambda: [shell.options(name=name)("true") for name in wanted])["tasks"]]

    assert len(found := list_names(names)) == len(names)
    assert list_names([*names, "a"])[:-1] == found


def test_map_follows_a_map_unless_it_also_needs_all_items() -> None:
    def body() -> None:
        first = add.map(range(1_001))
        add.map(first)
        add.map(first, b=first[0])

    tasks = compile_body(body)["tasks"]
    assert tasks["add-2"]["needs"] == [{"task": "add", "each": True}]
    assert "needs" not in tasks["add-3"]
    assert tasks["add-3"]["for_each"]["max_items"] == 1_000_000


def test_branch_adds_a_job_for_its_result_only_if_that_is_used() -> None:
    assert list_edges(lambda: [branch(echo(True), lambda: add(1)), None][1]) == {
        "echo": set(),
        "branch": {"echo"},
        "add": {"branch"},
    }
    assert list_edges(lambda: branch(echo(True), lambda: add(1)))["branch-result"] == {"branch", "add"}


def test_options_become_fields() -> None:
    def body(day: date) -> None:
        configured = echo.options(
            retries={"delay": timedelta(seconds=5)},
            timeout="1h",
            cache="7d",
            cpus=2,
            memory="1GiB",
            priority=7,
            deadline=600,
            limits={"api": 2},
            target="hpc",
            target_options={"partition": "long"},
            env={"A": "secret://a", "DAY": day},
            secrets={"KEY": "key"},
            pip=["tqdm==4.66.0"],
            inputs="in/{value}.csv",
            outputs={"out": "out/{value:%Y}.csv"},
            awaits=["https://example.org/{value}", File("new/{value}", timeout="1h")],
        )
        configured(day)
        add.options(outputs="sum.txt", retries=None, pip=["tqdm==4.66.0"])(1)

    tasks = compile_body(body, defaults={"retries": 2})["tasks"]
    day, job = "{{ params['day'] }}", tasks["echo"]
    assert [*tasks] == ["echo", "add"]
    assert job == job | {
        "retries": {"count": 2, "delay": 5},
        "timeout": "1h",
        "priority": 7,
        "deadline": 600,
        "cache": {"ttl": "7d"},
        "limits": [{"name": "api", "units": 2}],
        "awaits": [{"http": f"https://example.org/{day}"}, {"file": f"new/{day}", "timeout": "1h"}],
    }
    assert job["env"] == {"A": "{{ 'secret\\x3a//a' }}", "DAY": day, "KEY": "secret://key"}
    assert (job["resources"], job["target"], job["target_options"]) == (
        {"cpus": 2, "memory": "1GiB"},
        "hpc",
        {"partition": "long"},
    )
    assert job["inputs"] == [f"in/{day}.csv", f"new/{day}"]
    assert job["outputs"] == ["out/{{ (params['day'] | date('%Y')) }}.csv"]
    assert job["pip"] == tasks["add"]["pip"] == ["tqdm==4.66.0"]
    assert (tasks["add"]["cache"], tasks["add"].get("retries")) == (False, None)


def test_workflow_options_become_fields() -> None:
    definition = load_python_workflow(examples.daily_sales).definition.definition
    assert definition["workflow"] == "daily_sales"
    assert definition["schedule"] == {
        "cron": "0 2 * * *",
        "zone": "Europe/Berlin",
        "params": {"day": "{{ logical | date }}"},
    }
    assert definition["concurrency"] == {"key": "daily_sales", "max": 1}
    assert definition["directory"] == str(Path(examples.__file__).resolve().parents[2])  # It has pyproject.toml.

    def report(year: int, region: str) -> None:
        echo([year, region])

    assert compile_body(report, on="sales/{region}/all/{year}")["on"] == {
        "datasets": ["sales/*/all/*"],
        "params": {"region": "{{ announcement.segments[0] }}", "year": "{{ announcement.segments[2] | int }}"},
    }


def test_options_have_the_names_of_the_yaml_fields() -> None:
    schema = build_json_schema()

    def list_fields(*models: str) -> set[str]:
        forms = (schema["$defs"][model].get("anyOf", [schema["$defs"][model]])[-1] for model in models)
        return {name for form in forms for name in form["properties"]}

    task_fields = list_fields("TaskFieldsSpec", "ResourcesSpec", "ForEachSpec")
    assert TaskOptions.__annotations__.keys() - task_fields == {"name", "secrets"}
    workflow_fields = list_fields("SubWorkflow", "ScheduleSpec")
    assert WorkflowOptions.__annotations__.keys() - workflow_fields == {"name", "logical_date"}


def test_yaml_values_mean_the_same_as_options() -> None:
    top = {"notify": {"on": ["late"], "to": "me@example.org"}, "on_failure": "stop", "max_parallel": 2}
    fields = {
        "retries": {"count": 2, "on": ["oom"]},
        "task_class": "batch",
        "awaits": [{"file": "/a"}],
        "env": {"A": "b"},
    }
    definition = compile_body(lambda: shell.options(**fields)("true"), **top)
    assert definition.items() >= top.items()
    assert definition["tasks"]["true"] == {"shell": "true", **fields}


def test_parameters_come_from_the_signature() -> None:
    params = load_python_workflow(examples.typed_parameters).definition.params
    assert {name: (param.type, param.required, param.default, param.choices) for name, param in params.items()} == {
        "day": ("date", True, None, None),
        **dict.fromkeys(("moment", "path"), ("string", True, None, None)),
        **dict.fromkeys(("window", "site"), ("object", True, None, None)),
        "mode": ("string", False, "fast", ("fast", "exact")),
        "rate": ("number", False, 1, None),
        "level": ("integer", False, 2, (1, 2)),
        "days": ("list", False, [], None),
        "note": ("string", False, None, None),
    }


def test_definition_for_one_run_rejects_other_parameter_values() -> None:
    loaded = load_python_workflow(examples.daily_sales, read_params=lambda _: {"day": date(2026, 12, 1)})
    assert loaded.params == {"day": "2026-12-01"}
    assert loaded.definition.plan(loaded.params, run=RUN)
    with pytest.raises(InvalidWorkflowError, match="2026-12-01"):
        loaded.definition.plan({"day": "2026-12-02"}, run=RUN)


@pytest.mark.parametrize(
    ("params", "message"),
    [
        ({"day": "2026-13-01"}, "params.day: expected a date such as 2026-03-31"),
        ({"day": "2026-12-01", "anything": date(2026, 1, 1)}, "parameter anything: .* annotate"),
        ({"day": "2026-12-01", "n": None}, "parameter n: None is not allowed"),
        ({"day": "2026-12-01", "n": "many"}, "params.n: expected a whole number"),
        ({"dai": "2026-12-01"}, "no such parameter; did you mean 'day'"),
    ],
)
def test_invalid_parameter_value_is_rejected(params: dict[str, Any], message: str) -> None:
    def body(day: date, n: int = 1, anything=None) -> None:
        echo(day)

    with pytest.raises(InvalidWorkflowError, match=message):
        load_python_workflow(workflow(body), read_params=lambda _: params)


def test_command_reports_its_outputs_in_their_shape() -> None:
    def body(name: str = "{a}'") -> None:
        shell.options(cache=False)("true", outputs={"index": "index/*.bwt", "logs": ["{name}.log", "b.log"]}, name=name)

    for read_params in (None, lambda _: {}):
        plan = load_python_workflow(workflow(body), read_params=read_params).definition.plan({"name": "{a}'"}, run=RUN)
        reported = json.loads(plan.tasks[0].spec["after"]["argv"][-1])
        assert reported == {"index": "index/*.bwt", "logs": ["{a}'.log", "b.log"]}


@workflow
def print_text(text: str) -> None:
    shell.options(env={"TEXT": text})("printf %s {text}", text=text)


@settings(max_examples=case_count(40), deadline=None)
@given(st.lists(st.sampled_from([*"a '\"\\$;{}%#\n\r*é", "{{ 1 }}", "{% if %}", "secret://a"])).map("".join))
def test_text_is_data_whether_it_is_a_constant_or_a_parameter(text: str) -> None:
    for read_params in (None, lambda _: {"text": text}):
        definition = load_python_workflow(print_text, read_params=read_params).definition
        spec = definition.plan({"text": text}, run=RUN).tasks[0].spec
        assert shlex.split(spec["argv"][-1]) == ["printf", "%s", text]
        assert (spec["env"], spec.get("secrets")) == ({"TEXT": text}, None)


@pytest.mark.parametrize(
    ("body", "message"),
    [
        (lambda: add(), "add: missing a required argument: 'a'; its parameters are: a, b"),  # noqa: PLW0108
        (lambda: add(1, needs=add(2)), r"add: .* write add.options\(needs=…\)"),
        (lambda: add_two(1, 2), "add_two: too many positional arguments"),
        (lambda: add.map([1], a=1, b=1), "add: no parameter is left"),
        (lambda: add.map("abc"), "add: map takes a list of items"),
        (lambda: echo([iter([])]), r"echo: the argument value\[0\] has the type list_iterator"),
        (lambda: echo(add), r"echo: add is passed without being called"),
        (lambda: add.options(needs=add)(1), "add: needs= takes the results of tasks"),
        (lambda: add.options(inputs="{c}.csv")(1), r"add: there is no value for \{c\}"),
        (lambda: add.options(awaits="a.csv")(1), "add: awaits takes File"),
        (lambda: add.options(retrys=1)(1), "TypeError: there is no option 'retrys'; did you mean 'retries'"),
        (lambda: add.options(retries=-1)(1), "add: retries: "),
        (lambda: add.options(memory="much")(1), "add: memory: "),
        (lambda: add.options(outputs="../up")(1), "add: outputs: "),
        (lambda: shell("awk '{print $1}'"), "shell: .* for literal braces"),
        (lambda: shell("echo '{x}'", x=1), "echo: command: .* single quotes"),
        (lambda: shell("true", retries=2), r"shell: .* write shell.options\(retries=…\)"),
        (lambda: shell("cat {a}", a=1, inputs={"a": "b"}), r"shell: \{a\} is ambiguous"),
        (lambda: branch(1, lambda: add(1)), "branch: the condition must be True or False"),
        (lambda: 1 / 0, "ZeroDivisionError"),
        (lambda: None, "example: the workflow calls no task"),
        (lambda *args: add(1), "parameter args: a workflow cannot take"),
        (lambda x=object(): add(1), "parameter x: "),  # noqa: B008
    ],
)
def test_error_names_the_line(body: Callable[..., Any], message: str) -> None:
    with pytest.raises(InvalidWorkflowError, match=rf"^\S*test_compiler.py:{body.__code__.co_firstlineno}: {message}"):
        compile_body(body)


def generate() -> Iterator[int]:
    yield 1


@pytest.mark.parametrize(
    ("decorate", "function", "message"),
    [
        (task, lambda: 1, "a lambda cannot be a task"),
        (task, Path().exists, "a bound method cannot be a task"),
        (task, generate, "generate is a generator"),
        (task, partial(max, 1), "functools.partial.* cannot be a task"),
        (task, Decimal, ".*Decimal.* cannot be a task"),
        (task, add, "add is already a task"),
        (workflow, count_to.function, "the workflow count_to cannot use async"),
    ],
)
def test_unsuitable_function_is_rejected(decorate: Callable[..., Any], function: Any, message: str) -> None:
    with pytest.raises(TypeError, match=rf"test_compiler.py:\d+: {message}"):
        decorate(function)


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.chdir(tmp_path)
    yield Path()
    for name in ("flows", "flow_helpers"):
        sys.modules.pop(name, None)


FLOWS = """\
from warrener import shell, workflow
from python_examples import add_two
@workflow
def first_one(): shell("true")
@workflow
def _inner(): shell("true")
"""


def test_workflow_of_a_file_is_chosen_by_name(project: Path) -> None:
    (file := project / "flows.py").write_text(FLOWS)
    assert load_workflow_file(file).definition.name == "first_one"
    file.write_text(FLOWS.replace("_inner", "second"))
    assert load_workflow_file(file, "first_one").definition.name == "first_one"
    with pytest.raises(InvalidWorkflowError, match=r"defines first_one, second; choose one, as in flows\.py:first_one"):
        load_workflow_file(file)
    with pytest.raises(InvalidWorkflowError, match="did you mean 'second'"):
        load_workflow_file(file, "secnd")


@pytest.mark.parametrize(
    ("code", "message"),
    [
        ("import flow_helpers", "flow_helpers.py:1: ModuleNotFoundError: No module named 'not_installed'"),
        ("def (", "flows.py:7: SyntaxError"),
        ("raise SystemExit(3)", "flows.py:7: SystemExit: 3"),
        ("first_one.run()", "flows.py:7: this line runs first_one whenever the file is imported"),
    ],
)
def test_import_error_shows_only_the_users_code(project: Path, code: str, message: str) -> None:
    (project / "flow_helpers.py").write_text("import not_installed")
    (file := project / "flows.py").write_text(FLOWS + code)
    with pytest.raises(InvalidWorkflowError, match=f"^{message}") as raised:
        load_workflow_file(file)
    assert {Path(name).name for name in re.findall(r'File "(.*)"', str(raised.value))} <= {
        "flows.py",
        "flow_helpers.py",
    }


def test_unannotated_parameter_of_a_deployed_workflow_stays_json_as_in_a_single_run(tmp_path: Path) -> None:
    def typed(a: date) -> None: ...

    def body(day, days):
        return echo(day), echo(days[0]), echo.map(days)

    for job in compile_body(body)["tasks"].values():
        (node,) = job["kwargs"].values()
        assert (
            decode_argument(typed, "a", {**node, "value": "2026-12-01"}, Decoder(ValueStore(tmp_path))) == "2026-12-01"
        )
