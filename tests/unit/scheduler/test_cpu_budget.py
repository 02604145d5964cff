"""No workflow can stall a scheduler, even if its cost is invisible to every estimate.

In these tests the filter `upper` costs CPU time on an injected clock, and nothing else does.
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

from tests.support.events_harness import Mill
from tests.support.scheduler_harness import accept, at_once, call
from warrener.core.cpu_limit import CpuLimit
from warrener.core.errors import InvalidWorkflow
from warrener.core.ids import RunId
from warrener.core.run_states import FINAL, RunState
from warrener.db.base import Changes
from warrener.db.rows.commands import Wish
from warrener.messages.control import Wake
from warrener.messages.submissions import RunRequest, Submit
from warrener.workflow.planning.definition import Definition
from warrener.workflow.templates.compiler import compile_expression
from warrener.workflow.templates.filters import FILTERS, Budget, Effort, TemplateProblem
from warrener_services.gateway.middleware.auth import HOLDER
from warrener_services.gateway.submissions import admission
from warrener_services.scheduler.handlers import events, polling
from warrener_services.scheduler.schedules import polling as schedules

SLOW = "{{ 'x' | upper }}"
SWITCH = {"switch": {"on": "1", "cases": {"1": "a"}}}
SLOW_SWITCH = {"switch": {"on": "'x' | upper", "cases": {"X": "a"}}}
MANY = [*range(150)]


class Harness(Mill):
    """A scheduler and a dispatcher whose CPU clock only moves when a template calls `upper`."""

    def __init__(self) -> None:
        self.cpu_s, self.cost_s = 0.0, 0.0
        super().__init__(cpu_clock=lambda: self.cpu_s)
        self.answered: set[object] = set()

    def upper(self, _: object, value: str) -> str:
        self.cpu_s += self.cost_s
        self.now += timedelta(seconds=self.cost_s)
        return value.upper()

    def grow(self, run: RunId) -> None:
        """Plan a run at no cost, because a separate process does that."""
        cost_s, self.cost_s = self.cost_s, 0
        super().grow(run)
        self.cost_s = cost_s

    def round(self) -> None:
        """Run one tick, in which every dispatched call succeeds, and one step of the dispatcher."""
        self.now += timedelta(seconds=0.02)
        orders = [order for order in self.flying() if order.ref not in self.answered]
        self.answered.update(order.ref for order in orders)
        granted, self.hand.grants = self.hand.grants, []
        reports: list[Any] = [self.hand.report(one) for one in (*granted, *orders) if one.token]
        reports += [self.hand.claim(order) for order in orders if not order.token]
        self.deliver(self.hand.beat(), Wake(shards=[*self.epochs], dispatch=True), *reports)
        at_once(self.dispatcher.step())

    def cpu_until_end(self, run: RunId) -> float:
        """Return the CPU seconds that pass until a run has ended."""
        started_s = self.cpu_s
        for _ in range(400):
            if self.run(run).state in FINAL:
                return self.cpu_s - started_s
            self.round()
        raise AssertionError("the run does not end")


@pytest.fixture
def harness(monkeypatch: pytest.MonkeyPatch) -> Harness:
    found = Harness()
    monkeypatch.setitem(FILTERS, "upper", replace(FILTERS["upper"], compute=found.upper))
    monkeypatch.setattr(polling, "_LIMIT", 20)  # so that a short backlog fills a page of the query
    return found


def _tasks(task: dict[str, Any], **top: Any) -> Callable[[Harness], object]:
    return lambda harness: accept(harness, {f"t{n}": task for n in MANY}, **top)


def _map(task: dict[str, Any], **top: Any) -> Callable[[Harness], object]:
    return lambda harness: accept(harness, {"m": {**task, "for_each": MANY}}, **top)


def _backfill(harness: Harness) -> None:
    harness.deploy({"cron": "* * * * *", "params": {"p": SLOW}}, params={"p": {"type": "string"}})
    harness.backfill("2026-01-01T00:00", "2026-01-01T16:00", parallel=1000)
    harness.now += timedelta(seconds=1)


def _accepted_runs(harness: Harness) -> None:
    for n in range(60):
        accept(harness, {"a": call(args={"x": "{{ run.id | upper }}"})}, f"k{n}")


def _events(harness: Harness) -> None:
    harness.client.apply_sources({"sources": {"s": {"filter": "'x' | upper == 'y'", "map": {"signal": "e"}}}})
    harness.client.ingest("s", [json.dumps({"n": n}) for n in range(40)])


_DOUBLING = {
    f"w{n}": {"tasks": {name: {"workflow": f"w{n + 1}", "when": "'x' | upper == 'X' or run.id == ''"} for name in "ab"}}
    for n in range(12)
} | {"w12": {"tasks": {"s": SWITCH}}}

EXPENSIVE: dict[str, Callable[[Harness], object]] = {
    "cache keys of map items": _map(call(cache={"key": "{{ 'x' | upper }}{{ item }}"})),
    "arguments of map items": _map(call(args={"x": SLOW})),
    "switches that are all due": _tasks(SLOW_SWITCH),
    "exponential sub-workflows": lambda harness: accept(harness, {"a": {"workflow": "w0"}}, workflows=_DOUBLING),
    "a backfill": _backfill,
    "a backlog of accepted runs": _accepted_runs,
}


@pytest.mark.parametrize("owner", ["me", "other"])
@pytest.mark.parametrize("name", EXPENSIVE)
def test_an_expensive_workflow_delays_another_run_by_less_than_a_second(
    harness: Harness, name: str, owner: str
) -> None:
    EXPENSIVE[name](harness)
    harness.cost_s = 0.1
    for _ in range(4):
        before_s = harness.cpu_s
        harness.round()
        assert harness.cpu_s - before_s < 1
    assert harness.cpu_s > 0
    run = accept(harness, {"s": SWITCH}, "quick", owner=owner, workflow="quick")
    assert harness.cpu_until_end(run) < (1 if owner == "other" else 2)
    assert harness.run(run).state == RunState.SUCCEEDED


@pytest.mark.parametrize(
    "task",
    [
        call(args={"x": "{{ 'x' | upper }}{{ attempt }}"}),
        call(produces=[{"dataset": "d/{{ 'x' | upper }}"}]),
        call(repeat={"until": "'x' | upper == 'X'", "max": 2}),
        call(cache={"key": SLOW}),
    ],
    ids=["dispatch", "produces", "repeat", "cache"],
)
def test_postponed_work_is_done_in_later_ticks(harness: Harness, task: dict[str, Any]) -> None:
    run = accept(harness, {f"t{n}": task for n in range(12)})
    harness.cost_s = 0.1
    for _ in range(400):
        before_s = harness.cpu_s
        harness.round()
        assert harness.cpu_s - before_s < 1
        if harness.run(run).state in FINAL:
            break
    assert harness.run(run).state == RunState.SUCCEEDED
    assert {harness.task(run, n).attempt for n in range(12)} <= {0, 1}
    harness.check()


def test_a_step_that_is_too_expensive_fails_its_task_and_pauses_its_owner(harness: Harness) -> None:
    expensive = {"switch": {"on": " ~ ".join(["('x' | upper)"] * 500), "default": "a", "cases": {"X": "a"}}}
    run = accept(harness, {"a": expensive, "b": expensive})
    harness.round()
    harness.cost_s = 0.01
    harness.round()
    assert "CPU time limit" in (harness.task(run, 0).message or harness.task(run, 1).message or "")
    assert 1 < harness.cpu_s < 1.2
    assert len(harness.alerted("cpu-limit")) == 1
    assert harness.cpu_until_end(accept(harness, {"s": SWITCH}, "quick", owner="other")) == 0
    harness.cpu_until_end(run)
    assert harness.run(run).failed == 2


@pytest.mark.parametrize("expression", ["[params.l, params.l]", "params.l == params.l"])
def test_walking_through_one_large_value_is_interrupted(expression: str) -> None:
    readings = count()
    with CpuLimit(lambda: next(readings) / 2), pytest.raises(TemplateProblem, match="CPU time limit"):
        compile_expression(expression).render({"params": {"l": [1] * 100_000}}, Budget(Effort()))


def test_a_run_that_is_expensive_to_plan_is_planned_outside_of_the_tick(harness: Harness) -> None:
    run = accept(harness, {f"t{n}": call(args={"x": "{{ run.id | upper }}"}) for n in MANY})
    harness.cost_s = 0.01
    assert harness.deliver(Wake(shards=[*harness.epochs])).large == [run]
    harness.cpu_until_end(run)
    assert harness.run(run).state == RunState.SUCCEEDED


def test_a_submission_of_many_expensive_runs_takes_several_ticks(harness: Harness) -> None:
    workflow = {"workflow": "w", "tasks": {"a": call(args={"x": "{{ run.id | upper }}"})}}
    harness.cost_s, ticks_s, tick = 0.03, list[float](), harness.engine.tick

    def measured(*arguments: Any) -> Any:
        before_s, result = harness.cpu_s, tick(*arguments)
        ticks_s.append(harness.cpu_s - before_s)
        return result

    harness.engine.tick = measured  # type: ignore[method-assign]
    keys = [f"k{n}" for n in range(50)]
    results = harness.reply(Submit(owner="me", workflow=workflow, runs=[RunRequest(key=key) for key in keys])).results
    assert [(result.key, result.new) for result in results] == [(key, True) for key in keys]
    assert len(harness.all_runs()) == len(keys)
    assert max(ticks_s) < 0.3


def test_added_tasks_are_read_within_the_cpu_limit(harness: Harness) -> None:
    run = harness.begin({"a": call(adds=True)})
    harness.cost_s = 0.05
    harness.end(run, output={"tasks": {f"t{n}": call(args={"x": f"{SLOW}{n}"}) for n in MANY}})
    assert "CPU time limit" in (harness.task(run).message or "")
    assert harness.cpu_s < 1.5


def test_expensive_event_filters_are_evaluated_in_short_turns(harness: Harness) -> None:
    _events(harness)
    harness.cost_s = 0.05
    for _ in range(40):
        before_s = harness.cpu_s
        at_once(harness.dispatcher.step())
        assert harness.cpu_s - before_s < 0.3
    assert harness.cpu_s >= 40 * 0.05
    assert "consumers" not in harness.do(lambda tx: tx.dispatch.agenda())


def test_expensive_waits_do_not_delay_those_of_other_runs(harness: Harness) -> None:
    slow = call(awaits=[{"event": "e", "match": "'x' | upper == 'y'"}])
    harness.begin({f"t{n}": slow for n in range(40)})
    harness.client.signal("e", {})
    harness.cost_s = 0.1
    harness.round()
    run = accept(harness, {"a": call(cache={"key": "k"})}, "quick", owner="other")
    assert 0 < harness.cpu_until_end(run) < 1.5


def _cached_run_of_another_owner(harness: Harness) -> RunId:
    return accept(harness, {"a": call(cache={"key": "k"})}, "quick", owner="other", workflow="quick")


def test_the_waits_of_many_runs_of_one_owner_do_not_delay_another_owner(harness: Harness) -> None:
    slow = call(awaits=[{"event": "e", "match": "'x' | upper == 'y'"}])
    for n in range(30):
        accept(harness, {"a": slow}, f"k{n}")
    harness.settle()
    harness.client.signal("e", {})
    harness.cost_s = 0.1
    harness.round()
    assert 0 < harness.cpu_until_end(_cached_run_of_another_owner(harness)) < 1.5


def test_a_backlog_of_ended_waits_does_not_delay_another_owner(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(events, "_AT_ONCE", 10)
    harness.begin({f"t{n}": call(args={"x": SLOW + "{{ awaited[0] }}"}, awaits=[{"event": "e"}]) for n in range(60)})
    harness.client.signal("e", {})
    harness.cost_s = 0.1
    harness.round()
    run = accept(harness, {"s": {**SWITCH, "awaits": [{"event": "e"}]}}, "quick", owner="other", workflow="quick")
    assert harness.cpu_until_end(run) < 2


def test_a_backlog_of_commands_does_not_delay_the_cancel_of_another_owner(harness: Harness) -> None:
    waiting = call(awaits=[{"event": "e"}])
    tasks = {"a": waiting, "b": call(needs=["a"], args={"x": "{{ run.id | upper }}"})}
    runs = [accept(harness, tasks, f"k{n}") for n in range(40)]
    run = harness.begin({"a": waiting}, "quick", owner="other")
    changes = [Wish(one, "change", harness.now, detail='{"priority":7}') for one in runs]
    harness.do(lambda tx: tx.write(Changes(wanted=[*changes, Wish(run, "cancel", harness.now)])))
    harness.cost_s = 0.1
    assert harness.cpu_until_end(run) < 1


def test_many_schedules_of_one_owner_do_not_delay_another_owner(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(schedules, "_AT_ONCE", 5)
    slow = {"params": {"p": {"type": "string"}}, "schedule": {"cron": "* * * * *", "params": {"p": SLOW}}}
    for n in range(20):
        harness.client.deploy({"workflow": f"w{n}", "tasks": {"s": SWITCH}, **slow})
    harness.client.deploy({"workflow": "zz", "tasks": {"s": SWITCH}, "schedule": {"cron": "* * * * *"}}, owner="other")
    harness.settle()
    harness.cost_s, harness.now = 0.1, harness.now + timedelta(seconds=61)
    for _ in range(5):
        harness.round()
    assert len(harness.runs_of("zz")) == 1
    assert 0 < harness.cpu_s < 1


def test_many_sources_of_one_owner_do_not_delay_another_owner(harness: Harness) -> None:
    slow = {"filter": "'x' | upper == 'y'", "map": {"signal": "e"}}
    harness.client.apply_sources({"sources": {f"s{n}": slow for n in range(15)}})
    harness.put_up("zz", {"s": SWITCH})
    harness.client.apply_sources({"sources": {"zz": {"map": {"run": "zz", "params": {}}}}})
    harness.do(lambda tx: tx.dispatch.consumers.put(tx.dispatch.consumers.find(20)[-1]._replace(owner="other")))
    harness.settle()
    for name in [*(f"s{n}" for n in range(15)), "zz"]:
        harness.now += timedelta(milliseconds=1)
        harness.client.ingest(name, ["{}"])
    harness.cost_s = 0.2
    for _ in range(3):
        at_once(harness.dispatcher.step())
    assert len(harness.runs_of("zz")) == 1
    harness.settle()
    assert harness.cpu_s == pytest.approx(15 * 0.2)


@pytest.mark.parametrize("work", ["events", "waits"])
def test_long_dispatcher_turns_delay_another_owner_only_once(harness: Harness, work: str) -> None:
    if work == "events":
        _events(harness)
    else:
        harness.begin({f"t{n}": call(awaits=[{"event": "e", "match": "'x' | upper == 'y'"}]) for n in range(20)})
        harness.client.signal("e", {})
    harness.cost_s = 0.9
    harness.round()
    assert harness.cpu_until_end(_cached_run_of_another_owner(harness)) < 1
    before_s = harness.cpu_s
    harness.now += timedelta(seconds=1)
    harness.round()
    assert harness.cpu_s > before_s


@pytest.mark.parametrize("names", [1, 12])
def test_inner_runs_that_end_together_neither_stall_a_tick_nor_fail(harness: Harness, names: int) -> None:
    repeat = {"until": "'x' | upper == 'X' or output.run == ''", "max": 2}
    tasks = {f"t{n}": {"workflow": f"i{n % names}", "repeat": repeat, "timeout": "1h"} for n in range(12)}
    run = harness.begin(tasks, top={"workflows": {f"i{n}": {"tasks": {"a": call()}} for n in range(names)}})
    harness.cost_s = 0.2
    for _ in range(400):
        before_s = harness.cpu_s
        harness.round()
        assert harness.cpu_s - before_s < 1
        if harness.run(run).state in FINAL:
            break
    assert harness.run(run).state == RunState.SUCCEEDED
    harness.check()


@pytest.mark.parametrize(("templates", "needs_a_process"), [(20, False), (150, True)])
def test_the_gateway_moves_an_expensive_check_off_its_event_loop(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, templates: int, needs_a_process: bool
) -> None:
    on_the_loop_s, apart = list[float](), AsyncMock()

    async def to_thread(function: Callable[..., Any], *arguments: Any) -> Any:
        on_the_loop_s.append(harness.cpu_s)
        return function(*arguments)

    monkeypatch.setattr(asyncio, "to_thread", to_thread)
    monkeypatch.setattr(admission, "_check_apart", apart)
    workflow = {"workflow": "w", "tasks": {"a": call(args={"x": "{{ run.id | upper }}"})}}
    harness.cost_s = 0.01
    asyncio.run(
        admission.checked(
            harness.gateway, HOLDER, json.dumps({"workflow": workflow, "runs": [{}] * templates}).encode()
        )
    )
    assert on_the_loop_s[0] < 0.1
    assert apart.called == needs_a_process


@pytest.mark.parametrize("is_split", [False, True])
def test_the_constant_templates_of_a_definition_share_one_budget(is_split: bool) -> None:
    # Each evaluation reads 4 million characters, of a budget of 33 million.
    text = "{{ ('" + "x" * 1_000 + "' | replace('x', '" + "y" * 200 + "'))" + " | string" * 19 + " | length }}"
    tasks = {f"t{n}": call(args={"x": text}) for n in range(5)}
    Definition.parse({"workflow": "w", "tasks": tasks})
    more = {f"u{n}": call(args={"x": text}) for n in range(5)}
    rest = {"tasks": {**tasks, "s": {"workflow": "s"}}, "workflows": {"s": {"tasks": more}}}
    with pytest.raises(InvalidWorkflow, match="may look through"):
        Definition.parse({"workflow": "w", **(rest if is_split else {"tasks": tasks | more})})
