"""The client methods that read the files of a run directory, and outputs of any size."""

from __future__ import annotations

import json
import os
import posixpath
import shutil
from base64 import b64decode
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import BinaryIO

from warrener.api.run_files import DirectoryEntryView, JsonTextPage, RunFilePageView
from warrener.client.endpoints.base import ClientApiBase
from warrener.client.requests import build_path
from warrener.core.errors import ConflictError
from warrener.core.json_utils import Json
from warrener.fs.safe_io import open_atomic_writer, open_directory


class RunFileApi(ClientApiBase):
    """The client methods that read what a run has produced."""

    async def get_output(self, run: str, task: str) -> Json:
        """Return the output of one task, however large. For a map, it is the list of the outputs of its items.

        Raises:
            NotFoundError: If there is no such task, or if it has no output.
        """
        parts, start = list[str](), 0
        while True:
            page = await self._get(JsonTextPage, build_path("runs", run, "tasks", task, "output"), start=start)
            parts.append(page.text)
            if page.next is None:
                return json.loads("".join(parts))
            start = page.next

    async def list_files(self, run: str, path: str = "") -> list[DirectoryEntryView]:
        """Return the entries of a run's directory, or of the directory `path` in it, sorted by name.

        Raises:
            NotFoundError: If the run has no such directory.
            ConflictError: If the path is a file, or if no worker at the run's site responds.
        """
        entries, start = list[DirectoryEntryView](), 0
        while True:
            page = await self._get_page(run, path, start)
            if page.entries is None:
                raise ConflictError(f"{path} of run {run} is a file; use `download_file` to read it")
            entries += page.entries
            if page.next is None:
                return entries
            start = page.next

    async def locate_file(self, run: str, path: str) -> Path | None:
        """Return the local path of a file or directory of a run, or `None` if it can only be downloaded.

        Raises:
            NotFoundError: If the run directory has no such path.
            ConflictError: If no worker at the run's site responds.
        """
        return await self._connection.run_blocking(partial(_get_local_path, await self._get_page(run, path, 0)))

    async def download_file(self, run: str, path: str, destination: Path | str) -> None:
        """Copy a file, or a directory with everything in it, from a run directory.

        Each file appears only when it is complete.

        Args:
            run: The ID of the run.
            path: The path in the run directory.
            destination: The path of the copy. An existing file is replaced.

        Raises:
            NotFoundError: If the run directory has no such path, or if it is a symbolic link.
            ConflictError: If no worker at the run's site responds, or if a file changes during the download.
            OSError: If the copy cannot be written.
        """
        destination, blocking = Path(destination), self._connection.run_blocking
        first = page = await self._get_page(run, path, 0)
        await blocking(
            partial(os.makedirs, destination.parent if first.entries is None else destination, exist_ok=True)
        )
        while page.entries is not None:
            for name in (entry.name for entry in page.entries):
                if name in ("", ".", "..") or "/" in name:
                    raise ConflictError(f"the worker has listed the invalid name {name!r} in {path}")
                await self.download_file(run, posixpath.join(path, name), destination / name)
            if page.next is None:
                return
            page = await self._get_page(run, path, page.next)
        local = await blocking(partial(_get_local_path, first))
        with (
            open_directory(os.path.realpath(destination.parent)) as directory,  # noqa: ASYNC240
            open_atomic_writer(directory, destination.name, mode=0o666) as file,
        ):
            if local is not None:
                await blocking(partial(_copy_content, local, file))
                return
            await blocking(partial(file.write, b64decode(page.content)))
            while page.next is not None:
                if (page := await self._get_page(run, path, page.next)).version != first.version:
                    raise ConflictError(f"{path} of run {run} has changed during the download; try again")
                await blocking(partial(file.write, b64decode(page.content)))

    async def _get_page(self, run: str, path: str, start: int) -> RunFilePageView:
        while True:  # The gateway waits for several seconds before it returns a pending page.
            page = await self._get(RunFilePageView, build_path("runs", run, "file-pages"), path=path, start=start)
            if not page.is_pending:
                return page


def _get_local_path(page: RunFilePageView) -> Path | None:
    """Return the gateway's path for a file, if that is the same file on this host and the user may read it."""
    from warrener.messages.run_files import get_file_version

    with suppress(OSError, ValueError):
        if page.local_path and get_file_version(os.lstat(page.local_path)) == page.version:
            return Path(page.local_path) if os.access(page.local_path, os.R_OK) else None
    return None


def _copy_content(path: Path, destination: BinaryIO) -> None:
    with path.open("rb") as source:
        shutil.copyfileobj(source, destination)
