"""Tests for parsing and validating workflow definitions, and for planning runs from them."""

from __future__ import annotations

import json
import time
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from itertools import count, pairwise
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from tests.support.complexity import is_superlinear
from tests.support.cpu_clock import create_counting_clock
from warrener.client import requests
from warrener.core.cpu_limit import CpuTimeLimit
from warrener.core.errors import FailureCause, InvalidWorkflowError, TaskFailedError
from warrener.scheduling.retries import RetryPolicy
from warrener.scheduling.task_policy import TaskPolicy
from warrener.sdk.options import MAX_TASKS
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunAttributes
from warrener.workflows.planning.unresolved_spec import resolve_spec
from warrener.workflows.spec import task_parser as fields
from warrener.workflows.spec.task_kinds import EnvironmentTaskSpec, FunctionCallSpec, JobSpec, StageTaskSpec
from warrener.workflows.yaml_reader import parse_yaml

RUN = RunAttributes("0123456789abcdef", "ana", datetime(2026, 11, 21, tzinfo=UTC))
BUILT = {"path": "/e", "python": "/e/bin/python", "site_packages": "/e/lib", "digest": "d", "reused": True}
JOB = {"argv": ["true"]}


def workflow(tasks, **top):
    return {"workflow": "w", "tasks": tasks, **top}


def plan(tasks, given=None, run=RUN, **top):
    return WorkflowDefinition.parse(workflow(tasks, **top)).plan(given or {}, run=run)


def problems(definition):
    with pytest.raises(InvalidWorkflowError) as caught:
        WorkflowDefinition.parse(definition)
    return caught.value.problems


def only_problem(tasks, **top):
    found = problems(workflow(tasks, **top))
    assert len(found) == 1, found
    return found[0]


TASK_NAME_RULE = (
    "a task name must have 1 to 128 letters, digits, dots, - and _, and begin and end with a letter or digit"
)
WEATHER = {
    "workflow": "seattle-weather",
    "version": "1",
    "description": "A plot of the weather.",
    "params": {"year": 2012, "title": {"type": "string", "description": "Above the plot."}},
    "defaults": {"retries": {"count": 3, "delay": "1m"}, "timeout": "10m", "priority": 5},
    "tasks": {
        "python": {"environment": {"pip": {"packages": ["matplotlib==3.9.4"], "python": "3.11"}}},
        "table": {
            "needs": ["python"],
            "stage": [
                {"from": "https://host/x.csv", "to": "data/x.csv", "sha256": "a" * 64},
                {"from": "out/plot.png", "to": "file:results/{{ params.year }}.png"},
            ],
        },
        "plot": {
            "needs": ["table"],
            "timeout": "5m",
            "retries": {"count": 2},
            "priority": 6,
            "slots": 2,
            "argv": ["python", "plot.py", "--year", "{{ params.year }}"],
            "env": {"KEY": "{{ params.title }}", "TOKEN": "secret://name", "N": 3, "DEBUG": True},
            "pip": ["numpy"],
            "files": {"plot.py": "print(f'{{1}}')"},
        },
        "shell": {"shell": 'echo "$RUN" ${#RUN}', "env": {"RUN": "{{ run.id }} {{ run.logical_time }}"}},
        "thumb": {
            "call": {"function": "images.thumbnail", "args": {"path": "{{ tasks.plot.output.path }}"}, "once": True}
        },
    },
}


def with_outputs(spec, outputs):
    """Resolve an unresolved task spec, as if the tasks in `outputs` had succeeded with these outputs."""
    return resolve_spec(
        spec,
        {name: {"state": "succeeded", "output": value} for name, value in outputs.items()},
    )


def test_example_workflow_is_planned():
    planned = WorkflowDefinition.parse(WEATHER).plan({"title": "Rain"}, run=RUN)
    assert planned.name == "seattle-weather"
    assert planned.version == "1"
    assert planned.params == {"year": 2012, "title": "Rain"}
    python, table, plot, shell, thumb, _ = planned.tasks
    assert [task.n for task in planned.tasks] == [0, 1, 2, 3, 4, 5]
    assert [task.scheduling_key.task_queue for task in planned.tasks] == [
        "env",
        "stage",
        "job",
        "job",
        "call.images",
        "env",
    ]
    assert [task.needs for task in planned.tasks] == [(), (0,), (1, 5), (), (2,), ()]
    assert [task.is_unresolved for task in planned.tasks] == [False, False, True, False, True, False]
    assert [task.priority for task in planned.tasks] == [5, 5, 6, 5, 5, 6]
    assert (plot.slots, python.slots) == (2, 1)
    assert python.spec == {"pip": {"packages": ["matplotlib==3.9.4"], "python": "3.11"}}
    assert table.spec["items"][1] == {"from": "out/plot.png", "to": "file:results/2012.png"}
    assert shell.spec == {
        "argv": ["bash", "-e", "-u", "-o", "pipefail", "-c", 'echo "$RUN" ${#RUN}'],
        "env": {"RUN": "0123456789abcdef 2026-11-21T00:00:00+00:00"},
    }
    assert plot.policy == TaskPolicy(timeout_s=300, retries=RetryPolicy(count=2, delay=timedelta(minutes=1)))
    assert thumb.policy.once
    assert json.loads(plot.policy.model_dump_json(exclude_defaults=True)) == {
        "timeout_s": 300,
        "retries": {"count": 2, "delay": 60},
    }


def test_planned_specs_validate_against_worker_models():
    python, table, plot, shell, thumb, _ = WorkflowDefinition.parse(WEATHER).plan({"title": "Rain"}, run=RUN).tasks
    assert EnvironmentTaskSpec.model_validate(python.spec).pip.python == "3.11"
    first, second = StageTaskSpec.model_validate(table.spec).items
    assert (first.source, first.is_incoming, second.is_incoming) == ("https://host/x.csv", True, False)
    assert JobSpec.model_validate(shell.spec).argv[0] == "bash"
    job = JobSpec.model_validate(with_outputs(plot.spec, dict.fromkeys(plot.spec["task_numbers"], BUILT)))
    assert job.argv == ("python", "plot.py", "--year", "2012")
    assert job.env == {"KEY": "Rain", "N": "3", "DEBUG": "true"}
    assert job.secrets == {"TOKEN": "secret://name"}
    assert job.files == {"plot.py": "print(f'{{1}}')"}
    assert job.environment is not None
    assert job.environment.python == "/e/bin/python"
    call = FunctionCallSpec.model_validate(with_outputs(thumb.spec, {"plot": {"path": "p.png"}}))
    assert (call.app, call.args, call.once) == ("images", {"path": "p.png"}, True)


def test_unresolved_spec_survives_json_round_trip():
    plot = WorkflowDefinition.parse(WEATHER).plan({"title": "Rain"}, run=RUN).tasks[2]
    assert plot.spec["task_numbers"] == {"warrener.pip-ef3289f581": 5}
    stored = json.loads(json.dumps(plot.spec))
    assert with_outputs(stored, {"warrener.pip-ef3289f581": BUILT}) == with_outputs(
        plot.spec, {"warrener.pip-ef3289f581": BUILT}
    )


def test_parameter_value_is_never_rendered_as_template():
    tasks = {
        "a": JOB,
        "b": {"argv": ["echo", "{{ params.text }}", "{{ tasks.a.output }}", "{{ params.text }}!"]},
        "c": {"argv": ["echo", "{{ params.text }}"]},
    }
    text = "{{ run.owner }} {% for %} {{ tasks.a.output }}"
    planned = plan(tasks, {"text": text}, params={"text": ""})
    assert with_outputs(planned.tasks[1].spec, {"a": "{{ 1 }}"})["argv"] == [
        "echo",
        text,
        "{{ 1 }}",
        text + "!",
    ]
    assert planned.tasks[2].spec["argv"] == ["echo", text]


def test_run_priority_overrides_task_priorities():
    assert [task.priority for task in plan({"a": JOB, "b": {**JOB, "priority": 9}}).tasks] == [4, 9]
    urgent = plan({"a": JOB, "b": {**JOB, "priority": 9}}, run=RunAttributes("0123456789abcdef", "ana", priority=7))
    assert [task.priority for task in urgent.tasks] == [7, 7]


def test_defaults_apply_to_fields_that_task_does_not_set():
    tasks = {"a": JOB, "b": {**JOB, "retries": {"delay": 1}}, "c": {**JOB, "retries": 0, "on_lost": "hold"}}
    a, b, c = plan(tasks, defaults={"retries": 3, "on_lost": "fail", "lease": "5m"}).tasks
    assert a.policy == TaskPolicy(retries=RetryPolicy(count=3), on_lost="fail", lease_s=300)
    assert b.policy.retries == RetryPolicy(count=3, delay=timedelta(seconds=1))
    assert (c.policy.retries.count, c.policy.on_lost) == (0, "hold")


def test_definitions_and_constant_tasks_are_cached():
    definition = WorkflowDefinition.parse(workflow({"a": JOB, "b": {"call": {"function": "x.y"}}}))
    assert definition.plan({}, run=RUN).tasks[0] is definition.plan({}, run=RUN).tasks[0]
    assert WorkflowDefinition.parse(workflow({"a": JOB, "b": {"call": {"function": "x.y"}}})) is definition


def test_digest_depends_on_task_order_but_not_key_order():
    one = WorkflowDefinition.parse({"workflow": "w", "tasks": {"a": JOB, "b": JOB}})
    same = WorkflowDefinition.parse({"tasks": {"a": JOB, "b": JOB}, "workflow": "w"})
    turned = WorkflowDefinition.parse({"workflow": "w", "tasks": {"b": JOB, "a": JOB}})
    assert one.digest == same.digest
    assert len({one.digest, turned.digest}) == 2
    assert len(one.digest) == 64


# ── Validation errors ──


def test_all_problems_are_reported_together():
    found = problems(
        {
            "workflow": "Bad Name",
            "version": 1.0,
            "tasks": {
                "a": {"need": ["b"], "argv": ["x"]},
                "b": {**JOB, "argvs": ["x"]},
                "c": {"argv": ["{{ params.x }}"], "needs": ["bb"]},
                "-": JOB,
            },
        }
    )
    assert found == (
        "version: expected text, got the number 1.0 (put it in quotes)",
        "tasks.a.need: unknown field 'need'; did you mean 'needs'?",
        "tasks.b.argvs: unknown field 'argvs'; did you mean 'argv'?",
        "tasks.c.argv[0]: params.x: the workflow has no such parameter",
        "tasks.c.needs[0]: there is no task 'bb'; did you mean 'b'?",
        f"tasks.-: '-' is not a valid name: {TASK_NAME_RULE}",
    )


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("task", "description"),
    [
        ({"argv": "ls"}, "tasks.t.argv: expected a list, got the text 'ls'; write [ls]"),
        ({"argv": "a \x1b[J"}, "tasks.t.argv: expected a list, got the text 'a \\x1b[J'; write [a, �[J]"),
        ({"argv": []}, "tasks.t.argv: must not be empty"),
        ({"argv": [None]}, "tasks.t.argv[0]: expected text, got nothing (null)"),
        ({"argv": ["a"], "shell": "b"}, "tasks.t: has both argv and shell; keep one of them"),
        ({"argv": ["a"], "files": {"../x": "y"}}, "must be a relative path inside the run directory"),
        ({"argv": ["a"], "files": {"x": "y" * 300_000}}, "more than 256 KiB"),
        ({"argv": ["a"], "env": {"A B": "y"}}, "tasks.t.env.A B"),
        ({"argv": ["a"], "user": "x"}, "tasks.t.user: unknown field 'user'"),
        ({**JOB, "if": "true"}, "tasks.t.if: unknown field 'if'; write when: EXPRESSION in a task"),
        ({**JOB, "loop": ["a"]}, "tasks.t.loop: unknown field 'loop'; write for_each: [ITEM, …] in a task"),
        ({**JOB, "trigger_rule": "all_done"}, "to run a task after a failure, write join: all_done"),
        ({"stage": []}, "tasks.t.stage: must not be empty"),
        ({"stage": {"from": "a"}}, "tasks.t.stage: expected a list of {from: …, to: …}, got a mapping"),
        ({"stage": [{"from": "a", "to": "b"}]}, "tasks.t.stage[0]: from or to must be a URL"),
        (
            {"stage": [{"from": "https://a", "to": "gopher://b"}]},
            "supports file:, http:, https:, s3:, scp:, sftp:, not gopher:",
        ),
        ({"stage": [{"from": "https://a", "to": "/etc/passwd"}]}, "must be a relative path inside the run directory"),
        ({"stage": [{"from": "../x", "to": "file:y"}]}, "must be a relative path inside the run directory"),
        ({"stage": [{"from": "https://a/x", "to": "sub/"}]}, "'sub/' is a directory; add the file name"),
        ({"stage": [{"from": "https://a/*", "to": "sub/"}]}, "https: can stage only single files"),
        ({"stage": [{"from": "htps://a/x", "to": "x"}]}, "not htps:; did you mean 'https'?"),
        ({"stage": [{"from": "irods://a/x", "to": "x"}]}, "not irods:; install a transfer plug-in for this scheme"),
        ({"stage": [{"from": "s3://key:secret@bucket/x", "to": "x"}]}, "write s3://BUCKET/KEY, without credentials"),
        ({"shell": "true", "inputs": ["s3://bucket/a/../x"]}, "an S3 key must not contain //, or . or .."),
        ({"script": "echo hello"}, "which ends with .py, .R, .Rmd or .ipynb, got"),
        ({"script": "a.Rmd"}, "a.Rmd is rendered to exactly one file"),
        ({"script": "a.rmd", "outputs": ["a.html", "b.html"]}, "a.rmd is rendered to exactly one file"),
        ({"script": "a.Rmd", "outputs": ["report/"]}, "a.Rmd is rendered to exactly one file"),
        ({"script": "../a.py"}, "must be a relative path inside the run directory"),
        ({"script": "a.py", "shell": "true"}, "has both script and a command"),
        ({"script": "a.py", "outputs": ["a"], "log": "a"}, "tasks.t.log: a is also in outputs"),
        ({"script": "a.py", "log": {"a": ["b"]}}, "tasks.t.log: expected a path, a list of paths, or a mapping"),
        ({"script": "a.py", "config": True}, "tasks.t.config: expected a mapping or false"),
        ({"script": "a.py", "wildcards": {}}, "tasks.t.wildcards: cannot be set"),
        ({"shell": "true", "log": "a.log"}, "log requires script"),
        ({"shell": "true", "inputs": ["sftp://host/x"]}, "use a stage task for sftp: URLs"),
        ({"shell": "true", "inputs": ["https://host/*.csv"]}, "a web server cannot list its files"),
        ({"shell": "true", "inputs": ["https://host/data/"]}, "a web server cannot list its files"),
        ({"shell": "true", "inputs": ["https://me:secret@host/x"]}, "must not contain a user name or password"),
        ({"shell": "true", "for_each": "https://host/{name}.csv"}, "use a stage task for https: URLs"),
        ({"shell": "true", "outputs": ["s3://bucket/x"]}, "to upload files, use publish"),
        ({"shell": "true", "for_each": "sftp://host/*.txt"}, "use a stage task for sftp: URLs"),
        ({**JOB, "awaits": {"file": "flie:/a"}}, "not flie:; did you mean 'file'?"),
        ({"stage": [{"from": "file:a/", "to": "b"}]}, "`from` is a directory, so `to` must be one too: b/"),
        ({"stage": [{"from": "file:a/", "to": "b/", "sha256": "a" * 64}]}, "sha256 applies to a single file"),
        ({"stage": [{"from": "a/../*", "to": "file:b/"}]}, "must be a relative path inside the run directory"),
        ({"stage": [{"from": "ssh://host/a", "to": "b"}]}, "not ssh:; use sftp:, which the same servers support"),
        ({"stage": [{"from": "scp://host/a/*", "to": "b/"}]}, "scp: can stage only single files"),
        ({"stage": [{"from": "a/", "to": "scp://host/b/"}]}, "scp: can stage only single files"),
        ({"stage": [{"from": "https://a", "to": "b", "sha256": "x"}]}, "64 characters of 0-9 and a-f"),
        ({"stage": [{"from": "b", "to": "file:x", "sha256": "a" * 64}]}, "remove it for outgoing ones"),
        ({"stage": [{"frm": "https://a", "to": "b", "from": "x:y"}]}, "unknown field 'frm'; did you mean 'from'?"),
        ({"environment": {"packages": {"spack": ["a"]}}}, "No environment builder named 'spack' is installed"),
        ({"environment": {"pip": ["--index-url=x"]}}, "options do not belong here"),
        ({"environment": {"pip": {"python": 3.11}}}, "environment.pip.python: expected text, got the number 3.11"),
        ({"environment": {"pip": {"python": "latest"}}}, "not a Python version such as '3.11'"),
        ({"call": {"function": "thumb"}}, ("tasks.t.call.function: 'thumb' is not a valid function name; "
"write APP.NAME, such as images.thumbnail")),
        ({"call": {"function": "{{ params.x }}.y"}}, "is not a valid function name"),
        ({"call": {"function": "a.b", "once": "yes"}}, "tasks.t.call.once: expected true or false, got the text 'yes'"),
        ({**JOB, "priority": 12}, "tasks.t.priority: must be at most 9, not 12"),
        ({**JOB, "priority": True}, "tasks.t.priority: expected a whole number, got true"),
        ({**JOB, "slots": 0}, "tasks.t.slots: must be at least 1, not 0"),
        ({**JOB, "timeout": "5 parsecs"}, "tasks.t.timeout: '5 parsecs' is not a duration; write"),
        ({**JOB, "timeout": 0}, "tasks.t.timeout: must be longer than 0"),
        ({**JOB, "lease": "{{ params.t }}"}, "templates are allowed only in"),
        ({**JOB, "on_lost": "retri"}, "did you mean 'retry'?"),
        ({**JOB, "retries": {"cuont": 1}}, "tasks.t.retries.cuont: unknown field 'cuont'; did you mean 'count'?"),
        ({**JOB, "retries": {"on": ["exitt"]}}, "tasks.t.retries.on[0]: 'exitt' is not a failure cause; expected"),
        ({**JOB, "retries": {"on": ["exitt"]}}, "such as exit:75; did you mean 'exit'?"),
        ({**JOB, "needs": "u"}, "tasks.t.needs: expected a list, got the text 'u'; write [u]"),
        ({**JOB, "needs": [{"task": "u", "case": 5}]}, "tasks.t.needs[0].case[0]: expected text, got the number 5"),
        ({**JOB, "when": 5}, "tasks.t.when: expected an expression such as params.size > 10, got the number 5"),
        ({**JOB, "approve": "2h"}, "tasks.t.approve: expected true, or a mapping such as {timeout: 2h}, got the text"),
        ({**JOB, "approve": {"timeuot": 1}}, "tasks.t.approve.timeuot: unknown field 'timeuot'; did you mean"),
        ({**JOB, "needs": [{"task": "u" * 1000, "each": True}]}, "tasks.t.needs[0]: there is no task 'uuu"),
        ({"shell": "echo $WARRENER_RUN", "cache": True}, "tasks.t.cache: the task uses WARRENER_RUN, which is not"),
        ({**JOB, "gang": 4}, "tasks.t.gang: unknown field 'gang'"),
        ({**JOB, "requires": ["gpu.cout > 1"]}, "tasks.t.requires[0]: there is no attribute 'gpu.cout'"),
        ({**JOB, "call": {"function": "a.b"}}, "switch, wait, driver, external; this one has argv and call"),
        ({}, "shell, argv, environment, stage, call, switch, wait, driver, external; this one has none"),
        ("ls", ("tasks.t: expected a mapping with one of shell, argv, environment, stage, call, switch, "
"wait, driver, external, got the")),
        ({"shell": "echo '{{ run.id }}'"}, "tasks.t.shell: {{ run.id }} is inside single quotes"),
        ({"shell": ""}, "expected the text of a script"),
        ({"argv": ["{% if x %}"]}, "tasks.t.argv[0]: statements such as {% for %}"),
        ({"argv": ["{{ foo }}"]}, "tasks.t.argv[0]: unknown name 'foo'"),
        ({"argv": ["x"], "environment": {"FOO": "bar"}}, "write env for variables"),
        ({"command": "ls", "argv": ["a"]}, "unknown field 'command'; write shell: SCRIPT or argv: [PROGRAM"),
        ({**JOB, "depends_on": ["u"]}, "tasks.t.depends_on: unknown field 'depends_on'; write needs: [TASK, …]"),
        ({**JOB, "retries": {"times": 3}}, "tasks.t.retries.times: unknown field 'times'; write retries: 3"),
        ({**JOB, "retries": "many"}, "tasks.t.retries: expected a number of retries, such as 3, or a mapping"),
        ({"stage": [{"from": "gopher://b/{{ run.id }}", "to": "y"}]}, "not gopher:"),
        ({"stage": [{"from": "y", "to": "https://b/{{ run.id }}"}]}, "https: supports only downloads"),
        ({"stage": [{"from": "gopher://b/k", "to": "y"}]}, ("staging supports file:, http:, https:, s3:, scp:, sftp:, "
"not gopher:")),
        ({"stage": [{"from": "y", "to": "https://a/b"}]}, "https: supports only downloads; upload with a scheme"),
        ({"environment": {"pip": ["pandas=="]}}, "'pandas==' is not a requirement such as numpy==2.1.3"),
        ({"environment": {"pip": ["not a package!"]}}, "'not a package!' is not a requirement"),
        ({"environment": {"pip": {"python": "2.7"}}}, "'2.7' is not a Python version such as '3.11'"),
        ({"call": {"function": "a.b", "args": {"x": "{{ 99999999999999999999 }}"}}}, "between -2^63 and 2^63"),
        ({"argv": ["a\0"]}, "text cannot contain the character NUL"),
        ({"argv": [float("nan")]}, "a number must be finite"),
        ({"call": {"function": "a.b", "args": {"x": 2**70}}}, "write a larger one as text"),
        ({"call": {"function": "a.b", "args": {"x": object()}}}, "a Python object is not a JSON value"),
        ({"call": {"function": "a.b", "args": {1: 2}}}, "the number 1 is used as a key"),
        ({"call": {"function": "a.b", "args": {"x": "\ud800"}}}, "lone surrogate"),
    ],
)  # fmt: skip
def test_invalid_task_has_clear_error_message(task, description):
    assert description in only_problem({"t": task})


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("top", "description"),
    [
        ({"shedule": "daily"}, "shedule: unknown field 'shedule'"),
        ({"schedule": "daily"}, "schedule"),
        ({"defaults": {"timeuot": 1}}, "defaults.timeuot: unknown field 'timeuot'; did you mean 'timeout'?"),
        ({"params": {"x": {"type": "int"}}}, "params.x.type: expected 'string', 'integer'"),
        ({"params": {"x": {"type": "integer", "default": "z"}}}, "default: expected a whole number, got the text 'z'"),
        ({"params": {"x": {"required": True, "default": 1}}}, "contradict"),
        ({"params": {"x y": 1}}, "'x y' is not a valid name"),
        ({"workflow": "A"}, "workflow: 'A' is not a valid name"),
        ({"tasks": {}}, "tasks: a workflow needs at least one task"),
        ({"tasks": []}, "tasks: expected a mapping, got a list"),
        ({"tasks": dict.fromkeys(map(str, range(MAX_TASKS + 1)), JOB)}, "a workflow can have at most 100000"),
    ],
)  # fmt: skip
def test_invalid_top_level_field_has_clear_error_message(top, description):
    assert description in only_problem(**{"tasks": {"t": JOB}, **top})


@pytest.mark.parametrize(
    "requirement",
    [
        "numpy", "numpy==2.1.3", "pandas[excel,plot] >= 2, < 3", "x~=1.0; python_version < '3.12'", "a (>=1)",
        "b===1.x", "tool @ https://example.org/tool.whl", "zope.interface!=5.0.*", "torch==2.1+cpu",
    ],
)  # fmt: skip
def test_pep_508_requirements_are_accepted(requirement):
    assert plan({"t": {"environment": {"pip": [requirement]}}}).tasks[0].spec["pip"]["packages"] == [requirement]


CALL = {"call": {"function": "a.b"}}


@pytest.mark.slow
@pytest.mark.parametrize(
    "make",
    [
        lambda n: workflow({f"t{i}": {**CALL, "needs": [f"t{i - 1}"] if i else []} for i in range(n)}),
        lambda n: workflow({f"t{i}": {**CALL, "needs": [f"t{(i + 1) % n}"]} for i in range(n)}),
        lambda n: workflow({**{f"t{i}": CALL for i in range(n)}, "t": {**CALL, "needs": [f"t{i}" for i in range(n)]}}),
        lambda n: workflow({"t": {**CALL, "needs": [f"u{i}" for i in range(n)]}}),
        lambda n: workflow({"t": {"call": {"function": "a.b", "args": {
            "x": f"{{{{ [{', '.join(f'params.p{i}' for i in range(n))}] }}}}"}}}}, params={"q": 1}),
        lambda n: workflow({"t": {**CALL, **dict.fromkeys(map(str, range(n)))}}),
        lambda n: workflow({"t": {"call": {"function": "a.b", "args": {
            str(i): "{{ params.p.x }}" for i in range(n)}}}}, params={"p": dict.fromkeys(map(str, range(n)))}),
        lambda n: workflow({"t0": {**CALL, "for_each": [1]}} | {
            f"t{i}": {**CALL, "needs": [{"task": f"t{i - 1}", "each": True}]} for i in range(1, n)}),
    ],
    ids=["chain", "cycle", "fan", "needs", "parameters", "fields", "missing", "maps"],
)  # fmt: skip
def test_planning_time_is_linear_in_workflow_size(make):
    definitions = {size: make(size) for size in (300, 1_200)}
    # Each definition gets a new version, because a definition that was parsed before is cached.
    versions = map(str, count())

    def read(size):
        with suppress(InvalidWorkflowError):
            WorkflowDefinition.parse({**definitions[size], "version": next(versions)}).plan({}, run=RUN)

    assert not is_superlinear(read, *definitions, min_measurable_s=0.01)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("comparison", "p", "q"),
    [("params.p in params.q", "a" * 200_000, "b" * 400_000), ("params.p == params.q", [1] * 90_000, [1] * 90_000)],
    ids=["texts", "lists"],
)
def test_template_comparison_work_is_limited(comparison, p, q):
    template = f"{{{{ [{', '.join([comparison] * 60)}] | length }}}}"
    definition = workflow({"t": {"call": {"function": "a.b", "args": {"x": template}}}}, params={"p": p, "q": q})

    parsed = WorkflowDefinition.parse(definition)
    with CpuTimeLimit(create_counting_clock(0.2)), pytest.raises(InvalidWorkflowError, match="CPU time limit of 1 s"):
        parsed.plan({}, run=RUN)


@pytest.mark.slow
def test_large_parameter_used_in_many_tasks_is_rejected():
    tasks = {f"t{i}": {"call": {"function": "a.b", "args": {"x": "{{ params.p }}"}}} for i in range(400)}

    with pytest.raises(InvalidWorkflowError, match="pass large data in files"):
        plan(tasks, params={"p": "a" * 400_000})


def test_workflow_size_limit_counts_serialized_bytes(monkeypatch):
    definition = {"workflow": "w", "tasks": {"t": {"argv": ["echo", "щ" * 500]}}}
    size_bytes = len(json.dumps(definition, ensure_ascii=False, separators=(",", ":")).encode())
    assert len(requests.serialize_definition(definition).encode()) == size_bytes
    monkeypatch.setattr("warrener.workflows.spec.base.MAX_WORKFLOW_BYTES", size_bytes)
    WorkflowDefinition.parse(definition)
    monkeypatch.setattr("warrener.workflows.spec.base.MAX_WORKFLOW_BYTES", size_bytes - 1)
    assert [*problems(definition)] == [f"the workflow: has {size_bytes:,} bytes, and the maximum is {size_bytes - 1:,}"]
    with pytest.raises(InvalidWorkflowError, match=r"f\.yaml: has 1,200 bytes"):
        parse_yaml("щ" * 600, "f.yaml")


@pytest.mark.parametrize("no_workflow", [None, [], "x", 1])
def test_workflow_that_is_not_mapping_is_rejected(no_workflow):
    assert "a workflow must be a mapping" in problems(no_workflow)[0]


def test_dependency_cycle_is_reported():
    tasks = {"a": {**JOB, "needs": ["b"]}, "b": {**JOB, "needs": ["c"]}, "c": {**JOB, "needs": ["a"]}, "d": JOB}
    assert "dependency cycle: a → b → c → a" in only_problem(tasks)


def test_task_that_uses_its_own_output_is_cycle():
    assert "a → a" in only_problem({"a": {"argv": ["{{ tasks.a.output }}"]}})


@pytest.mark.slow
def test_long_dependency_chain_is_accepted():
    tasks = {f"t{n}": {**JOB, "needs": [f"t{n + 1}"] if n < 4999 else []} for n in range(5000)}
    assert plan(tasks).tasks[0].needs == (1,)


@pytest.mark.slow
@pytest.mark.parametrize(
    "task",
    [
        {**JOB, "nees": []},
        {**JOB, "needs": [f"nothing-{n}" for n in range(20)]},
        {"argv": ["{{ tasks.nothing.output }}"] * 20},
        {"argv": [None] * 100, **{f"x{n}": 1 for n in range(100)}},
    ],
)
def test_large_workflow_with_many_problems_is_rejected_quickly(task):
    begin = time.thread_time()
    assert len(problems(workflow({f"some-task-{n}": task for n in range(5000)}))) == 51
    assert time.thread_time() - begin < 10


def test_long_problem_list_is_truncated_with_count():
    found = problems(workflow({f"t{n}": {} for n in range(80)}))
    assert len(found) == 51
    assert found[-1] == "… and 30 more problems"


# ── Parameters ──

PARAMS = {"year": 2012, "name": {"type": "string"}, "rate": {"type": "number", "default": 1}, "any": None}


def param_problems(given):
    with pytest.raises(InvalidWorkflowError) as caught:
        plan({"t": JOB}, given, params=PARAMS)
    return caught.value.problems


def test_parameter_defaults_are_filled_in():
    assert plan({"t": JOB}, {"name": "x", "any": [1]}, params=PARAMS).params == {
        "year": 2012, "name": "x", "rate": 1, "any": [1],
    }  # fmt: skip


def test_all_invalid_parameters_are_reported_together():
    assert param_problems({"yaer": 1, "year": "2013", "rate": True}) == (
        "params.yaer: the workflow has no such parameter; did you mean 'year'?",
        "params.year: expected a number, got the text '2013'",
        "params.rate: expected a number, got true",
        "params.name: this parameter is required, and none was given",
    )


def test_parameter_that_makes_spec_invalid_is_rejected_at_submission():
    with pytest.raises(InvalidWorkflowError, match=r"tasks\.t\.stage\[0\]: '/etc/x' must be a relative path inside"):
        plan({"t": {"stage": [{"from": "file:x", "to": "{{ params.to }}"}]}}, {"to": "/etc/x"}, params={"to": ""})
    tasks = {"t": {"argv": ["x", "{{ params.o.b }}", "{{ tasks.u.output }}"]}, "u": JOB}
    with pytest.raises(InvalidWorkflowError, match=r"tasks\.t\.argv\[1\]: params.o has no 'b'; it has a"):
        plan(tasks, params={"o": {"type": "object", "default": {"a": 1}}})


# ── Task outputs ──


@pytest.mark.parametrize(
    ("outputs", "description"),
    [
        ({}, "task 'thumb', call.args.path: there is no output of task 'plot'"),
        ({"plot": None}, "task 'thumb', call.args.path: tasks.plot.output is null, so it has no 'path'"),
        ({"plot": {"pth": 1}}, "task 'thumb', call.args.path: tasks.plot.output has no 'path'; did you mean 'pth'?"),
    ],
)
def test_missing_or_mismatched_output_fails_task_with_reason(outputs, description):
    spec = WorkflowDefinition.parse(WEATHER).plan({"title": ""}, run=RUN).tasks[4].spec
    with pytest.raises(TaskFailedError) as caught:
        with_outputs(spec, outputs)
    assert caught.value.cause is FailureCause.TEMPLATE
    assert str(caught.value) == description


def test_output_of_wrong_type_is_reported_with_field():
    spec = plan({"a": JOB, "b": {"argv": ["{{ tasks.a.output }}"]}}).tasks[1].spec
    with pytest.raises(TaskFailedError, match=r"task 'b', argv\[0\]: expected text, got a mapping"):
        with_outputs(spec, {"a": {"b": 1}})


def test_output_cannot_point_outside_run_directory():
    spec = plan({"a": JOB, "b": {"stage": [{"from": "{{ tasks.a.output }}", "to": "file:x"}]}}).tasks[1].spec
    with pytest.raises(TaskFailedError, match=r"stage\[0\]: .* must be a relative path"):
        with_outputs(spec, {"a": "../../etc/passwd"})


def test_error_in_stage_item_uses_path_as_written():
    spec = plan({"a": JOB, "b": {"stage": [{"from": "{{ tasks.a.output.x }}", "to": "file:x"}]}}).tasks[1].spec
    with pytest.raises(TaskFailedError, match=r"task 'b', stage\[0\]\.from: tasks\.a\.output has no 'x'; it is empty"):
        with_outputs(spec, {"a": {}})


def test_argv_can_be_single_template():
    spec = plan({"a": JOB, "b": {"argv": "{{ tasks.a.output.argv }}"}}).tasks[1].spec
    assert with_outputs(spec, {"a": {"argv": ["x", 1, 2.5, False]}})["argv"] == ["x", "1", "2.5", "false"]


# ── Property-based tests ──

JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=8),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(max_size=4), inner, max_size=4),
    max_leaves=12,
)


@st.composite
def graphs(draw, *, cyclic):
    count = draw(st.integers(1, 12))
    edges = draw(st.sets(st.tuples(st.integers(0, count - 1), st.integers(0, count - 1)), max_size=30))
    permutation = draw(st.permutations(range(count)))
    place = {n: i for i, n in enumerate(permutation)}
    return count, {(a, b) for a, b in edges if cyclic or place[a] > place[b]}


def as_tasks(count, edges):
    return {f"t{n}": {**JOB, "needs": [f"t{b}" for a, b in sorted(edges) if a == n]} for n in range(count)}


@given(graphs(cyclic=False))
def test_any_acyclic_graph_is_planned_with_its_dependencies(graph):
    count, edges = graph
    planned = plan(as_tasks(count, edges))
    assert {(task.n, need) for task in planned.tasks for need in task.needs} == edges
    assert [task.name for task in planned.tasks] == [f"t{n}" for n in range(count)]
    done: set[int] = set()
    for _ in range(count):
        done |= {task.n for task in planned.tasks if done.issuperset(task.needs)}
    assert len(done) == count


@given(graphs(cyclic=True))
def test_cycle_is_reported_if_and_only_if_one_exists(graph):
    count, edges = graph
    try:
        WorkflowDefinition.parse(workflow(as_tasks(count, edges)))
    except InvalidWorkflowError as error:
        displayed = error.problems[0].split("cycle: ")[1].split(";")[0].split(" → ")
        steps = [int(name[1:]) for name in displayed]
        assert steps[0] == steps[-1]
        assert set(pairwise(steps)) <= edges
    else:
        left = set(range(count))
        while ready := {n for n in left if not any(a == n and b in left for a, b in edges)}:
            left -= ready
        assert not left


FIELD = st.sampled_from(
    [
        "workflow",
        "version",
        "params",
        "defaults",
        "tasks",
        "needs",
        "retries",
        "timeout",
        "priority",
        "slots",
        "job",
        "env",
        "stage",
        "call",
        "argv",
        "shell",
        "from",
        "to",
        "function",
        "args",
        "once",
        "conda",
        "files",
        "pip",
        "lock",
        "python",
        "type",
        "default",
        "required",
        "on",
        "count",
        "sha256",
        "task_class",
    ]
)
TEXT = st.text(max_size=6) | st.sampled_from(
    ["{{ params.x }}", "{{ tasks.a.output }}", "{{", "5m", "a", "b.c", "file:x", "{% if %}", "3.11", "secret://x", "\0"]
)
WORKFLOW_LIKE = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | TEXT,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(FIELD | TEXT, inner, max_size=5),
    max_leaves=25,
)
SECTION = st.fixed_dictionaries(
    {}, optional=dict.fromkeys(["environment", "stage", "argv", "call", "needs", "retries"], WORKFLOW_LIKE)
)
NEARLY_VALID = st.fixed_dictionaries(
    {"workflow": st.just("w"), "tasks": st.dictionaries(st.sampled_from("abc"), SECTION | WORKFLOW_LIKE, max_size=3)},
    optional={"params": st.dictionaries(st.sampled_from("xy"), WORKFLOW_LIKE, max_size=2), "defaults": WORKFLOW_LIKE},
)


@given(WORKFLOW_LIKE | NEARLY_VALID | JSON)
@example({"workflow": "w", "tasks": {"a": {"argv": [[[[[[[]]]]]]]}}})
@example({"workflow": "w", "tasks": {"a": {"retries": {"backoff": 10**400}, "job": {}}}})
def test_arbitrary_json_raises_only_validation_error(definition):
    with suppress(InvalidWorkflowError):
        WorkflowDefinition.parse(definition).plan({}, run=RUN)


@given(st.dictionaries(st.sampled_from(["a", "x"]), JSON))
def test_arbitrary_output_renders_or_fails_task(outputs):
    tasks = {
        "a": JOB,
        "b": {
            "call": {
                "function": "x.y",
                "args": {
                    "whole": "{{ tasks.a.output }}",
                    "text": "<{{ tasks.a.output }}>",
                    "sum": "{{ tasks.a.output + 1 }}",
                    "deep": "{{ tasks.a.output.x[0] | default(tasks.a.output | tojson) }}",
                },
            }
        },
    }
    spec = plan(tasks).tasks[1].spec
    with suppress(TaskFailedError):
        assert with_outputs(spec, outputs)["args"]["whole"] == outputs["a"]


def test_tasks_with_identical_specs_keep_their_own_fields():
    call = {"function": "fns.none", "args": {"x": "{{ tasks.first.output }}"}}
    tasks = {
        "first": {"call": {"function": "fns.none"}},
        "a": {"call": call},
        "b": {"call": call, "needs": ["a"]},
        "c": {"call": call, "priority": 1},
        "d": {"call": {**call, "once": True}},
        "e": {"call": {**call, "args": {"x": 1}}},
        "f": {"call": {**call, "args": {"x": True}}},
    }
    planned = WorkflowDefinition.parse({"workflow": "w", "tasks": tasks}).plan({}, run=RUN).tasks
    assert [(task.n, task.name) for task in planned] == list(enumerate(tasks))
    assert [task.needs for task in planned] == [(), (0,), (0, 1), (0,), (0,), (), ()]
    assert [task.priority for task in planned] == [4, 4, 4, 1, 4, 4, 4]
    assert [task.policy.once for task in planned] == [False, False, False, False, True, False, False]
    assert [json.loads(task.spec_json)["args"]["x"] for task in planned[-2:]] == [1, True]
    assert [planned[n].spec["task"] for n in (1, 2)] == ["a", "b"]


def test_identical_errors_are_reported_for_each_task():
    wrong = {"call": {"function": "fns.none", "args": {"x": "{{ params.none }}"}}}
    with pytest.raises(InvalidWorkflowError) as caught:
        WorkflowDefinition.parse({"workflow": "w", "tasks": {"a": wrong, "b": wrong, "c": {**wrong, "needs": "a"}}})
    assert [problem.split(":")[0] for problem in caught.value.problems] == [
        "tasks.a.call.args.x", "tasks.b.call.args.x", "tasks.c.call.args.x", "tasks.c.needs",
    ]  # fmt: skip


def test_identical_unimplemented_fields_are_reported_for_each_task():
    wrong = {"gang": "friday", "call": {"function": "fns.none"}}
    with pytest.raises(InvalidWorkflowError) as caught:
        WorkflowDefinition.parse({"workflow": "w", "tasks": {"a": wrong, "b": wrong}})
    assert [problem.split(":")[0] for problem in caught.value.problems] == ["tasks.a.gang", "tasks.b.gang"]


def test_fields_shared_by_many_tasks_are_validated_once(monkeypatch: pytest.MonkeyPatch) -> None:
    checked: list[type] = []
    check = fields.validate_model

    def counted(model: Any, *given: Any) -> Any:
        checked.append(model)
        return check(model, *given)

    monkeypatch.setattr(fields, "validate_model", counted)
    tasks = {f"t{n}": {"argv": ["echo", str(n)], "retries": 2, "needs": [f"t{n - 1}"] if n else []} for n in range(50)}
    plan = WorkflowDefinition.parse({"workflow": "w", "tasks": tasks}).plan({}, run=RUN)
    assert [task.needs for task in plan.tasks] == [(), *((n,) for n in range(49))]
    assert checked.count(fields.TaskFieldsSpec) == 1


def test_spec_that_uses_attempt_is_resolved_for_each_attempt():
    job = {"argv": ["a", "{{ params.x }}", "{{ attempt + 1 }}"]}
    (task,) = plan({"t": job}, {"x": "{{ attempt }}"}, params={"x": ""}).tasks
    assert (task.is_unresolved, task.needs) == (True, ())
    bodies = [resolve_spec(task.spec, {}, attempt=attempt) for attempt in (1, 2)]
    assert [body["argv"] for body in bodies] == [["a", "{{ attempt }}", "2"], ["a", "{{ attempt }}", "3"]]


def test_spec_invalid_for_every_attempt_is_rejected_at_submission():
    with pytest.raises(InvalidWorkflowError, match="files"):
        plan({"t": {"argv": ["a"], "env": {"N": "{{ attempt }}"}, "files": {"../x": ""}}})


@pytest.mark.parametrize("template", ["{{ {} }}", "{{ [attempt] }}"])
def test_template_invalid_for_every_run_is_rejected_at_parse_time(template):
    task = {"argv": ["a"], "env": {"F": template}}
    assert only_problem({"t": task}).startswith("tasks.t.env.F: expected text, got a ")


@pytest.mark.parametrize(
    ("fields", "description"),
    [
        ({"retries": {"grow": {"timeout": "2x"}}}, "retries.grow.timeout: the task sets no timeout to grow"),
        ({"retries": {"grow": {"memory": "2x"}}}, "retries.grow.memory: the task sets no memory to grow"),
        (
            {"timeout": "2h", "retries": {"grow": {"timeout": ["1h"]}}},
            "the first step must be longer than the task's timeout",
        ),
    ],
)
def test_retry_grow_requires_valid_base_value(fields, description):
    assert description in only_problem({"t": {**JOB, **fields}})


def test_default_retry_grow_is_ignored_for_task_without_that_field():
    plan({"t": JOB}, defaults={"retries": {"grow": {"timeout": "2x"}}})


@pytest.mark.parametrize(
    ("fields", "description"),
    [
        ({"hold": True}, "wait for manual approval, write approve: true"),
    ],
)
def test_reserved_field_is_rejected_with_specific_message(fields: dict[str, object], description: str) -> None:
    with pytest.raises(InvalidWorkflowError, match=description):
        WorkflowDefinition.parse({"workflow": "w", "tasks": {"a": {"argv": ["x"], **fields}}})


@pytest.mark.parametrize(
    ("task", "description"),
    [
        ({"for_each": "5"}, "expected a list"),
        ({"for_each": {"over": ["a", "a"], "key": "item"}}, "the same key"),
        ({"for_each": {"over": [*range(11)], "max_items": 10}}, "max_items"),
        ({"when": "3"}, "expected true or false"),
    ],
)
def test_always_invalid_conditions_and_lists_are_found_statically(task: dict[str, Any], description: str) -> None:
    definition = WorkflowDefinition.parse({"workflow": "w", "tasks": {"t": {**task, "argv": ["true"]}}})
    (problem,) = definition.find_static_problems()
    assert description in problem.message
    assert problem.path[:2] == ("tasks", "t")


def test_parameter_dependent_values_are_not_static_problems() -> None:
    tasks = {"t": {"for_each": "params.files", "when": "params.wanted", "argv": ["true"]}}
    params = {"files": {"type": "list"}, "wanted": {"type": "boolean"}}
    assert WorkflowDefinition.parse({"workflow": "w", "params": params, "tasks": tasks}).find_static_problems() == []


@pytest.mark.parametrize(
    ("task", "top", "location"),
    [
        ({"repeat": {"max": 2}}, {}, "tasks.t.repeat"),
        ({"generates_tasks": True}, {}, "tasks.t.generates_tasks"),
        ({"workflow": "inner"}, {}, "tasks.t.workflow"),
        ({"abort_on": {"exit": 3}}, {}, "tasks.t.abort_on"),
        ({"sets_result": True}, {}, "tasks.t.sets_result"),
        ({"needs": [{"task": "a", "with_generated": True}]}, {}, "tasks.t.needs[0].with_generated"),
        ({"retries": {"change": {}}}, {}, "tasks.t.retries.change"),
        ({}, {"workflows": {}}, "workflows"),
        ({}, {"groups": {}}, "groups"),
    ],
)
def test_removed_field_is_unknown(task, top, location):
    problem = only_problem({"a": JOB, "t": JOB | task}, **top)
    assert problem.startswith(f"{location}: unknown field '{location.rpartition('.')[2]}'")


def test_loop_and_abort_in_other_places_get_a_hint():
    assert "write retries" in only_problem({"t": JOB | {"until": "done"}})
    assert "write on_failure: fail_fast" in only_problem({"t": JOB}, abort_on=[3])


@pytest.mark.parametrize(
    ("fields", "description"),
    [
        ({"undo": {"of": "a"}}, "unknown field"),
        ({"limits": {"name": "tape", "keep": "run"}}, "expected 'attempt' or 'task'"),
        ({"on_site_lost": "remake"}, "tasks.b.on_site_lost: expected"),
    ],
)
def test_removed_features_are_rejected(fields, description):
    with pytest.raises(InvalidWorkflowError, match=description):
        WorkflowDefinition.parse(workflow({"a": CALL, "b": {**CALL, **fields}}))


def test_map_that_reads_its_own_results_is_pointed_to_python():
    task = {"for_each": [1, 2], "argv": ["echo", "{{ tasks.t.output[item - 1] }}"]}
    assert "a loop in a Python workflow" in only_problem({"t": task})
