"""Tests for listing workflows, describing their parameters, and starting their runs."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.events_harness import EventsHarness
from tests.support.scheduler_harness import call
from warrener.client.requests import HttpRequest
from warrener.core.errors import InvalidRequestError
from warrener.workflows.param_values import ValueReader, format_param_text
from warrener.workflows.spec.params import ParamSpec
from warrener.workflows.spec.schedule import describe_schedule, serialize_schedule

PARAMS = {"label": "a", "count": {"type": "integer", "min": 1}, "mode": {"choices": ["fast", "1"], "default": "fast"}}


@pytest.fixture
def harness() -> EventsHarness:
    return EventsHarness()


def start_from_form(harness: EventsHarness, name: str, **texts: str) -> Any:
    started = harness.client._send(HttpRequest("POST", f"/workflows/{name}/runs", body={"param_texts": texts}))
    harness.settle()
    return harness.client.get_status(started["id"])


def test_list_has_deployed_workflows_and_those_that_were_only_run(harness: EventsHarness) -> None:
    harness.deploy_workflow("nightly", schedule="30 2 * * *")
    run = harness.start_run({"a": call()}, "adhoc")
    first = harness.client.list_workflows(limit=1)
    rest = harness.client.list_workflows(after=first.next)
    adhoc, nightly = first.workflows + rest.workflows
    assert ([item.id for item in adhoc.recent_runs], adhoc.unfinished, adhoc.deployment) == ([run], 1, None)
    assert adhoc.recent_runs[0].task_count == 1
    assert (nightly.deployment.description, nightly.recent_runs, rest.next) == ("At 02:30 every day", [], None)
    assert harness.client.list_workflows(search="NIGHT").workflows == [nightly]


def test_run_is_started_from_the_texts_of_an_earlier_run(harness: EventsHarness) -> None:
    values = {"label": "007", "count": 3, "mode": "1"}
    top = {"params": PARAMS, "notify": {"to": ["https://example.org/secret-path"], "on": ["failed"]}}
    source = harness.start_run({"a": call()}, top=top, owner="ada", params=values)
    view = harness.client.get_workflow("w")
    assert (view.source_run, [item.last_run for item in view.run_definitions]) == (source, [source])
    assert "secret-path" not in view.model_dump_json()
    assert [(param.required, param.default, param.choices) for param in view.params] == [
        (False, "a", None), (True, None, None), (False, "fast", ["fast", "1"]),
    ]  # fmt: skip
    run = start_from_form(harness, "w", **{param.name: param.value for param in view.params})
    assert (run.params, run.owner, run.state, run.id != source) == (values, "ada", "running", True)


def test_large_definition_is_returned_on_request_without_its_webhook_paths(harness: EventsHarness) -> None:
    top = {"params": {"text": "x" * 300_000}, "notify": {"to": ["https://example.org/secret-path"], "on": ["failed"]}}
    harness.start_run({"a": call()}, top=top, params={"text": "short"})
    assert harness.client.get_workflow("w").definition is None
    view = harness.client.get_workflow("w", large_definition=True)
    assert [*view.definition["tasks"]] == ["a"]
    assert "secret-path" not in view.model_dump_json()


@pytest.mark.parametrize("text", ["0", "many", "[", None])
def test_invalid_text_is_reported_with_its_parameter(harness: EventsHarness, text: str | None) -> None:
    harness.deploy_workflow("w", params=PARAMS)
    with pytest.raises(InvalidRequestError, match=r"422 \[.params\.count: "):
        start_from_form(harness, "w", **({} if text is None else {"count": text}))


def test_deployed_workflow_takes_missing_values_from_its_schedule(harness: EventsHarness) -> None:
    harness.deploy_workflow("w", params=PARAMS, schedule={"cron": "@daily", "params": {"count": 5}})
    view = harness.client.get_workflow("w")
    count = view.params[1]
    assert (count.required, count.default, count.is_scheduled, view.source_run) == (False, "5", True, None)
    assert (len(view.deployment.next), len(view.deployment.versions)) == (5, 1)
    assert start_from_form(harness, "w", label="b").params == {"count": 5, "label": "b"}


def test_default_from_the_schedule_is_the_value_that_the_run_gets(harness: EventsHarness) -> None:
    schedule = {"cron": "@daily", "zone": "Pacific/Kiritimati", "params": {"day": "{{ logical | date }}"}}
    harness.deploy_workflow("w", params={"day": {"type": "date"}}, schedule=schedule)
    (day,) = harness.client.get_workflow("w").params
    assert day.default == start_from_form(harness, "w").params["day"] == "2026-03-02"


_CHARACTERS = st.characters(exclude_categories=["Cs"], min_codepoint=1)
_TEXTS = st.text(_CHARACTERS, max_size=8) | st.sampled_from(["true", "1.10", "null", "~"])
_SCALARS = st.booleans() | st.integers(-(2**53), 2**53) | st.floats(allow_nan=False, allow_infinity=False) | _TEXTS


@given(st.recursive(_SCALARS, lambda inner: st.lists(inner, max_size=3) | st.dictionaries(_TEXTS, inner, max_size=3)))
def test_value_of_any_type_survives_its_text(value: Any) -> None:
    assert ValueReader({}).read_text("p", format_param_text(ParamSpec(), value), "p") == {"p": value}


@pytest.mark.parametrize(
    ("schedule", "words"),
    [
        ("@hourly", "At the start of every hour"),
        ({"every": "90m", "until": "2030-01-01"}, "Every 1h30m, until 2030-01-01"),
        (
            {"cron": ["0 6 * * MON", "0 7 1 * *"], "except": "2030-12-25"},
            "At 06:00 on Monday; at 07:00 on the first day of every month, except 2030-12-25",
        ),
    ],
)
def test_schedule_is_described_in_words(schedule: Any, words: str) -> None:
    assert describe_schedule(serialize_schedule({"schedule": schedule})) == words


def test_deployed_definition_does_not_show_the_path_of_a_webhook(harness: EventsHarness) -> None:
    harness.deploy_workflow("nightly", notify="https://example.org/secret-path")
    response = harness.client.get_schedule("nightly").model_dump_json()
    assert ("https://example.org/hidden-" in response, "secret-path" in response) == (True, False)
