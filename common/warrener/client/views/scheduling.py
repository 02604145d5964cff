"""The scheduling file, fair shares and plans as the gateway shows them."""

from __future__ import annotations

from typing import Annotated

from pydantic import Field

from warrener.client.views import View
from warrener.client.views.fleet import DrainView, FileView
from warrener.values.bounds import MANY, Number, Text

_Figure = Annotated[float, Field(ge=-1e30, le=1e30, allow_inf_nan=False)]


class ShareView(View):
    """The part of a lane that an owner or a project has used of late, and the part that its weight stands for."""

    lane: Text
    key: Text
    slot_s: _Figure
    used: _Figure
    due: _Figure


class SchedulingView(FileView):
    """A version of the scheduling file, with the largest shares, and all pauses and drains."""

    shares: list[ShareView] = Field(default=[], max_length=MANY)
    paused: list[DrainView] = Field(default=[], max_length=MANY)
    broken_reserves: list[Text] = Field(
        default=[], max_length=MANY, description="The lanes in which other classes fill strictly reserved slots."
    )


class PlannedTask(View):
    """A task as it would run. Times are seconds from now if nothing else ran; null if they are unknown."""

    name: Text
    task_class: Text = ""
    priority: Number
    limits: Text = ""
    workers: Text = Field(default="", description="The workers of its lane, counted by what they lack.")
    best: Text = Field(default="", description="The cheapest of those that match.")
    cost_s: dict[Text, _Figure] = Field(default={}, max_length=MANY)
    start_s: _Figure | None = None
    end_s: _Figure | None = None
    attempts: Number = Field(description="The most tries, with those of the workflows that it runs.")


class PlanView(View):
    """A run as it would go; of a large one the first tasks."""

    workflow: Text
    tasks: list[PlannedTask] = Field(max_length=MANY)
    left_out: Number = 0
    bound: Text = Field(description="The least time that it takes, and the reason.")
    warnings: list[Text] = Field(default=[], max_length=MANY)
