"""The fields that say where a task may run, and where it would rather: `requires`, `prefer`, `spread`, `together`."""

from __future__ import annotations

import re
from typing import Annotated, Literal

from pydantic import AfterValidator, BeforeValidator, ConfigDict, Field, model_validator

from warrener.values.json_text import Json
from warrener.values.problems import show
from warrener.workflows.templates.requirements import requirement
from warrener.workflows.written import Written

MOST = 16
"""The most requirements of a task, and the most preferences."""


def _checked(text: str) -> str:
    requirement(text)
    return text


def _listed(value: Json) -> Json:
    return [value] if isinstance(value, (str, dict)) else value


def _attribute(name: str) -> str:
    if not re.fullmatch(r"[A-Za-z_][A-Za-z0-9_.]{0,63}", name):
        raise ValueError(f"expected an attribute such as host, site or rack, got {show(name)}")
    requirement(f"{name} is defined")
    return name


RequirementText = Annotated[str, AfterValidator(_checked)]
AttributeName = Annotated[str, AfterValidator(_attribute)]
Requires = Annotated[tuple[RequirementText, ...], Field(max_length=MOST), BeforeValidator(_listed)]


class Preference(Written):
    """A wish: a worker for which it is not true counts as `weight` seconds slower. A negative weight is an aversion."""

    model_config = ConfigDict(serialize_by_alias=True)

    condition: RequirementText = Field(alias="if")
    weight: int = Field(default=10, ge=-100, le=100, strict=True)

    @model_validator(mode="before")
    @classmethod
    def _short(cls, value: Json) -> Json:
        return {"if": value} if isinstance(value, str) else value


Prefer = Annotated[tuple[Preference, ...], Field(max_length=MOST), BeforeValidator(_listed)]


class Spread(Written):
    """The tasks of a run that say this keep apart: at most `max` at a time in one place, or `weight` seconds each."""

    over: Literal["run"] = "run"
    by: AttributeName = "host"
    max: int | None = Field(default=None, ge=1, le=1_000_000, strict=True)
    weight: int = Field(default=10, ge=0, le=100, strict=True)


class Togetherness(Written):
    """A task runs where some of its needs ran; without `with`, where the first task of its run ran that says this."""

    model_config = ConfigDict(serialize_by_alias=True)

    tasks: Annotated[tuple[str, ...], Field(max_length=MOST), BeforeValidator(_listed)] = Field((), alias="with")
    by: AttributeName = "host"
    weight: int = Field(default=20, ge=0, le=100, strict=True)
    must: bool = Field(default=False, strict=True)
