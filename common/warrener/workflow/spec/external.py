"""The word `framework` of a task: a call of `NAME.launch` that defers. Its meaning is the same on every host."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any

from pydantic import BeforeValidator, Field

from warrener.core.json_utils import Json
from warrener.core.validation import Path, Problem
from warrener.messages.base import NameText
from warrener.workflow.spec.base import Written, listed
from warrener.workflow.spec.data import checked

FRAMEWORK, LAUNCH = "framework", "launch"
TOKEN_ARGUMENT = "warrener-token"  # noqa: S105 - its name
_Formats = Annotated[tuple[NameText, ...], Field(max_length=20), BeforeValidator(listed)]


class FrameworkFields(Written):
    """A job of another system. `reads` and `writes` name its formats, in place of those of its adapter."""

    name: NameText
    args: dict[str, Any] = Field(default={})
    reads: _Formats | None = None
    writes: _Formats | None = None


def as_call(
    fields: Mapping[str, Json], timeout_s: float | None, path: Path, problems: list[Problem]
) -> dict[str, Json] | None:
    """Return the fields of a task with `call` and `defer`, which takes over its timeout; None if they are wrong."""
    before, defer, retry = len(problems), fields.get("defer", True), fields.get("retry")
    said = checked(FrameworkFields, fields[FRAMEWORK], (*path, FRAMEWORK), problems)
    if defer is not True and (not isinstance(defer, dict) or "timeout" in defer):
        says = "the job of a framework always defers, up to the timeout of its task; write only {every: …} here"
        problems.append(Problem((*path, "defer"), says))
    others: list[Path] = [(name,) for name in ("repeat", "adds", "abort_on") if fields.get(name)]
    if isinstance(retry, dict) and "grow" in retry:
        others.append(("retry", "grow"))
    problems.extend(Problem((*path, *place), "it does not go with framework; leave it out") for place in others)
    if len(problems) > before:
        return None
    call = {"function": f"{said['name']}.{LAUNCH}", "args": {**said["args"], TOKEN_ARGUMENT: "{{ defer_token }}"}}
    return {**fields, "call": call, "defer": {**({} if defer is True else defer), "timeout": timeout_s}}
