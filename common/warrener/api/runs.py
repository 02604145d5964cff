"""Runs, as requests and answers of the gateway have them.

Interventions: the requests of people to change the course of a run, and their outcomes.
"""

from __future__ import annotations

from typing import Annotated

from pydantic import ConfigDict, Field

from warrener.api.base import LIMIT, Asked, View
from warrener.api.tasks import TaskView
from warrener.core.field_types import MANY, Instant, Number, Storable, Text
from warrener.core.ids import DEFAULT_PROJECT
from warrener.core.json_utils import Json
from warrener.core.run_states import FINAL
from warrener.messages.base import MOST_TAGS, KeyText, NameText, NoteText, ProjectText, TagText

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


MANY_RUNS = 10_000
"""The most runs that one request cancels or retries."""


class RunAsked(Asked):
    """One run of a batch."""

    key: KeyText | None = Field(default=None, description="Idempotency key: the same owner and key, the same run.")
    params: dict[str, Json] = Field(default_factory=dict, description="Values of the workflow's parameters.")
    priority: Annotated[int, Field(ge=0, le=9)] | None = Field(
        default=None, description="0 to 9, 9 goes first; overrides the priority of every task."
    )
    task_class: NameText | None = Field(default=None, description="The class of every task, such as urgent.")
    project: ProjectText | None = Field(default=None, description="Its project: a part of its key, and of its folder.")
    strict: bool = Field(default=False, description="Refuse it if no known worker could do one of its tasks.")
    logical_time: Instant | None = Field(default=None, description="The moment that the run is about.")
    not_before: Instant | None = Field(default=None, description="It waits until this moment.")
    expires: Instant | None = Field(default=None, description="It is cancelled if no task has started by then.")
    tags: list[TagText] = Field(
        default_factory=list, max_length=MOST_TAGS, description="Words to find the run again by."
    )
    note: NoteText = Field(default="", description="For people.")
    rescue: dict[str, Json] | None = Field(
        default=None,
        description="What an earlier run has done, as GET /runs/{run}/rescue has it; it is not done again.",
    )


class Submission(RunAsked):
    """A workflow and what to run of it: one run, or a batch with `runs`."""

    model_config = ConfigDict(
        json_schema_extra={
            "examples": [
                {
                    "workflow": "workflow: hello\ntasks:\n  greet:\n    job: {argv: [echo, hello]}\n",
                    "key": "hello-2026-11-21",
                    "owner": "ada",
                },
                {
                    "workflow": {
                        "workflow": "plots",
                        "params": {"day": {"type": "string"}},
                        "tasks": {"plot": {"job": {"argv": ["plot", "{{ params.day }}"]}}},
                    },
                    "runs": [
                        {"key": "day-1", "params": {"day": "1"}},
                        {"key": "day-2", "params": {"day": "2"}},
                    ],
                },
            ]
        }
    )

    workflow: dict[str, Json] | Text = Field(description="The definition: a JSON object, or YAML text.")
    owner: NameText = Field(default="local", description="The owner of the run.")
    runs: list[RunAsked] | None = Field(default=None, min_length=1, max_length=LIMIT, description="The batch form.")


class SubmittedRun(View):
    """An accepted run; `new` is false if the key was known."""

    id: Text
    key: Text
    new: bool = True
    note: Text = Field(default="", description="How the request differs from the run of its key; or a warning.")


class Submitted(View):
    """The runs of a submission, in its order. All of them are committed."""

    runs: list[SubmittedRun] = Field(max_length=MANY)


class RunsNamed(Asked):
    """Runs that are to be cancelled, retried or looked up, all in one transaction."""

    runs: list[Annotated[str, Field(pattern=r"^[0-9a-hjkmnp-tv-z]{16}$")]] = Field(
        min_length=1, max_length=MANY_RUNS, description="Whole ids; beginnings are for one run."
    )


class ResultsAsked(RunsNamed):
    """Runs whose results are wanted, as soon as there are any."""

    wait: float = Field(
        default=0, ge=0, le=60, allow_inf_nan=False, description="Wait up to so many seconds for the first."
    )


class CancelAsked(RunsNamed):
    """Runs to cancel, and why."""

    reason: Annotated[str, Storable] = Field(default="", max_length=500, description="Why; their tasks show it.")


class Intended(View):
    """The answer for one of many runs: the intent is committed, unless there is a problem."""

    run: Text
    problem: Text = Field(default="", description="Why the request had no effect on this run.")
    pending: Text = Field(default="", description="Why a stored retry is not carried out yet; empty if it is.")


class RunResult(View):
    """The result of a run of one task, as a call is; of a larger run, that of its first task."""

    run: Text
    state: Text | None = Field(default=None, description="Where the run ended; null if the store does not have it.")
    output: Json = None
    cause: Text | None = None
    message: Text | None = None
    exit_code: Number | None = None


class RunView(View):
    """A run."""

    id: Text
    workflow: Text
    owner: Text
    project: Text = DEFAULT_PROJECT
    key: Text
    state: Text
    priority: Number | None = None
    logical_time: Instant | None = None
    not_before: Instant | None = Field(default=None, description="While it waits for this moment.")
    site: Text | None = None
    parent: Text | None = Field(default=None, description="Of an inner run: the run that it works for.")
    accepted_at: Instant
    finished_at: Instant | None = None
    task_count: Number = Field(default=0, description="0 until a scheduler has taken the run up. Replaced items count.")
    unfinished: Number = 0
    failed: Number = 0
    cancelled: Number = 0
    paused_at: Instant | None = Field(default=None, description="If the run has ended, it is about to go on.")
    goes_on: bool = Field(
        default=False,
        description="The run has ended, but a retry, rerun or skip waits for its scheduler. Lists do not tell this.",
    )

    @property
    def is_over(self) -> bool:
        """Whether the run has ended, and is not about to go on."""
        return self.state in FINAL and self.paused_at is None and not self.goes_on


class Intervened(RunView):
    """A run after an intervention; with `pending`, the run before it."""

    pending: Text = Field(default="", description="Why the stored intent is not carried out yet; empty if it is.")
    ticket: Text = Field(default="", description="The intervention has this ticket among those of the run.")


class RunDetail(RunView):
    """A run with its parameters and tasks. `seen` names this picture: send it back to wait for another one."""

    params: dict[Text, Json] = Field(default={}, max_length=MANY)
    tags: list[Text] = Field(default=[], max_length=MANY)
    note: Text = ""
    counts: dict[Text, Number] = Field(default={}, max_length=MANY, description="How many tasks are in each state.")
    tasks: list[TaskView] = Field(default=[], max_length=MANY)
    left_out: Number = Field(default=0, description="How many further tasks the run has: fewer were asked for.")
    interventions: list[InterventionView] = Field(
        default=[], max_length=MANY, description="What people did to the run, oldest first."
    )
    seen: Text = ""


class RunPage(View):
    """Runs, newest first. `next` is the `before` of the following page.

    A search looks through some thousand runs for a page, so that one with few runs, or none, may have a `next`.
    """

    runs: list[RunView] = Field(max_length=MANY)
    next: Text | None = None
