"""Routes to read a run's files, which are the outputs of its succeeded tasks."""

from __future__ import annotations

import asyncio
import hashlib
from base64 import b64decode
from collections.abc import AsyncIterator, Mapping, Sequence
from pathlib import PurePosixPath
from typing import Annotated, Any, NamedTuple
from urllib.parse import quote

from fastapi import Path, Query, Request, Response
from fastapi.responses import StreamingResponse

from warrener.api.run_files import FileOriginView, RunDirectoryView, RunFilePageView, TaskInputsView
from warrener.core.errors import ConflictError, InvalidRequestError, NotFoundError
from warrener.core.field_types import SanitizeForStorage
from warrener.db.rows.runs import RunRow
from warrener.files.manifest import is_inner_path
from warrener.messages.files import Layer, parse_task_files
from warrener.messages.run_files import MAX_PATH_LENGTH, DirectoryEntry, RunFileResponse
from warrener.workflows.layers import list_run_layers
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.current_files import list_current_layers
from warrener_services.gateway.file_origins import find_file_origin
from warrener_services.gateway.queries.runs import find_run, find_task
from warrener_services.gateway.queries.tasks import build_task_inputs
from warrener_services.gateway.routes.dependencies import GatewayDep, RunIdParam, create_router
from warrener_services.gateway.site_files import SiteFileClient

router = create_router(prefix="/runs/{run}", tags=["runs"])

_PATH_DESCRIPTION = "The path among the run's files."


@router.get("/files/{path:path}", summary="Download a file of a run", response_class=StreamingResponse)
async def download_file(
    request: Request,
    run: RunIdParam,
    path: Annotated[str, Path(max_length=MAX_PATH_LENGTH, description=_PATH_DESCRIPTION)],
    gateway: GatewayDep,
) -> Response:
    """Stream an output of one of the run's succeeded tasks.

    If its site stops responding, the response ends before its `Content-Length`.
    """
    reader = await open_run(gateway, run)
    headers = {"Content-Disposition": f"attachment; filename*=UTF-8''{quote(PurePosixPath(path).name, safe='')}"}
    return await reader.respond(request, path, "application/octet-stream", headers)


@router.get("/file-pages", summary="Read a page of a run's file or directory")
async def get_file_page(
    run: RunIdParam,
    path: Annotated[
        str,
        Query(max_length=MAX_PATH_LENGTH, description=f"{_PATH_DESCRIPTION} If it is empty, the top level is listed."),
    ],
    gateway: GatewayDep,
    *,
    start: Annotated[int, Query(ge=0, le=2**50, description="Pass `next` from the previous page.")] = 0,
    inputs_of: Annotated[
        str | None, Query(max_length=200, description="Read the files that this call of a Python workflow was given.")
    ] = None,
    exception_of: Annotated[
        str | None, Query(max_length=200, description="Read the stored values of this failed function's exception.")
    ] = None,
) -> RunFilePageView:
    """Return a part of one of the run's files, or some of the entries of a directory."""
    if inputs_of is not None:
        reader = await _open_inputs(gateway, run, inputs_of)
    elif exception_of is not None:
        reader = await _open_exception(gateway, run, exception_of)
    else:
        reader = await open_run(gateway, run)
    page = await reader.read(path, start, wait=False)
    return RunFilePageView(**page.model_dump(include={*RunFilePageView.model_fields}))


@router.get("/directory", summary="Show a run's files in its directory")
async def get_run_directory(run: RunIdParam, gateway: GatewayDep) -> RunDirectoryView:
    """Bring the run directory at the run's site up to date, and return its path. No content is copied."""
    reader = await _open_directory(gateway, run)
    if not reader.layers:
        return RunDirectoryView()
    server = gateway.local_server
    permissions = {} if server is None else server.find_permissions(reader.run.env_id)._asdict()
    response = await reader.request("view", run=reader.run.id, wait=False, **permissions)
    if response.error:
        raise ConflictError(f"the directory of run {reader.run.id} cannot be created: {response.error}")
    fields = response.model_dump(include={"is_pending", "remote", "lost"})
    return RunDirectoryView(path=response.local_path or None, **fields)


@router.get("/file-origin", summary="Find the task that has written a file")
async def get_file_origin(
    run: RunIdParam,
    path: Annotated[str, Query(max_length=MAX_PATH_LENGTH, description=_PATH_DESCRIPTION)],
    gateway: GatewayDep,
) -> FileOriginView:
    """Return the task that has written one of the run's files, and the files that it has read."""
    return await find_file_origin(gateway, await gateway.read(lambda tx: find_run(tx, run)), path)


@router.get("/task-inputs", summary="Get what is needed to rebuild a task's directory")
async def get_task_inputs(
    run: RunIdParam,
    task: Annotated[str, Query(max_length=1_000, description="The name of the task."), SanitizeForStorage],
    gateway: GatewayDep,
) -> TaskInputsView:
    """Return the rendered spec of a task, and the manifests of its upstream tasks."""
    return await gateway.read(lambda tx: build_task_inputs(tx, find_task(tx, run, task)[1]))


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
    """Reads the files that a run had at one moment."""

    def __init__(self, gateway: GatewayContext, run: RunRow, layers: Sequence[Layer]) -> None:
        self._client = SiteFileClient(gateway, run.project)
        self.layers = self._client.pack(layers)
        self.run = run

    async def request(self, action: str, *, wait: bool, **fields: Any) -> RunFileResponse:
        # A client that repeats a pending request must get the same ID.
        request_id = hashlib.sha256(ascii([action, fields, self.layers]).encode()).hexdigest()[:32]
        return await self._client.request(
            self.run, wait=wait, id=request_id, action=action, layers=self.layers, **fields
        )

    async def read(self, path: str, start: int, *, wait: bool, is_preview: bool = False) -> RunFileResponse:
        path = str(PurePosixPath(path)) if PurePosixPath(path).parts else ""
        if path and not is_inner_path(path):
            raise InvalidRequestError(f"{path[:200]!r} is not a path inside the run directory")
        if not self.layers:
            raise NotFoundError(f"run {self.run.id} has no files, because none of its tasks has stored an output")
        page = await self.request("read", wait=wait, path=path, start=start, is_preview=is_preview)
        if page.error:
            raise NotFoundError(f"{path or 'the directory'} of run {self.run.id} cannot be read: {page.error}")
        return page

    async def read_start(self, path: str, max_bytes: int, *, first_entry: int = 0) -> FileStart:
        """Return up to `max_bytes` from the start of a file, or the entries of a directory from `first_entry` on."""
        page = await self.read(path, first_entry, wait=True, is_preview=True)
        if page.entries is not None:
            return FileStart(0, "", b"", page.entries, page.next)
        content = bytearray(b64decode(page.content))
        while page.next is not None and len(content) < max_bytes:
            page = await self.read(path, page.next, wait=True, is_preview=True)
            content += b64decode(page.content)
        return FileStart(page.size_bytes, page.digest, bytes(content[:max_bytes]))

    async def respond(self, request: Request, path: str, media_type: str, headers: Mapping[str, str]) -> Response:
        """Return a response that streams a whole file."""
        del request
        first = await self.read(path, 0, wait=True)
        if first.entries is not None:
            raise InvalidRequestError(f"{path or 'the path'} is a directory; download the files in it one by one")

        async def iter_content() -> AsyncIterator[bytes]:
            page = first
            yield b64decode(page.content)
            while page.next is not None:
                page = await self.read(path, page.next, wait=True)
                yield b64decode(page.content)

        length = {"Content-Length": str(first.size_bytes)}
        return StreamingResponse(iter_content(), media_type=media_type, headers={**headers, **length})


async def _open_inputs(gateway: GatewayContext, run: str, name: str) -> RunReader:
    row, task = await gateway.read(lambda tx: find_task(tx, run, name))
    call = task.wait_state.call
    return RunReader(gateway, row, [Layer(task.n, call.manifest)] if call and call.manifest else [])


async def _open_exception(gateway: GatewayContext, run: str, name: str) -> RunReader:
    row, task = await gateway.read(lambda tx: find_task(tx, run, name))
    manifest = parse_task_files(task.files).outputs if task.has_failed else ""
    return RunReader(gateway, row, [Layer(task.n, manifest)] if manifest else [])


async def _open_directory(gateway: GatewayContext, run: str) -> RunReader:
    reader = await open_run(gateway, run)
    layers = await list_current_layers(gateway, reader.run)
    return reader if layers is None else await asyncio.to_thread(RunReader, gateway, reader.run, layers)


async def open_run(gateway: GatewayContext, run: str) -> RunReader:
    """Return a reader for the files that a run has now."""
    row = await gateway.read(lambda tx: find_run(tx, run))
    key = (row.id, row.finished_at)
    if (layers := gateway.run_layers.get(key)) is None:
        layers = await gateway.read(lambda tx: list_run_layers(tx, row.id))
        if row.finished_at is not None:
            gateway.run_layers[key] = layers
    return await asyncio.to_thread(RunReader, gateway, row, layers)
