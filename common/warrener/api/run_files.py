"""REST models for reading the files of a run directory, and outputs that are too large for one response."""

from __future__ import annotations

from typing import Literal

from pydantic import Field

from warrener.api.base import ResponseModel


class DirectoryEntryView(ResponseModel):
    """An entry of a directory in a run directory."""

    name: str
    type: Literal["file", "directory", "other"] = Field(
        description="`other` cannot be downloaded. It is a symbolic link or a special file, or its name has control "
        "characters or is not UTF-8."
    )
    size_bytes: int = Field(default=0, description="The size of a file.")


class RunFilePageView(ResponseModel):
    """One page of a file, or of a directory listing, in a run directory."""

    content: str = Field(default="", description="The bytes of a file, in Base64.")
    entries: list[DirectoryEntryView] | None = Field(
        default=None, description="The entries of a directory, sorted by name. It is null for a file."
    )
    size_bytes: int = Field(default=0, description="The size of the whole file.")
    version: str = Field(default="", description="Changes when the file is modified or replaced.")
    next: int | None = Field(default=None, description="The `start` of the next page, or null on the last page.")
    is_pending: bool = Field(
        default=False,
        description="Whether the file is still being downloaded from a remote target. If so, the page is empty, and "
        "the request must be repeated.",
    )
    local_path: str | None = Field(
        default=None, description="The absolute path, if the file is on the gateway's own host."
    )


class JsonTextPage(ResponseModel):
    """One page of a long JSON text. Join the pages before you parse it."""

    text: str
    next: int | None = Field(default=None, description="The `start` of the next page, or null on the last page.")
