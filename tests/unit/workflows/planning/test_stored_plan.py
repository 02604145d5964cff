"""Tests that a stored plan stands in for parsing, and that a definition is validated only once."""

from __future__ import annotations

import json
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from tests.support.events_harness import EventsHarness
from tests.support.examples import EXAMPLES
from tests.support.scheduler_harness import call, insert_run
from tests.support.stored_plans import describe, forget_definitions
from warrener.workflows.loader import load_workflow
from warrener.workflows.planning import stored_plan
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunAttributes
from warrener.workflows.spec import workflow as workflow_spec
from warrener_services.gateway.callers import BUILT_IN_ADMIN
from warrener_services.gateway.submissions.validation import TargetsAndSchedulingPolicy, parse_submission

MANY_FEATURES = """
workflow: features
params:
  n: 1
  mode: {choices: [a, b], default: a}
concurrency: {key: "k{{ params.n }}", max: 2}
finally: [report]
tasks:
  make: {shell: "echo {{ attempt }} > a.txt", outputs: [a.txt], temporary: [a.txt], priority: 0, cache: false}
  read: {shell: cat a.txt, inputs: [a.txt], site: lab, limits: [db, "w:{{ params.mode }}"], slots: 2, task_class: bulk}
  first: {call: {function: demo.f}, group: few, timeout: 1m, awaits: {dataset: d}}
  choose: {switch: {on: params.mode, cases: {a: left, b: right}}}
  left: {call: {function: demo.f}, needs: [{task: choose, case: left}]}
  on-error: {call: {function: demo.f}, needs: [{task: first, on: failed}]}
  later: {call: {function: demo.f, args: {x: "{{ tasks.first.output }}"}}}
  mixed: {call: {function: demo.f, args: {x: "{{ tasks.first.output + params.n }}"}}}
  named: {call: {function: demo.f, args: {x: "{{ tasks.first.output ~ run.id }}"}}}
  costly: {call: {function: demo.f, args: {x: "{{ tasks.first.output }}", y: "{{ 'b' in 'abc' }}"}}}
  each: {call: {function: demo.f}, for_each: "[tasks.first.output, params.n]", when: item > 1}
  report: {call: {function: demo.f}}
"""
EXAMPLE_FILES = [
    EXAMPLES / name
    for name in ("staged-job/experiment.yaml", "satellite-ingest/ingest.yaml", "variant-calling/variants.yaml")
]


@pytest.fixture
def parser(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """Record the calls of the parser."""
    monkeypatch.setattr(workflow_spec, "parse_workflow_spec", spy := Mock(wraps=workflow_spec.parse_workflow_spec))
    return spy


def load_after_restart(text: str, plan: Any) -> WorkflowDefinition:
    forget_definitions()
    return WorkflowDefinition.load_stored(text, lambda: plan)


@pytest.mark.parametrize(
    "source", [MANY_FEATURES, *EXAMPLE_FILES], ids=lambda source: getattr(source, "stem", "features")
)
def test_loaded_definition_equals_parsed_one(source: str | Path, parser: Mock) -> None:
    parsed = load_workflow(source)
    parser.reset_mock()
    assert describe(load_after_restart(parsed.text, parsed.stored_plan)) == describe(parsed)
    assert parser.called is (parsed.stored_plan is None)


def test_planner_version_changes_with_the_plans() -> None:
    checksum = str(load_workflow(MANY_FEATURES).stored_plan)[:16]
    assert (stored_plan.PLANNER_VERSION, checksum) == (22, "8603122854211340"), (
        "increase PLANNER_VERSION, then update both"
    )


def test_unusable_plan_is_ignored(parser: Mock, monkeypatch: pytest.MonkeyPatch) -> None:
    parsed = load_workflow(MANY_FEATURES)
    plan, foreign = str(parsed.stored_plan), load_workflow(MANY_FEATURES.replace("demo.f", "demo.g")).stored_plan
    with monkeypatch.context() as patch:
        patch.setattr(stored_plan, "PLANNER_VERSION", 0)
        outdated = load_workflow(MANY_FEATURES).stored_plan
    for unusable in (None, "", b"\xff", 7, plan[:-1], plan.replace("demo.f", "demo.g"), foreign, outdated):
        parser.reset_mock()
        assert describe(load_after_restart(parsed.text, unusable)) == describe(parsed)
        assert parser.called


def test_dependencies_that_depend_on_parameters_survive_restart() -> None:
    tasks = {"a": {"shell": "true", "outputs": ["x"]}, "b": {"shell": "true", "inputs": ["{{ params.file }}"]}}
    parsed = WorkflowDefinition.parse({"workflow": "w", "params": {"file": "y"}, "tasks": tasks})
    loaded = load_after_restart(parsed.text, parsed.stored_plan)
    assert loaded.plan({"file": "x"}, run=RunAttributes("r", "me")).tasks[1].needs == (0,)


def test_earlier_runs_do_not_affect_plan() -> None:
    reused = load_workflow(MANY_FEATURES)
    for n, priority in enumerate((3, None, 7)):
        run = RunAttributes(f"r{n}", "me", priority=priority)
        fresh = load_workflow(MANY_FEATURES).plan({"n": n}, run=run)
        assert reused.plan({"n": n}, run=run) == fresh


@pytest.mark.parametrize("to_source", [dict, json.dumps])
def test_gateway_validates_repeated_definition_once(to_source: Any, parser: Mock) -> None:
    workflow = to_source({"workflow": "validated-once", "tasks": {"a": call()}})
    for key in "abc":
        body = json.dumps({"owner": "me", "workflow": workflow, "key": key}).encode()
        parse_submission(body, datetime.now(UTC), 1, "default", TargetsAndSchedulingPolicy(), caller=BUILT_IN_ADMIN)
    assert parser.call_count == 1


def test_restarted_scheduler_parses_nothing(parser: Mock) -> None:
    harness = EventsHarness()
    harness.deploy_workflow("scheduled", {"a": call()}, schedule={"every": "1m"})
    harness.deploy_workflow("triggered", {"b": call()}, on={"datasets": "d"})
    insert_run(harness, {"c": call()})
    harness.crash()
    parser.reset_mock()
    harness.client.announce("d")
    harness.advance_and_settle(seconds=61)
    assert {dispatch.task_name for dispatch in harness.dispatches} == {"a", "b", "c"}
    assert not parser.called
