"""Reads the files of a run, from the gateway's own store if it has them, and otherwise through a job worker.

The broker carries only the questions, such as which content a path has. A worker sends the bytes over HTTP.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import aclosing, suppress
from functools import partial
from pathlib import PurePosixPath
from typing import NamedTuple

from fastapi import Request, Response

from warrener.core.errors import ConflictError, InvalidRequestError, NotFoundError
from warrener.files.manifest import KEY_PATTERN, Entry, InvalidManifestError, Manifest, is_inner_path
from warrener.files.requests import FileTree
from warrener.files.uploads import iter_range
from warrener.formats.json_utils import Json
from warrener.fs.safe_io import open_regular_fd
from warrener.messages.files import Layer
from warrener.messages.run_files import (
    MAX_PIECE_BYTES,
    MAX_PREVIEW_BYTES,
    DirectoryEntry,
    FetchFile,
    FileAction,
    FindFile,
    RunFileResponse,
)
from warrener.model.users import Role
from warrener.workflows.published_outputs import RESULT_LIST, ResultList
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.runs.layers import list_run_layers
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.permissions import current_access
from warrener_services.gateway.queries.runs import find_run
from warrener_services.gateway.state.contents import explain_store_errors, read_stored
from warrener_services.gateway.storage.site_files import NoWorkerError, SiteFileClient
from warrener_services.gateway.storage.transfers import build_content_response

_NO_FILES = FileTree.build(Manifest())


class FileStart(NamedTuple):
    """The beginning of a file or of a directory.

    Attributes:
        size_bytes: The size of the whole file.
        digest: The digest of the whole file.
        content: Its first bytes. There are none if the file is large, and is not stored at the run's site.
        entries: Some entries of a directory, or `None` for a file.
        next_entry: The `first_entry` of the directory's next page, if there is one.
    """

    size_bytes: int
    digest: str
    content: bytes
    entries: Sequence[DirectoryEntry] | None = None
    next_entry: int | None = None


class RunReader:
    """Reads the files that a run had at one moment. A caller who is less than a viewer gets only published ones.

    The methods raise `NotFoundError` if a path cannot be read, and `ConflictError` if they need a worker and none
    responds.

    Attributes:
        unlisted_count: How many files `list_published` has left out.
    """

    def __init__(self, gateway: GatewayContext, run: RunRow, layers: Sequence[Layer]) -> None:
        self._gateway = gateway
        self._client = SiteFileClient(gateway, run.project)
        self._published: FileTree | None = None
        self.unlisted_count = 0
        self._is_offered = False  # Whether the gateway's store has the results for a client.
        self._locations: Mapping[str, str] = {}  # By digest, the run's own paths of results that only its site has.
        self._sees_all = current_access.get().caller.has_role(run.project, Role.VIEWER)
        self.layers = self._client.pack(layers)
        self.run = run

    async def request(self, action: FileAction, *, wait: bool) -> RunFileResponse:
        """Send a `RunFileRequest` for the run's files."""
        # A client that repeats a pending request must get the same ID.
        request_id = hashlib.sha256(ascii([action, self.layers]).encode()).hexdigest()[:32]
        return await self._client.request(self.run, "", action, wait=wait, id=request_id, layers=self.layers)

    async def list_published(self) -> list[Entry]:
        """Return the files that the run has published, sorted by path.

        Those that it has delivered to a directory or a bucket may lack digests. If they are too many for its task's
        output, the rest is known only while a worker responds. So are the results of version 0.2.
        """
        try:
            files = (await self._load_published()).files
        except NoWorkerError:
            return []
        return [entry for entry in files if entry.kind == "file" and entry.path != RESULT_LIST]

    async def list_lost(self) -> list[str]:
        """Return the paths of the published files that the gateway should have, and has not."""
        files = await self.list_published()
        if not self._is_offered or self._gateway.contents.is_workers_site:
            return []
        with explain_store_errors():
            stored = await self._gateway.contents.find_sizes(self.run.project, {file.digest for file in files})
        return [file.path for file in files if file.digest not in stored]

    async def find(self, path: str, first_entry: int = 0, *, wait: bool = True) -> RunFileResponse:
        """Return the size and the digest of a file, or a page of the entries of a directory."""
        path = _normalize(path)
        published = await self._load_published()
        entry = published.find_file(path)
        if entry is not None and entry.digest:
            return RunFileResponse(size_bytes=entry.size_bytes, digest=entry.digest, key=entry.digest)
        if entry is None and not self._sees_all:
            return self._check(path, published.describe(path, first_entry))
        if not self.layers:
            raise NotFoundError(f"run {self.run.id} has no files, because none of its tasks has stored an output")
        try:
            return self._check(path, await self.request(FindFile(path=path, start=first_entry), wait=wait))
        except NoWorkerError:
            if path not in published.files.entries or entry is not None:  # Other directories may have more files.
                raise
            return self._check(path, published.describe(path, first_entry))

    async def find_file(self, path: str) -> RunFileResponse:
        """Like `find`, but raise `InvalidRequestError` for a directory."""
        file = await self.find(path)
        if file.entries is not None:
            raise InvalidRequestError(f"{path or 'the path'} is a directory; download the files in it one by one")
        return file

    async def prepare(self, path: str, file: RunFileResponse) -> RunFileResponse:
        """Have a file that `find` has returned brought to where it can be read. The response may be pending."""
        if await self._is_in_own_store(file):
            return file
        fetched = await self.request(FetchFile(path=self._locate(path, file), key=file.key), wait=False)
        return self._check(path, fetched) if fetched.error or fetched.is_pending else file

    async def read_start(self, path: str, max_bytes: int, *, first_entry: int = 0) -> FileStart:
        """Return up to `max_bytes` from the start of a file, or the entries of a directory from `first_entry` on."""
        file = await self.find(path, first_entry)
        if file.entries is not None:
            return FileStart(0, "", b"", file.entries, file.next)
        end = min(max_bytes, file.size_bytes)
        parts = self.read(path, file, 0, end, is_preview=file.size_bytes > max(max_bytes, MAX_PREVIEW_BYTES))
        return FileStart(file.size_bytes, file.digest, b"".join([part async for part in parts]) if end else b"")

    async def respond(self, request: Request, path: str, media_type: str, headers: Mapping[str, str]) -> Response:
        """Return a response that streams a file, or the range of it that the request asks for."""
        file = await self.find_file(path)
        read = partial(self.read, path, file)
        return await build_content_response(
            request, file.digest, file.size_bytes, read, media_type=media_type, headers=headers
        )

    async def read(
        self, path: str, file: RunFileResponse, start: int, end: int, *, is_preview: bool = False
    ) -> AsyncGenerator[bytes]:
        """Yield a range of a file. For a preview, the file is neither verified nor fetched from another host."""
        gateway = self._gateway
        project = self.run.project
        sources = [partial(gateway.contents.read, project)]
        if gateway.files is not None:
            sources.append(partial(read_stored, gateway.files.stores.open_local(project)))
        key = file.key
        is_fetched = False
        while start < end:
            for read in sources:
                with explain_store_errors(), suppress(FileNotFoundError):
                    async with aclosing(read(key, start, end, is_verified=not is_preview)) as parts:
                        async for part in parts:
                            start += len(part)
                            yield part
                    return
            with explain_store_errors(), gateway.contents.expect_piece() as piece:
                size_bytes = min(end - start, MAX_PIECE_BYTES)
                fetch = FetchFile(
                    path=self._locate(path, file),
                    key=key,
                    piece=piece.name,
                    start=start,
                    size_bytes=size_bytes,
                    is_preview=is_preview,
                )
                sent = await self.request(fetch, wait=True)
                self._check(path, sent)
                with open_regular_fd(piece) as descriptor:
                    async for part in iter_range(descriptor, 0, min(sent.size_bytes, size_bytes)):
                        start += len(part)
                        yield part
            if not sent.size_bytes:  # The gateway has fetched the file itself, or it is too far away for a preview.
                if is_preview:
                    return
                if is_fetched:
                    raise ConflictError(f"{path} of run {self.run.id} was deleted while it was read")
                key = sent.key or key
                is_fetched = True

    def _locate(self, path: str, file: RunFileResponse) -> str:
        return _normalize(self._locations.get(file.digest, path))

    async def _is_in_own_store(self, file: RunFileResponse) -> bool:
        with explain_store_errors():
            return bool(await self._gateway.contents.find_sizes(self.run.project, [file.key]))

    def _check(self, path: str, response: RunFileResponse) -> RunFileResponse:
        if response.error:
            raise NotFoundError(f"{path or 'the directory'} of run {self.run.id} cannot be read: {response.error}")
        return response

    async def _load_published(self) -> FileTree:
        if self._published is None:
            text = await self._gateway.read(lambda tx: tx.file_references.get_publication(self.run.id))
            output: Json = json.loads(text or "{}")
            self._published = await self._load_listed(output)
            if not self._sees_all and RESULT_LIST in self._published.files.entries:
                # The list has the values of parameters that the caller may not see.
                files = (entry for entry in self._published.files if entry.path != RESULT_LIST)
                self._published = await asyncio.to_thread(FileTree.build, Manifest(files))
        return self._published

    async def _load_listed(self, output: Json) -> FileTree:
        """Return the files that the output of a publish task names."""
        if output.get("result_list") == RESULT_LIST:
            return await self._load_result_list_from_site()
        if "result_list" in output:
            self._is_offered = True
            return await load_result_list(self._gateway, self.run.project, output["result_list"])
        if "omitted" in output:
            with suppress(NoWorkerError):
                if (tree := await self._load_result_list_from_site()) is not _NO_FILES:
                    return tree
            self.unlisted_count = output["omitted"]
        entries = (Entry(file["path"], "file", size_bytes=file["size_bytes"]) for file in output.get("files", ()))
        return FileTree.build(Manifest(entries))

    async def _load_result_list_from_site(self) -> FileTree:
        """Return the results whose list is among the run's files, like the results themselves."""
        if not self.layers:
            return _NO_FILES
        try:
            file = self._check(RESULT_LIST, await self.request(FindFile(path=RESULT_LIST), wait=True))
            if (tree := self._gateway.result_lists.get((self.run.project, file.digest))) is not None:
                return tree
            content = b"".join([part async for part in self.read(RESULT_LIST, file, 0, file.size_bytes)])
            tree = await asyncio.to_thread(_parse_result_list, content, file.digest)
        except (NotFoundError, InvalidManifestError):
            return _NO_FILES
        self._locations = (await asyncio.to_thread(json.loads, content)).get("locations", {})
        if not self._locations:  # Only version 0.2 has written them.
            self._gateway.result_lists[self.run.project, file.digest] = tree
        return tree


def _parse_result_list(content: bytes, digest: str) -> FileTree:
    own_entry = Entry(RESULT_LIST, "file", size_bytes=len(content), digest=digest)
    return FileTree.build(Manifest([*ResultList.from_bytes(content).entries, own_entry]))


async def load_result_list(gateway: GatewayContext, project: str, digest: str) -> FileTree:
    """Return the results that a worker has sent to the gateway, and their list. There are none without that list."""
    if not KEY_PATTERN.fullmatch(digest):
        return _NO_FILES
    with explain_store_errors():
        if not await gateway.contents.find_sizes(project, [digest]):  # Any gateway may have cleaned up.
            return _NO_FILES
    tree = gateway.result_lists.get((project, digest))
    if tree is None:
        with explain_store_errors():
            found = await gateway.contents.read_small(project, [digest])
        try:
            tree = await asyncio.to_thread(_parse_result_list, found[digest], digest)
        except (KeyError, InvalidManifestError):
            return _NO_FILES
        gateway.result_lists[project, digest] = tree
    return tree


async def open_run(gateway: GatewayContext, run: str) -> RunReader:
    """Return a reader for the files that a run has now."""
    row = await gateway.read(lambda tx: find_run(tx, run))
    key = (row.id, row.finished_at)
    if (layers := gateway.run_layers.get(key)) is None:
        layers = await gateway.read(lambda tx: list_run_layers(tx, row.id))
        if row.finished_at is not None:
            gateway.run_layers[key] = layers
    return await asyncio.to_thread(RunReader, gateway, row, layers)


def _normalize(path: str) -> str:
    path = str(PurePosixPath(path)) if PurePosixPath(path).parts else ""
    if path and not is_inner_path(path):
        raise InvalidRequestError(f"{path[:200]!r} is not a path inside the run directory")
    return path
