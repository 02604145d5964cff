"""The status of a workflow, a trigger, a limit or a queue in words. The web UI and the CLI print it unchanged."""

from __future__ import annotations

from typing import Literal

from pydantic import Field

from warrener.api.base import ResponseList, ResponseModel
from warrener.formats.field_types import LongString

StatusLevel = Literal["ok", "neutral", "warning", "error"]


class StatusView(ResponseModel):
    """Whether an object is doing its work, and everything that holds it back."""

    label: LongString = Field(default="", description="The state in a few words for people, such as `Cannot run`.")
    level: StatusLevel = Field(default="neutral", description="How much attention the state needs.")
    reasons: ResponseList[LongString] = Field(
        default=[], description="A sentence or two for each thing that holds it back, most important first."
    )


def format_other_tasks(count: int) -> str:
    """Count tasks that the caller may not see, without naming them or their projects."""
    return "1 task of another project" if count == 1 else f"{count:,} tasks of other projects"
