"""Checks that all fields of a workflow share.

Fields that a person writes.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import NamedTuple, TypeVar

from pydantic import BaseModel, ConfigDict, ValidationError

from warrener.core.json_utils import Json
from warrener.core.validation import Path, Problem, findings
from warrener.workflow.spec.kinds import OPEN

NOT_BUILT = {
    "workflow": ("target",),
    "task": ("pool", "wait", "gang", "preemptible"),
    "env": ("image", "modules", "conda", "packages", "requirements_file"),
    "stage": (),
    "job": ("container", "containers", "image", "conda", "modules", "user"),
    "call": (),
    "switch": (),
    "approve": ("by",),
    "need": (),
    "for_each": (),
}  # fmt: skip
"""Planned fields that this version does not have. They are refused, so that no workflow relies on them."""
_ELSEWHERE = {
    "workflow": dict.fromkeys(
        ("on_site_lost", "requires", "prefer", "spread", "together"), "into defaults, or into a task"
    ),
    "task": {
        "target": "into the job: job: {target: hpc, …}",
        **dict.fromkeys(("concurrency", "schedule", "datasets"), "at the top, beside tasks:"),
    },
    "job": {"site": "into the task, beside job:"},
    "env": {"site": "into the task, beside env:"},
}
"""Fields that are often written one level off, and where they belong."""
M = TypeVar("M", bound=BaseModel)


class NameRule(NamedTuple):
    """A pattern for names, and the sentence that explains it."""

    pattern: re.Pattern[str]
    rule: str


def check_fields(model: type[M], fields: Mapping[str, Json], path: Path, problems: list[Problem]) -> M | None:
    """Read fields as a model; None if that fails, with the problems added."""
    try:
        return model.model_validate(fields)
    except ValidationError as error:
        for problem, value in findings(error, model, path):
            templated = isinstance(value, str) and OPEN in value
            hint = "; templates are allowed inside env, stage, job and call only" if templated else ""
            problems.append(Problem(problem.path, problem.says + hint))
        return None


def without_not_built(fields: Mapping[str, Json], where: str, path: Path, problems: list[Problem]) -> dict[str, Json]:
    """Return the fields without those that are not built yet, or belong elsewhere; these become problems."""
    problems.extend(
        Problem((*path, name), f"'{name}' is not built yet; remove it, as this version could only ignore it")
        for name in fields
        if name in NOT_BUILT[where]
    )
    astray = _ELSEWHERE.get(where, {})
    problems.extend(Problem((*path, name), f"'{name}' belongs {to}") for name, to in astray.items() if name in fields)
    return {name: value for name, value in fields.items() if name not in NOT_BUILT[where] and name not in astray}


def check_name(name: str, allowed: NameRule, path: Path, problems: list[Problem]) -> None:
    """Add a problem if a name breaks its rule."""
    if not allowed.pattern.fullmatch(name):
        problems.append(Problem(path, f"{name[:80]!r} is no name: {allowed.rule}"))


class Written(BaseModel):
    """Fields that a person writes: an unknown one is an error."""

    model_config = ConfigDict(frozen=True, extra="forbid")


def listed(value: Json) -> Json:
    """Read one value as a list of it."""
    return value if isinstance(value, (list, tuple)) else [value]
