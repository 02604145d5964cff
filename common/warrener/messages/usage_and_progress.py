"""Models for the resource usage and progress of an attempt, used in reports, heartbeats, events and API responses."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import Field, ValidationError
from pydantic_core import to_json

from warrener.formats.control_characters import MAX_REASON_CHARS
from warrener.formats.field_types import MAX_INT32, SanitizeForStorage, Seconds, SequenceNumber, UtcDatetime
from warrener.messages.base import MessageModel

ProgressFraction = Annotated[float, Field(ge=0, le=1, allow_inf_nan=False)]


class RequestedResources(MessageModel):
    """The resources that an attempt requested."""

    cpus: Annotated[float, Field(ge=0, le=MAX_INT32, allow_inf_nan=False)] | None = None
    memory_bytes: SequenceNumber | None = None
    gpus: Annotated[int, Field(ge=0, le=MAX_INT32)] | None = None
    disk_bytes: SequenceNumber | None = None
    nodes: Annotated[int, Field(ge=0, le=MAX_INT32)] | None = None
    tasks: Annotated[int, Field(ge=0, le=MAX_INT32)] | None = None


class ResourceUsage(MessageModel):
    """The resources that all processes of an attempt used, together with the resources that it requested."""

    memory_bytes: SequenceNumber | None = None
    """The peak memory usage."""
    cpu_s: Seconds | None = None
    run_s: Seconds | None = None
    """How long the job ran, without the time that it was queued or suspended, or that its files were copied."""
    read_bytes: SequenceNumber | None = None
    """The number of bytes read from disk."""
    written_bytes: SequenceNumber | None = None
    requested: RequestedResources = RequestedResources()


MAX_JOB_FIELD_CHARS = 1_000


class PilotReport(MessageModel):
    """What a pilot job has done so far, for all runs of its project."""

    cpus: Annotated[int, Field(ge=1, le=MAX_INT32)]
    jobs: Annotated[int, Field(ge=0, le=MAX_INT32)]
    """How many jobs it has started."""
    elapsed_s: Seconds
    busy_cpu_s: Annotated[float, Field(ge=0, le=1e15, allow_inf_nan=False)]
    """The time for which jobs have held its cores, summed over the cores."""


class TargetJobReport(MessageModel):
    """An attempt's job at a remote or batch target. If the attempt has ended, `queued` means that the job never ran."""

    phase: Literal["queued", "running", "suspended"]
    job_id: Annotated[str, Field(max_length=MAX_JOB_FIELD_CHARS), SanitizeForStorage] = ""
    """The batch system's ID for the job, once it has one."""
    node: Annotated[str, Field(max_length=MAX_JOB_FIELD_CHARS), SanitizeForStorage] = ""
    pilot: PilotReport | None = None
    """The pilot that runs the job, if one does. `job_id` is then the pilot's."""


def estimate_status_bytes(progress: ProgressReport | None, job: TargetJobReport | None) -> int:
    """Return an upper bound on the JSON size of an attempt's progress and job."""
    progress_bytes = 0 if progress is None else 160 + len(to_json(progress.message))
    return progress_bytes + (0 if job is None else (200 if job.pilot else 80) + len(to_json(job.job_id + job.node)))


class ProgressReport(MessageModel):
    """The progress of an attempt: the completed fraction from 0 to 1, if it is known, and a status message."""

    fraction: ProgressFraction | None = None
    message: Annotated[str, Field(max_length=MAX_REASON_CHARS), SanitizeForStorage] = ""
    remaining_s: Seconds | None = None
    """The estimated remaining time at the rate so far, counted from when the report was sent."""
    is_waiting: bool = False
    """Whether the status message describes something that the attempt is waiting for, such as its target or files."""
    is_target_down: bool = False
    """Whether the attempt is waiting for an unreachable target."""


class ProgressSnapshot(MessageModel):
    """The progress of an attempt at one point in time, and its estimated end time."""

    fraction: ProgressFraction | None = None
    message: Annotated[str, Field(max_length=MAX_REASON_CHARS)] = ""
    at: UtcDatetime
    ends_at: UtcDatetime | None = None
    is_waiting: bool = False


def parse_progress(text: str | None) -> ProgressSnapshot | None:
    """Parse progress as stored in the database. Return `None` if the value is missing or corrupt."""
    try:
        return None if text is None else ProgressSnapshot.model_validate_json(text)
    except ValidationError:
        return None


def parse_usage(text: str | None) -> ResourceUsage | None:
    """Parse resource usage as stored in the database. Return `None` if the value is missing or corrupt."""
    try:
        return None if text is None else ResourceUsage.model_validate_json(text)
    except ValidationError:
        return None
