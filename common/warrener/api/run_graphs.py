"""REST models that summarize a run of any size: its graph of task groups, its timeline and its resource use."""

from __future__ import annotations

from typing import Literal

from pydantic import Field

from warrener.api.base import ResponseDict, ResponseList, ResponseModel
from warrener.formats.field_types import Int64, LongString, UtcDatetime
from warrener.model.task_states import TaskState


class TaskGroupView(ResponseModel):
    """A group of a run's tasks. A map counts as its items once it has some."""

    name: LongString = Field(description="The group's name. Pass it as `group` to list its tasks or see its timeline.")
    task: LongString | None = Field(default=None, description="The task, if the group is a single task or map.")
    kind: LongString | None = Field(default=None, description="The kind of that task.")
    role: LongString | None = Field(default=None, description="The role of that task.")
    is_map: bool = Field(default=False, description="Whether that task has `for_each`.")
    has_items: bool = Field(default=False, description="Whether the group has map items.")
    state: TaskState = Field(description="The state of that task, or the state that best describes the whole group.")
    size: Int64 = Field(description="The number of tasks.")
    counts: ResponseDict[Int64] = Field(description="The number of tasks in each state.")
    uncreated: Int64 = Field(
        default=0,
        description="How many of the tasks are map items that have not been created, and therefore cannot be listed. "
        "They count as `waiting`, or as `cancelled` once their map has ended.",
    )
    cached: Int64 = Field(default=0, description="The number of tasks that got a cached result.")
    retried: Int64 = Field(default=0, description="The number of tasks that were retried after a failure.")
    first_start: UtcDatetime | None = None
    last_end: UtcDatetime | None = None
    mean_run_s: float | None = Field(default=None, description="The mean run time of the tasks that have finished.")
    mean_queue_s: float | None = Field(default=None, description="The mean time from becoming ready to starting.")


class GroupEdgeView(ResponseModel):
    """A dependency of some tasks of the group `downstream` on some tasks of the group `upstream`."""

    upstream: LongString
    downstream: LongString
    condition: LongString = Field(
        default="succeeded",
        description="The condition that all of these dependencies share, as in the list of a run's dependencies, or "
        "else `succeeded`. It is `finally` for an edge that leads to `finally` tasks.",
    )
    cases: ResponseList[LongString] = Field(default=[], description="The cases, if the condition is `case`.")


class RunGraphView(ResponseModel):
    """The tasks of a run, divided into at most 60 groups. It has no groups until a scheduler starts the run."""

    run: LongString
    counts: ResponseDict[Int64] = Field(description="The number of tasks in each state, in all groups together.")
    cached: Int64 = Field(default=0, description="The number of tasks that got a cached result.")
    groups: ResponseList[TaskGroupView] = Field(description="The groups, each after those that it depends on.")
    edges: ResponseList[GroupEdgeView] = Field(
        description="The dependencies between the groups. If there are many, those implied by others are left out."
    )


class TimeSpanView(ResponseModel):
    """A period, in seconds since the run was accepted."""

    start_s: float
    end_s: float


TimelinePhase = Literal["waiting", "queued", "running"]


class TimelineBarView(TimeSpanView):
    """A period in which a task was queued, running, or waiting for something else, such as its next attempt."""

    phase: TimelinePhase
    state: TaskState | None = Field(
        default=None, description="How the attempt ended, or the task's state if this is its latest attempt."
    )
    attempt: Int64 | None = None


class TimelineBandView(ResponseModel):
    """The activity of many attempts. Each list has one number for each of the timeline's buckets."""

    running: ResponseList[float] = Field(description="The mean number of running attempts.")
    queued: ResponseList[float] = Field(description="The mean number of queued attempts.")
    failed: ResponseList[Int64] = Field(description="The number of attempts that failed or were lost.")


class TimelineRowView(ResponseModel):
    """One row of a timeline: a task or a group. It has either bars or a band, or neither if nothing has happened."""

    name: LongString
    task: LongString | None = Field(default=None, description="The task, if the row is a single task.")
    state: TaskState
    size: Int64 = Field(default=1, description="The number of tasks.")
    is_cached: bool = Field(default=False, description="Whether all of the tasks got a cached result.")
    bars: ResponseList[TimelineBarView] = Field(default=[])
    band: TimelineBandView | None = None
    span: TimeSpanView | None = Field(default=None, description="The time from the first start to the last end.")
    critical: TimeSpanView | None = Field(default=None, description="When the critical path is in this row.")


class PhaseTimesView(ResponseModel):
    """How a period on the critical path divides into phases, in seconds."""

    running_s: float = 0
    queued_s: float = Field(default=0, description="The time in which a task was ready, but had not started.")
    waiting_s: float = Field(
        default=0, description="All other time, such as for admission, retry delays, approvals and pauses."
    )

    @property
    def total_s(self) -> float:
        """The length of the period."""
        return self.running_s + self.queued_s + self.waiting_s


class CriticalGroupView(PhaseTimesView):
    """The part of the critical path that is in one group."""

    group: LongString
    task: LongString | None = Field(default=None, description="The task, if the path has only one in this group.")
    limits: ResponseList[LongString] = Field(
        default=[], description="The limits that the group's first task on the path uses, for which it may have queued."
    )


class CriticalPathView(PhaseTimesView):
    """The chain of tasks that determined the run's duration. Its phases add up to that duration.

    It begins at the task that ended last, and leads from each task to the dependency that ended last before it.
    """

    tasks: Int64 = Field(default=0, description="The number of tasks on the path.")
    groups: ResponseList[CriticalGroupView] = Field(default=[], description="The groups on the path, in order.")
    bars: ResponseList[TimelineBarView] = Field(
        default=[], description="Its phases in the window. For a long path, each bucket has its longest phase."
    )


class RunTimelineView(ResponseModel):
    """When the tasks of a run were queued and running. All times are in seconds since `accepted_at`."""

    run: LongString
    accepted_at: UtcDatetime
    duration_s: float = Field(description="The run's duration. For an unfinished run, it advances in steps.")
    is_finished: bool
    group: LongString = Field(default="", description="The group to which the rows are limited, if any.")
    window: TimeSpanView = Field(description="The period that the rows cover.")
    gaps: ResponseList[TimeSpanView] = Field(description="The long periods in which no task was queued or running.")
    bucket_edges_s: ResponseList[float] = Field(description="The boundaries of the buckets. Each gap is one bucket.")
    rows: ResponseList[TimelineRowView]
    omitted: Int64 = Field(default=0, description="The number of the group's tasks in the window that have no row.")
    critical_path: CriticalPathView = Field(description="The critical path of the whole run.")


class GroupResourcesView(ResponseModel):
    """The resources that the latest attempts of a group's tasks used and requested."""

    group: LongString
    task: LongString | None = Field(default=None, description="The task, if the group is a single task.")
    measured: Int64 = Field(description="The number of tasks that reported their resource use.")
    cpu_s: float | None = Field(default=None, description="Their total CPU time.")
    mean_cpus: float | None = Field(default=None, description="Their CPU time divided by their run time.")
    requested_cpus: float | None = Field(default=None, description="The largest request.")
    peak_memory_bytes: Int64 | None = Field(default=None, description="The highest peak of any task.")
    requested_memory_bytes: Int64 | None = Field(default=None, description="The largest request.")
    read_bytes: Int64 | None = None
    written_bytes: Int64 | None = None


class RunResourcesView(ResponseModel):
    """The resource use of a run, for each group in which some task has reported it."""

    run: LongString
    groups: ResponseList[GroupResourcesView]
