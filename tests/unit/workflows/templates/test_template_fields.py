"""Tests that a template in any field is either rendered or rejected, and that data is never rendered."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
from pydantic.json_schema import SkipJsonSchema

from tests.support.events_harness import EventsHarness
from tests.support.scheduler_harness import call
from warrener.core.errors import InvalidWorkflowError
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunAttributes
from warrener.workflows.spec.software import SOFTWARE_FIELDS
from warrener.workflows.spec.task import TaskFieldsSpec
from warrener.workflows.spec.task_kinds import JobSpec
from warrener.workflows.spec.workflow import WorkflowFieldsSpec

RUN = RunAttributes(id="run", owner="me")
TEMPLATE = "{{ params.undeclared }}"
JOB = {
    "argv": ["a"],
    "env": {"A": "a"},
    "files": {"f": "a"},
    "templates": {"t": "a\n"},
    "inputs": ["i"],
    "outputs": ["o"],
    "optional": ["o"],
    "before": {"argv": ["a"]},
    "after": {"shell": "a", "timeout": "1m"},
    "checkpoint": {"signal": "INT", "stop_grace_period": "1m"},
    "resources": {"memory": "1GiB"},
    "target": "hpc",
    "target_options": {"partition": "a"},
}
AWAITS = [
    {"workflow": "up", "runs": "TODAY", "zone": "UTC", "skipped": "ok", "timeout": "1h"},
    {"dataset": "d/a"}, {"event": "e", "key": "a", "match": "event.a == 'a'"},
    {"file": "/a", "done": "a", "site": "a"}, {"http": "https://example.org"},
]  # fmt: skip
TASKS: dict[str, Any] = {
    "build": {"environment": {"pip": {"packages": ["a"], "python": "3.11"}}},
    "fetch": {"stage": [{"from": "file:/a", "to": "a", "sha256": "0" * 64}], "site": "a"},
    "job": {**JOB, "cache": {"key": "a", "scope": "task"}, "on_site_lost": "fail"},
    "program": {
        "program": "a",
        "args": ["a"],
        "together": {"with": "job", "by": "host"},
        "needs": ["job"],
    },
    "script": {"script": "a.py", "params": {"a": ["a"]}, "log": {"a": "a.log"}, "config": {"a": "a"}},
    "function": {"function": "m:f", "kwargs": {"a": ["a"]}, "outputs": ["t"], "temporary": ["t"]},
    "timed": call(
        timeout="1h",
        lease="1m",
        start_timeout="1h",
        start_timeout_from="run",
        deadline="1h",
        expected_duration="1m",
        delay="1s",
        group="g",
        limits=["a", {"name": "b", "keep": "task"}],
        requires=["os == 'a'"],
        prefer=[{"if": "os == 'a'"}],
        spread={"by": "host"},
        when="params.p == 'a'",
        args={"a": ["a"], "p": "{{ params.p }}"},
        retries={"count": 1, "delay": "1s"},
        task_class="batch",
    ),
    "data": call(
        awaits=AWAITS,
        defer={"timeout": "1h"},
        deadline_at="10:00",
        produces=[{"dataset": "e/a", "digest": "a", "uri": "a"}],
    ),
    "list": call(for_each=["a", {"a": "a"}]),
    "matrix": call(for_each={"matrix": {"a": ["a"]}, "include": [{"a": "b"}], "exclude": [{"a": "c"}], "key": "item"}),
    "table": call(for_each={"table": ["a"], "group_by": ["b"]}),
    "file": call(for_each={"lines": "a", "as": "line", "tolerate": "5%", "on_failure": "wait"}),
    "by-value": {"switch": {"on": "params.p", "cases": {"a": "one"}, "default": "two"}},
    "by-rule": {"switch": {"cases": {"params.p == 'a'": "one"}}},
    "joins": call(needs=[{"task": "by-value", "case": "one"}, {"task": "list", "on": "done"}], join="any"),
    "ask": {"approve": {"timeout": "1h", "default": "reject", "fields": {"a": {"default": "a"}}}},
    "pause": {"wait": {"question": "a"}},
    "lost": call(on_lost="fail", rate_limit="1/1s"),
    "last": {"argv": ["a"]},
}
TOP: dict[str, Any] = {
    "version": "a", "site": "a", "task_class": "batch", "on_failure": "stop", "awaits": [{"file": "/a"}],
    "params": {"p": {"type": "string", "default": "a"}, "short": "a"}, "values": {"test": {"p": "a"}},
    "values_for": "test", "code": {"digest": "0" * 64, "source": "a"}, "notify": {"on": ["failed"], "to": "owner"},
    "concurrency": {"key": "a", "when_full": "queue"},
    "schedule": {"cron": "0 0 * * *", "zone": "UTC", "except": ["closed"], "params": {"p": "a"}},
    "calendars": {"closed": ["2026-01-01"]}, "defaults": {"limits": ["a"], "timeout": "1h"},
    "on": {"datasets": ["in"], "filter": "true", "key": "'a'", "params": {"p": "a"}},
    "publish": {"to": "a", "files": ["o"]}, "source_paths": ["a"],
    "finally": ["last"],
}  # fmt: skip
EVERYTHING = {"workflow": "w", **TOP, "tasks": TASKS}


def with_a_template(value: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    """Yield a path and a modified copy of `value` for each string or mapping into which a template can be inserted."""
    if isinstance(value, str):
        yield path, value.replace("'a'", f"'{TEMPLATE}'") if "'a'" in value else value + TEMPLATE
    elif isinstance(value, list):
        for n, element in enumerate(value):
            yield from (
                (at, [*value[:n], new, *value[n + 1 :]]) for at, new in with_a_template(element, f"{path}[{n}]")
            )
    elif isinstance(value, dict):
        for key, element in value.items():
            yield from ((at, {**value, key: new}) for at, new in with_a_template(element, f"{path}.{key}"))
        if value:
            yield f"{path} (a key)", {**value, f"a{TEMPLATE}": next(iter(value.values()))}


def test_sample_workflow_covers_every_text_field() -> None:
    used = {*EVERYTHING, *(field for task in TASKS.values() for field in task)}
    fields = {
        field.alias or name
        for model in (WorkflowFieldsSpec, TaskFieldsSpec, JobSpec)
        for name, field in model.model_fields.items()
    }
    without_text = {
        "driver",
        "priority",
        "slots",
        "max_parallel",
        "handles_failure",
        "allow_failure",
        "input_mode",
        "old_outputs",
        "workdir",
    }
    known = [*JobSpec.model_fields.items(), *WorkflowFieldsSpec.model_fields.items()]
    set_by_warrener = {name for name, field in known if SkipJsonSchema() in field.metadata}
    assert fields - used - without_text - set_by_warrener == {
        "application",
        "description",
        "external",
        "include",
        "shell",
        *SOFTWARE_FIELDS,
    }


@pytest.mark.expensive
def test_template_is_compiled_or_rejected_in_every_field() -> None:
    """The template refers to an unknown parameter, so a definition is accepted only if the template was ignored."""
    WorkflowDefinition.parse(EVERYTHING).plan({}, run=RUN)
    unnoticed = []
    for place, definition in with_a_template(EVERYTHING):
        try:
            parsed = WorkflowDefinition.parse(definition)
            parsed.plan({}, run=RUN)
            parsed.get_concurrency_key({}, RUN)
            unnoticed.append(place)
        except InvalidWorkflowError:
            continue
    assert not unnoticed, "; ".join(unnoticed)


def test_unrendered_template_is_reported_but_other_tools_braces_are_allowed() -> None:
    def parse(text: str, **more: Any) -> None:
        WorkflowDefinition.parse({"workflow": "w", "tasks": {"a": {"argv": ["a"], "files": {"f": text}, **more}}})

    parse("docker ps --format '{{.Names}}'; {{ item }} {{ .params.x }} f'{{{x}}}' {{ run }}")
    with pytest.raises(InvalidWorkflowError, match=r"tasks.a.files.f: templates are not rendered here, so \{\{ item"):
        parse("{{ item }}", for_each=[1])


def items_of(events_harness: EventsHarness, for_each: Any, output: Any = None) -> list[Any]:
    tasks = {"first": call(), "each": call(for_each=for_each, args={"item": "{{ item }}"})}
    events_harness.start_run(
        tasks, top={"params": {"day": "", "days": []}}, params={"day": "mon", "days": ["{{ params.day }}"]}
    )
    events_harness.finish_attempts(output=output)
    return [
        dispatch.body["args"]["item"]
        for dispatch in sorted(events_harness.dispatches, key=lambda item: item.n)
        if dispatch.task_name != "first"
    ]


@pytest.mark.parametrize(
    ("for_each", "items"),
    [
        (["sun", "{{ params.day }}", {"n": "{{ 1 + 1 }}"}], ["sun", "mon", {"n": 2}]),
        (["{{ tasks.first.output[0] }}", "{{ params.days[0] }}"], ["{{ run.id }}", "{{ params.day }}"]),
        (
            {
                "matrix": {"d": ["{{ params.day }}", "a"]},
                "exclude": [{"d": "{{ 'a' }}"}],
                "include": [{"d": "{{ 1 }}"}],
            },
            [{"d": "mon"}, {"d": 1}],
        ),
        ({"matrix": {"d": "params.days", "n": ["{{ 1 }}"]}}, [{"d": "{{ params.day }}", "n": 1}]),
        ("tasks.first.output", ["{{ run.id }}"]),
        ({"over": ["{{ params.day }}", "{{"], "literal": True}, ["{{ params.day }}", "{{"]),
    ],
)
def test_inline_map_items_are_rendered_but_data_is_not(for_each: Any, items: list[Any]) -> None:
    assert items_of(EventsHarness(), for_each, output=["{{ run.id }}"]) == items
