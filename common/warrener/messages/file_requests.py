"""The work on files that schedulers give to workers as helper tasks, and the questions about a job's inputs."""

from __future__ import annotations

from typing import Annotated, Any, Literal

from pydantic import Discriminator, Field, StringConstraints, Tag

from warrener.formats.field_types import MessageText
from warrener.formats.json_utils import Json
from warrener.messages.base import DigestText, MessageModel, RunIdText, TaggedModel
from warrener.messages.files import (
    MAX_LAYERS,
    MAX_PLANNED_PATHS,
    MAX_QUERIES,
    Layer,
    LayerTask,
    TaskFiles,
    TouchRequest,
    TraceText,
    UnixTime,
)

_MAX_PATH_CHARS = 4_096


class _Query(TaggedModel):
    n: LayerTask
    expected: TaskFiles | None = None
    """The files of the cached result that the job will probably reuse."""
    after: list[LayerTask] = Field(default=[], max_length=MAX_QUERIES)
    """Earlier queries of the same request. This one is answered only if all of those have turned out as `expected`."""


class TraceQuery(_Query):
    """Asks whether the `InputDigests.trace` of a cached result still holds."""

    kind: Literal["trace"] = "trace"
    trace: TraceText
    expected: TaskFiles


class JobQuery(_Query):
    """The base class of the queries that have a job."""

    job: dict[str, Json]
    """The rendered spec of the job, or that of a stage task."""
    layers: list[Layer] = Field(default=[], max_length=MAX_LAYERS)
    is_fast: bool = False
    """Whether the size and modification time of an absolute input stand for its content."""


class DigestQuery(JobQuery):
    """Asks for the digests of what a job would read."""

    kind: Literal["digest"] = "digest"


class ComparingQuery(JobQuery):
    """The base class of the queries that compare a task's inputs with those that it has had."""

    time_s: UnixTime
    """When the task ended or, if it is running, was dispatched."""
    recorded: TaskFiles | None = None
    """What a succeeded task has read."""
    has_side_effects: bool = False
    """With `recorded`, whether repeating the task repeats uncached work. Some changes are then only a `doubt`."""
    lacks_script_files: bool = False
    """Whether `recorded` lacks the files that the job's scripts name. They are then no change."""
    has_narrow_inputs: bool = False
    """Whether `recorded` may lack variables, listings and files that count now. They are then no change."""
    chain: RunIdText | None = None
    """The first run of the task's chain. What the jobs of that chain have written is no change."""
    attempt: Annotated[str, StringConstraints(pattern=r"^[\w-]*$", max_length=100)] = ""
    """With `chain`, the `file_name` of the task's running attempt. The write log knows with which files it started."""


class ChangeQuery(ComparingQuery):
    """Asks only for a `change`. The upstream outputs among the `recorded` files take the place of `layers`."""

    kind: Literal["change"] = "change"


class LinkedQuery(ComparingQuery):
    """Asks for the digests of a job in a linked run. They are the `recorded` ones if nothing has changed."""

    kind: Literal["linked"] = "linked"
    recorded: TaskFiles


class StartQuery(JobQuery):
    """Asks for `copied_bytes`, and whether a job could start. It may have templates and missing inputs."""

    kind: Literal["start"] = "start"
    task: MessageText
    """The name of the workflow, a slash, and the name of the task or item."""
    planned: list[Annotated[str, Field(max_length=_MAX_PATH_CHARS)]] = Field(default=[], max_length=MAX_PLANNED_PATHS)
    """The paths and patterns that upstream tasks would write first."""


class TouchQuery(JobQuery):
    """Asks for the `problem` that would keep a job's outputs from being accepted."""

    kind: Literal["touch"] = "touch"
    task: MessageText
    """As in `StartQuery`."""
    touch: TouchRequest


class TotalSizeQuery(JobQuery):
    """Asks for `size_bytes`."""

    kind: Literal["total_size"] = "total_size"


_STORED_MARKERS = {"trace": "trace", "needs_total_size": "total_size", "is_linked": "linked", "time_s": "change"}
"""The helper tasks in database formats 1 to 3 have queries without a `kind`. The first of these fields gives it."""


def get_query_kind(query: Any) -> str | None:
    """Return the `kind` of a query, or of its fields."""
    if not isinstance(query, dict):
        return getattr(query, "kind", None)
    return query.get("kind") or next((kind for field, kind in _STORED_MARKERS.items() if field in query), "digest")


InputQuery = Annotated[
    Annotated[TraceQuery, Tag("trace")]
    | Annotated[DigestQuery, Tag("digest")]
    | Annotated[ChangeQuery, Tag("change")]
    | Annotated[LinkedQuery, Tag("linked")]
    | Annotated[StartQuery, Tag("start")]
    | Annotated[TouchQuery, Tag("touch")]
    | Annotated[TotalSizeQuery, Tag("total_size")],
    Discriminator(get_query_kind),
]
"""A question about the inputs of a job, whose answer is an `InputDigests`. The last three kinds read no file."""


class MergeRequest(MessageModel):
    """A request to combine manifests into one. The output is its digest, or the tasks whose manifests are missing."""

    layers: list[Layer] = Field(max_length=MAX_LAYERS)


class FilesRequest(MessageModel):
    """Work on files for other tasks of a run. At most one field is set."""

    queries: list[InputQuery] = Field(default=[], max_length=MAX_QUERIES)
    """The task's output is a list with the `InputDigests` of as many of them as fit into one report."""
    merge: MergeRequest | None = None
    delete_temporary: DigestText | None = None
    """The manifest whose temporary outputs are deleted."""
