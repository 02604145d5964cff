"""REST models for tasks and their attempts, logs, dependencies and explanations."""

from __future__ import annotations

from typing import Literal

from pydantic import Field

from warrener.api.base import ResponseDict, ResponseList, ResponseModel, ResponseTable
from warrener.api.tables import format_counts, render_fields, render_rows
from warrener.formats.durations import format_duration, format_elapsed
from warrener.formats.field_types import Int64, LongString, Seconds, UtcDatetime
from warrener.formats.json_utils import Json
from warrener.messages.usage_and_progress import ProgressFraction, ProgressSnapshot, RequestedResources, ResourceUsage
from warrener.model.ids import DEFAULT_PROJECT
from warrener.model.task_states import TaskRole, TaskState

TaskSortOrder = Literal["number", "state", "duration"]


class MapItemsView(ResponseModel):
    """The items of a task with `for_each`.

    The items become tasks gradually. `counts` gives the number of those created so far, by state.
    """

    size: Int64
    counts: ResponseDict[Int64] = Field(default={})
    cached: Int64 = Field(default=0, description="How many of the succeeded items got a cached result.")
    started_at: UtcDatetime | None = Field(default=None, description="When the first item in the list started.")


ReferenceType = Literal["limit", "queue", "worker", "task", "run", "workflow", "dataset"]


class ReferenceView(ResponseModel):
    """Something that an explanation names as the cause of a wait."""

    type: ReferenceType
    name: LongString = Field(description="Its name, the ID of a run, or the path of a dataset partition.")
    run: LongString | None = Field(default=None, description="For a task, the ID of its run.")
    project: LongString | None = Field(default=None, description="For a workflow or a dataset, its project.")


_SUMMARY_DESCRIPTION = "The cause in a few words, such as `No worker has a GPU`."
_RESUMES_AT_DESCRIPTION = "When the wait ends, if that time is fixed. It continues a summary such as `Will retry`."


class TaskExplanationView(ResponseModel):
    """A task, with one sentence that explains what it is waiting for."""

    task: LongString
    state: TaskState
    summary: LongString = Field(description=_SUMMARY_DESCRIPTION)
    resumes_at: UtcDatetime | None = Field(default=None, description=_RESUMES_AT_DESCRIPTION)
    explanation: LongString
    is_stuck: bool = Field(
        default=False, description="The task is ready, but no running worker could take it, even if it were idle."
    )
    references: ResponseList[ReferenceView] = Field(default=[], description="The causes, most important first.")


class TaskView(ResponseModel):
    """A task of a run."""

    n: Int64
    name: LongString
    kind: LongString
    role: TaskRole = Field(
        default=TaskRole.TASK,
        description="`task` for a task of the workflow, and `item` for an item of a task with `for_each`. "
        "Warrener has added a task with any other role.",
    )
    task_queue: LongString
    state: TaskState
    priority: Int64
    slots: Int64 = 1
    is_workflow_function: bool = Field(
        default=False, description="Whether it executes the function of a Python workflow. It has a single attempt."
    )
    is_dynamic: bool = Field(default=False, description="Whether the function of a Python workflow has added it.")
    is_counted: bool = Field(
        default=True,
        description="False for a workflow function and for its reads of the time and the state. "
        "Counts, graphs and pages of tasks leave these out.",
    )
    project: LongString = DEFAULT_PROJECT
    attempt: Int64 = Field(
        default=0, description="The number of the latest attempt, starting at 1. It is 0 before the first attempt."
    )
    tries: Int64 = Field(
        default=0, description="The number of failed attempts that count against `retries`. Lost attempts do not count."
    )
    worker: LongString | None = None
    job_id: LongString | None = Field(default=None, description="The batch system's ID for the attempt's job.")
    node: LongString | None = Field(default=None, description="The node or nodes of that job.")
    in_pilot: bool | None = Field(default=None, description="True if that job is a pilot, which runs other tasks too.")
    ready_at: UtcDatetime | None = None
    due_at: UtcDatetime | None = None
    dispatched_at: UtcDatetime | None = None
    started_at: UtcDatetime | None = None
    finished_at: UtcDatetime | None = None
    cause: LongString | None = None
    wait_type: LongString | None = Field(
        default=None,
        description="What a deferred task is waiting for: `awaits`, `approval`, `cache`, `files`, `callback`, "
        "`calls` or `driver`. It is null if the task is waiting for its map items.",
    )
    message: LongString | None = None
    cache_hit: bool = Field(default=False, description="Whether the task succeeded with a cached result.")
    cache_miss: LongString | None = Field(
        default=None, description="Why a cacheable task got no cached result, such as `data/B.fastq changed`."
    )
    has_note: bool = Field(default=False, description="Whether the task succeeded with a warning in `message`.")
    excused: bool | None = Field(default=None, description="Whether the task's failure was allowed or handled.")
    exit_code: Int64 | None = None
    partial_output_dir: LongString | None = Field(
        default=None, description="The directory with the files that the failed task wrote."
    )
    partial_output_host: LongString | None = Field(default=None, description="The host that has this directory.")
    items: MapItemsView | None = Field(default=None, description="The task's items, if it has `for_each`.")
    progress: ProgressSnapshot | None = Field(
        default=None, description="The progress that the running attempt has reported, and its estimated end time."
    )
    wait_reason: TaskExplanationView | None = Field(
        default=None, description="Why the task is waiting, briefly. It is set only in a list with `wait_reason`."
    )

    def _get_cells(self) -> dict[str, object]:
        started_at = self.items.started_at if self.items else self.started_at
        return {
            "Task": self.name,
            "State": "cached" if self.cache_hit else self.state.replace("_", " "),
            "Items": self.items
            and f"{self.items.size:,} in total; {format_counts(self.items.counts) or 'none started'}",
            "Attempt": self.attempt or None,
            "Started": started_at,
            "Duration": format_elapsed(started_at, self.finished_at),
            "Worker": self.worker,
            "Job": f"{self.job_id} (pilot)" if self.in_pilot else self.job_id,
            "Message": self.message,
        }

    def _repr_html_(self) -> str:
        return render_fields(self._get_cells())


class TaskResultView(ResponseModel):
    """What a task that has succeeded has left."""

    output: Json = None
    has_log: bool = Field(description="Whether its latest attempt has printed anything.")


class TaskPage(ResponseModel):
    """A page of a run's tasks."""

    tasks: ResponseTable[TaskView]
    next: Int64 | None = Field(
        default=None,
        description="Pass this value as `after` to get the next page, or as `offset` if the request had `sort`. "
        "It is null on the last page.",
    )
    changed: LongString | None = Field(
        default=None,
        description="Set only on the first page without `sort`. "
        "Pass it as `since` later to get the tasks that have changed.",
    )
    results: ResponseDict[TaskResultView] | None = Field(
        default=None,
        description="If the request had `results`, those of the first 100 succeeded tasks of the page, by name. "
        "Tasks with `for_each` have none.",
    )

    def _repr_html_(self) -> str:
        return render_rows(self.tasks, has_more=self.next is not None)


class AttemptView(ResponseModel):
    """An attempt that ended without putting its task in a final state, for example because a retry followed."""

    attempt: Int64 = Field(description="The number of the attempt, or 0 if it never started.")
    transition: LongString
    worker: LongString | None = None
    job_id: LongString | None = Field(default=None, description="The batch system's ID for the attempt's job.")
    node: LongString | None = Field(default=None, description="The node or nodes of that job.")
    in_pilot: bool | None = Field(default=None, description="True if that job is a pilot, which runs other tasks too.")
    dispatched_at: UtcDatetime | None = None
    started_at: UtcDatetime | None = None
    ended_at: UtcDatetime
    cause: LongString | None = None
    message: LongString | None = None
    exit_code: Int64 | None = None
    usage: ResourceUsage | None = Field(default=None, description="The resources that the attempt used and requested.")
    progress: ProgressSnapshot | None = Field(default=None, description="The last progress that the attempt reported.")


class StaleReportView(ResponseModel):
    """A worker's result for an attempt that was recorded but ignored, because it was late or from the wrong worker."""

    attempt: Int64
    worker: LongString
    reason: LongString
    at: UtcDatetime


class SuggestedResourcesView(ResponseModel):
    """The memory and time that would have sufficed for the recent successful jobs of a task, with a margin."""

    memory_bytes: Int64
    time_s: Int64


class TaskDetailView(TaskView):
    """A task with its output, its dependencies and its earlier attempts."""

    run: LongString
    is_map: bool = Field(default=False, description="Whether the task has `for_each`, even if it has no items.")
    needs: ResponseList[LongString] = Field(default=[], description="The names of its first 1,000 dependencies.")
    requested: RequestedResources = Field(
        default=RequestedResources(),
        description="The resources that the task requests, as far as they are known yet.",
    )
    suggested: SuggestedResourcesView | None = Field(
        default=None, description="What to request, judging by earlier runs. For a map, it applies to each item."
    )
    limits: ResponseList[LongString] = Field(default=[], description="The names of the limits that apply to it.")
    timeout_s: Seconds | None = Field(default=None, description="The timeout of its first attempt.")
    max_tries: Int64 = Field(default=1, description="The number of failed attempts after which the task fails.")
    approval_fields: ResponseDict[Json] = Field(
        default={}, description="The values that an approval task asks for, each declared like a parameter."
    )
    cached_from: LongString | None = Field(default=None, description="The run that computed its cached result.")
    output: Json = None
    exception: Json = Field(
        default=None, description="The encoded exception of a workflow function, a call, or a task from `drive`."
    )
    output_length: Int64 | None = Field(
        default=None,
        description="The total length of the items' outputs in characters, if they are too long to return.",
    )
    spec: Json = Field(
        default=None, description="The spec that was sent to the attempt. Set only if the request specifies `attempt`."
    )
    usage: ResourceUsage | None = Field(
        default=None, description="The resources that the latest attempt used and requested, once it has ended."
    )
    attempts: ResponseList[AttemptView] = Field(
        default=[],
        description=(
            "The attempts that ended without finishing the task. The task's own fields describe the latest attempt."
        ),
    )
    stale_reports: ResponseList[StaleReportView] = Field(default=[])

    def _repr_html_(self) -> str:
        details = {"Exit code": self.exit_code, "Needs": ", ".join(self.needs), "Output": self.output}
        return render_fields({"Run": self.run, **self._get_cells(), **details})


class LogChunkView(ResponseModel):
    """A chunk of stdout or stderr."""

    stream: LongString
    text: LongString
    missing: Int64 = Field(
        default=0, description="The number of characters before this chunk that were lost or have not arrived yet."
    )


class LogPage(ResponseModel):
    """A page of an attempt's stdout and stderr, in the order printed. `open` is true if more output may follow."""

    attempt: Int64
    latest_attempt: Int64
    chunks: ResponseList[LogChunkView]
    next_stdout: Int64
    next_stderr: Int64
    has_more: bool = Field(description="Whether the page is full, so that the next one should be read at once.")
    open: bool
    live_limit_reached: bool = Field(
        description="Whether the attempt has printed so much that further output arrives only when it ends."
    )
    cached_from: LongString | None = Field(
        default=None,
        description="If the task got a cached result or kept an earlier failure, the run that printed this log.",
    )


class FullLogChunkView(ResponseModel):
    """A chunk of stdout or stderr from a job's untruncated log."""

    stream: LongString
    text: LongString


class FullLogPageView(ResponseModel):
    """A page of a job's untruncated log, with stdout and stderr in the order printed.

    Continue from `next` until it is null.
    """

    attempt: Int64
    chunks: ResponseList[FullLogChunkView]
    next: Int64 | None


class DependencyView(ResponseModel):
    """A dependency between two tasks of a run: `task` depends on `needs`."""

    task: LongString
    needs: LongString
    condition: LongString = Field(
        default="succeeded",
        description="The condition under which the task runs: `succeeded`, `failed`, `done`, `skipped`, or "
        "`case`. `each` is an item-by-item dependency between maps. "
        "`any_producer` and `not_failed` are inferred from files, and tolerate a skipped task. "
        "`finished` only waits for the task, whatever its result is.",
    )
    cases: ResponseList[LongString] = Field(
        default=[], description="If the condition is `case`, the cases of which the switch must choose one."
    )


class DependencyPage(ResponseModel):
    """The dependencies between the tasks of a run."""

    needs: ResponseList[DependencyView]


class TaskDependenciesView(ResponseModel):
    """The tasks that a task depends on, and those that depend on it. Those that have not succeeded come first."""

    map: LongString | None = Field(
        default=None, description="For a map item, the name of its map, whose dependencies are the ones listed."
    )
    upstream: ResponseList[TaskView]
    upstream_count: Int64
    downstream: ResponseList[TaskView]
    downstream_count: Int64


class WaitReasonView(ResponseModel):
    """The main reason why a run is waiting: that of the run itself, or that of a task which holds it up."""

    run: LongString = Field(description="The run that the explanation is about.")
    task: LongString = Field(default="", description="The task that it is about. It is empty for the run as a whole.")
    summary: LongString = Field(description=_SUMMARY_DESCRIPTION)
    resumes_at: UtcDatetime | None = Field(default=None, description=_RESUMES_AT_DESCRIPTION)
    explanation: LongString
    is_stuck: bool = Field(
        default=False, description="The task is ready, but no running worker could take it, even if it were idle."
    )
    references: ResponseList[ReferenceView] = Field(default=[], description="The causes, most important first.")
    is_run_idle: bool = Field(default=False, description="Nothing executes in the run.")


class PilotView(ResponseModel):
    """A pilot job when a task of the run last reported from it. The figures include the project's other runs."""

    job_id: LongString
    node: LongString
    cpus: Int64
    tasks: Int64 = Field(description="How many attempts it had started.")
    elapsed_s: Seconds
    busy: ProgressFraction = Field(description="The fraction of its core time that tasks held, from 0 to 1.")


class RunExplanationView(ResponseModel):
    """A run and its first unfinished tasks, each with one sentence that explains what it is waiting for."""

    run: LongString
    state: LongString
    explanation: LongString
    wait_reason: WaitReasonView | None = Field(
        default=None, description="The main reason. It is null if the run has finished or is simply executing tasks."
    )
    tasks: ResponseList[TaskExplanationView] = Field(default=[])
    pilots: ResponseList[PilotView] = Field(default=[], description="The pilot jobs that ran its tasks, oldest first.")


class TimedTaskView(ResponseModel):
    """A task in a list across runs."""

    run: LongString
    workflow: LongString
    name: LongString
    state: TaskState
    attempt: Int64
    worker: LongString | None = None
    since: UtcDatetime | None = Field(
        default=None, description="When the task started or, if it has not, since when it has been waiting."
    )
    finished_at: UtcDatetime | None = None
    duration_s: Seconds | None = Field(default=None, description="The time from `since` to `finished_at`, or to now.")

    def _get_cells(self) -> dict[str, object]:
        return {
            "Run": self.run,
            "Workflow": self.workflow,
            "Task": self.name,
            "State": self.state.replace("_", " "),
            "Since": self.since,
            "Duration": None if self.duration_s is None else format_duration(self.duration_s),
            "Worker": self.worker,
        }


class TimedTaskList(ResponseModel):
    """Tasks of all runs, longest first."""

    tasks: ResponseTable[TimedTaskView]
    has_more: bool = Field(default=False, description="Whether further tasks match, beyond the requested limit.")
    is_complete: bool = Field(default=True, description="False if there were too many runs to examine all of them.")

    def _repr_html_(self) -> str:
        return render_rows(self.tasks, has_more=self.has_more)


class DurationStatsView(ResponseModel):
    """The median, the 95th percentile and the maximum of some durations. Percentiles use the nearest rank."""

    p50_s: Seconds
    p95_s: Seconds
    max_s: Seconds


class TaskStatsView(ResponseModel):
    """Statistics of one task across the runs of its workflow. Each item of a map counts as one execution of it."""

    workflow: LongString
    task: LongString
    count: Int64 = Field(description="How often the task succeeded or failed. Retries are not counted.")
    failed: Int64
    cached: Int64
    run_time: DurationStatsView | None = Field(
        default=None, description="The duration of the attempts that succeeded without the cache."
    )
    queue_time: DurationStatsView | None = Field(
        default=None, description="The time from becoming ready to starting, for the last attempt of each task."
    )


class StatsView(ResponseModel):
    """Statistics of tasks, sorted by workflow and then by median run time, slowest first."""

    tasks: ResponseList[TaskStatsView]
    runs: Int64 = Field(description="The number of runs that the statistics are based on.")
    is_complete: bool = Field(default=True, description="False if only the latest runs could be examined.")
