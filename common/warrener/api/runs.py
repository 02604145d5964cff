"""REST models for submitting and reading runs, and for run commands such as rerun, skip and approve."""

from __future__ import annotations

from typing import Annotated

from pydantic import ConfigDict, Field

from warrener.api.base import MAX_PAGE_SIZE, RequestModel, ResponseModel
from warrener.api.tasks import TaskView
from warrener.core.field_types import MAX_RESPONSE_ITEMS, Int64, LongString, SanitizeForStorage, UtcDatetime
from warrener.core.ids import DEFAULT_PROJECT
from warrener.core.json_utils import Json
from warrener.core.run_states import FINAL_RUN_STATES
from warrener.messages.base import MAX_TAGS, KeyText, NameText, NoteText, ProjectText, TagText

TaskNameText = Annotated[str, Field(min_length=1, max_length=300), SanitizeForStorage]


class RunCommandRequest(RequestModel):
    """The base of run commands. The user's name and reason are recorded in the run's audit log."""

    reason: Annotated[str, SanitizeForStorage] = Field(default="", max_length=500)
    name: Annotated[str, SanitizeForStorage] = Field(
        default="", max_length=100, description="Your name. It is shown as claimed: nothing proves it yet."
    )


class RerunRequest(RunCommandRequest):
    """A request to run some tasks of a run again."""

    tasks: list[TaskNameText] = Field(
        default=[], max_length=1_000, description="These, and all that follows them; none: those that failed."
    )
    alone: bool = Field(default=False, description="Only the named tasks, and nothing that follows them.")
    cancel: bool = Field(default=False, description="Cancel the present attempts of these tasks, instead of refusing.")
    fresh_items: bool = Field(default=False, description="Maps among these tasks find their items anew, and run all.")
    workflow: dict[str, Json] | None = Field(
        default=None, description="A mended definition. Tasks that it changes run again, too."
    )


class ChangeRunRequest(RunCommandRequest):
    """A request to change a run's parameters, priority or task fields. Only unstarted tasks are affected."""

    params: dict[str, Json] = Field(default={}, description="Other values for some parameters.")
    priority: int | None = Field(default=None, ge=0, le=9)
    task: TaskNameText | None = Field(default=None, description="The task whose fields change.")
    fields: dict[str, Json] = Field(default={}, description="Its new fields; null takes one away.")
    workflow: dict[str, Json] | None = Field(default=None, description="The whole definition anew.")


class AddTasksRequest(RunCommandRequest):
    """A request to add tasks to an unfinished run."""

    workflow: dict[str, Json] = Field(description="A definition with the new tasks, and the workflows that they run.")


class SkipTaskRequest(RunCommandRequest):
    """A request to skip a task."""

    task: TaskNameText
    succeeded: bool = Field(default=False, description="The run goes on as if the task had succeeded.")
    output: Json = Field(default=None, description="Its output, if it counts as succeeded.")


class ApprovalRequest(RunCommandRequest):
    """A request to approve or reject a task that is waiting for a person's decision."""

    task: TaskNameText
    rejected: bool = False
    answer: dict[LongString, Json] = Field(
        default={}, max_length=100, description="Values for the fields that it asks for."
    )


class AuditEntryView(ResponseModel):
    """The record of a command on a run.

    `who` holds the authenticated caller and the name that the caller gave, such as `token (claims to be 'ada')`.
    """

    what: LongString
    at: UtcDatetime
    who: LongString | None = None
    reason: LongString | None = None
    detail: dict[LongString, Json] = Field(default={}, max_length=MAX_RESPONSE_ITEMS)
    problem: LongString | None = Field(default=None, description="Why it had no effect.")
    ticket: LongString | None = Field(default=None, description="The answer to the request had the same one.")


MAX_BULK_RUNS = 10_000
"""The maximum number of runs that one request can cancel or retry."""


class RunRequest(RequestModel):
    """The parameters and options of one run in a submission."""

    key: KeyText | None = Field(default=None, description="Idempotency key: the same owner and key, the same run.")
    params: dict[str, Json] = Field(default_factory=dict, description="Values of the workflow's parameters.")
    priority: Annotated[int, Field(ge=0, le=9)] | None = Field(
        default=None, description="0 to 9, 9 goes first; overrides the priority of every task."
    )
    task_class: NameText | None = Field(default=None, description="The class of every task, such as urgent.")
    project: ProjectText | None = Field(default=None, description="Its project: a part of its key, and of its folder.")
    strict: bool = Field(default=False, description="Refuse it if no known worker could do one of its tasks.")
    logical_time: UtcDatetime | None = Field(default=None, description="The moment that the run is about.")
    not_before: UtcDatetime | None = Field(default=None, description="It waits until this moment.")
    expires: UtcDatetime | None = Field(default=None, description="It is cancelled if no task has started by then.")
    tags: list[TagText] = Field(
        default_factory=list, max_length=MAX_TAGS, description="Words to find the run again by."
    )
    note: NoteText = Field(default="", description="For people.")
    rescue: dict[str, Json] | None = Field(
        default=None,
        description="What an earlier run has done, as GET /runs/{run}/rescue has it; it is not done again.",
    )


class SubmitRequest(RunRequest):
    """A submission of a workflow, for either a single run or a batch of runs given in `runs`."""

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

    workflow: dict[str, Json] | LongString = Field(description="The definition: a JSON object, or YAML text.")
    owner: NameText = Field(default="local", description="The owner of the run.")
    runs: list[RunRequest] | None = Field(
        default=None, min_length=1, max_length=MAX_PAGE_SIZE, description="The batch form."
    )


class SubmittedRun(ResponseModel):
    """An accepted run. `new` is false if a run with the same idempotency key already existed."""

    id: LongString
    key: LongString
    new: bool = True
    note: LongString = Field(default="", description="How the request differs from the run of its key; or a warning.")


class SubmitResponse(ResponseModel):
    """The runs of a submission, in request order. All of them are committed."""

    runs: list[SubmittedRun] = Field(max_length=MAX_RESPONSE_ITEMS)


class BulkRunsRequest(RequestModel):
    """The IDs of runs to cancel, retry or look up in one transaction."""

    runs: list[Annotated[str, Field(pattern=r"^[0-9a-hjkmnp-tv-z]{16}$")]] = Field(
        min_length=1, max_length=MAX_BULK_RUNS, description="Whole ids; beginnings are for one run."
    )


class PollResultsRequest(BulkRunsRequest):
    """A long-poll request for the results of runs. It returns as soon as any of them has finished."""

    wait: float = Field(
        default=0, ge=0, le=60, allow_inf_nan=False, description="Wait up to so many seconds for the first."
    )


class BulkCancelRequest(BulkRunsRequest):
    """A request to cancel several runs, with a reason."""

    reason: Annotated[str, SanitizeForStorage] = Field(
        default="", max_length=500, description="Why; their tasks show it."
    )


class BulkCommandResult(ResponseModel):
    """The result of a bulk command for one run. The command was committed unless `problem` is set."""

    run: LongString
    problem: LongString = Field(default="", description="Why the request had no effect on this run.")
    pending: LongString = Field(default="", description="Why a stored retry is not carried out yet; empty if it is.")


class RunResult(ResponseModel):
    """The result of a single-task run, such as a function call. For a larger run, it is that of the first task."""

    run: LongString
    state: LongString | None = Field(
        default=None, description="Where the run ended; null if the store does not have it."
    )
    output: Json = None
    cause: LongString | None = None
    message: LongString | None = None
    exit_code: Int64 | None = None


class RunView(ResponseModel):
    """A summary of a run."""

    id: LongString
    workflow: LongString
    owner: LongString
    project: LongString = DEFAULT_PROJECT
    key: LongString
    state: LongString
    priority: Int64 | None = None
    logical_time: UtcDatetime | None = None
    not_before: UtcDatetime | None = Field(default=None, description="While it waits for this moment.")
    site: LongString | None = None
    parent: LongString | None = Field(default=None, description="Of an inner run: the run that it works for.")
    accepted_at: UtcDatetime
    finished_at: UtcDatetime | None = None
    task_count: Int64 = Field(default=0, description="0 until a scheduler has taken the run up. Replaced items count.")
    unfinished: Int64 = 0
    failed: Int64 = 0
    cancelled: Int64 = 0
    paused_at: UtcDatetime | None = Field(default=None, description="If the run has ended, it is about to go on.")
    goes_on: bool = Field(
        default=False,
        description="The run has ended, but a retry, rerun or skip waits for its scheduler. Lists do not tell this.",
    )

    @property
    def is_finished(self) -> bool:
        """Whether the run has ended and is not about to be reopened."""
        return self.state in FINAL_RUN_STATES and self.paused_at is None and not self.goes_on


class RunCommandResponse(RunView):
    """A run after a command was executed or, if `pending` is set, before it is executed."""

    pending: LongString = Field(default="", description="Why the stored intent is not carried out yet; empty if it is.")
    ticket: LongString = Field(default="", description="The intervention has this ticket among those of the run.")


class RunDetailView(RunView):
    """A run with its parameters and tasks. `seen` is a version tag that a client sends back to wait for a change."""

    params: dict[LongString, Json] = Field(default={}, max_length=MAX_RESPONSE_ITEMS)
    tags: list[LongString] = Field(default=[], max_length=MAX_RESPONSE_ITEMS)
    note: LongString = ""
    counts: dict[LongString, Int64] = Field(
        default={}, max_length=MAX_RESPONSE_ITEMS, description="How many tasks are in each state."
    )
    tasks: list[TaskView] = Field(default=[], max_length=MAX_RESPONSE_ITEMS)
    left_out: Int64 = Field(default=0, description="How many further tasks the run has: fewer were asked for.")
    interventions: list[AuditEntryView] = Field(
        default=[], max_length=MAX_RESPONSE_ITEMS, description="What people did to the run, oldest first."
    )
    seen: LongString = ""


class RunPage(ResponseModel):
    """A page of runs, newest first. Pass `next` as `before` to get the next page.

    A search scans only a few thousand runs per page, so even a short or empty page can have a `next`.
    """

    runs: list[RunView] = Field(max_length=MAX_RESPONSE_ITEMS)
    next: LongString | None = None
