"""The client methods that read the files of a run, and outputs of any size."""

from __future__ import annotations

import hashlib
import json
import os
import posixpath
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import BinaryIO
from urllib.parse import quote

from warrener.api.run_files import (
    DirectoryEntryView,
    FileOriginView,
    JsonTextPage,
    RunDirectoryView,
    RunFilePageView,
    TaskInputsView,
)
from warrener.client.endpoints.base import ClientApiBase
from warrener.client.requests import LARGE_TIMEOUT_S, HttpRequest, build_path
from warrener.core.errors import ConflictError
from warrener.files.digests import read_chunks
from warrener.formats.json_utils import Json
from warrener.fs.locks import lock_if_supported

_RANGE_BYTES = 16 * 1024 * 1024
"""How much one request downloads. That is also how much memory a download needs."""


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
        on_progress: Callable[[int], None] = lambda _: None,
    ) -> None:
        """Copy a file, or a directory with everything in it, from the outputs of a run.

        Each file appears only when it is complete and verified. An interrupted download of a large one continues.

        Args:
            run: The ID of the run.
            path: The path in the run directory.
            destination: The path of the copy. An existing file is replaced.
            inputs_of: The name of a Python workflow's call, to copy from the files that it was given instead.
            exception_of: The name of a function that has failed, to copy from the values of its exception instead.
            on_progress: Receives the number of bytes that have arrived since its last call.

        Raises:
            NotFoundError: If the run has no such path, or if it is a symbolic link that leads to no file.
            ConflictError: If no worker at the run's site responds, or if a file changes during the download.
            OSError: If the copy cannot be written.
        """
        destination = Path(destination)
        blocking = self._connection.run_blocking
        scope = {"inputs_of": inputs_of, "exception_of": exception_of}
        page = await self._get_page(run, path, 0, **scope)
        await blocking(partial(os.makedirs, destination.parent if page.entries is None else destination, exist_ok=True))
        while page.entries is not None:
            for name in (entry.name for entry in page.entries):
                if name in ("", ".", "..") or "/" in name:
                    raise ConflictError(f"the worker has listed the invalid name {name!r} in {path}")
                await self.download_file(
                    run, posixpath.join(path, name), destination / name, **scope, on_progress=on_progress
                )
            if page.next is None:
                return
            page = await self._get_page(run, path, page.next, **scope)
        request = HttpRequest(
            "GET", f"{build_path('runs', run, 'files')}/{quote(path)}", scope, timeout_s=LARGE_TIMEOUT_S
        )
        name = hashlib.sha256(os.fsencode(f"{destination.name} {page.digest}")).hexdigest()[:16]
        incomplete = destination.with_name(f".warrener-{name}.part")
        with await blocking(partial(_open_incomplete, incomplete)) as file:
            try:
                was_continued = file.tell() > 0
                digest = await self._complete_download(request, file, page.size_bytes, on_progress)
                if digest != page.digest and was_continued:
                    file.truncate(file.seek(0))
                    digest = await self._complete_download(request, file, page.size_bytes, on_progress)
                if digest == page.digest:
                    await blocking(partial(incomplete.replace, destination))
                    return
            except BaseException:
                if file.tell() in (0, page.size_bytes):  # There is nothing to continue.
                    incomplete.unlink(missing_ok=True)
                raise
            incomplete.unlink(missing_ok=True)
        raise ConflictError(f"{path} of run {run} has changed or was damaged on its way; try again")

    async def _complete_download(
        self, request: HttpRequest, file: BinaryIO, size_bytes: int, on_progress: Callable[[int], None]
    ) -> str:
        """Append the rest of a download to a file, and return the digest of the whole."""
        digest = hashlib.sha256()

        def hash_start() -> None:
            for part in read_chunks(file.fileno()):
                digest.update(part)

        def append(part: bytes) -> None:
            digest.update(part)
            file.write(part)
            file.flush()

        await self._connection.run_blocking(hash_start)
        on_progress(file.tell())
        while file.tell() < size_bytes:
            last = min(file.tell() + _RANGE_BYTES, size_bytes) - 1
            ranged = replace(request, headers={"Range": f"bytes={file.tell()}-{last}"})
            part = await self._connection.keep_trying(partial(self._connection.transfer, ranged), file.tell)
            if not part:
                break
            await self._connection.run_blocking(partial(append, part))
            on_progress(len(part))
        return digest.hexdigest()

    async def _get_page(self, run: str, path: str, start: int, **scope: str | None) -> RunFilePageView:
        while True:  # The gateway waits for several seconds before it returns a pending page.
            page = await self._get(
                RunFilePageView, build_path("runs", run, "file-pages"), path=path, start=start, **scope
            )
            if not page.is_pending:
                return page


def _open_incomplete(path: Path) -> BinaryIO:
    """Open the file of an incomplete download at its end, once no other process is writing it."""
    while True:
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, 0o666)
        lock_if_supported(descriptor)
        with suppress(FileNotFoundError):
            if os.path.samestat(os.fstat(descriptor), path.lstat()):  # That process may have completed it.
                file = os.fdopen(descriptor, "r+b")
                file.seek(0, os.SEEK_END)
                return file
        os.close(descriptor)
