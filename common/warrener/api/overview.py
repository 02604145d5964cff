"""REST models that summarize the whole installation: its runs, failures, task queues and services."""

from __future__ import annotations

from typing import Literal

from pydantic import Field

from warrener.api.base import ResponseDict, ResponseList, ResponseModel
from warrener.api.runs import RunFailureView, RunView
from warrener.api.status import StatusView
from warrener.api.tasks import WaitReasonView
from warrener.formats.field_types import Int64, LongString, UtcDatetime


class FailureGroupView(ResponseModel):
    """The failed runs of one workflow in which the same task failed with the same error, apart from numbers in it."""

    workflow: LongString
    count: Int64
    superseded: Int64 = Field(
        description="How many of them have since been repeated successfully with the same logical time and parameters."
    )
    runs: ResponseList[LongString] = Field(description="The IDs of the runs, latest first.")
    latest: ResponseList[RunView] = Field(description="The first few of `runs`.")
    last_at: UtcDatetime
    failure: RunFailureView | None = Field(description="The failure of the latest run, if it is known.")


class HourlyRunsView(ResponseModel):
    """The numbers of runs that ended within one hour."""

    hour: UtcDatetime = Field(description="The start of the hour.")
    succeeded: Int64
    failed: Int64
    cancelled: Int64


class ServiceHealthView(ResponseModel):
    """The health of one part of the installation, as the gateway sees it."""

    name: Literal["database", "broker", "schedulers", "workers", "alerting"]
    is_healthy: bool
    detail: LongString = Field(default="", description="The problem and what to do about it, or a short status.")


class OverviewView(ResponseModel):
    """What is running, what has failed recently, and what needs attention."""

    unfinished: ResponseDict[Int64] = Field(description="The number of unfinished runs in each state.")
    failures: ResponseList[FailureGroupView] = Field(description="The recently failed runs, latest first.")
    has_more_failures: bool = Field(description="Whether there were too many failed runs to examine all of them.")
    hourly: ResponseList[HourlyRunsView] = Field(
        description="The last 24 hours, oldest first. Earlier hours are left out if there are too many runs to count."
    )
    open_alerts: ResponseDict[Int64] = Field(description="The number of open alerts of each severity.")
    dead_letters: Int64
    services: ResponseList[ServiceHealthView]
    is_idle: bool = Field(
        default=False,
        description="Whether this is a local server that has stopped its scheduler and workers until a run needs them.",
    )


class WaitCauseView(ResponseModel):
    """The ready tasks of a queue that wait for the same thing."""

    count: Int64
    reason: WaitReasonView = Field(description="The explanation of one of the first of these tasks.")


class QueueView(ResponseModel):
    """A task queue, with its backlog and its workers. A worker that serves several queues counts for each of them."""

    name: LongString
    target: LongString | None = Field(default=None, description="The target whose jobs it holds, if any.")
    ready: Int64 = Field(description="The number of tasks that are waiting for a slot or for a limit.")
    other_ready: Int64 = Field(default=0, description="How many of `ready` belong to other projects.")
    oldest_ready_at: UtcDatetime | None = Field(default=None, description="It ignores the tasks of other projects.")
    in_flight: Int64 = Field(description="The number of tasks that have been sent to workers.")
    other_in_flight: Int64 = Field(default=0, description="How many of `in_flight` belong to other projects.")
    workers: ResponseList[LongString] = Field(description="The workers that are up.")
    slots: Int64 = Field(description="The slots of those workers.")
    used: Int64 = Field(description="How many of them tasks occupy. Slots that are withheld are neither used nor free.")
    free: Int64
    causes: ResponseList[WaitCauseView] = Field(
        default=[], description="The main causes of waiting, the most common first. Only the first queues have them."
    )
    wait_reason: WaitReasonView | None = Field(default=None, description="The reason of the first of `causes`.")
    status: StatusView = StatusView()


class FailedAttemptView(ResponseModel):
    """An attempt that failed or was lost on a worker. Its task may have succeeded since."""

    run: LongString
    workflow: LongString
    task: LongString
    worker: LongString
    at: UtcDatetime
    cause: LongString
    error: LongString = Field(description="The error in one line, without control characters.")


class HostFailuresView(ResponseModel):
    """The recent failed attempts on one host, or on one worker whose host is no longer known."""

    host: LongString | None
    workers: ResponseList[LongString] = Field(description="The workers on which the attempts failed.")
    count: Int64
    succeeded: Int64 | None = Field(
        default=None, description="The number of attempts that succeeded in the latest runs. It is set only on request."
    )
    failure_rate: float | None = Field(
        default=None,
        ge=0,
        le=1,
        allow_inf_nan=False,
        description="The fraction of the attempts in those runs that failed. It is set only on request.",
    )
    task_count: Int64 = Field(
        description="The number of different tasks among them. One task that fails repeatedly says little about a host."
    )
    causes: ResponseDict[Int64] = Field(description="The number of attempts with each cause.")
    quarantined_until: UtcDatetime | None = None
    latest: ResponseList[FailedAttemptView]


class HostFailureList(ResponseModel):
    """Recent failed attempts by host, starting with the host on which the most tasks failed."""

    hosts: ResponseList[HostFailuresView]
    is_complete: bool = Field(description="False if only the latest failed attempts could be examined.")
