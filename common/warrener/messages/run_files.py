"""The requests with which a gateway works on files at a site, and their responses."""

from __future__ import annotations

from typing import Annotated, ClassVar, Final, Literal, NamedTuple

from pydantic import Field, StringConstraints

from warrener.formats.field_types import LongString, MessageText
from warrener.formats.json_utils import Json
from warrener.fs.permissions import UNCHANGED_GROUP
from warrener.messages.base import DigestText, MessageBody, MessageModel, ProjectText, RunIdText, TaggedModel
from warrener.messages.dispatches import UploadDownloadLink
from warrener.messages.file_requests import (
    InputQuery,
    JobQuery,
)
from warrener.messages.files import (
    MAX_LAYERS,
    MAX_QUERIES,
    RUN_FILE_REQUEST_KIND,
    InputDigests,
    Layer,
    LayerTask,
    UnixTime,
)

PAGE_BYTES = 512 * 1024
MAX_PATH_LENGTH = 4_096
PAGE_ENTRIES = 500
MAX_PREVIEW_BYTES = 8 * 1024 * 1024
MAX_PIECE_BYTES = 32 * 1024 * 1024
LISTED_FILE_BYTES = 120
"""The size of a `ListedFile` in a page, without its path."""
MAX_LISTED_PATHS = 20
_MAX_RESPONSE_TASKS = 250_000
MAX_CLEANED_RUNS = 20_000
"""The maximum number of runs whose directories one cleanup of a site considers."""
LAYER_PAGE: Final = -2
"""The `task` of a layer that stands for a page of other layers. Its `manifest` is a key of `RememberPages.pages`."""

_RequestId = Annotated[str, StringConstraints(pattern=r"^[0-9a-z]{1,32}$")]
_Path = Annotated[str, Field(max_length=MAX_PATH_LENGTH)]
_Position = Annotated[int, Field(ge=0, le=2**50)]
_Size = Annotated[int, Field(ge=0, le=2**62)]
PUBLISHED_COPIES = "copies of published results"
"""The `kind` of the `FreedSpace` for the contents of `CleanupOrder.CACHED`."""


class CleanupOrder(TaggedModel):
    """What a worker may delete. The fields are those of `SiteCleanupPlan`, with the times of the gateway's clock.

    The `layers` of the request are the manifests to keep. If one with `is_direct` is missing, no content is deleted.
    """

    UPLOAD: ClassVar[int] = -3
    """The `task` of a layer that is the manifest of an upload."""
    CACHED: ClassVar[int] = -4
    """The `task` of a layer with the outputs of a cached task. The copies of those that are published are freed."""
    UNCACHED: ClassVar[int] = -5
    """The `task` of a layer with the outputs of another task. Their copies stay, even if a `CACHED` layer has them."""

    kind: Literal["clean"] = "clean"
    runs: dict[RunIdText, Literal["finished", "expired", "deleted", "unknown"]] = Field(max_length=MAX_CLEANED_RUNS)
    decided_s: UnixTime
    spared_s: UnixTime
    installation: MessageText
    """Identifies the gateway's database among those that share a bucket."""
    is_dry_run: bool
    trimmed: list[RunIdText] = Field(default=[], max_length=MAX_CLEANED_RUNS)


class FreedSpace(NamedTuple):
    """The deleted items of one kind in one directory or bucket."""

    place: MessageText
    kind: MessageText
    items: _Size
    size_bytes: _Size


class FindFile(TaggedModel):
    """Describes a file among those of the request's layers, or returns a page of that directory."""

    kind: Literal["find"] = "find"
    path: _Path
    start: _Position = 0


class FetchFile(TaggedModel):
    """Brings a file into the site's store.

    With `piece`, a worker then sends `size_bytes` of it from `start` to `PUT /api/v1/uploads/pieces/PIECE`, and
    responds with how many it has sent.
    """

    kind: Literal["fetch"] = "fetch"
    path: _Path
    key: str = Field(max_length=200)
    """The content that is expected at the path."""
    piece: _RequestId | None = None
    start: _Position = 0
    size_bytes: int = Field(default=0, ge=0, le=MAX_PIECE_BYTES)
    is_preview: bool = False
    """Whether the file must be neither verified nor fetched from another host. Nothing may then be sent."""


class UpdateView(TaggedModel):
    """Makes the directory of a run show the files of the layers."""

    kind: Literal["view"] = "view"
    run: RunIdText
    umask: Annotated[int, Field(ge=0, le=0o777)] | None = None
    """On a personal server, the umask of the run's command."""
    group: int = Field(default=UNCHANGED_GROUP, ge=UNCHANGED_GROUP, le=2**32)
    """The ID of that command's group."""


class ListFiles(TaggedModel):
    """Returns a page of the files in each of the layers, which may also be manifests of inputs."""

    kind: Literal["list"] = "list"
    start: _Position = 0


class RememberPages(TaggedModel):
    """Only keeps pages of layers in memory, for requests whose layers do not fit into one message."""

    kind: Literal["remember"] = "remember"
    pages: dict[DigestText, Annotated[list[Layer], Field(max_length=MAX_LAYERS)]] = Field(max_length=1)


class AnswerQueries(TaggedModel):
    """Answers the first few of some queries."""

    kind: Literal["inputs"] = "inputs"
    queries: list[InputQuery] = Field(max_length=MAX_QUERIES)


class ListItems(TaggedModel):
    """Returns a page of the glob or the files that list the items of a map."""

    kind: Literal["items"] = "items"
    listing: dict[str, Json]
    """A `ListingSpec`."""


class FindDeleted(TaggedModel):
    """Lists the tasks of those layers whose temporary outputs have been deleted."""

    kind: Literal["deleted"] = "deleted"


class ForecastPublishing(TaggedModel):
    """Returns as `page` what publishing the files of the layers would do to earlier results."""

    kind: Literal["forecast"] = "forecast"
    forecast: dict[str, Json]
    """A `ForecastRequest`."""


class SurveySite(TaggedModel):
    """Lists the runs that have directories at the worker's site or on its job host."""

    kind: Literal["survey"] = "survey"


class MeasureSite(TaggedModel):
    """Returns as `freed` what some runs keep, and as `size_bytes` the size of the largest disk."""

    kind: Literal["measure"] = "measure"
    owners: dict[RunIdText, LayerTask] = Field(max_length=MAX_CLEANED_RUNS)
    """The runs, each with the number that becomes the `kind` of its space."""
    has_shared: bool
    """Whether to add what runs share, such as the contents of the layers."""


SiteAction = SurveySite | CleanupOrder | MeasureSite
DryRunAction = AnswerQueries | ListItems | FindDeleted | ForecastPublishing
FileAction = FindFile | FetchFile | UpdateView | ListFiles | RememberPages | SiteAction | DryRunAction
"""What a `RunFileRequest` asks for. Only a job worker can do a `SiteAction` or a `DryRunAction`."""


class RunFileRequest(MessageBody):
    """A gateway's request to a job worker. The response is published with the routing key `reply.<token>`."""

    kind: Literal["run-file-request/2"] = RUN_FILE_REQUEST_KIND
    token: _RequestId = "0"  # noqa: S105 - the sender replaces it
    id: _RequestId = "0"
    """Stays the same when the gateway asks again for a result that was pending."""
    project: ProjectText
    action: FileAction = Field(discriminator="kind")
    run_site: LongString = ""
    """The site of the run, if that is not the worker's."""
    layers: list[Layer] = Field(default=[], max_length=MAX_LAYERS)
    code_address: UploadDownloadLink | None = None

    @property
    def all_layers(self) -> list[Layer]:
        """The layers of the request and of its queries."""
        queries = self.action.queries if isinstance(self.action, AnswerQueries) else ()
        return [*self.layers, *(layer for query in queries if isinstance(query, JobQuery) for layer in query.layers)]


class DirectoryEntry(MessageModel):
    """An entry of a directory. Only a `file` can be downloaded, which may be a symbolic link to another one.

    `other` covers other links, and names that have control characters or are not UTF-8. Such characters are replaced
    with U+FFFD.
    """

    name: _Path
    type: Literal["file", "directory", "other"]
    size_bytes: _Size = 0
    """The size of a file."""


class ListedFile(NamedTuple):
    """A file in the manifest of the layer with the number `task`. `digest` is empty if the file was never read."""

    task: LayerTask
    path: _Path
    size_bytes: _Size
    digest: Annotated[str, Field(max_length=64)]


class AbsentFiles(MessageModel):
    """Files that a run directory does not show. `paths` has the first few."""

    count: _Size = 0
    size_bytes: _Size = 0
    paths: list[_Path] = Field(default=[], max_length=MAX_LISTED_PATHS)


class RunFileResponse(MessageBody):
    """The response to a `RunFileRequest`. Only the fields for its action are set."""

    kind: Literal["run-file/1"] = "run-file/1"
    is_pending: bool = False
    """Whether the worker is still busy with the request, which must then be repeated."""
    unknown_pages: list[DigestText] = Field(default=[], max_length=MAX_LAYERS)
    """The pages of layers that the worker must be sent before the request is repeated."""
    error: MessageText = ""
    """Why the request has failed."""
    is_unreachable: bool = False
    """Whether it has failed because of a store that another worker may be able to reach."""
    entries: list[DirectoryEntry] | None = Field(default=None, max_length=PAGE_ENTRIES)
    """The entries of a directory, sorted by name. It is `None` for a file."""
    size_bytes: _Size = 0
    digest: str = Field(default="", max_length=64)
    """The SHA-256 digest of the file."""
    key: str = Field(default="", max_length=200)
    """The key under which stores have its content."""
    next: _Position | None = None
    """The `start` of the following page, if there is one."""
    local_path: _Path = ""
    """The absolute path of the run directory on the worker's host."""
    remote: AbsentFiles = AbsentFiles()
    """The files that are only in another store."""
    lost: AbsentFiles = AbsentFiles()
    """The files that are no longer stored."""
    answers: list[InputDigests] = Field(default=[], max_length=MAX_QUERIES)
    files: list[ListedFile] = Field(default=[], max_length=PAGE_BYTES // LISTED_FILE_BYTES)
    runs: list[RunIdText] = Field(default=[], max_length=MAX_CLEANED_RUNS)
    freed: list[FreedSpace] = Field(default=[], max_length=1000)
    warnings: list[MessageText] = Field(default=[], max_length=100)
    """Why a cleanup has kept files that may be unused."""
    problems: list[MessageText] = Field(default=[], max_length=100)
    """What a cleanup could not delete."""
    tasks: list[LayerTask] = Field(default=[], max_length=_MAX_RESPONSE_TASKS)
    """The tasks of the layers whose manifests, or whose temporary outputs, are missing."""
    page: dict[str, Json] | None = None
    """A `ListingPage`."""
