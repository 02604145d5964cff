"""Tests of the definitions of Python workflows, of the tasks that their calls become, and of their errors."""

from __future__ import annotations

import asyncio
import inspect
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
from tests.support.driver_host import StubHost
from tests.support.sampling import case_count
from warrener import File, InvalidWorkflowError, shell, task, workflow
from warrener.client.workflow_files import load_python_workflow, load_workflow_file
from warrener.messages.turns import NewCall
from warrener.sdk.futures import ACTIVE_RUNNER
from warrener.sdk.options import TaskOptions, WorkflowOptions
from warrener.sdk.workflow_function.call_values import CallValues
from warrener.sdk.workflow_function.driver import Driver
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunAttributes
from warrener.workflows.spec.json_schema import build_json_schema

RUN = RunAttributes("0123456789abcdef", "ana")


@pytest.fixture(autouse=True, scope="module")
def _leave_the_tests_out_of_code_packages() -> Iterator[None]:
    """Treat workflows in this module as if they were defined next to their tasks."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(globals(), "__file__", examples.__file__)
        yield


def build_definition(body: Callable[..., Any], **options: Any) -> dict[str, Any]:
    return load_python_workflow(workflow(as_function(body), **options)).definition.definition


class CallRecorder(StubHost):
    """The host of a driver whose calls succeed at once, with the result None."""

    def __init__(self) -> None:
        self.calls: dict[str, dict[str, Any]] = {}
        self.driver = Driver(self, CallValues(self, "/no/values", "/no/fetched", ""), RUN.id, {})

    def end_turn(self, turn: dict[str, Any]) -> None:
        calls = [[call["name"], call["signature"], "", n] for n, call in enumerate(turn["calls"], len(self.calls) + 1)]
        self.calls |= {call["name"]: call for call in turn["calls"]}
        self.driver.receive([{"calls": calls}, *({"name": call[0], "state": "succeeded"} for call in calls)], -1)


def record_calls(body: Callable[..., Any], **options: Any) -> dict[str, dict[str, Any]]:
    """Execute a workflow function, and return the `NewCall` of each of its calls by name, or raise its exception."""
    token = ACTIVE_RUNNER.set((host := CallRecorder()).driver)
    try:
        _, error = host.driver.run(workflow(as_function(body), **options), (), {})
    finally:
        ACTIVE_RUNNER.reset(token)
    if error is not None:
        raise error
    return host.calls


def as_function(body: Callable[..., Any]) -> Callable[..., Any]:
    body.__name__ = "example"
    return body


def test_outside_a_workflow_a_task_is_an_ordinary_function() -> None:
    assert (add(1), add.options(retries=1)(1, b=2), add.map([1, 2], b=5), total(1, 2)) == (2, 3, [6, 7], 3)
    assert asyncio.run(count_to(2)) == [0, 1]
    assert [*inspect.signature(add).parameters] == ["a", "b"]


def test_decorators_load_only_the_standard_library() -> None:
    script = """
import sys
before = {*sys.modules}
from warrener import Dataset, File, shell, task, workflow
loaded = {name.partition(".")[0] for name in {*sys.modules} - before}
assert loaded <= {*sys.stdlib_module_names, "warrener"} - {"inspect", "asyncio"}, loaded
"""
    subprocess.run([sys.executable, "-c", script], check=True)


@settings(max_examples=case_count(25), deadline=None)
@given(st.lists(st.sampled_from(["a", "a-2", "a-3", "_a", "ä", "a b", "a" * 200]), min_size=1, max_size=8))
def test_names_are_valid_and_distinct_and_do_not_depend_on_later_calls(names: list[str]) -> None:
    def list_names(wanted: list[str]) -> list[str]:
        return [*record_calls(lambda: [shell.options(name=name)("true") for name in wanted])]

    assert len(found := list_names(names)) == len(names)
    assert all(NewCall(name=name, signature="0", summary="") for name in found)
    assert list_names([*names, "a"])[:-1] == found


def test_dependencies_come_from_nested_futures_and_from_needs() -> None:
    def body() -> None:
        first, second, third = add.submit(1), add.submit(2), add.submit(3)
        echo.submit({"a": [(first,)], "b": Window(second)})  # type: ignore[arg-type]
        echo.options(needs=[third, add_two.submit(first)], name="last").submit(0)

    calls = record_calls(body)
    names = ["workflow", *calls]
    assert {name: {names[n] for n in call["needs"]} for name, call in calls.items()} == {
        "add": set(),
        "add-2": set(),
        "add-3": set(),
        "echo": {"add", "add-2"},
        "add_two.add": {"add"},
        "add_two.add-2": {"add_two.add"},
        "last": {"add-3", "add_two.add-2"},
    }


def test_options_become_fields() -> None:
    def body(day: date = date(2026, 12, 1)) -> None:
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

    tasks = {name: call["task"] for name, call in record_calls(body, defaults={"retries": 2}).items()}
    day, job = "2026-12-01", tasks["echo"]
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
    assert [*job["inputs"].values()] == [f"in/{day}.csv", [f"new/{day}"]]
    assert job["outputs"] == {"out": "out/2026.csv"}
    assert job["pip"] == tasks["add"]["pip"] == ["tqdm==4.66.0"]
    assert (tasks["add"]["cache"], tasks["add"].get("retries")) == (False, None)


@pytest.mark.slow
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

    assert build_definition(report, on="sales/{region}/all/{year}")["on"] == {
        "datasets": ["sales/*/all/*"],
        "params": {"region": "{{ announcement.segments[0] }}", "year": "{{ announcement.segments[2] | int }}"},
    }


def test_options_have_the_names_of_the_yaml_fields() -> None:
    schema = build_json_schema()

    def list_fields(*models: str) -> set[str]:
        forms = (schema["$defs"][model].get("anyOf", [schema["$defs"][model]])[-1] for model in models)
        return {name for form in forms for name in form["properties"]}

    task_fields = list_fields("TaskFieldsSpec", "ResourcesSpec", "ForEachSpec")
    assert TaskOptions.__annotations__.keys() - task_fields == {
        "name",
        "secrets",
        "worker",
        "isolate",
        "once",
        "private_arguments",
        "schedule",
        "soft_timeout",
    }
    workflow_fields = list_fields("ScheduleSpec") | schema["properties"].keys()
    assert WorkflowOptions.__annotations__.keys() - workflow_fields == {
        "name",
        "logical_date",
        "inputs",
        "driver",
        "worker",
    }


@pytest.mark.slow
def test_yaml_values_mean_the_same_as_options() -> None:
    top = {"notify": {"on": ["late"], "to": "me@example.org"}, "max_parallel": 2}
    fields = {
        "retries": {"count": 2, "on": ["oom"]},
        "task_class": "batch",
        "awaits": [{"file": "/a"}],
        "env": {"A": "b"},
    }
    assert build_definition(lambda: None, **top).items() >= top.items()
    assert record_calls(lambda: shell.options(**fields)("true"))["true"]["task"] == {"shell": "true", **fields}


@pytest.mark.slow
def test_descriptions_of_parameters_come_from_the_docstring() -> None:
    def flow(sheet: str, rate: float = 0.1, seed: int = 1) -> None:
        """Fit a model.

        Args:
            sheet: A table with the columns
                seed: and size.

            rate (float): The learning rate.

        Returns:
            seed: Nothing.
        """

    assert {name: param.get("description") for name, param in build_definition(flow)["params"].items()} == {
        "sheet": "A table with the columns seed: and size.",
        "rate": "The learning rate.",
        "seed": None,
    }


@pytest.mark.slow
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


@pytest.mark.parametrize(
    ("params", "message"),
    [
        ({"day": "2026-13-01"}, "params.day: expected a date such as 2026-03-31"),
        ({"day": "2026-12-01", "n": None}, "parameter n: None is not allowed"),
        ({"day": "2026-12-01", "n": "many"}, "params.n: expected a whole number"),
        ({"dai": "2026-12-01"}, "no such parameter; did you mean 'day'"),
    ],
)
def test_invalid_parameter_value_is_rejected(params: dict[str, Any], message: str) -> None:
    def body(day: date, n: int = 1) -> None:
        echo(day)

    with pytest.raises(InvalidWorkflowError, match=message):
        load_python_workflow(workflow(body), read_params=lambda _: params)


def test_mapping_is_not_merged_with_a_default_whose_keys_have_no_declared_type() -> None:
    def body(rates={2020: 0.1, 2030: 0.2}) -> None:  # noqa: B006
        echo(rates)

    with pytest.raises(InvalidWorkflowError, match=r"params.rates: cannot be merged .* dict\[int, float\]"):
        load_python_workflow(workflow(body), read_params=lambda _: {"rates": {"2030": 0.5}}, has_python_values=True)


_UNSET: Any = object()


def _take_optional_day(day: date = _UNSET) -> None:
    echo(day)


def test_parameter_that_cannot_be_declared_is_not_taken_from_text() -> None:
    with pytest.raises(InvalidWorkflowError, match="parameter day: cannot be set by an option or a file: its default"):
        load_python_workflow(workflow(_take_optional_day), read_params=lambda _: {"day": "2026-12-01"})


@pytest.mark.parametrize(("params", "has_python_values"), [({}, False), ({"day": date(2026, 12, 1)}, True)])
def test_parameter_that_cannot_be_declared_keeps_its_default_and_takes_python_values(
    params: dict[str, Any], has_python_values: bool
) -> None:
    function = workflow(_take_optional_day)
    assert (
        load_python_workflow(function, read_params=lambda _: params, has_python_values=has_python_values).params == {}
    )


@settings(max_examples=case_count(40), deadline=None)
@given(st.lists(st.sampled_from([*"a '\"\\$;{}%#\n\r*é", "{{ 1 }}", "{% if %}", "secret://a"])).map("".join))
def test_text_is_data(text: str) -> None:
    (call,) = record_calls(lambda: shell.options(env={"TEXT": text})("printf %s {text}", text=text)).values()
    spec = WorkflowDefinition.parse({"workflow": "w", "tasks": {"t": call["task"]}}).plan({}, run=RUN).tasks[0].spec
    assert shlex.split(spec["argv"][-1]) == ["printf", "%s", text]
    assert (spec["env"], spec.get("secrets")) == ({"TEXT": text}, None)


@pytest.mark.parametrize(
    ("body", "message"),
    [
        (lambda: add(), r"add\(\): missing a required argument: 'a'"),  # noqa: PLW0108
        (lambda: add_two(1, 2), r"add_two\(\) takes 1 positional argument"),
        (lambda: add.map([1], a=1, b=1), "add has no parameter left"),
        (lambda: add.map("abc"), "map takes a list of items"),
        (lambda: echo([iter([])]), r"the argument value\[0\] has the type list_iterator"),
        (lambda: add.options(needs=add)(1), "needs= takes futures"),
        (lambda: add.options(inputs="{c}.csv")(1), r"there is no value for \{c\}"),
        (lambda: add.options(awaits="a.csv")(1), "a condition is File"),
        (lambda: add.options(retrys=1)(1), "there is no option 'retrys'; did you mean 'retries'"),
        (lambda: shell("awk '{print $1}'"), "for literal braces"),
        (lambda: shell("true", retries=2), r"write shell.options\(retries=…\)"),
        (lambda: shell("cat {a}", a=1, inputs={"a": "b"}), r"\{a\} is ambiguous"),
    ],
)
def test_invalid_call_raises_in_the_workflow_function(body: Callable[..., Any], message: str) -> None:
    with pytest.raises((TypeError, ValueError), match=message):
        record_calls(body)


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("body", "options", "message"),
    [
        (lambda: None, {"defaults": {"retries": -1}}, "example: retries.count: "),
        (lambda: None, {"defaults": {"memory": "much"}}, "example: memory: "),
        (lambda: None, {"zone": "UTC"}, ".*zone requires a schedule"),
        (lambda *args: None, {}, "parameter args: a workflow cannot take"),
    ],
)
def test_invalid_workflow_names_its_line(body: Callable[..., Any], options: dict[str, Any], message: str) -> None:
    with pytest.raises(InvalidWorkflowError, match=rf"^\S*definitions.py:{body.__code__.co_firstlineno}: {message}"):
        build_definition(body, **options)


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
    ],
)
def test_unsuitable_function_is_rejected(decorate: Callable[..., Any], function: Any, message: str) -> None:
    with pytest.raises(TypeError, match=rf"test_python_definitions.py:\d+: {message}"):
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
    with pytest.raises(InvalidWorkflowError, match=r"defines first_one, second; choose one, as in flows\.py:second"):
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
