"""The placement fields of a task, which say where it may run and where it should preferably run.

The models for `requires`, `prefer`, `spread` and `together` extend those of `warrener.scheduling.task_policy` with
short forms and with the validation of expressions.
"""

from __future__ import annotations

import re
from typing import Annotated

from pydantic import AfterValidator, Field

from warrener.formats.validation_messages import describe_value
from warrener.formats.yaml_shorthands import OneOrMany, ShortForm, ShortFormModel
from warrener.scheduling.task_policy import (
    PlacementAffinity,
    PlacementPreference,
    PlacementSpread,
)
from warrener.workflows.templates.requirement_expressions import parse_requirement

MAX_PLACEMENT_RULES = 16
"""The maximum number of requirements of a task, and also the maximum number of its preferences."""


def _validate_requirement(text: str) -> str:
    parse_requirement(text)
    return text


def _validate_attribute_name(name: str) -> str:
    if not re.fullmatch(r"[A-Za-z_][A-Za-z0-9_.]{0,63}", name):
        raise ValueError(f"expected an attribute such as host, site or rack, got {describe_value(name)}")
    parse_requirement(f"{name} is defined")
    return name


RequirementText = Annotated[str, AfterValidator(_validate_requirement)]
AttributeName = Annotated[str, AfterValidator(_validate_attribute_name)]
RequirementList = Annotated[tuple[RequirementText, ...], Field(max_length=MAX_PLACEMENT_RULES), OneOrMany()]


class WorkerPreferenceSpec(PlacementPreference, ShortFormModel):
    """A condition that the task's worker should preferably meet, with a weight."""

    short_form = ShortForm("if", (str,), "a condition, or a mapping such as {if: ssd, weight: 30}")

    condition: RequirementText = Field(alias="if")


PreferenceList = Annotated[tuple[WorkerPreferenceSpec, ...], Field(max_length=MAX_PLACEMENT_RULES), OneOrMany()]


class SpreadSpec(PlacementSpread):
    """Spreads the tasks of a run that have this field across locations, such as hosts."""

    by: AttributeName = "host"


class AffinitySpec(PlacementAffinity):
    """Runs a task on the same host, or in the same other location, as related tasks.

    These are the upstream tasks in `with`, or else the run's first task that has this field.
    """

    tasks: Annotated[tuple[str, ...], Field(max_length=MAX_PLACEMENT_RULES), OneOrMany()] = Field((), alias="with")
    by: AttributeName = "host"
