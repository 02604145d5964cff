"""The base model and the validation helpers that all workflow fields share."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import NamedTuple, TypeVar

from pydantic import BaseModel, ConfigDict, ValidationError

from warrener.core.json_utils import Json
from warrener.core.validation import JsonPath, Problem, convert_validation_error
from warrener.workflow.templates import TEMPLATE_OPEN

UNSUPPORTED_FIELDS = {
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
"""Planned fields that are not implemented yet. They are rejected, so that no workflow comes to rely on them."""
_MISPLACED_FIELD_HINTS = {
    "workflow": dict.fromkeys(("on_site_lost", "requires", "prefer", "spread", "together"), "in defaults or in a task"),
    "task": {
        "target": "in the job: job: {target: hpc, …}",
        **dict.fromkeys(("concurrency", "schedule", "datasets"), "at the top level, next to tasks:"),
    },
    "job": {"site": "in the task, next to job:"},
    "env": {"site": "in the task, next to env:"},
}
"""Fields that are often written at the wrong level, each with a hint about where it belongs."""
M = TypeVar("M", bound=BaseModel)


class NameRule(NamedTuple):
    """A pattern for valid names, and a description of it for error messages."""

    pattern: re.Pattern[str]
    description: str


def validate_model(model: type[M], fields: Mapping[str, Json], path: JsonPath, problems: list[Problem]) -> M | None:
    """Validate `fields` as a model. On failure, add the errors to `problems` and return None."""
    try:
        return model.model_validate(fields)
    except ValidationError as error:
        for problem, value in convert_validation_error(error, model, path):
            templated = isinstance(value, str) and TEMPLATE_OPEN in value
            hint = "; templates are allowed inside env, stage, job and call only" if templated else ""
            problems.append(Problem(problem.path, problem.message + hint))
        return None


def reject_unsupported_fields(
    fields: Mapping[str, Json], level: str, path: JsonPath, problems: list[Problem]
) -> dict[str, Json]:
    """Remove unimplemented and misplaced fields, and add a problem for each. Return the remaining fields."""
    problems.extend(
        Problem((*path, name), f"'{name}' is not supported yet; remove it")
        for name in fields
        if name in UNSUPPORTED_FIELDS[level]
    )
    misplaced = _MISPLACED_FIELD_HINTS.get(level, {})
    problems.extend(
        Problem((*path, name), f"'{name}' belongs {hint}") for name, hint in misplaced.items() if name in fields
    )
    return {
        name: value for name, value in fields.items() if name not in UNSUPPORTED_FIELDS[level] and name not in misplaced
    }


def validate_name(name: str, rule: NameRule, path: JsonPath, problems: list[Problem]) -> None:
    """Add a problem if a name does not match its rule."""
    if not rule.pattern.fullmatch(name):
        problems.append(Problem(path, f"{name[:80]!r} is not a valid name: {rule.description}"))


class SpecModel(BaseModel):
    """The base class for fields that users write. An unknown field is an error."""

    model_config = ConfigDict(frozen=True, extra="forbid")


def ensure_list(value: Json) -> Json:
    """Wrap a single value in a list, and return a list or tuple unchanged."""
    return value if isinstance(value, (list, tuple)) else [value]
