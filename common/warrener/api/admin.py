"""REST models for administration: workers, hosts, settings, suspensions, limits and scheduling."""

from __future__ import annotations

import json
from typing import Annotated, Literal

from pydantic import Field, field_validator

from warrener.api.base import AttributedRequest, ReasonText, RequestModel, ResponseDict, ResponseList, ResponseModel
from warrener.api.status import StatusView
from warrener.formats.field_types import CpuLoad, Int64, LongString, UtcDatetime
from warrener.formats.json_utils import Json
from warrener.messages.heartbeats import GossipAttributes, HostAttributes
from warrener.model.pools import (
    DEFAULT_POOL,
)


class WorkerGossipTagView(ResponseModel):
    """The capabilities that a worker advertises through Serf. Placement uses those in its heartbeats."""

    kind: LongString
    slots: Int64


class SuspensionView(ResponseModel):
    """An operator's order to stop giving work to some workers (a drain) or to stop starting some tasks (a pause)."""

    scope: LongString
    name: LongString
    by: LongString
    reason: LongString = ""
    at: UtcDatetime
    begins_at: UtcDatetime | None = None
    ends_at: UtcDatetime | None = None
    warning: LongString = Field(
        default="", description="Set for a pause if the name may be mistyped, and for a resume if other drains remain."
    )


class WorkerTaskView(ResponseModel):
    """A task that occupies slots of a worker."""

    run: LongString
    workflow: LongString
    task: LongString
    state: LongString
    slots: Int64
    since: UtcDatetime | None = Field(default=None, description="When the task started, or else was dispatched.")


class WorkerRestartView(ResponseModel):
    """What a worker of functions has answered to a restart."""

    worker: LongString
    functions: Int64 = Field(default=0, description="How many functions it now has.")
    error: LongString = Field(default="", description="Why it keeps its earlier code, if it does.")


class WorkerView(ResponseModel):
    """A worker as of the latest heartbeat that a scheduler has recorded."""

    name: LongString
    instance_id: LongString = Field(default="", description="The ID of the worker's process. A restart changes it.")
    pool: LongString = Field(default=DEFAULT_POOL, description="The worker pool, which also qualifies name and host.")
    kind: LongString
    apps: ResponseList[LongString] = Field(default=[])
    site: LongString
    host: LongString
    member: LongString | None = None
    slots: Int64
    free: Int64
    load: CpuLoad = 0.0
    """The load per core of the worker's host."""
    load_source: Literal["heartbeat", "serf"] = "heartbeat"
    state: Literal["up", "draining", "drained", "quarantined", "disconnected", "silent", "gone"] = "up"
    attempts: Int64 = 0
    drivers: Int64 = Field(
        default=0, description="The number of workflow functions that wait for their calls in a process on the worker."
    )
    last_heartbeat_at: UtcDatetime
    gossip: Literal["alive", "leaving", "left", "failed"] | None = None
    """The gossip status of the member on the worker's host, or `None` if there is no member or no information."""
    gossip_since: UtcDatetime | None = None
    """The time at which this status began, as far as the gateway knows."""
    tag: WorkerGossipTagView | None = None
    attributes: HostAttributes | None = None
    """The attributes from the worker's heartbeats."""
    gossip_attributes: GossipAttributes | None = None
    """The further labels and software from the Serf agent on the worker's host."""
    dedicated: ResponseList[LongString] = Field(
        default=[], description="The classes, owners or projects to whose tasks the worker is restricted."
    )
    speed: CpuLoad = Field(
        default=1.0,
        description="The speed of the worker's host for this kind of task, relative to the fleet's average.",
    )
    withheld: Int64 = Field(
        default=0, description="The number of slots that the worker leaves unused because its host is busy."
    )
    limit: Int64 | None = Field(
        default=None, description="The number of slots that the worker reports it may use, or null for all."
    )
    standby_hosts: ResponseList[LongString] = Field(
        default=[], description="The hosts of standby workers with the same name."
    )
    suspension: SuspensionView | None = Field(default=None, description="The first of `suspensions`, if any.")
    suspensions: ResponseList[SuspensionView] = Field(
        default=[], description="The active drains of the worker, its host, its targets and its site."
    )
    note: LongString = Field(
        default="", description="Why the worker receives less work than it could take, or none at all."
    )
    task_queues: ResponseList[LongString] = Field(default=[], description="The task queues that the worker serves.")
    tasks: ResponseList[WorkerTaskView] | None = Field(
        default=None, description="The tasks that occupy its slots, oldest first. It is set only on request."
    )
    other_tasks: Int64 = Field(default=0, description="The number of tasks of other projects, which `tasks` omits.")
    other_slots: Int64 = Field(default=0, description="The slots that those tasks occupy.")


def count_used_slots(worker: WorkerView) -> int:
    """Return how many of a worker's slots are occupied. Its `tasks`, if set, are more recent than its heartbeat."""
    # Only a worker that takes tasks reports its idle slots as free.
    reported = worker.slots - worker.free - worker.withheld if worker.state == "up" and worker.attempts else 0
    assigned = sum(task.slots for task in worker.tasks or ()) + worker.other_slots
    attempts = 0 if worker.state in ("gone", "silent") else worker.attempts  # Their last heartbeat is out of date.
    return min(worker.slots, max(reported, assigned, attempts))


class ConfigValueView(ResponseModel):
    """An installation-wide setting that was configured at run time."""

    name: LongString
    value: LongString
    version: Int64
    at: UtcDatetime


class SettingDefinition(RequestModel):
    """The value that overrides a setting in all services."""

    value: str = Field(max_length=200)

    @field_validator("value", mode="before")
    @classmethod
    def _format_number_or_flag(cls, value: object) -> object:
        return json.dumps(value) if isinstance(value, int | float) else value


class SecretDefinition(RequestModel):
    """The value of a project's secret."""

    value: str = Field(
        min_length=1, max_length=65_536, repr=False, description="A single line loses the line breaks at its end."
    )


class SecretView(ResponseModel):
    """A project's secret without its value, and who has last set it."""

    name: LongString
    by: LongString
    at: UtcDatetime


class ConfigFileVersionView(ResponseModel):
    """A version of a configuration file that administrators apply. Version 0 means that none was ever applied."""

    version: Int64
    file: ResponseDict[Json] = Field(default={}, description="The content of the file.")
    by: LongString = ""
    at: UtcDatetime | None = None


class TargetView(ResponseModel):
    """A summary of a target. It leaves out `config`, `init` and the names of accounts, which may be confidential."""

    name: LongString
    type: LongString | None = None
    defaults: ResponseDict[Json] = Field(default={}, description="The default resources of a job, as in the file.")
    max: ResponseDict[Json] = Field(default={}, description="The maximum resources of a job, as in the file.")
    options: ResponseDict[ResponseList[LongString]] = Field(
        default={}, description="The allowed values of each option."
    )
    programs: ResponseList[LongString] = Field(default=[])
    account_count: Int64 = Field(default=0, description="The number of owners that have their own accounts.")


class TargetsFileView(ConfigFileVersionView):
    """A version of the targets file, with the targets that are paused."""

    paused: ResponseDict[LongString] = Field(default={}, description="For each paused target, who paused it and why.")
    targets: ResponseList[TargetView] = Field(
        default=[], description="The targets that the file defines, or for which it defines a program."
    )


class TargetDetailView(ResponseModel):
    """A target as it was applied, with the programs that are installed on it."""

    name: LongString
    definition: ResponseDict[Json]
    programs: ResponseDict[Json]


class ProgramView(ResponseModel):
    """A program, with its definition for each target."""

    name: LongString
    targets: ResponseDict[Json]


class ApplyRequest(AttributedRequest):
    """A request to create or replace the objects that a file defines."""

    file: dict[str, Json] = Field(description="One section for each kind, such as `limits`, with definitions by name.")
    prune: bool = Field(
        default=False,
        description="Whether to also delete the limits, settings, targets and programs that the file's sections "
        "omit. A file with `server` counts as having every section.",
    )
    dry_run: bool = Field(default=False, description="Whether to only report what would change.")


class ObjectChange(ResponseModel):
    """What a request has done to one object."""

    object: LongString = Field(description="The object, as `KIND/NAME`.")
    outcome: Literal["created", "changed", "unchanged", "deleted"]
    differences: ResponseList[LongString] = Field(default=[], description="One line for each value that differs.")
    warnings: ResponseList[LongString] = Field(default=[])
    is_loss: bool = Field(
        default=False, description="Whether this deletes the object or a part of it, or keeps data for a shorter time."
    )


class ApplyResponse(ResponseModel):
    """The outcome for each object that a request has defined or deleted."""

    changes: ResponseList[ObjectChange]
    omitted: ResponseList[LongString] = Field(
        default=[], description="With `prune`, a sentence for each object that stays, although the file omits it."
    )
    dry_run: bool = False


class PauseRequest(AttributedRequest):
    """A request to pause or resume an object."""

    reason: ReasonText = ""


class GossipMemberView(ResponseModel):
    """A member of the Serf cluster, which is either a host or a service with its own Serf agent."""

    name: LongString
    status: Literal["alive", "leaving", "left", "failed"]
    since: UtcDatetime
    """The time at which this status began, as far as the gateway knows."""
    address: LongString = ""
    workers: ResponseList[LongString] = Field(default=[])
    """The member's workers, currently or when it was last seen."""
    is_query_only: bool = False
    """Whether the member is not a host, but a temporary agent that queries the pool for `warrener admin discover`."""


class SuspensionRequest(PauseRequest):
    """A request to drain workers or to pause tasks."""

    begins_at: UtcDatetime | None = Field(default=None, description="The start time. The default is now.")
    ends_at: UtcDatetime | None = Field(
        default=None, description="The time at which the drain or pause ends automatically."
    )
    only_new: bool = Field(
        default=False, description="Whether to keep an existing pause, and to refuse if that has times."
    )


class EndSuspensionRequest(PauseRequest):
    """A request to end a drain or a pause."""

    at: UtcDatetime | None = Field(
        default=None,
        description="The `at` of the pause that the caller has seen. "
        "The request then fails if another pause has replaced it, and succeeds if it has already ended.",
    )


class LimitView(ResponseModel):
    """A named limit on the amount of work that may run concurrently."""

    name: LongString
    maximum: Int64 | None = Field(
        default=None, description="The maximum number of units in use at once, or null if the limit was removed."
    )
    rate: LongString = Field(default="", description="The rate limit, as task starts per period, such as 100/1m.")
    burst: Int64 | None = None
    used: Int64 = 0
    waiting: Int64 = Field(
        default=0,
        description="The number of ready tasks that need this limit, including those that it has capacity for.",
    )
    oversized: Int64 = Field(default=0, description="The number of waiting tasks that need more than the whole limit.")
    by: LongString = ""
    reason: LongString = ""
    at: UtcDatetime | None = None
    pause: SuspensionView | None = Field(default=None, description="The limit's active or scheduled pause.")
    status: StatusView = StatusView()


class LimitTaskView(ResponseModel):
    """A task that is using units of a concurrency limit, or is waiting for them."""

    run: LongString
    task: LongString
    since: UtcDatetime | None = None


class LimitDetailView(LimitView):
    """A concurrency limit with the first tasks that use it or wait for it. For a pattern, they are its members'."""

    members: ResponseList[LimitView] = Field(
        default=[], description="For a pattern such as `writer:*`, the busiest limits that it defines, up to 100."
    )
    held_by: ResponseList[LimitTaskView] = Field(default=[])
    next: ResponseList[LimitTaskView] = Field(default=[])
    holders: Int64 = Field(default=0, description="The number of tasks that hold it, in all projects.")
    other_holders: Int64 = Field(default=0, description="How many of `holders` belong to other projects.")
    other_waiting: Int64 = Field(default=0, description="How many of `waiting` belong to other projects.")


class LimitDefinition(RequestModel):
    """A limit on concurrency, on the rate of task starts, or on both."""

    maximum: int | None = Field(
        None, ge=0, le=1_000_000, strict=True, description="The maximum number of units in use at once."
    )
    rate: str | None = Field(
        None, max_length=40, description="The rate limit, as task starts per period, such as 100/1m."
    )
    burst: int | None = Field(
        None,
        ge=1,
        le=1_000_000,
        strict=True,
        description="The number of tasks that may start at once after an idle period.",
    )
    reason: ReasonText = ""


class ScalingGroupView(ResponseModel):
    """A scaling group, as reported by its autoscaler."""

    name: LongString
    host: LongString
    task_queues: ResponseList[LongString] = Field(default=[])
    site: LongString = ""
    minimum: Int64
    maximum: Int64
    desired: Int64
    running: Int64
    draining: Int64 = 0
    reason: LongString = ""
    action: LongString = ""
    action_at: UtcDatetime | None = None
    error: LongString = ""
    silent: bool = False
    last_heartbeat_at: UtcDatetime


class GatewayHealthView(ResponseModel):
    """The health of the gateway's dependencies.

    `store` is true if the database is available, so that the gateway can accept submissions. `broker` is true if the
    broker is available, so that schedulers are notified of submissions immediately.
    """

    store: bool
    broker: bool
    broker_error: LongString = Field(default="", description="The broker's current problem, such as a resource alarm.")
    version: LongString = ""


_FiniteFloat = Annotated[float, Field(ge=-1e30, le=1e30, allow_inf_nan=False)]


class FairShareView(ResponseModel):
    """The fair-share usage of one owner or project in a task queue.

    `used` is the share of the queue that it has used recently, and `entitled` is the share that its weight gives it.
    """

    task_queue: LongString
    key: LongString
    slot_s: _FiniteFloat
    used: _FiniteFloat
    entitled: _FiniteFloat


class SchedulingPolicyView(ConfigFileVersionView):
    """A version of the scheduling file, with the largest fair shares and all pauses and drains."""

    shares: ResponseList[FairShareView] = Field(default=[])
    paused: ResponseList[SuspensionView] = Field(default=[])
    broken_reserves: ResponseList[LongString] = Field(
        default=[], description="The task queues in which other classes are using strictly reserved slots."
    )


class WorkerQuery(RequestModel):
    """Says what a list of workers includes."""

    tasks: bool = Field(default=False, description="Whether to list the tasks that occupy each worker's slots.")
