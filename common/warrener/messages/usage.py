"""The usage and the progress of an attempt: parts of reports, heartbeats, events and answers."""

from __future__ import annotations

from typing import Annotated

from pydantic import Field, ValidationError

from warrener.core.field_types import MAX_INT32, SanitizeForStorage, Seconds, SequenceNumber, UtcDatetime
from warrener.messages.base import MessageModel
from warrener.scheduling.progress import MAX_MESSAGE_LENGTH

ProgressFraction = Annotated[float, Field(ge=0, le=1, allow_inf_nan=False)]


class RequestedResources(MessageModel):
    """The resources that an attempt asked for."""

    cpus: Annotated[float, Field(ge=0, le=MAX_INT32, allow_inf_nan=False)] | None = None
    memory_bytes: SequenceNumber | None = None
    gpus: Annotated[int, Field(ge=0, le=MAX_INT32)] | None = None
    disk_bytes: SequenceNumber | None = None
    nodes: Annotated[int, Field(ge=0, le=MAX_INT32)] | None = None
    tasks: Annotated[int, Field(ge=0, le=MAX_INT32)] | None = None


class ResourceUsage(MessageModel):
    """The resources that an attempt used with all of its processes, beside those that it asked for."""

    memory_bytes: SequenceNumber | None = None
    """The most memory at a time."""
    cpu_s: Seconds | None = None
    read_bytes: SequenceNumber | None = None
    """From disks."""
    written_bytes: SequenceNumber | None = None
    asked: RequestedResources = RequestedResources()


class ProgressReport(MessageModel):
    """How far an attempt is: a share from 0 to 1, if it knows one, and its words."""

    share: ProgressFraction | None = None
    words: Annotated[str, Field(max_length=MAX_MESSAGE_LENGTH), SanitizeForStorage] = ""
    left_s: Seconds | None = None
    """How long it will still take at its pace so far, counted from the sending."""
    waits: bool = False
    """Whether the words say what it waits for: its target, say, or its files."""
    down: bool = False
    """Whether it waits for a target that is out of reach."""


class ProgressSnapshot(MessageModel):
    """How far an attempt was at a moment, and when it will probably end."""

    share: ProgressFraction | None = None
    words: Annotated[str, Field(max_length=MAX_MESSAGE_LENGTH)] = ""
    at: UtcDatetime
    ends_at: UtcDatetime | None = None
    waits: bool = False


def parse_progress(text: str | None) -> ProgressSnapshot | None:
    """Read a progress as the store keeps it; None for a damaged one, and without one."""
    try:
        return None if text is None else ProgressSnapshot.model_validate_json(text)
    except ValidationError:
        return None


def parse_usage(text: str | None) -> ResourceUsage | None:
    """Read the resources that an attempt has used, as the store keeps them; None for damaged ones, and without any."""
    try:
        return None if text is None else ResourceUsage.model_validate_json(text)
    except ValidationError:
        return None
