"""The client methods that read the files of a run, and outputs of any size."""

from __future__ import annotations

import hashlib
import json
import os
import posixpath
from base64 import b64decode
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import BinaryIO

from warrener.api.run_files import (
    DirectoryEntryView,
    FileOriginView,
    JsonTextPage,
    RunDirectoryView,
    RunFilePageView,
    TaskInputsView,
)
from warrener.client.endpoints.base import ClientApiBase
from warrener.client.requests import build_path
from warrener.core.errors import ConflictError
from warrener.core.json_utils import Json
from warrener.fs.safe_io import open_atomic_writer, open_directory, open_regular_file

_CHUNK_BYTES = 1024 * 1024


class RunFileApi(ClientApiBase):
    """The client methods that read what a run has produced."""

    async def get_output(self, run: str, task: str) -> Json:
        """Return the output of one task, however large. For a map, it is the list of the outputs of its items.

        Raises:
            NotFoundError: If there is no such task, or if it has no output.
        """
        parts = list[str]()
        start = 0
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
        entries = list[DirectoryEntryView]()
        start = 0
        while True:
            page = await self._get_page(run, path, start)
            if page.entries is None:
                raise ConflictError(f"{path} of run {run} is a file; use `download_file` to read it")
            entries += page.entries
            if page.next is None:
                return entries
            start = page.next

    async def get_run_directory(self, run: str) -> RunDirectoryView:
        """Make a run's directory show its current files, and return where it is and which files it lacks.

        The directory is at the run's site. Treat it as read-only, and use `download_file` for a copy of your own.

        Raises:
            ConflictError: If the run's files are no longer stored, or if no worker at its site responds.
        """
        while (view := await self._get(RunDirectoryView, build_path("runs", run, "directory"))).is_pending:
            pass
        return view

    async def get_task_inputs(self, run: str, task: str) -> TaskInputsView:
        """Return the rendered spec of a task, and the manifests of its upstream tasks.

        Raises:
            NotFoundError: If there is no such task, or if its spec cannot be rendered.
        """
        return await self._get(TaskInputsView, build_path("runs", run, "task-inputs"), task=task)

    async def get_file_origin(self, run: str, path: str) -> FileOriginView:
        """Return the task that has written one of a run's files, and what it has read.

        Raises:
            NotFoundError: If the run has no such file.
            ConflictError: If no worker at the run's site responds.
        """
        return await self._get(FileOriginView, build_path("runs", run, "file-origin"), path=path)

    async def locate_file(self, run: str, path: str) -> Path | None:
        """Return the path of a file or directory in a run's directory, or `None` if it can only be downloaded.

        Raises:
            NotFoundError: If the run has no such path.
            ConflictError: If no worker at the run's site responds.
        """
        is_file = (await self._get_page(run, path, 0)).entries is None
        view = await self.get_run_directory(run)
        for absent in () if is_file else (view.remote, view.lost):
            if absent.count > len(absent.paths) or any(Path(name).is_relative_to(path) for name in absent.paths):
                return None
        local = Path(view.path or "", path)
        is_readable = await self._connection.run_blocking(partial(os.access, local, os.R_OK))
        return local if view.path and is_readable else None

    async def download_file(
        self,
        run: str,
        path: str,
        destination: Path | str,
        *,
        inputs_of: str | None = None,
        exception_of: str | None = None,
    ) -> None:
        """Copy a file, or a directory with everything in it, from the outputs of a run.

        Each file appears only when it is complete.

        Args:
            run: The ID of the run.
            path: The path in the run directory.
            destination: The path of the copy. An existing file is replaced.
            inputs_of: The name of a Python workflow's call, to copy from the files that it was given instead.
            exception_of: The name of a function that has failed, to copy from the values of its exception instead.

        Raises:
            NotFoundError: If the run has no such path, or if it is a symbolic link that leads to no file.
            ConflictError: If no worker at the run's site responds, or if a file changes during the download.
            OSError: If the copy cannot be written.
        """
        destination = Path(destination)
        blocking = self._connection.run_blocking
        scope = {"inputs_of": inputs_of, "exception_of": exception_of}
        first = page = await self._get_page(run, path, 0, **scope)
        await blocking(
            partial(os.makedirs, destination.parent if first.entries is None else destination, exist_ok=True)
        )
        while page.entries is not None:
            for name in (entry.name for entry in page.entries):
                if name in ("", ".", "..") or "/" in name:
                    raise ConflictError(f"the worker has listed the invalid name {name!r} in {path}")
                await self.download_file(run, posixpath.join(path, name), destination / name, **scope)
            if page.next is None:
                return
            page = await self._get_page(run, path, page.next, **scope)
        with (
            open_directory(os.path.realpath(destination.parent)) as directory,  # noqa: ASYNC240
            open_atomic_writer(directory, destination.name, mode=0o666) as file,
        ):
            if await blocking(partial(_copy_local_content, first, file)):
                return
            await blocking(partial(file.write, b64decode(page.content)))
            while page.next is not None:
                page = await self._get_page(run, path, page.next, **scope)
                if page.digest != first.digest:
                    raise ConflictError(f"{path} of run {run} has changed during the download; try again")
                await blocking(partial(file.write, b64decode(page.content)))

    async def _get_page(self, run: str, path: str, start: int, **scope: str | None) -> RunFilePageView:
        while True:  # The gateway waits for several seconds before it returns a pending page.
            page = await self._get(
                RunFilePageView, build_path("runs", run, "file-pages"), path=path, start=start, **scope
            )
            if not page.is_pending:
                return page


def _copy_local_content(page: RunFilePageView, destination: BinaryIO) -> bool:
    """Copy a file of several pages straight from its store, and return whether this host has that content."""
    digest = hashlib.sha256()
    with suppress(OSError, ValueError):
        if page.next is not None:
            with open_regular_file(Path(page.local_path)) as source:
                while source.tell() <= page.size_bytes and (chunk := source.read(_CHUNK_BYTES)):
                    digest.update(chunk)
                    destination.write(chunk)
            if digest.hexdigest() == page.digest:
                return True
    destination.seek(0)
    destination.truncate()
    return False
