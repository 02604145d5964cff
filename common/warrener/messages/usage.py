"""The usage and the progress of an attempt: parts of reports, heartbeats, events and answers."""

from __future__ import annotations

from typing import Annotated

from pydantic import Field, ValidationError

from warrener.core.field_types import LARGEST, Instant, Seconds, Serial, Storable
from warrener.messages.base import Part
from warrener.scheduling.progress import MOST_WORDS

Share = Annotated[float, Field(ge=0, le=1, allow_inf_nan=False)]


class Asked(Part):
    """The resources that an attempt asked for."""

    cpus: Annotated[float, Field(ge=0, le=LARGEST, allow_inf_nan=False)] | None = None
    memory_bytes: Serial | None = None
    gpus: Annotated[int, Field(ge=0, le=LARGEST)] | None = None
    disk_bytes: Serial | None = None
    nodes: Annotated[int, Field(ge=0, le=LARGEST)] | None = None
    tasks: Annotated[int, Field(ge=0, le=LARGEST)] | None = None


class Used(Part):
    """The resources that an attempt used with all of its processes, beside those that it asked for."""

    memory_bytes: Serial | None = None
    """The most memory at a time."""
    cpu_s: Seconds | None = None
    read_bytes: Serial | None = None
    """From disks."""
    written_bytes: Serial | None = None
    asked: Asked = Asked()


class Progress(Part):
    """How far an attempt is: a share from 0 to 1, if it knows one, and its words."""

    share: Share | None = None
    words: Annotated[str, Field(max_length=MOST_WORDS), Storable] = ""
    left_s: Seconds | None = None
    """How long it will still take at its pace so far, counted from the sending."""
    waits: bool = False
    """Whether the words say what it waits for: its target, say, or its files."""
    down: bool = False
    """Whether it waits for a target that is out of reach."""


class KnownProgress(Part):
    """How far an attempt was at a moment, and when it will probably end."""

    share: Share | None = None
    words: Annotated[str, Field(max_length=MOST_WORDS)] = ""
    at: Instant
    ends_at: Instant | None = None
    waits: bool = False


def read_progress(text: str | None) -> KnownProgress | None:
    """Read a progress as the store keeps it; None for a damaged one, and without one."""
    try:
        return None if text is None else KnownProgress.model_validate_json(text)
    except ValidationError:
        return None


def read_used(text: str | None) -> Used | None:
    """Read the resources that an attempt has used, as the store keeps them; None for damaged ones, and without any."""
    try:
        return None if text is None else Used.model_validate_json(text)
    except ValidationError:
        return None
