"""The contract of adapters, which hand work to other systems, and of the converters between their formats.

Packages offer a subclass of `Adapter` as an entry point of `warrener.frameworks`, and a `Converter` as one of
`warrener.converters`. docs/frameworks.md has an example.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Annotated, ClassVar

from pydantic import AfterValidator, BaseModel, ConfigDict, Field

from warrener.config.settings import Settings
from warrener.core.field_types import MessageText, SanitizeForStorage
from warrener.core.json_utils import Json, dump_json_unicode
from warrener.core.kinds import MAX_OUTPUT_BYTES
from warrener.core.validation import describe_value, find_non_json, format_path
from warrener.messages.sensors import SensorResult
from warrener.scheduling.partitions import validate_partition_path

__all__ = [
    "DataAnnounced",
    "ExternalAdapter",
    "ExternalJobRequest",
    "FormatConverter",
    "JobEnded",
    "LaunchedJob",
    "SensorResult",
]


def _validate_line(text: str) -> str:
    if not text.isprintable():
        raise ValueError(f"expected one line of text, got {describe_value(text)}")
    return text


def validate_output(value: Json) -> Json:
    """Return a value that can be the output of a task; raises ValueError."""
    size_bytes = 0
    with suppress(RecursionError, TypeError, ValueError):  # refused below; the size is the cheaper check
        size_bytes = len(dump_json_unicode(value).encode(errors="replace"))
    if size_bytes > MAX_OUTPUT_BYTES:
        advice = "send the address of larger data"
        raise ValueError(f"it has {size_bytes:,} bytes, and {MAX_OUTPUT_BYTES:,} are kept; {advice}")
    for problem in find_non_json(value):
        raise ValueError(
            f"at {format_path(problem.path)[:200]}, {problem.message}" if problem.path else problem.message
        )
    return value


_JobId = Annotated[str, Field(min_length=1, max_length=200), AfterValidator(_validate_line)]
_StoredJson = Annotated[Json, AfterValidator(validate_output)]


@dataclass(frozen=True, slots=True)
class ExternalJobRequest:
    """One try of a task. `key` is the same whenever its launch is repeated, and is no secret.

    `token` ends the task, and so does a POST to `callback`, which is empty if no gateway has an HTTP address.
    """

    key: str
    project: str
    args: Mapping[str, Json]
    token: str = field(repr=False)
    callback: str = field(repr=False)


class _AdapterModel(BaseModel):
    model_config = ConfigDict(frozen=True, extra="forbid", coerce_numbers_to_str=True)


class LaunchedJob(_AdapterModel):
    """A job by the framework's own id. `note` is stored for `look` and `end`, so it holds no secret."""

    id: _JobId
    note: _StoredJson = None


class JobEnded(_AdapterModel):
    """The notification that a job has succeeded, or has failed with an `error`."""

    id: _JobId
    output: _StoredJson = None
    error: Annotated[MessageText, SanitizeForStorage] | None = None


class DataAnnounced(_AdapterModel):
    """The notification of a new version of the partition `dataset`."""

    dataset: Annotated[str, Field(max_length=2_000), AfterValidator(validate_partition_path)]
    digest: Annotated[str, Field(max_length=200), AfterValidator(_validate_line)] = ""
    uri: Annotated[str, Field(max_length=2_000), AfterValidator(_validate_line)] = ""


class ExternalAdapter(ABC):
    """The way to one framework. Any worker may be asked for any job, so an adapter remembers none.

    Its coroutines share the loop of their worker, and raise TargetDown while the framework cannot be used.
    """

    reads: ClassVar[tuple[str, ...]] = ()
    """The formats that its jobs can read; without one, all fit."""
    writes: ClassVar[tuple[str, ...]] = ()
    """The formats in which its jobs leave their results; without one, all fit."""

    def __init__(self, options: Mapping[str, Json], settings: Settings) -> None:
        """Take the options of the frameworks file; raises ValueError for wrong ones."""
        self.options, self.settings = options, settings

    @abstractmethod
    async def launch(self, request: ExternalJobRequest) -> LaunchedJob | None:
        """Start a job, or return the one that has this key. None: it has no id, and only its callback ends it."""

    @abstractmethod
    async def poll(self, job: LaunchedJob) -> SensorResult:
        """Tell whether a job is `running`, has `succeeded` or `failed`, or is `absent`."""

    @abstractmethod
    async def cancel(self, job: LaunchedJob) -> None:
        """Ask the framework to kill a job, which may be gone. This is repeated until `look` sees it end."""

    @classmethod
    def filter(cls, event: Json, headers: Mapping[str, str]) -> bool:  # noqa: ARG003 - for subclasses
        """Tell whether an event of a source matters. The dispatcher calls it under its lock: quick, and no I/O."""
        return event.get("state") in ("succeeded", "failed") or "announce" in event

    @classmethod
    def parse_notifications(cls, event: Json) -> Iterable[JobEnded | DataAnnounced]:
        """Tell the meaning of an event that has passed `filter`; no I/O either."""
        announced = event.get("announce", [])
        for entry in announced if isinstance(announced, list) else [announced]:
            yield DataAnnounced.model_validate({"dataset": entry} if isinstance(entry, str) else entry)
        if event.get("state") == "succeeded":
            yield JobEnded(id=event.get("id"), output=event.get("output"))
        elif event.get("state") == "failed":
            yield JobEnded(id=event.get("id"), error=str(event.get("error") or "its job has failed"))


@dataclass(frozen=True, slots=True)
class FormatConverter:
    """Turns one format into another.

    `task` gets the expression for the output to convert, such as `tasks['a'].output`. It returns a task as workflows
    write it, without `needs`, whose output stands in for that one.
    """

    reads: str
    writes: str
    task: Callable[[str], Mapping[str, Json]]
