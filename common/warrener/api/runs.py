"""REST models for submitting and reading runs, and for run commands such as rerun, skip and approve."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import ConfigDict, Field

from warrener.api.base import (
    MAX_PAGE_SIZE,
    ActorName,
    ReasonText,
    RequestModel,
    ResponseDict,
    ResponseList,
    ResponseModel,
    ResponseTable,
)
from warrener.api.tables import format_counts, render_fields, render_rows
from warrener.api.tasks import TaskView, WaitReasonView
from warrener.formats.durations import format_elapsed
from warrener.formats.field_types import Int64, LongString, SanitizeForStorage, UtcDatetime
from warrener.formats.json_utils import Json
from warrener.messages.base import MAX_PARALLEL, MAX_TAGS, KeyText, NameText, NoteText, ProjectText, TagText
from warrener.model.alerts import summarize_params
from warrener.model.ids import DEFAULT_PROJECT
from warrener.model.run_states import FINAL_RUN_STATES, RerunChoice, get_display_run_state

MAX_OUTPUT_ITEMS = 10
"""The number of items of each map whose output is shown while a run is followed."""
MAX_TASKS_PER_DRIVE = 200
"""The maximum number of tasks in one request of a driver. The scheduler does nothing else while it plans them."""

TaskNameText = Annotated[str, Field(min_length=1, max_length=300), SanitizeForStorage]


class RunCommandRequest(RequestModel):
    """The base of requests that control a run, such as rerun or skip. The run's audit log records name and reason."""

    reason: ReasonText = ""
    name: Annotated[ActorName, SanitizeForStorage] = Field(default="", max_length=100)


_PathText = Annotated[str, Field(max_length=4096)]
_CHOOSE_FIELD: list[RerunChoice] = Field(
    default=[],
    max_length=10,
    description="What to do if continuing the run has two readings. The response with status 409 lists the choices.",
)


class ContinueRequest(RunCommandRequest):
    """The base of requests that continue a finished run, with the answers to its possible questions."""

    choose: list[RerunChoice] = _CHOOSE_FIELD
    variables: dict[Annotated[str, Field(max_length=200)], Annotated[str, Field(max_length=100_000)]] = Field(
        default={},
        max_length=1_000,
        repr=False,
        description="Values for variables of the run's local command that are no longer known. They are never stored.",
    )
    config_texts: dict[_PathText, Annotated[str, Field(max_length=64 * 2**20)]] = Field(
        default={},
        max_length=1_000,
        description="Set by clients: the present texts of the run's configuration files, by their paths.",
    )


class ParamsSource(RequestModel):
    """The files from which a client has read parameters."""

    paths: list[_PathText] = Field(max_length=1_000, description="Their absolute paths.")
    values: dict[str, Json] = Field(description="Their merged values, with the `overrides`.")
    overrides: dict[str, Json] = Field(default={}, description="The values that take precedence over the files.")


class ChoiceView(ResponseModel):
    """One way to repeat a request that has two readings."""

    label: LongString = Field(description="What it does.")
    command: LongString = Field(description="The shell command that makes this choice.")
    choose: ResponseList[LongString] = Field(description="The value for the request's field `choose`.")
    variables: ResponseList[LongString] = Field(description="The names that need a value in its field `variables`.")


class RerunRequest(ContinueRequest):
    """A request to start a linked run, which continues a finished one."""

    tasks: list[TaskNameText] = Field(
        default=[],
        max_length=1_000,
        description="The tasks to rerun, together with their downstream tasks. "
        "The default is all failed and cancelled tasks.",
    )
    skip_downstream: bool = Field(
        default=False, description="Rerun only the named tasks, without their downstream tasks."
    )
    workflow: dict[str, Json] | None = Field(default=None, description="An edited definition.")
    params: dict[str, Json] = Field(default={}, description="New values for some parameters.")
    params_source: ParamsSource | None = Field(default=None, description="Set by clients: the files of `params`.")
    key: KeyText | None = Field(default=None, description="An idempotency key for the linked run.")
    max_parallel: int | None = Field(
        default=None, ge=1, le=MAX_PARALLEL, description="Replaces the `max_parallel` of the earlier run."
    )


class ChangeRunRequest(RunCommandRequest):
    """A request to change the priority of a run or a task, or the parameters of a run that is still queued."""

    params: dict[str, Json] = Field(default={}, description="New values for some parameters of a queued run.")
    priority: int | None = Field(default=None, ge=0, le=9)
    task: TaskNameText | None = Field(default=None, description="The only task whose priority changes.")


class ThrottleRunRequest(RunCommandRequest):
    """A request to change the `max_parallel` with which a run was submitted."""

    max_parallel: int = Field(ge=1, le=MAX_PARALLEL)


class DriveRunRequest(RunCommandRequest):
    """A request of the program that drives a run. Every request renews the lease of the run's driver task."""

    tasks: dict[str, Json] = Field(
        default={},
        max_length=MAX_TASKS_PER_DRIVE,
        description="The tasks to start, by name, as in a workflow. Names that the run already has are ignored.",
    )
    code: dict[str, Json] | None = Field(default=None, description="The `code` of these tasks, instead of the run's.")
    result: Literal["succeeded", "failed"] | None = Field(
        default=None, description="Ends the run with this result, and cancels its unfinished tasks."
    )


class SkipTaskRequest(ContinueRequest):
    """A request to skip a task."""

    task: TaskNameText
    succeeded: bool = Field(default=False, description="Continue the run as if the task had succeeded.")
    output: Json = Field(default=None, description="The task's output, if `succeeded` is true.")


class ApprovalRequest(RunCommandRequest):
    """A request to approve or reject a task that is waiting for a person's decision."""

    task: TaskNameText
    rejected: bool = False
    answer: dict[LongString, Json] = Field(
        default={}, max_length=100, description="The values of the fields that the task requests."
    )
    answer_texts: dict[LongString, Annotated[str, Field(max_length=65_536)]] = Field(
        default={}, max_length=100, description="Further values as a person has typed them, as for `-p`."
    )


class AuditEntryView(ResponseModel):
    """The record of a command on a run.

    `actor` is the authenticated user, a text like `the built-in administrator (claims to be 'ada')`, or null if
    Warrener itself has given the command.
    """

    run: LongString
    action: LongString
    at: UtcDatetime
    actor: LongString | None = None
    reason: LongString | None = None
    detail: ResponseDict[Json] = Field(default={})
    problem: LongString | None = Field(default=None, description="Why the command had no effect.")
    ticket: LongString | None = Field(
        default=None, description="The ID of the command, as returned in the response to its request."
    )


MAX_LISTED_CHAIN = 100
"""The maximum number of runs of a chain that are listed with one of them."""
MAX_BULK_RUNS = 10_000
"""The maximum number of runs that one request can name."""


class RunRequest(RequestModel):
    """The parameters and options of one run in a submission."""

    key: KeyText | None = Field(
        default=None, description="An idempotency key. The same owner and key always return the same run."
    )
    params: dict[str, Json] = Field(default_factory=dict, description="Values of the workflow's parameters.")
    priority: Annotated[int, Field(ge=0, le=9)] | None = Field(
        default=None,
        description="A priority from 0 to 9, where 9 starts first. It overrides the priority of every task.",
    )
    task_class: NameText | None = Field(default=None, description="The class of every task, such as urgent.")
    project: ProjectText | None = Field(
        default=None, description="The run's project. It scopes the key, and is part of the run directory's path."
    )
    max_parallel: Annotated[int, Field(ge=1, le=MAX_PARALLEL)] | None = Field(
        default=None,
        description="The maximum number of tasks that are active at once. "
        "The workflow's own `max_parallel` also applies.",
    )
    target: NameText | None = Field(default=None, description="The name of the target for jobs that do not name one.")
    strict: bool = Field(default=False, description="Reject the run if one of its tasks matches no known worker.")
    force: bool = Field(
        default=False, description="Run every task even if its result is cached, and replace that result."
    )
    check_inputs: bool = Field(
        default=False, description="Trace local jobs, and fail those that use undeclared files. This implies `force`."
    )
    logical_time: UtcDatetime | None = Field(
        default=None, description="The point in time that the run is about, such as the day whose data it processes."
    )
    not_before: UtcDatetime | None = Field(default=None, description="The earliest time at which the run may start.")
    expires: UtcDatetime | None = Field(
        default=None, description="The run is cancelled if no task has started by this time."
    )
    tags: list[TagText] = Field(
        default_factory=list, max_length=MAX_TAGS, description="Tags by which the run can be found."
    )
    note: NoteText = Field(default="", description="A free-text note.")


class SubmitRequest(RunRequest):
    """A submission of a workflow, for either a single run or a batch of runs given in `runs`."""

    model_config = ConfigDict(
        json_schema_extra={
            "examples": [
                {
                    "workflow": "workflow: hello\ntasks:\n  greet:\n    shell: echo hello\n",
                    "key": "hello-2026-11-21",
                },
                {
                    "workflow": {
                        "workflow": "plots",
                        "params": {"day": {"type": "string"}},
                        "tasks": {"plot": {"argv": ["plot", "{{ params.day }}"]}},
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
    owner: NameText | None = Field(
        default=None, description="The owner, if an administrator or a service account submits for somebody else."
    )
    runs: list[RunRequest] | None = Field(
        default=None, min_length=1, max_length=MAX_PAGE_SIZE, description="The runs of a batch submission."
    )
    env_id: str | None = Field(
        default=None,
        pattern=r"^[0-9a-f]{32}$",
        description="Set by local clients: the ID under which they have passed their environment to a local server.",
    )


class SubmittedRun(ResponseModel):
    """An accepted run. `new` is false if a run with the same idempotency key already existed."""

    id: LongString
    key: LongString
    new: bool = True
    note: LongString = Field(
        default="", description="How the request differs from the existing run with the same key, or a warning."
    )


class SubmitResponse(ResponseModel):
    """The runs of a submission, in request order. All of them are committed."""

    runs: ResponseList[SubmittedRun]


class BulkRunsRequest(RequestModel):
    """The IDs of runs to cancel, rerun or look up in one request."""

    runs: list[Annotated[str, Field(pattern=r"^(last|[0-9a-hjkmnp-tv-z]{1,16})$")]] = Field(
        min_length=1,
        max_length=MAX_BULK_RUNS,
        description="Run IDs, unique prefixes, or `last`. An unknown or ambiguous prefix fails the whole request.",
    )


class PollResultsRequest(BulkRunsRequest):
    """A long-poll request for the results of runs. It returns as soon as any of them has finished."""

    wait: float = Field(
        default=0,
        ge=0,
        le=60,
        allow_inf_nan=False,
        description="The maximum number of seconds to wait for the first result.",
    )
    outputs: bool = Field(default=True, description="Whether to return the outputs of the runs that have succeeded.")


class BulkCommandRequest(BulkRunsRequest, RunCommandRequest):
    """A request to cancel or rerun several runs."""

    dry_run: bool = Field(default=False, description="Only report which runs would be affected.")


class BulkRerunRequest(BulkCommandRequest):
    """A request to rerun several runs."""

    key: Annotated[KeyText, Field(max_length=100)] | None = Field(
        default=None, description="An idempotency key. Repeating the request with it continues no run a second time."
    )
    choose: list[RerunChoice] = _CHOOSE_FIELD


class RunResult(ResponseModel):
    """The result of a finished run. If it has not succeeded, the cause is that of its first unsuccessful task."""

    run: LongString
    state: LongString | None = Field(
        default=None, description="The run's final state, or null if the run is not in the database."
    )
    outputs: dict[str, Json] | None = Field(
        default=None,
        description="The outputs of the run's succeeded tasks, by task name. It is null if the run has not succeeded, "
        "or if the outputs were not requested, are corrupt, or are too large for one response.",
    )
    cause: LongString | None = None
    message: LongString | None = None
    exit_code: Int64 | None = None


class RunFailureView(ResponseModel):
    """The first failure that made a run fail."""

    task: LongString = Field(description="The task or map item. It is empty if the run could not be planned.")
    cause: LongString
    error: LongString = Field(description="The error in one line, without control characters.")


class RunProgressView(ResponseModel):
    """How many of a run's tasks have succeeded. A map counts as its items.

    In a large run, every task other than a map counts as one, even if it has been replaced.
    """

    succeeded: Int64 = Field(description="The number that ran successfully or got a cached result.")
    total: Int64 = Field(description="The number known so far. A map counts as one task until it has its items.")
    failed: Int64 = Field(default=0, description="The number that failed or expired, even if that was tolerated.")
    running: Int64 = 0
    handled: Int64 = Field(
        default=0, description="The failed calls of a workflow function that have not failed the run. Not in `failed`."
    )


class RunView(ResponseModel):
    """A summary of a run."""

    id: LongString
    workflow: LongString
    owner: LongString
    submitted_by: LongString | None = Field(
        default=None, description="The user who submitted it for its owner, if any."
    )
    project: LongString = DEFAULT_PROJECT
    key: LongString
    state: LongString
    priority: Int64 | None = None
    max_parallel: Int64 | None = Field(default=None, description="The limit that was set for this run, if any.")
    target: NameText | None = Field(default=None, description="The target of jobs that name none, unless it is local.")
    logical_time: UtcDatetime | None = None
    not_before: UtcDatetime | None = Field(
        default=None, description="The earliest start time, while the run is waiting for it."
    )
    site: LongString | None = None
    continues: LongString | None = Field(default=None, description="For a linked run, the ID of the run it continues.")
    first_run: LongString | None = Field(
        default=None, description="For a linked run, the first run of its chain, whose ID is `run.id` in templates."
    )
    latest_run: LongString | None = Field(
        default=None, description="If a linked run continues this one, the latest run of the chain."
    )
    accepted_at: UtcDatetime
    finished_at: UtcDatetime | None = None
    task_count: Int64 = Field(
        default=0,
        description="The number of tasks. It is 0 until a scheduler starts the run.",
    )
    unfinished: Int64 = 0
    failed: Int64 = 0
    cancelled: Int64 = 0
    paused_at: UtcDatetime | None = Field(default=None, description="When the run was paused.")
    failure: RunFailureView | None = Field(
        default=None, description="Why a failed run failed. It is set in lists of runs and in a run's details."
    )
    superseded_by: LongString | None = Field(
        default=None,
        description="For a failed run in a list: a run that later succeeded with the same logical time and parameters.",
    )
    param_summary: ResponseDict[LongString] = Field(
        default={},
        description="In lists: the first parameters that the run was given, dates first, as short and redacted texts.",
    )
    progress: RunProgressView | None = Field(default=None, description="It is set only on request.")
    wait_reason: WaitReasonView | None = Field(
        default=None,
        description="Why the run is waiting. It is set only on request in lists, "
        "and not if the run is simply executing tasks.",
    )

    @property
    def is_finished(self) -> bool:
        return self.state in FINAL_RUN_STATES

    def _get_cells(self) -> dict[str, object]:
        failure = self.failure
        return {
            "Run": self.id,
            "Workflow": self.workflow,
            "State": get_display_run_state(self.state, is_paused=self.paused_at is not None),
            "Owner": self.owner,
            "Logical time": self.logical_time,
            "Submitted": self.accepted_at,
            "Duration": format_elapsed(self.accepted_at, self.finished_at),
            "Failed task": failure and failure.task,
            "Error": failure and failure.error,
        }

    def _repr_html_(self) -> str:
        return render_fields(self._get_cells())


class BulkCommandResult(ResponseModel):
    """The result of a bulk command for one run. The command applies to the run unless `problem` is set."""

    run: LongString
    problem: LongString = Field(default="", description="Why the request has no effect on this run.")
    choices: ResponseList[ChoiceView] = Field(default=[], description="If a rerun has two readings, the ways to go on.")
    linked_run: LongString | None = Field(
        default=None,
        description="For a rerun, the run that has been started. "
        "For a cancellation, the later run of the chain to which it applies, if there is one.",
    )
    summary: RunView | None = Field(
        default=None, description="In a dry run, the run as lists show it, unless it does not exist."
    )


class CheckInputsRequest(RunCommandRequest):
    """A request to compare the inputs of a run's tasks with the current files."""

    env_id: str | None = Field(
        default=None, pattern=r"^[0-9a-f]{32}$", description="Set by local clients, as in a submission."
    )
    tasks: list[Annotated[int, Field(ge=0, le=2**31 - 1)]] = Field(
        default=[], max_length=1_000_000, description="The numbers of the tasks to check. The default is all."
    )


class ChangedInputs(ResponseModel):
    """The changes to the inputs that a run's tasks have read."""

    summary: LongString = Field(default="", description="Names the first few changes. Empty if there are none.")


class RunCommandResponse(RunView):
    """The state of a run in response to a command. If `pending` is set, the command has not been executed yet."""

    pending: LongString = Field(default="", description="Why the command has not been executed yet. Empty if it has.")
    ticket: LongString = Field(default="", description="The ID of the command in the run's audit log.")
    changes: LongString = Field(default="", description="For a rerun, why finished tasks run again.")


class ChainMemberView(RunView):
    """A run in the list of its chain."""

    started_by: LongString = Field(
        default="",
        description="How a linked run was requested, such as `rerun`, `from a`, `only a`, `skip a` or `edited`.",
    )


class RunDetailView(RunView):
    """A run with its parameters and tasks. `etag` is a version tag that a client sends back to wait for a change."""

    params: ResponseDict[Json] = Field(default={})
    tags: ResponseList[LongString] = Field(default=[])
    note: LongString = ""
    counts: ResponseDict[Int64] = Field(default={}, description="The number of tasks in each state.")
    cached: Int64 = Field(default=0, description="The number of tasks and map items that got a cached result.")
    copied_bytes: Int64 = Field(
        default=0, description="How much is copied into the directories of the jobs that have missed the cache so far."
    )
    tasks: ResponseTable[TaskView] = Field(default=[])
    tasks_with_logs: ResponseList[Int64] = Field(
        default=[],
        description=f"The numbers of the `tasks` with a log. For a map, its first {MAX_OUTPUT_ITEMS} items count.",
    )
    omitted: Int64 = Field(
        default=0, description="The number of tasks that were omitted because of the requested limit."
    )
    audit_log: ResponseList[AuditEntryView] = Field(
        default=[], description="The user commands for the run and the earlier runs of its chain, oldest first."
    )
    chain: ResponseList[ChainMemberView] = Field(
        default=[], description="If the run is linked to others, the latest runs of their chain, oldest first."
    )
    interruption: LongString = Field(
        default="",
        description="If the run was interrupted, for example by Ctrl-C, a text that says so and how to resume it.",
    )
    etag: LongString = ""

    def _repr_html_(self) -> str:
        params = {f"params.{name}": value for name, value in summarize_params(self.params).items()}
        fields = render_fields(
            {**self._get_cells(), "Tasks": format_counts(self.counts), **params, "Note": self.interruption or self.note}
        )
        return fields + (render_rows(self.tasks, omitted=self.omitted) if self.tasks else "")


class DeletedRunView(ResponseModel):
    """What the database still knows about a run that has been deleted."""

    id: LongString
    workflow: LongString
    project: LongString
    state: LongString
    time: UtcDatetime = Field(description="The run's logical time, or else the time at which it was accepted.")
    finished_at: UtcDatetime


DryRunAction = Literal["run", "cached", "skip", "fail", "unknown", "accept"]


class DryRunCall(RequestModel):
    """A call that the function of a Python workflow would make."""

    name: str = Field(max_length=200)
    task: dict[str, Json] = Field(description="Its fields, as in a workflow file.")
    needs: list[LongString] = Field(
        default=[], max_length=100_000, description="The earlier calls whose files it gets."
    )
    after: list[LongString] = Field(
        default=[], max_length=100_000, description="The earlier calls on whose results its cache key depends."
    )


class DryRunRequest(SubmitRequest):
    """A submission whose first run is to be predicted."""

    calls: list[DryRunCall] = Field(
        default=[], max_length=100_000, description="For a Python workflow, the calls to predict, in order."
    )


class DryRunTaskView(ResponseModel):
    """What a run would do with one task or map item."""

    name: LongString = Field(description="The task, such as `plot` or `align[B]`.")
    action: DryRunAction = Field(
        description="Whether the task would run, get a cached result, be skipped or fail. "
        "It is `unknown` if that depends on a value that only running a task can provide, "
        "and `accept` if `--touch` would take its existing outputs."
    )
    reason: LongString = Field(default="", description="Why, such as `data/B.fastq changed`.")
    depends_on: LongString | None = Field(
        default=None,
        description="The upstream task whose new result is the only reason. "
        "If that result turns out to be the same as before, this task is cached after all.",
    )
    may_be_cached: bool = Field(
        default=False,
        description="Whether the action `run` or `fail` applies only if the result of `depends_on` changes. "
        "Commands show such a job as `may run`.",
    )
    output: Json = Field(default=None, description="The result of a Python workflow's call, if it is cached.")
    assumed_tables: ResponseList[LongString] = Field(
        default=[], description="The paths of those `assumed_tables` of the dry run that are written upstream of it."
    )
    stops_run: bool = Field(
        default=False,
        description="Whether it would fail, and fail the run, whatever the tasks before it do. "
        "`warrener run` then starts nothing.",
    )


class AssumedTableView(ResponseModel):
    """A table of a `for_each`, or the names of the files of its pattern, which a dry run assumes to stay the same."""

    path: LongString
    task: LongString = Field(description="The task that writes it.")


class EarlierFilesView(ResponseModel):
    """Some files at the destination of `publish`."""

    paths: ResponseList[LongString] = Field(description="The first few of them.")
    count: Int64


class PublishingForecastView(ResponseModel):
    """What a run would do to the earlier results that it does not certainly produce again."""

    staying: EarlierFilesView = Field(description="Those that stay, such as the results of other items.")
    removed: EarlierFilesView = Field(description="Those that go, because a job's output no longer has them.")
    replaced: EarlierFilesView = Field(description="Those that go unless a job that would run makes them again.")


class DryRunView(ResponseModel):
    """What a run would do, with each task after its dependencies. A map is listed as its items if they are known."""

    workflow: LongString
    tasks: ResponseList[DryRunTaskView]
    copied_bytes: Int64 = Field(
        default=0,
        description="How much would be copied into the directories of the jobs that would run. "
        "Files that the run has yet to write are not included.",
    )
    stopped_at: LongString | None = Field(
        default=None, description="Where and why a Python workflow's function could not go on without running a task."
    )
    publishing: PublishingForecastView | None = Field(
        default=None, description="It is null unless the run publishes to a directory that a job worker can see."
    )
    assumed_tables: ResponseList[AssumedTableView] = Field(
        default=[], description="If one of these changes, other tasks and items may run than are predicted."
    )

    def count(self, action: DryRunAction) -> int:
        """Return the number of tasks and items with this action."""
        return sum(task.action == action for task in self.tasks)


class RunPage(ResponseModel):
    """A page of runs, newest first. Pass `next` as `before` to get the next page.

    A search scans only a few thousand runs per page, so even a short or empty page can have a `next`.
    """

    runs: ResponseTable[RunView]
    next: LongString | None = None
    searched_until: UtcDatetime | None = Field(
        default=None,
        description="If the search stopped before it had filled the page, the time that it had reached. "
        "Older runs may match too.",
    )

    def _repr_html_(self) -> str:
        return render_rows(self.runs, has_more=self.next is not None)
