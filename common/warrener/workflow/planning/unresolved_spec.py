"""Packed sections: what a task does, as far as it is decided only once its needs are final.

Three things may be left open: whether the task runs at all (`when`), which case a switch chooses, and templates with
ends of other tasks. A packed section has the text as it was written and the values that were known at submission. It is
computed in one go, so a parameter that looks like a template never becomes one.

A task with `data` stays packed. `passed` says how far it has come with that, and `awaited` has what it has waited for.

The sections of attempts, where those of one task differ: templates with `attempt`, and memory that grows.

Pure, so that a scheduler writes an order by it, and a gateway explains the same attempt afterwards.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from typing import Protocol

from pydantic import ValidationError

from warrener.core.errors import Cause, TaskFailed
from warrener.core.json_utils import Json
from warrener.core.kinds import Kind
from warrener.core.validation import Path, Problem, as_written, findings, join, show
from warrener.scheduling.retries import Failure, Retry
from warrener.workflow.planning.target_settings import read_terms, settled
from warrener.workflow.spec.kinds import LITERAL_FIELDS, SECTIONS
from warrener.workflow.spec.policy import Policy
from warrener.workflow.templates.compiler import References, compile_expression, render, truth
from warrener.workflow.templates.filters import Budget, Effort, TemplateProblem, as_text

Ends = Mapping[str, Mapping[str, Json]]
"""The ends of tasks, by name: `state`, and `output` if the task succeeded."""
_OF_A_MAP = ("for_each", "when", "data", "passed", "waited")
_NOTHING: Mapping[str, Json] = {}


class _Plan(Protocol):
    @property
    def name(self) -> str: ...
    @property
    def kind(self) -> Kind: ...
    @property
    def section(self) -> Mapping[str, Json]: ...
    @property
    def policy(self) -> Policy: ...


class Packable(Protocol):
    """A parsed task: its plan, the names in its templates, and the numbers of the tasks among them."""

    @property
    def plan(self) -> _Plan: ...
    @property
    def asks(self) -> References: ...
    @property
    def numbers(self) -> Mapping[str, int]: ...
    @property
    def data(self) -> Mapping[str, Json]: ...


def pack(task: Packable, known: Mapping[str, Mapping[str, Json]], **more: Json) -> dict[str, Json]:
    """Pack the section of a task.

    `more`: `when`, if that is still open, `for_each`, and `repeat` with the names of the first iteration as `item`.
    None is left out.
    """
    plan, asks, params = task.plan, task.asks, known["params"]
    # It stays packed, like one that differs by attempt: its run may go on and end in another way.
    looks_back = plan.policy.closes and (asks.later or "made_by" in more.get("for_each", ()))
    return {
        "template": dict(plan.section),
        "task": plan.name,
        "kind": plan.kind.value,
        "ends": dict(task.numbers),
        "known": {
            "params": dict(params) if "*" in asks.params else {name: params[name] for name in sorted(asks.params)},
            "run": {name: known["run"][name] for name in sorted(asks.run)},
        },
        **({"attempt": True} if asks.attempt or plan.policy.retry.change or plan.policy.repeats else {}),
        **({"attempt": True, "so_far": {}} if looks_back else {}),
        **({"attempt": True, **task.data} if task.data else {}),
        **{name: value for name, value in more.items() if value is not None},
    }


def open_section(packed: Mapping[str, Json], item: Json, *, behind: int | None = None) -> dict[str, Json]:
    """Return the section of an item with its templates open; `behind`: the number of the item that it follows."""
    fields = packed["for_each"]
    section = {name: value for name, value in packed.items() if name not in _OF_A_MAP}
    if "item_data" in section:
        section["data"] = section.pop("item_data")
    section["item"] = {fields["as"]: item}
    if "when" in fields:
        section["when"] = fields["when"]
    if behind is not None:  # they stay open: if the other item runs again, its output may be another one
        section |= {"ends": {**packed["ends"], fields["task"]: behind}, "attempt": True}
    return section


def asked_of(section: str) -> dict[str, Json]:
    """Return the fields that a task asks a person for; its section may still be packed."""
    written: dict[str, Json] = json.loads(section)
    fields: dict[str, Json] = written.get("template", written)["fields"]
    return fields


def is_wanted(packed: Mapping[str, Json], ends: Ends, item: Mapping[str, Json] = _NOTHING, *, work: Effort) -> bool:
    """Tell whether the condition of a task, or of one item, holds. Raises TaskFailed(TEMPLATE) if it has no value.

    `item`: the item by its name in expressions.
    """
    when = packed["for_each"].get("when") if item else packed.get("when")
    if when is None or ("repeat" in packed and packed["item"]["iteration"] > 1):  # decided before the first
        return True
    try:
        return truth(when, context_of(packed, ends, item), Budget(work=work))
    except TemplateProblem as problem:
        raise TaskFailed(Cause.TEMPLATE, f"task '{packed['task']}', when: {problem}") from problem


def is_done(packed: Mapping[str, Json], ends: Ends, output: Json, *, work: Effort) -> bool:
    """Tell whether a task with `repeat` is done, by its last output. Raises TaskFailed(TEMPLATE)."""
    until = packed["repeat"]["until"]
    if until is None:
        return False
    try:
        return truth(until, {**context_of(packed, ends), "output": output}, Budget(work=work))
    except TemplateProblem as problem:
        raise TaskFailed(Cause.TEMPLATE, f"task '{packed['task']}', repeat.until: {problem}") from problem


def cases_of(packed: Mapping[str, Json]) -> list[str]:
    """Return the cases that a switch may choose."""
    switch = packed["template"]
    return sorted({*switch["cases"].values(), switch.get("default")} - {None})


def chosen_case(packed: Mapping[str, Json], ends: Ends, *, work: Effort) -> str:
    """Return the case that a switch chooses. Raises TaskFailed(TEMPLATE) if there is none, or it cannot be computed."""
    switch, context, budget = packed["template"], context_of(packed, ends), Budget(work=work)
    cases, default, on = switch["cases"], switch.get("default"), switch.get("on")
    place = "on" if on is not None else "cases"
    try:
        if on is None:
            found = next((name for text, name in cases.items() if truth(text, context, budget)), default)
            value = "no case holds"
        else:
            value = as_text(compile_expression(on).render(context, budget), budget)
            found = cases.get(value, default)
            value = f"there is no case for {show(value)}"
    except TemplateProblem as problem:
        raise TaskFailed(Cause.TEMPLATE, f"task '{packed['task']}', {place}: {problem}") from problem
    if found is None:
        raise TaskFailed(Cause.TEMPLATE, f"task '{packed['task']}': {value}, and it has no default")
    return str(found)


def rendered(
    packed: Mapping[str, Json], ends: Ends, item: Mapping[str, Json] = _NOTHING, *,
    attempt: int = 1, changed: Mapping[str, Json] = _NOTHING, work: Effort,
) -> dict[str, Json]:  # fmt: skip
    """Return the body of a task's orders; with `packed["attempt"]`, of one attempt.

    `changed` are parameters that this attempt has instead of the run's. Raises TaskFailed(TEMPLATE), which names task,
    field and missing value.
    """
    if "errand" in packed.get("passed", ()):
        return {"errand": packed["passed"]["errand"]}
    kind, task = Kind(packed["kind"]), packed["task"]
    place: Path = ("tasks", task, kind.value)
    problems: list[Problem] = []
    context = context_of(packed, ends, item)
    context |= {"params": {**context["params"], **changed}, "attempt": attempt}
    section = render_section(kind, packed["template"], context, place, problems, work=work)
    body = {} if problems else section_body(kind, section, place, problems)
    if "terms" in packed and not problems:
        body = settled(body, read_terms(packed["terms"]), place, problems)
    if problems:
        told = (f"{join(as_written(problem.path)[2:])}: {problem.says}" for problem in problems[:5])
        raise TaskFailed(Cause.TEMPLATE, f"task '{task}', {'; '.join(told)}")
    return body


def context_of(packed: Mapping[str, Json], ends: Ends, item: Mapping[str, Json] = _NOTHING) -> dict[str, Json]:
    """Return the values of all names that the expressions of a packed section may have."""
    known = packed["known"]
    if "so_far" in packed:
        known = {**known, "run": {**known["run"], **packed["so_far"]}}
    if "awaited" in packed:
        known = {**known, "awaited": packed["awaited"]}
    if "tokens" in packed.get("passed", ()):
        known = {**known, "defer_token": packed["passed"]["tokens"][-1]}
    return {**known, "tasks": ends, **packed.get("item", {}), **item}


def render_section(
    kind: Kind, section: Mapping[str, Json], context: Mapping[str, Json], path: Path, problems: list[Problem], *,
    work: Effort, later: bool = False,
) -> dict[str, Json]:  # fmt: skip
    """Fill in the templates of a section. `later`: those with ends of tasks stay as they are."""
    literal, budget = LITERAL_FIELDS[kind], Budget(work=work)
    return {
        name: value if name in literal else render(value, context, budget, (*path, name), problems, later=later)
        for name, value in section.items()
    }


def section_body(kind: Kind, section: Mapping[str, Json], path: Path, problems: list[Problem]) -> dict[str, Json]:
    """Check a rendered section and return it as the body of an order."""
    try:
        return SECTIONS[kind].model_validate(section).body()
    except ValidationError as error:
        problems.extend(problem for problem, _ in findings(error, SECTIONS[kind], path))
        return {}


def memory_bytes(section: Mapping[str, Json]) -> int | None:
    """Return the memory that the section of a job asks for."""
    resources = section.get("resources")
    found = resources.get("memory") if isinstance(resources, dict) else None
    return found if isinstance(found, int) else None


def with_memory(section: dict[str, Json], retry: Retry, failed: Iterable[Failure]) -> dict[str, Json]:
    """Return a section with the memory that it has grown to; `failed` are the tries before."""
    first = memory_bytes(section)
    grown = None if first is None else retry.amount("memory", first, failed)
    if grown in (None, first):
        return section
    return {**section, "resources": {**section["resources"], "memory": int(grown or 0)}}
