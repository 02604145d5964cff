"""The plug-in interface for external jobs: adapters for other systems.

A package registers a subclass of `ExternalJobAdapter` in the entry point group `warrener.external_adapters`. See
docs/reference/external-jobs.md for an example.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Annotated

from pydantic import AfterValidator, BaseModel, ConfigDict, Field

from warrener.config.settings import Settings
from warrener.formats.field_types import MessageText, SanitizeForStorage
from warrener.formats.json_utils import Json, dump_json_unicode
from warrener.formats.validation_messages import describe_value, find_non_json, format_path
from warrener.messages.sensors import SensorResult
from warrener.model.dataset_partitions import validate_partition_path
from warrener.model.task_kinds import MAX_OUTPUT_BYTES
from warrener.plugins import PluginGroup


def _validate_line(text: str) -> str:
    if not text.isprintable():
        raise ValueError(f"expected one line of text, got {describe_value(text)}")
    return text


def validate_output(value: Json) -> Json:
    """Return `value` if it is valid as a task's output, and otherwise raise `ValueError`."""
    size_bytes = 0
    # Such values are rejected below. The size is checked first because that is cheaper.
    with suppress(RecursionError, TypeError, ValueError):
        size_bytes = len(dump_json_unicode(value).encode(errors="replace"))
    if size_bytes > MAX_OUTPUT_BYTES:
        advice = "send the location of larger data instead"
        raise ValueError(f"it has {size_bytes:,} bytes, and the maximum is {MAX_OUTPUT_BYTES:,}; {advice}")
    for problem in find_non_json(value):
        raise ValueError(
            f"at {format_path(problem.path)[:200]}, {problem.message}" if problem.path else problem.message
        )
    return value


_JobId = Annotated[str, Field(min_length=1, max_length=200), AfterValidator(_validate_line)]
_StoredJson = Annotated[Json, AfterValidator(validate_output)]


@dataclass(frozen=True, slots=True)
class ExternalJobRequest:
    """A request to launch the external job for one try of a task.

    Attributes:
        key: An idempotency key, which is the same each time this launch is repeated. It is not secret.
        project: The project of the task's run.
        args: The arguments for the job, from the workflow.
        token: The secret token with which the task can be completed.
        callback: The URL to which a POST completes the task. It is empty if no gateway has an HTTP address.
    """

    key: str
    project: str
    args: Mapping[str, Json]
    token: str = field(repr=False)
    callback: str = field(repr=False)


class _AdapterResultModel(BaseModel):
    model_config = ConfigDict(frozen=True, extra="forbid", coerce_numbers_to_str=True, defer_build=True)


class LaunchedExternalJob(_AdapterResultModel):
    """A job that has been launched in an external system.

    Attributes:
        id: The external system's ID for the job.
        metadata: Additional data for `poll` and `cancel`. It is stored in the database, so it must not contain secrets.
    """

    id: _JobId
    metadata: _StoredJson = None


class ExternalJobEnded(_AdapterResultModel):
    """A notification that an external job has succeeded, or has failed if `error` is set."""

    id: _JobId
    output: _StoredJson = None
    error: Annotated[MessageText, SanitizeForStorage] | None = None


class DatasetVersionAnnounced(_AdapterResultModel):
    """A notification that the partition `dataset` has a new version."""

    dataset: Annotated[str, Field(max_length=2_000), AfterValidator(validate_partition_path)]
    digest: Annotated[str, Field(max_length=200), AfterValidator(_validate_line)] = ""
    uri: Annotated[str, Field(max_length=2_000), AfterValidator(_validate_line)] = ""


class ExternalJobAdapter(ABC):
    """The base class for adapters, which run jobs in an external system.

    Any worker may be asked about any job, so an adapter must not keep state about jobs. Its coroutines run on the
    worker's event loop. They should raise `TargetDownError` while the external system is unavailable.
    """

    def __init__(self, options: Mapping[str, Json], settings: Settings) -> None:
        """Create the adapter.

        Args:
            options: The options for this system, from the file that `WARRENER_EXTERNAL_SYSTEMS` names.
            settings: The settings of the service.

        Raises:
            ValueError: If the options are invalid.
        """
        self.options = options
        self.settings = settings

    @abstractmethod
    async def launch(self, request: ExternalJobRequest) -> LaunchedExternalJob | None:
        """Start a job, or return the existing job if one was already started with `request.key`.

        Args:
            request: The job's arguments, idempotency key and callback.

        Returns:
            The launched job, or None if it has no ID. A job without an ID can be completed only through its callback.
        """

    @abstractmethod
    async def poll(self, job: LaunchedExternalJob) -> SensorResult:
        """Return the current state of a job.

        Args:
            job: The job that `launch` returned.

        Returns:
            A result with the state `running`, `succeeded`, `failed` or `absent`.
        """

    @abstractmethod
    async def cancel(self, job: LaunchedExternalJob) -> None:
        """Request the external system to cancel a job.

        The call is repeated until `poll` reports that the job has ended, so the job may already be gone.

        Args:
            job: The job that `launch` returned.
        """

    @classmethod
    def filter(cls, event: Json, headers: Mapping[str, str]) -> bool:  # noqa: ARG003 - subclasses may use the headers
        """Return whether an event from an event source is relevant to this adapter.

        The event processor calls this method while it holds the journal lock, so it must be fast and must not perform
        I/O.

        Args:
            event: The parsed JSON body of the event.
            headers: The headers of the event.
        """
        return event.get("state") in ("succeeded", "failed") or "announce" in event

    @classmethod
    def parse_notifications(cls, event: Json) -> Iterable[ExternalJobEnded | DatasetVersionAnnounced]:
        """Convert an event that has passed `filter` to notifications. Like `filter`, this must not perform I/O.

        Args:
            event: The parsed JSON body of the event.

        Yields:
            A notification for each job that has ended and for each partition that is announced.
        """
        announced = event.get("announce", [])
        for entry in announced if isinstance(announced, list) else [announced]:
            yield DatasetVersionAnnounced.model_validate({"dataset": entry} if isinstance(entry, str) else entry)
        if event.get("state") == "succeeded":
            yield ExternalJobEnded(id=event.get("id"), output=event.get("output"))
        elif event.get("state") == "failed":
            yield ExternalJobEnded(id=event.get("id"), error=str(event.get("error") or "the external job failed"))


ADAPTERS = PluginGroup("warrener.external_adapters", "adapter", ExternalJobAdapter)
