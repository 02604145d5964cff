"""The request and the response with which a gateway reads a file of a run directory from a worker."""

from __future__ import annotations

import os
import re
import stat
from base64 import b64encode
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import Annotated, Literal

from pydantic import Field, StringConstraints

from warrener.fs.job_files import open_parent
from warrener.fs.remote_links import DOWNLOADS_DIR, RemoteLink, read_remote_link
from warrener.fs.safe_io import open_directory, open_regular_file
from warrener.fs.site_layout import SiteLayout
from warrener.messages.base import MessageBody, MessageModel, ProjectText, RunIdText, WorkerNameText

PAGE_BYTES = 512 * 1024
MAX_PATH_LENGTH = 4_096
PAGE_ENTRIES = 500
_UNSUPPORTED_CHARACTERS = re.compile(r"[\x00-\x1f\x7f-\x9f\ud800-\udfff]")
"""Control characters, and the surrogates that stand for the bytes of a name that is not UTF-8."""


class RunFileRequest(MessageBody):
    """A gateway's request to a worker for one page of a file, or of a directory listing, in a run directory.

    The response is published with the routing key `reply.<token>`.
    """

    kind: Literal["run-file-request/1"] = "run-file-request/1"
    worker: WorkerNameText
    run: RunIdText
    project: ProjectText
    path: str = Field(max_length=MAX_PATH_LENGTH)
    start: int = Field(ge=0, le=2**50)
    token: Annotated[str, StringConstraints(pattern=r"^[0-9a-z]{1,32}$")]


class DirectoryEntry(MessageModel):
    """An entry of a directory. Only a `file` can be downloaded.

    `other` covers symbolic links, special files, and names that have control characters or are not UTF-8. Such
    characters are replaced with U+FFFD.
    """

    name: str = Field(max_length=255)
    type: Literal["file", "directory", "other"]
    size_bytes: int = Field(default=0, ge=0, le=2**62)
    """The size of a file."""


class RunFilePage(MessageBody):
    """One page of a file or of a directory listing. `next` is the start of the following page, if there is one."""

    kind: Literal["run-file/1"] = "run-file/1"
    error: str = Field(default="", max_length=1_000)
    """Why the path cannot be read. The other fields are then empty."""
    waiting: str = Field(default="", max_length=1_000)
    """Set while the file is being downloaded from a remote target. The request must then be repeated."""
    is_unattended: bool = False
    """Whether no worker has started that download yet. `waiting` is then the error to report if none does."""
    content: str = Field(default="", max_length=2 * PAGE_BYTES)
    """The bytes of a file, in Base64."""
    entries: list[DirectoryEntry] | None = Field(default=None, max_length=PAGE_ENTRIES)
    """The entries of a directory, sorted by name. It is `None` for a file."""
    size_bytes: int = Field(default=0, ge=0, le=2**62)
    version: str = Field(default="", max_length=100)
    """See `get_file_version`."""
    next: int | None = Field(default=None, ge=0, le=2**50)


def build_directory_entry(
    name: str, kind: Literal["file", "directory", "other"], size_bytes: int = 0
) -> DirectoryEntry:
    """Return the entry for any name that a file system permits."""
    if _UNSUPPORTED_CHARACTERS.search(name):
        return DirectoryEntry(name=_UNSUPPORTED_CHARACTERS.sub("\ufffd", name), type="other")
    return DirectoryEntry(name=name, type=kind, size_bytes=size_bytes)


def get_file_version(stats: os.stat_result) -> str:
    """Return a text that changes when a file is modified or replaced."""
    return f"{stats.st_ino}-{stats.st_size}-{stats.st_mtime_ns}"


def read_run_file(site: SiteLayout, run_dir: Path, path: str, start: int) -> RunFilePage:
    """Read one page of a file or directory. An empty path is the run directory itself.

    Symlinks are never followed, so the path cannot leave the run directory.
    """
    name = PurePosixPath(path).name
    try:
        if not path:
            with open_directory(run_dir) as dir_fd:
                return _list_directory(dir_fd, start)
        with open_parent(run_dir, path) as parent_fd:
            if stat.S_ISDIR(os.lstat(name, dir_fd=parent_fd).st_mode):
                with open_directory(name, parent_fd=parent_fd) as dir_fd:
                    return _list_directory(dir_fd, start)
            if (link := read_remote_link(name, parent_fd)) is not None:
                return _request_download(site, run_dir, path, link)
            if stat.S_ISLNK(os.lstat(name, dir_fd=parent_fd).st_mode):
                return RunFilePage(error="it is a symbolic link")
            with open_regular_file(name, dir_fd=parent_fd) as file:
                data, stats = os.pread(file.fileno(), PAGE_BYTES, start), os.fstat(file.fileno())
    except OSError as error:
        return RunFilePage(error=(error.strerror or str(error))[:1_000])
    return RunFilePage(
        content=b64encode(data).decode(),
        size_bytes=stats.st_size,
        version=get_file_version(stats),
        next=start + len(data) if data and start + len(data) < stats.st_size else None,
    )


def _request_download(site: SiteLayout, run_dir: Path, path: str, link: RemoteLink) -> RunFilePage:
    from warrener.fs.remote_files import RemoteStore

    store, params = RemoteStore(site, link.store), {"directory": str(run_dir.relative_to(site.root)), "names": [path]}
    if (reply := store.poll({"method": "download", "params": params, "nonce": link.token})) is None:
        return RunFilePage(waiting=store.describe_absence(), is_unattended=store.get_server() is None)
    return RunFilePage(error=reply.error[:1_000]) if reply.error else RunFilePage(waiting=reply.waiting or "downloaded")


def _list_directory(dir_fd: int, start: int) -> RunFilePage:
    names = sorted(name for name in os.listdir(dir_fd) if name != DOWNLOADS_DIR)
    entries, end = [], start + PAGE_ENTRIES
    for name in names[start:end]:
        with suppress(FileNotFoundError):  # A running task may have removed it.
            stats = os.stat(name, dir_fd=dir_fd, follow_symlinks=False)
            if (link := read_remote_link(name, dir_fd)) is not None:
                entries.append(build_directory_entry(name, "file", link.size_bytes))
            elif stat.S_ISREG(stats.st_mode):
                entries.append(build_directory_entry(name, "file", stats.st_size))
            else:
                entries.append(build_directory_entry(name, "directory" if stat.S_ISDIR(stats.st_mode) else "other"))
    return RunFilePage(
        entries=entries, version=get_file_version(os.fstat(dir_fd)), next=end if end < len(names) else None
    )
