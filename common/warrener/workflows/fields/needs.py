"""The needs of a task: other tasks, each with the end that it must come to."""

from __future__ import annotations

from typing import Annotated, Literal, NamedTuple

from pydantic import BeforeValidator, Field

from warrener.rules.joins import CASE, EACH
from warrener.values.json_text import Json
from warrener.values.problems import ENOUGH, Path, Problem, show
from warrener.workflows.fields.checks import check_fields, without_not_built
from warrener.workflows.written import Written


class Needed(NamedTuple):
    """A task that another one needs, and the condition of that edge, as `warrener.rules.joins` reads it."""

    task: str
    condition: str | None = None


def _cases(value: Json) -> Json:
    return (value,) if isinstance(value, str) else value


class NeedFields(Written):
    """The long form of a need. `case` names one case of a switch, or several.

    `each`: the items of the task follow those of the other one, each by itself. `with_added`: also what the task has
    added is needed; `warrener.workflows.mending.revision` sees to that.
    """

    task: str
    on: Literal["succeeded", "failed", "done", "skipped"] | None = None
    each: bool = Field(default=False, strict=True)
    with_added: bool = Field(default=False, strict=True)
    case: Annotated[tuple[str, ...] | None, Field(min_length=1), BeforeValidator(_cases)] = None


def read_needs(raw: Json, path: Path, problems: list[Problem]) -> tuple[Needed, ...]:
    """Read the `needs` of a task: names, or mappings with a condition."""
    if not isinstance(raw, (list, tuple)):
        says = f"expected a list, got {show(raw)}"
        problems.append(Problem(path, f"{says}; write [{raw}]" if isinstance(raw, str) else says))
        return ()
    found: dict[str, Needed] = {}
    for n, item in enumerate(raw):
        need = Needed(item) if isinstance(item, str) else _read(item, (*path, n), problems)
        if need is None or len(problems) > ENOUGH:
            continue
        if found.setdefault(need.task, need) != need:
            says = f"'{need.task}' stands here twice, with two conditions; keep one, or write case: [one, other]"
            problems.append(Problem((*path, n), says))
    return tuple(found.values())


def _read(item: Json, path: Path, problems: list[Problem]) -> Needed | None:
    if not isinstance(item, dict):
        problems.append(Problem(path, f"expected a task's name, or {{task: …, on: …}}, got {show(item)}"))
        return None
    need = check_fields(NeedFields, without_not_built(item, "need", path, problems), path, problems)
    if need is None:
        return None
    if need.each:
        if need.on or need.case:
            problems.append(Problem(path, "each: its items follow those that succeeded; leave out on and case"))
        return Needed(need.task, EACH)
    if need.case is None:
        return Needed(need.task, None if need.on in (None, "succeeded") else need.on)
    if need.on is not None:
        problems.append(Problem(path, "has on and case; a case is only chosen by a switch that succeeded: keep case"))
    return Needed(need.task, f"{CASE}:{','.join(need.case)}")
