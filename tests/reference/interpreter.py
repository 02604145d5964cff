"""A reference interpreter that computes the results of one fresh, undisturbed run of a workflow.

It is written from the user documentation and imports nothing from Warrener. It runs one task at a time, in the order of
the file, and has no cache, checkpoints, retries or limits, because none of these may change a result.

It supports the part of the language that `generator` uses: `call`, `argv`, `switch`, `needs` (with `on`,
`case` and `each`), `join` (except `any`, whose result depends on timing), `when`, `for_each` (with `tolerate`),
`allow_failure`, `handles_failure` and `finally`. A task must come after its dependencies, and must name all
of them in `needs`.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from typing import Any

from tests.reference.programs import ExternalState, get_program_args, run_program

SUCCEEDED, FAILED, SKIPPED, UPSTREAM_FAILED = "succeeded", "failed", "skipped", "upstream_failed"
_TEMPLATE = re.compile(r"\{\{ (.*) \}\}")


@dataclass
class Result:
    """The final state and output of a task or workflow. For a map, `items` pairs each item with its result."""

    state: str
    output: Any = None
    items: list[tuple[Any, Result]] | None = None


@dataclass
class Interpreter:
    """One fresh run.

    Attributes:
        read_source: Returns the version of the external data source that the task with the given name sees.
        failing: The names of the tasks that fail in this run.
        state: The files that the run has made.
    """

    read_source: Callable[[str], int]
    failing: Collection[str] = ()
    state: ExternalState = field(default_factory=ExternalState)

    def run_workflow(self, workflow: dict[str, Any], params: dict[str, Any]) -> Result:
        """Run a workflow. The result's output contains the outputs of the tasks that succeeded."""
        tasks, final = workflow["tasks"], workflow.get("finally", [])
        work = [name for name in tasks if name not in final]
        results: dict[str, Result] = {}
        context = {"params": {**workflow.get("params", {}), **params}}
        for name in work:
            results[name] = self._run_task(tasks[name], name, context, results)
        context["run"] = {"state": _get_run_state(tasks, results)}
        for name in final:
            results[name] = self._run_task(tasks[name], name, context, results)
        outputs = {name: result.output for name, result in results.items() if result.state == SUCCEEDED}
        return Result(_get_run_state(tasks, results), outputs)

    def _run_task(self, task: dict[str, Any], name: str, context: dict[str, Any], results: dict[str, Result]) -> Result:
        needs = get_needs(task)
        if (state := _join(task.get("join", "all_succeeded"), needs, results)) is not None:
            return Result(state)
        context = {**context, "tasks": {name: vars(result) for name, result in results.items()}}
        followed = next((need["task"] for need in needs if need.get("each")), None)
        if followed is not None:
            return self._follow_map(task, name, context, followed, results[followed])
        if "when" in task and "item" not in task["when"] and not evaluate(task["when"], context):
            return Result(SKIPPED)
        if "for_each" in task:
            over = task["for_each"]["over"]
            items = enumerate(over if isinstance(over, list) else evaluate(over, context))
            done = [(item, self._run_item(task, f"{name}[{n}]", {**context, "item": item})) for n, item in items]
            return _finish_map(task, done)
        return self._execute(task, name, context)

    def _follow_map(
        self, task: dict[str, Any], name: str, context: dict[str, Any], upstream: str, followed: Result
    ) -> Result:
        """Run a task once for each item of another map that has succeeded. `when` is decided for each item."""
        done = []
        for n, (item, before) in enumerate(followed.items or ()):
            own = {**context, "item": item, "tasks": {**context["tasks"], upstream: vars(before)}}
            result = self._run_item(task, f"{name}[{n}]", own) if before.state == SUCCEEDED else Result(SKIPPED)
            done.append((item, result))
        result = _finish_map(task, done)
        if followed.state != SUCCEEDED and result.state == SUCCEEDED:
            result.state = UPSTREAM_FAILED
        return result

    def _run_item(self, task: dict[str, Any], name: str, context: dict[str, Any]) -> Result:
        if "when" in task and not evaluate(task["when"], context):
            return Result(SKIPPED)
        return self._execute(task, name, context)

    def _execute(self, task: dict[str, Any], name: str, context: dict[str, Any]) -> Result:
        if name in self.failing:
            return Result(FAILED)
        if "switch" in task:
            switch = task["switch"]
            return Result(SUCCEEDED, switch["cases"].get(str(evaluate(switch["on"], context)), switch["default"]))
        args = get_program_args(render(task.get("call") or {"env": task["env"]}, context))
        return Result(SUCCEEDED, run_program(args, name, self.state, self.read_source))


def get_needs(task: dict[str, Any]) -> list[dict[str, Any]]:
    """Return the dependencies of a task in their long form."""
    return [{"task": need} if isinstance(need, str) else need for need in task.get("needs", ())]


def render(value: Any, context: dict[str, Any]) -> Any:
    """Render the templates in a value. A template is always a whole string."""
    if isinstance(value, dict):
        return {name: render(element, context) for name, element in value.items()}
    if isinstance(value, list):
        return [render(element, context) for element in value]
    template = _TEMPLATE.fullmatch(value) if isinstance(value, str) else None
    return evaluate(template[1], context) if template else value


def evaluate(expression: str, context: dict[str, Any]) -> Any:
    """Evaluate `a.b.c`, `a.b != 2`, or a name followed by the filters `default(0)` and `tojson`."""
    if " != " in expression:
        left, right = expression.split(" != ")
        return evaluate(left, context) != int(right)
    name, *filters = expression.split(" | ")
    value: Any = context
    for part in name.split("."):
        value = None if value is None else value.get(part)
    if "default(0)" in filters and value is None:
        value = 0
    return json.dumps(value) if "tojson" in filters else value


def _join(join: str, needs: list[dict[str, Any]], results: dict[str, Result]) -> str | None:
    """Return the state in which a task ends because of its dependencies, or None if the task runs."""
    verdicts = {_check_need(need, results[need["task"]]) for need in needs}
    if join == "all_done" or not needs:
        return None
    if UPSTREAM_FAILED in verdicts:
        return UPSTREAM_FAILED
    if join == "none_failed":
        return None if None in verdicts else SKIPPED
    return SKIPPED if SKIPPED in verdicts else None


def _check_need(need: dict[str, Any], result: Result) -> str | None:
    """Return None if a dependency is satisfied. Otherwise return whether it skips or fails the dependent task."""
    accepted = (SUCCEEDED, FAILED) if need.get("on") == "done" else (need.get("on", SUCCEEDED),)
    if need.get("each") and result.items:
        return None  # Each item is decided separately.
    if result.state in accepted:
        return None if need.get("case", result.output) == result.output else SKIPPED
    return SKIPPED if result.state == SKIPPED or need.get("on") in (FAILED, SKIPPED) else UPSTREAM_FAILED


def _finish_map(task: dict[str, Any], items: list[tuple[Any, Result]]) -> Result:
    is_tolerated = sum(result.state == FAILED for _, result in items) <= task.get("for_each", {}).get("tolerate", 0)
    return Result(SUCCEEDED if is_tolerated else FAILED, [result.output for _, result in items], items)


def _get_run_state(tasks: dict[str, Any], results: dict[str, Result]) -> str:
    """Return "failed" if a task has failed and the failure is neither allowed nor handled, otherwise "succeeded"."""
    recovered = {
        need["task"]
        for name, result in results.items()
        if tasks[name].get("handles_failure") and result.state == SUCCEEDED
        for need in get_needs(tasks[name])
        if need.get("on") in (FAILED, "done")
    }
    failed = {name for name, result in results.items() if result.state == FAILED}
    return FAILED if any(not tasks[name].get("allow_failure") for name in failed - recovered) else SUCCEEDED
