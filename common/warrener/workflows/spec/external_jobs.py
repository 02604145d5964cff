"""The `external` field of a task, which runs a job in an external system.

The field is shorthand for a deferred call of `NAME.launch`. It has the same meaning on every host.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from pydantic import Field

from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import JsonPath, ValidationProblem
from warrener.messages.base import NameText
from warrener.workflows.spec.base import SpecModel
from warrener.workflows.spec.data_fields import validate_to_dict

EXTERNAL_FIELD = "external"
LAUNCH_FUNCTION = "launch"
TOKEN_ARGUMENT = "warrener-token"  # noqa: S105 - an argument name, not a secret


class ExternalJobSpec(SpecModel):
    """A job that an external system runs."""

    name: NameText
    """The name of the external system."""
    args: dict[str, Any] = Field(default={})
    """The arguments for the system's adapter."""


def convert_to_call(
    fields: Mapping[str, Json], path: JsonPath, problems: list[ValidationProblem]
) -> dict[str, Json] | None:
    """Translate a task's `external` section to the `call` section that launches the job, or return None if invalid."""
    problem_count = len(problems)
    defer = fields.get("defer", True)
    retry = fields.get("retries")
    external_spec = validate_to_dict(ExternalJobSpec, fields[EXTERNAL_FIELD], (*path, EXTERNAL_FIELD), problems)
    if defer is not True and (not isinstance(defer, dict) or "timeout" in defer):
        message = "an external task always defers until the task's timeout; only {every: …} is allowed here"
        problems.append(ValidationProblem((*path, "defer"), message))
    if isinstance(retry, dict) and "grow" in retry:
        problems.append(ValidationProblem((*path, "retries", "grow"), "cannot be combined with external; remove it"))
    if len(problems) > problem_count:
        return None
    return {
        "function": f"{external_spec['name']}.{LAUNCH_FUNCTION}",
        "args": {**external_spec["args"], TOKEN_ARGUMENT: "{{ defer_token }}"},
    }
