"""Tests that no workflow can stall a scheduler.

In these tests, only the template filter `upper` consumes CPU time, which is measured by an injected clock.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from itertools import count
from typing import Any
from unittest.mock import AsyncMock

import pytest

from tests.support.cpu_clock import create_counting_clock
from tests.support.events_harness import EventsHarness
from tests.support.scheduler_harness import call, insert_run, run_sync
from warrener.core.cpu_limit import CpuTimeLimit
from warrener.core.errors import InvalidWorkflowError
from warrener.messages.control import SchedulerWakeupMessage
from warrener.messages.submissions import RunSubmission, SubmitMessage
from warrener.model.ids import RunId
from warrener.model.run_states import FINAL_RUN_STATES, RunState
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.templates.compiler import compile_expression
from warrener.workflows.templates.filters import FILTERS, TemplateError, TemplateOutputBudget
from warrener_services.control_plane.db.changes import ChangeSet, RunCommandChanges
from warrener_services.control_plane.db.rows.run_commands import NewRunCommand
from warrener_services.gateway.runs import submission_admission
from warrener_services.scheduler.events import wait_changes
from warrener_services.scheduler.handlers import database_polling, event_processor_bridge
from warrener_services.scheduler.lifecycle import expansion
from warrener_services.scheduler.state import schedule_poll_timer
from warrener_services.scheduler.tick import cpu_budget

SLOW = "{{ 'x' | upper }}"
SWITCH = {"switch": {"on": "1", "cases": {"1": "a"}}}
SLOW_SWITCH = {"switch": {"on": "'x' | upper", "cases": {"X": "a"}}}
MANY = [*range(150)]


class Harness(EventsHarness):
    """A scheduler and an event processor whose CPU clock advances only when a template calls `upper`."""

    def __init__(self) -> None:
        self.cpu_s, self.cost_s = 0.0, 0.0
        self.slowdown = 1
        """The elapsed seconds per CPU second."""
        super().__init__(cpu_clock=lambda: self.cpu_s)
        self.answered: set[object] = set()

    def upper(self, _: object, value: str) -> str:
        self.cpu_s += self.cost_s
        self.now += timedelta(seconds=self.cost_s * self.slowdown)
        return value.upper()

    def expand_run(self, run: RunId) -> None:
        """Plan a run at no CPU cost, because planning happens in a separate process."""
        cost_s, self.cost_s = self.cost_s, 0
        super().expand_run(run)
        self.cost_s = cost_s

    def round(self) -> None:
        """Run one tick in which every dispatched call succeeds, and then one step of the event processor."""
        self.now += timedelta(seconds=0.02)
        dispatches = [dispatch for dispatch in self.list_in_flight() if dispatch.ref not in self.answered]
        self.answered.update(dispatch.ref for dispatch in dispatches)
        granted, self.worker.grants = self.worker.grants, []
        reports: list[Any] = [self.worker.report(item) for item in (*granted, *dispatches) if item.token]
        reports += [self.worker.claim(dispatch) for dispatch in dispatches if not dispatch.token]
        self.deliver(
            self.worker.heartbeat(), SchedulerWakeupMessage(shards=[*self.epochs], event_processor=True), *reports
        )
        run_sync(self.event_processor.step())

    def cpu_until_end(self, run: RunId) -> float:
        """Run rounds until the run finishes, and return the CPU seconds consumed."""
        started_s = self.cpu_s
        for _ in range(400):
            if self.get_run(run).state in FINAL_RUN_STATES:
                return self.cpu_s - started_s
            self.round()
        raise AssertionError("the run does not end")


@pytest.fixture
def harness(monkeypatch: pytest.MonkeyPatch) -> Harness:
    found = Harness()
    monkeypatch.setitem(FILTERS, "upper", replace(FILTERS["upper"], compute=found.upper))
    monkeypatch.setattr(database_polling, "_PAGE_SIZE", 20)  # Use small pages, so that a short backlog fills one.
    return found


def _tasks(task: dict[str, Any], **top: Any) -> Callable[[Harness], object]:
    return lambda harness: insert_run(harness, {f"t{n}": task for n in MANY}, **top)


def _map(task: dict[str, Any], **top: Any) -> Callable[[Harness], object]:
    return lambda harness: insert_run(harness, {"m": {**task, "for_each": MANY}}, **top)


def _missed_occurrences(harness: Harness) -> None:
    schedule = {"cron": "* * * * *", "misfire": "all", "overlap": "allow", "params": {"p": SLOW}}
    harness.deploy(schedule, params={"p": {"type": "string"}})
    harness.now += timedelta(hours=16)


def _accepted_runs(harness: Harness) -> None:
    for n in range(60):
        insert_run(harness, {"a": call(args={"x": "{{ run.id | upper }}"})}, f"k{n}")


def _events(harness: Harness) -> None:
    harness.client.apply({"sources": {"s": {"filter": "'x' | upper == 'y'", "map": {"signal": "e"}}}})
    harness.client.ingest("s", [json.dumps({"n": n}) for n in range(40)])


EXPENSIVE: dict[str, Callable[[Harness], object]] = {
    "cache keys of map items": _map(call(cache={"key": "{{ 'x' | upper }}{{ item }}"})),
    "arguments of map items": _map(call(args={"x": SLOW})),
    "switches that are all due": _tasks(SLOW_SWITCH),
    "missed occurrences": _missed_occurrences,
    "a backlog of accepted runs": _accepted_runs,
}


@pytest.mark.sampled
@pytest.mark.expensive
@pytest.mark.parametrize("owner", ["me", "other"])
@pytest.mark.parametrize("name", EXPENSIVE)
def test_expensive_workflow_delays_other_run_by_less_than_one_second(harness: Harness, name: str, owner: str) -> None:
    EXPENSIVE[name](harness)
    harness.cost_s = 0.1
    for _ in range(4):
        before_s = harness.cpu_s
        harness.round()
        assert harness.cpu_s - before_s < 1
    assert harness.cpu_s > 0
    run = insert_run(harness, {"s": SWITCH}, "quick", owner=owner, workflow="quick")
    assert harness.cpu_until_end(run) < (1 if owner == "other" else 2)
    assert harness.get_run(run).state == RunState.SUCCEEDED


@pytest.mark.sampled
@pytest.mark.parametrize(
    "task",
    [
        call(args={"x": "{{ 'x' | upper }}{{ attempt }}"}),
        call(produces=[{"dataset": "d/{{ 'x' | upper }}"}]),
        call(cache={"key": SLOW}),
    ],
    ids=["dispatch", "produces", "cache"],
)
def test_postponed_work_is_done_in_later_ticks(harness: Harness, task: dict[str, Any]) -> None:
    run = insert_run(harness, {f"t{n}": task for n in range(12)})
    harness.cost_s = 0.1
    for _ in range(400):
        before_s = harness.cpu_s
        harness.round()
        assert harness.cpu_s - before_s < 1
        if harness.get_run(run).state in FINAL_RUN_STATES:
            break
    assert harness.get_run(run).state == RunState.SUCCEEDED
    assert {harness.get_task(run, n).attempt for n in range(12)} <= {0, 1}
    harness.check_invariants()


def test_too_expensive_step_fails_its_task_and_pauses_its_owner(harness: Harness) -> None:
    expensive = {"switch": {"on": " ~ ".join(["('x' | upper)"] * 500), "default": "a", "cases": {"X": "a"}}}
    run = insert_run(harness, {"a": expensive, "b": expensive})
    harness.round()
    harness.cost_s = 0.01
    harness.round()
    assert "CPU time limit" in (harness.get_task(run, 0).message or harness.get_task(run, 1).message or "")
    assert 1 < harness.cpu_s < 1.2
    assert len(harness.list_alerts("cpu-limit")) == 1
    assert harness.cpu_until_end(insert_run(harness, {"s": SWITCH}, "quick", owner="other")) == 0
    harness.cpu_until_end(run)
    assert harness.get_run(run).failed == 2


def test_pause_on_busy_host_lets_other_workflow_of_same_owner_finish(harness: Harness) -> None:
    insert_run(harness, {f"t{n}": SLOW_SWITCH for n in range(10)})
    harness.slowdown = 5
    harness.cost_s = 0.9
    for _ in range(400):
        harness.round()
        if harness.cpu_s > 1:
            break
    tasks = {"a": call(), "b": {**SWITCH, "needs": ["a"]}, "c": call(needs=["b"])}
    assert harness.cpu_until_end(insert_run(harness, tasks, "quick", workflow="quick")) == 0


@pytest.mark.parametrize(
    "expression",
    ["[params.l, params.l]", "params.l == params.l", "params.text | split", "params.paths | stem | length"],
)
def test_traversal_of_one_large_value_is_interrupted(expression: str) -> None:
    readings = count()
    with CpuTimeLimit(lambda: next(readings) / 2), pytest.raises(TemplateError, match="CPU time limit"):
        compile_expression(expression).render(
            {"params": {"l": [1] * 100_000, "text": "x" * 100_000, "paths": ["a"] * 100_000}}, TemplateOutputBudget()
        )


def test_run_that_is_expensive_to_plan_is_planned_outside_tick(harness: Harness) -> None:
    run = insert_run(harness, {f"t{n}": call(args={"x": "{{ run.id | upper }}"}) for n in MANY})
    harness.cost_s = 0.01
    assert harness.deliver(SchedulerWakeupMessage(shards=[*harness.epochs])).large_runs == [run]
    harness.cpu_until_end(run)
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_submission_of_many_expensive_runs_takes_several_ticks(harness: Harness) -> None:
    workflow = {"workflow": "w", "tasks": {"a": call(args={"x": "{{ run.id | upper }}"})}}
    harness.cost_s, ticks_s, tick = 0.03, list[float](), harness.engine.tick

    def measured(*arguments: Any) -> Any:
        before_s, result = harness.cpu_s, tick(*arguments)
        ticks_s.append(harness.cpu_s - before_s)
        return result

    harness.engine.tick = measured  # type: ignore[method-assign]
    keys = [f"k{n}" for n in range(50)]
    results = harness.submit_and_get_reply(
        SubmitMessage(owner="me", workflow=workflow, runs=[RunSubmission(key=key) for key in keys])
    ).results
    assert [(result.key, result.new) for result in results] == [(key, True) for key in keys]
    assert len(harness.list_runs()) == len(keys)
    assert max(ticks_s) < 0.3


def test_expensive_event_filters_are_evaluated_in_short_steps(harness: Harness) -> None:
    _events(harness)
    harness.cost_s = 0.05
    for _ in range(40):
        before_s = harness.cpu_s
        run_sync(harness.event_processor.step())
        assert harness.cpu_s - before_s < 0.3
    assert harness.cpu_s >= 40 * 0.05
    assert "consumers" not in harness.transact(lambda tx: tx.events.get_next_due_times())


def _start_expensive_waits(harness: Harness, number: int) -> None:
    """Start a run whose tasks have different conditions, so that they cannot share a wait."""
    harness.start_run({f"t{n}": call(awaits=[{"event": "e", "match": f"'x' | upper == '{n}'"}]) for n in range(number)})


def test_expensive_waits_do_not_delay_those_of_other_runs(harness: Harness) -> None:
    _start_expensive_waits(harness, 40)
    harness.client.signal("e", {})
    harness.cost_s = 0.1
    harness.round()
    run = insert_run(harness, {"a": call(cache={"key": "k"})}, "quick", owner="other")
    assert 0 < harness.cpu_until_end(run) < 1.5


def _cached_run_of_another_owner(harness: Harness) -> RunId:
    return insert_run(harness, {"a": call(cache={"key": "k"})}, "quick", owner="other", workflow="quick")


def test_waits_of_many_runs_of_one_owner_do_not_delay_another_owner(harness: Harness) -> None:
    slow = call(awaits=[{"event": "e", "match": "'x' | upper == 'y'"}])
    for n in range(30):
        insert_run(harness, {"a": slow}, f"k{n}")
    harness.settle()
    harness.client.signal("e", {})
    harness.cost_s = 0.1
    harness.round()
    assert 0 < harness.cpu_until_end(_cached_run_of_another_owner(harness)) < 1.5


@pytest.mark.parametrize("tasks_per_wait", [1, 100])
def test_backlog_of_finished_waits_does_not_delay_another_owner(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, tasks_per_wait: int
) -> None:
    monkeypatch.setattr(wait_changes, "_MAX_TASKS_PER_WAIT", tasks_per_wait)
    monkeypatch.setattr(event_processor_bridge, "_WAKEUP_BATCH_SIZE", 10)
    harness.start_run(
        {f"t{n}": call(args={"x": SLOW + "{{ awaited[0] }}"}, awaits=[{"event": "e"}]) for n in range(60)}
    )
    harness.client.signal("e", {})
    harness.cost_s = 0.1
    harness.round()
    run = insert_run(harness, {"s": {**SWITCH, "awaits": [{"event": "e"}]}}, "quick", owner="other", workflow="quick")
    assert harness.cpu_until_end(run) < 2


def test_backlog_of_commands_does_not_delay_cancel_by_another_owner(harness: Harness) -> None:
    waiting = call(awaits=[{"event": "e"}])
    tasks = {"a": waiting, "b": call(needs=["a"], args={"x": "{{ run.id | upper }}"})}
    runs = [insert_run(harness, tasks, f"k{n}") for n in range(40)]
    run = harness.start_run({"a": waiting}, "quick", owner="other")
    changes = [NewRunCommand(run, "change", harness.now, detail='{"priority":7}') for run in runs]
    harness.transact(
        lambda tx: tx.write(
            ChangeSet(commands=RunCommandChanges(new=[*changes, NewRunCommand(run, "cancel", harness.now)]))
        )
    )
    harness.cost_s = 0.1
    assert harness.cpu_until_end(run) < 1


@pytest.mark.slow
def test_many_schedules_of_one_owner_do_not_delay_another_owner(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(schedule_poll_timer, "_MAX_PAGE_SIZE", 5)
    slow = {"params": {"p": {"type": "string"}}, "schedule": {"cron": "* * * * *", "params": {"p": SLOW}}}
    for n in range(20):
        harness.client.deploy({"workflow": f"w{n}", "tasks": {"s": SWITCH}, **slow})
    harness.client.deploy({"workflow": "zz", "tasks": {"s": SWITCH}, "schedule": {"cron": "* * * * *"}}, owner="other")
    harness.settle()
    harness.cost_s, harness.now = 0.1, harness.now + timedelta(seconds=61)
    for _ in range(5):
        harness.round()
    assert len(harness.list_runs_of("zz")) == 1
    assert 0 < harness.cpu_s < 1


@pytest.mark.slow
def test_many_sources_of_one_owner_do_not_delay_another_owner(harness: Harness) -> None:
    slow = {"filter": "'x' | upper == 'y'", "map": {"signal": "e"}}
    harness.client.apply({"sources": {f"s{n}": slow for n in range(15)}})
    harness.deploy_workflow("zz", {"s": SWITCH})
    harness.client.apply({"sources": {"zz": {"map": {"run": "zz", "params": {}}}}})
    harness.transact(lambda tx: tx.events.consumers.put(tx.events.consumers.find(20)[-1]._replace(owner="other")))
    harness.settle()
    for name in [*(f"s{n}" for n in range(15)), "zz"]:
        harness.now += timedelta(milliseconds=1)
        harness.client.ingest(name, ["{}"])
    harness.cost_s = 0.2
    for _ in range(3):
        run_sync(harness.event_processor.step())
    assert len(harness.list_runs_of("zz")) == 1
    harness.settle()
    assert harness.cpu_s == pytest.approx(15 * 0.2)


@pytest.mark.parametrize("work", ["events", "waits"])
def test_long_event_processor_steps_delay_another_owner_only_once(harness: Harness, work: str) -> None:
    if work == "events":
        _events(harness)
    else:
        _start_expensive_waits(harness, 20)
        harness.client.signal("e", {})
    harness.cost_s = 0.9
    harness.round()
    assert harness.cpu_until_end(_cached_run_of_another_owner(harness)) < 1
    before_s = harness.cpu_s
    harness.now += timedelta(seconds=1)
    harness.round()
    assert harness.cpu_s > before_s


@pytest.mark.parametrize(("templates", "needs_a_process"), [(20, False), (150, True)])
def test_gateway_moves_expensive_validation_off_its_event_loop(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, templates: int, needs_a_process: bool
) -> None:
    on_the_loop_s, subprocess_validator = list[float](), AsyncMock()

    async def to_thread(function: Callable[..., Any], *arguments: Any) -> Any:
        on_the_loop_s.append(harness.cpu_s)
        return function(*arguments)

    monkeypatch.setattr(asyncio, "to_thread", to_thread)
    monkeypatch.setattr(submission_admission, "_validate_in_subprocess", subprocess_validator)
    workflow = {"workflow": "w", "tasks": {"a": call(args={"x": "{{ run.id | upper }}"})}}
    harness.cost_s = 0.01
    asyncio.run(
        submission_admission.validate_submission(
            harness.gateway, "default", json.dumps({"workflow": workflow, "runs": [{}] * templates}).encode()
        )
    )
    assert on_the_loop_s[0] < 0.1
    assert subprocess_validator.called == needs_a_process


def test_constant_templates_of_definition_share_one_limit(harness: Harness) -> None:
    tasks = {f"t{n}": call(args={"x": SLOW}) for n in MANY}
    harness.cost_s = 0.01
    with CpuTimeLimit(lambda: harness.cpu_s), pytest.raises(InvalidWorkflowError, match="CPU time limit of 1 s"):
        WorkflowDefinition.parse({"workflow": "constants", "tasks": tasks})


@pytest.mark.parametrize("start", [_tasks(SLOW_SWITCH), _map(call(args={"x": SLOW}))], ids=["tasks", "items"])
def test_tasks_in_one_tick_do_not_share_a_limit(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, start: Callable[[Harness], RunId]
) -> None:
    monkeypatch.setattr(cpu_budget, "SHARE_S", 1_000)
    monkeypatch.setattr(cpu_budget, "LONG_S", 1_000)
    run = start(harness)
    harness.cost_s = 0.1
    harness.cpu_until_end(run)
    assert harness.get_run(run).state == RunState.SUCCEEDED


def test_submitted_run_that_is_slow_to_plan_is_accepted(harness: Harness) -> None:
    workflow = {"workflow": "w", "tasks": {f"t{n}": call(args={"x": "{{ run.id | upper }}"}) for n in MANY}}
    harness.cost_s = 0.01
    submission = SubmitMessage(owner="me", workflow=workflow, runs=[RunSubmission(key="k")])
    (result,) = harness.submit_and_get_reply(submission).results
    assert result.run is not None
    harness.cpu_until_end(result.run)
    assert harness.get_run(result.run).state == RunState.SUCCEEDED


def test_planning_subprocess_fails_run_at_its_limit(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(expansion, "get_thread_cpu_s", create_counting_clock(100))
    run = insert_run(harness, {f"t{n}": call(args={"x": "{{ run.id | upper }}"}) for n in MANY})
    harness.cost_s = 0.01
    harness.cpu_until_end(run)
    assert harness.get_run(run).state == RunState.FAILED
    assert any("CPU time limit of 600 s" in alert.text for alert in harness.alerts)
