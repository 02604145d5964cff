"""Tests that external data is validated like a submission, and is never interpreted as a secret or an option."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

import pytest

from tests.support.events_harness import EventsHarness
from tests.support.scheduler_harness import call, make_job_worker
from warrener.core.errors import InvalidWorkflowError
from warrener.messages.dispatches import Dispatch
from warrener.workflows.planning.definition import WorkflowDefinition

DB = "secret://db"
TEXT, SECRET = {"p": {"type": "string"}}, {"p": {"type": "secret"}}


@pytest.fixture
def events_harness() -> EventsHarness:
    found = EventsHarness()
    found.add_workers(make_job_worker("jobs", slots=8))
    return found


def job_with(value: str, **fields: Any) -> dict[str, Any]:
    return {"argv": ["true"], "env": {"X": value}, **fields}


def dispatched_job(events_harness: EventsHarness) -> Dispatch:
    (dispatch,) = (attempt for attempt in events_harness.list_in_flight() if attempt.task_kind == "job")
    return dispatch


def _from_output(events_harness: EventsHarness, task: dict[str, Any], output: Any, **top: Any) -> None:
    events_harness.finish_attempts(events_harness.start_run({"a": call(), "b": task}, top=top), output=output)


def _from_event(events_harness: EventsHarness, params: dict[str, Any]) -> None:
    events_harness.deploy_workflow("w", {"a": job_with("{{ params.p }}")}, params=params)
    events_harness.client.apply({"sources": {"s": {"map": {"run": "w", "params": {"p": "{{ event.title }}"}}}}})
    events_harness.client.ingest("s", [json.dumps({"title": DB})])
    events_harness.settle()


SOURCES_OF_DATA: dict[str, Callable[[EventsHarness], object]] = {
    "parameter": lambda harness: harness.start_run(
        {"a": job_with("{{ params.p }}")}, top={"params": TEXT}, params={"p": DB}
    ),
    "output": lambda harness: _from_output(harness, job_with("{{ tasks.a.output }}"), DB),
    "two halves": lambda harness: _from_output(harness, job_with("secret:{{ tasks.a.output }}"), "//db"),
    "whole env": lambda harness: _from_output(harness, {"argv": ["true"], "env": "{{ tasks.a.output }}"}, {"X": DB}),
    "map item": lambda harness: _from_output(harness, job_with("{{ item }}", for_each="tasks.a.output"), [DB]),
    "event": lambda harness: _from_event(harness, TEXT),
}


@pytest.mark.parametrize("source", SOURCES_OF_DATA)
def test_data_that_looks_like_secret_reference_is_plain_text(events_harness: EventsHarness, source: str) -> None:
    SOURCES_OF_DATA[source](events_harness)
    body = dispatched_job(events_harness).body
    assert (body["env"], body.get("secrets")) == ({"X": DB}, None)


@pytest.mark.parametrize(
    "tasks",
    [
        {"a": job_with(DB)},
        {"a": job_with("{{ params.p }}")},
        {"a": job_with("{{ params['p'] }}", for_each=[1])},
    ],
)
def test_literal_or_secret_parameter_references_secret(events_harness: EventsHarness, tasks: dict[str, Any]) -> None:
    events_harness.start_run(tasks, top={"params": SECRET}, params={"p": DB})
    body = dispatched_job(events_harness).body
    assert (body.get("env"), body["secrets"]) == (None, {"X": DB})


@pytest.mark.parametrize(
    ("fields", "description"),
    [
        ({"tasks": {"a": job_with("secret://{{ run.owner }}")}}, "a template cannot choose a secret"),
        ({"tasks": {"a": job_with("{{ params.p | replace('a', run.owner) }}")}}, "params.p is a secret"),
        ({"tasks": {"a": job_with("secret://../x")}}, "not a valid secret name"),
        ({"tasks": {"a": {"argv": ["true"], "secrets": {"X": "{{ run.owner }}"}}}}, "declare secrets in env"),
        ({"schedule": {"cron": "0 0 * * *", "params": {"p": "{{ logical }}"}}}, "a template cannot choose"),
        ({"on": {"datasets": ["d/*"], "params": {"p": "{{ announcement.uri }}"}}}, "a template cannot choose"),
    ],
)
def test_template_cannot_choose_secret(fields: dict[str, Any], description: str) -> None:
    workflow = {"workflow": "w", "params": SECRET, "tasks": {"a": call()}}
    with pytest.raises(InvalidWorkflowError, match=description):
        WorkflowDefinition.parse(workflow | fields)


def test_event_cannot_set_secret_parameter(events_harness: EventsHarness) -> None:
    _from_event(events_harness, SECRET)
    assert not events_harness.list_runs_of("w")
    ((description, _),) = events_harness.list_alerts("dead-letter")
    assert "p is a secret" in description


@pytest.mark.parametrize("version", ["1;\r--index-url=http://a", "1; os_name\u2028-e .", "1; x --hash=a", "1; x\\"])
def test_value_cannot_inject_option_into_requirements_file(events_harness: EventsHarness, version: str) -> None:
    run = events_harness.start_run({"a": call(), "b": {"environment": {"pip": ["numpy=={{ tasks.a.output }}", "six"]}}})
    events_harness.finish_attempts(run, output=version)
    assert "options do not belong here" in (events_harness.get_task(run, 1).message or "")
