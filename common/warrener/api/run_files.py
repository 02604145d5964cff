"""REST models for reading the files of a run, and outputs that are too large for one response."""

from __future__ import annotations

from typing import Literal

from pydantic import Field

from warrener.api.base import RequestModel, ResponseModel
from warrener.formats.field_types import Seconds
from warrener.formats.json_utils import Json


class DirectoryEntryView(ResponseModel):
    """An entry of a directory among a run's files."""

    name: str
    type: Literal["file", "directory", "other"] = Field(
        description="`other` cannot be downloaded. It is a link that leads to no file, or its name has control "
        "characters or is not UTF-8."
    )
    size_bytes: int = Field(default=0, description="The size of a file.")


class RunFilePageView(ResponseModel):
    """A file, or one page of a directory listing, among a run's files."""

    entries: list[DirectoryEntryView] | None = Field(
        default=None, description="The entries of a directory, sorted by name. It is null for a file."
    )
    size_bytes: int = Field(default=0, description="The size of a file.")
    digest: str = Field(default="", description="The SHA-256 digest of a file.")
    next: int | None = Field(default=None, description="The `start` of the next page, or null on the last page.")
    is_pending: bool = Field(
        default=False,
        description="Whether the file is still being downloaded from a remote target. If so, the page is empty, and "
        "the request must be repeated.",
    )


class AbsentFilesView(ResponseModel):
    """Files of a run that its directory does not show."""

    count: int = 0
    size_bytes: int = 0
    paths: list[str] = Field(default=[], description="The first few of their paths.")


class RunDirectoryView(ResponseModel):
    """The directory that shows a run's files at its site. No task reads it."""

    path: str | None = Field(default=None, description="The absolute path. It is null if the run has no files.")
    remote: AbsentFilesView = Field(default=AbsentFilesView(), description="The files on a target or in a bucket.")
    lost: AbsentFilesView = Field(default=AbsentFilesView(), description="The files that are no longer stored.")
    is_pending: bool = Field(default=False, description="Whether the request must be repeated.")


class TaskInputsView(ResponseModel):
    """What a worker needs to give a task its files."""

    spec: dict[str, Json] = Field(description="The rendered spec of its latest attempt, or of a first one.")
    task_queue: str
    layers: list[tuple[int, str, bool]] = Field(
        description="For each upstream task that has succeeded: its number, the digest of the manifest of its outputs, "
        "and whether it is a direct dependency."
    )
    pending_writes: list[tuple[list[str], list[int]]] = Field(
        default=[],
        description="For the task that publishes: the output patterns of each task that has not succeeded, with the "
        "upstream tasks whose files it would have replaced.",
    )


class FileOriginView(ResponseModel):
    """The task that has written one of a run's files."""

    task: str
    digest: str = Field(description="The SHA-256 digest of the file.")
    inputs: dict[str, str | None] = Field(
        description="The files that the task has read, each with the task that wrote it, or null for a source file."
    )
    lineage: list[int] = Field(description="The numbers of the task and of all whose files have gone into this one.")
    touched_by: str | None = Field(
        default=None, description="The run in which `--touch` has accepted the file, if the task has not computed it."
    )


class JsonTextPage(ResponseModel):
    """One page of a long JSON text. Join the pages before you parse it."""

    text: str
    next: int | None = Field(default=None, description="The `start` of the next page, or null on the last page.")


class CleanupRequest(RequestModel):
    """A request to delete the files of a project's old runs."""

    older_than_s: Seconds | None = Field(
        default=None,
        description="Runs that finished within this time keep their files too. A project with applications needs it.",
    )
    dry_run: bool = Field(default=False, description="Whether to measure only.")
    force: bool = Field(default=False, description="Whether to go on although a kept run has lost a manifest.")


class FreedSpaceView(ResponseModel):
    """The deleted items of one kind in one directory or bucket."""

    place: str
    kind: str
    count: int
    size_bytes: int


class CleanupView(ResponseModel):
    """What a cleanup has deleted, or would delete."""

    kept_runs: int
    cache_entries: int = Field(description="The number of cached results that are deleted with their files.")
    items: list[FreedSpaceView]
    warnings: list[str] = Field(description="Why files were kept that may be unused.")
    errors: list[str] = Field(description="What could not be reached or deleted.")


class OwnerUsageView(ResponseModel):
    """What the runs of one owner in a project have used. The empty owner has the uploads and the unused files."""

    project: str
    owner: str
    runs: int
    jobs: int = Field(description="The finished attempts of jobs.")
    cpu_s: float = Field(description="Their measured CPU time.")
    reserved_cpu_s: float = Field(description="Their run time, multiplied by their requested cores or else by one.")
    stored_bytes: int = Field(description="The present size of the stored files of runs of any age.")


class UsageReportView(ResponseModel):
    """The usage of some projects."""

    rows: list[OwnerUsageView]
    errors: list[str] = Field(description="Why some stored files were not measured.")
