"""Interventions: the requests of people to change the course of a run, and their outcomes."""

from __future__ import annotations

from typing import Annotated

from pydantic import Field

from warrener.client.views import Asked, View
from warrener.values.bounds import MANY, Storable, Text
from warrener.values.instants import Instant
from warrener.values.json_text import Json

Name = Annotated[str, Storable, Field(min_length=1, max_length=300)]


class InterventionAsked(Asked):
    """The name and the reason of a person; both are kept with the run."""

    reason: Annotated[str, Storable] = Field(default="", max_length=500)
    name: Annotated[str, Storable] = Field(
        default="", max_length=100, description="Your name. It is shown as claimed: nothing proves it yet."
    )


class RerunAsked(InterventionAsked):
    """The tasks of a run that run again."""

    tasks: list[Name] = Field(
        default=[], max_length=1_000, description="These, and all that follows them; none: those that failed."
    )
    alone: bool = Field(default=False, description="Only the named tasks, and nothing that follows them.")
    cancel: bool = Field(default=False, description="Cancel the present attempts of these tasks, instead of refusing.")
    fresh_items: bool = Field(default=False, description="Maps among these tasks find their items anew, and run all.")
    workflow: dict[str, Json] | None = Field(
        default=None, description="A mended definition. Tasks that it changes run again, too."
    )


class ChangeAsked(InterventionAsked):
    """New parameters, another priority or new fields, for the tasks of a run that have not begun."""

    params: dict[str, Json] = Field(default={}, description="Other values for some parameters.")
    priority: int | None = Field(default=None, ge=0, le=9)
    task: Name | None = Field(default=None, description="The task whose fields change.")
    fields: dict[str, Json] = Field(default={}, description="Its new fields; null takes one away.")
    workflow: dict[str, Json] | None = Field(default=None, description="The whole definition anew.")


class AddAsked(InterventionAsked):
    """Tasks for a run that goes on."""

    workflow: dict[str, Json] = Field(description="A definition with the new tasks, and the workflows that they run.")


class SkipAsked(InterventionAsked):
    """A task to pass over."""

    task: Name
    succeeded: bool = Field(default=False, description="The run goes on as if the task had succeeded.")
    output: Json = Field(default=None, description="Its output, if it counts as succeeded.")


class AnswerAsked(InterventionAsked):
    """The answer to a task that waits for a person."""

    task: Name
    rejected: bool = False
    answer: dict[Text, Json] = Field(default={}, max_length=100, description="Values for the fields that it asks for.")


class InterventionView(View):
    """An intervention in a run. `who`: the known caller, and the claimed name: `token (claims to be 'ada')`."""

    what: Text
    at: Instant
    who: Text | None = None
    reason: Text | None = None
    detail: dict[Text, Json] = Field(default={}, max_length=MANY)
    problem: Text | None = Field(default=None, description="Why it had no effect.")
    ticket: Text | None = Field(default=None, description="The answer to the request had the same one.")
