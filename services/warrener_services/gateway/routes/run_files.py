"""Routes to read a run's files, which are the outputs of its succeeded tasks."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from http import HTTPStatus
from pathlib import PurePosixPath
from typing import Annotated
from urllib.parse import quote

from fastapi import Path, Query, Request, Response
from fastapi.responses import StreamingResponse

from warrener.api.run_files import FileOriginView, RunDirectoryView, RunFilePageView, TaskInputsView
from warrener.core.errors import ConflictError, NotFoundError
from warrener.files.workspace import format_names
from warrener.formats.field_types import SanitizeForStorage
from warrener.messages.files import Layer, parse_task_files
from warrener.messages.run_files import (
    MAX_PATH_LENGTH,
    ListedFile,
    UpdateView,
)
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.runs.layers import list_run_layers
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.queries.runs import find_run, find_task
from warrener_services.gateway.queries.tasks import build_task_inputs
from warrener_services.gateway.routes.dependencies import GatewayDep, RunIdParam, create_router
from warrener_services.gateway.storage.archives import iter_archive, make_safe_name
from warrener_services.gateway.storage.current_files import list_current_layers
from warrener_services.gateway.storage.run_reader import RunReader, open_run
from warrener_services.gateway.storage.site_files import SiteFileClient
from warrener_services.gateway.storage.transfers import start_stream

router = create_router(prefix="/runs/{run}", tags=["runs"])

_PATH_DESCRIPTION = "The path among the run's files."
_InputsOf = Annotated[
    str | None, Query(max_length=200, description="Read the files that this call of a Python workflow was given.")
]
_ExceptionOf = Annotated[
    str | None, Query(max_length=200, description="Read the stored values of this failed function's exception.")
]


async def find_file_origin(gateway: GatewayContext, run: RunRow, path: str) -> FileOriginView:
    """Return the origin of one of a run's files. Raise `NotFoundError` if it has no such file."""
    client = SiteFileClient(gateway, run.project)
    outputs = await _list_files(client, run, await gateway.read(lambda tx: list_run_layers(tx, run.id)))
    if (found := next((file for file in reversed(outputs) if file.path == path), None)) is None:
        raise NotFoundError(f"no task of run {run.id} has written a regular file {path[:200]}")
    # The manifest of a cached task's inputs has the task numbers of another run, so the contents are matched instead.
    writers = {(file.path, file.digest): file.task for file in reversed(outputs)}
    rows = await gateway.read(lambda tx: {row.n: row for row in tx.tasks.list_by_run(run.id)})
    lineage = set[int]()
    pending = {found.task}
    inputs = dict[str, str | None]()
    while pending:
        lineage |= pending
        layers = [Layer(n, manifest) for n in pending if (manifest := parse_task_files(rows[n].files).inputs)]
        read = [(file, writers.get((file.path, file.digest))) for file in await _list_files(client, run, layers)]
        inputs |= {file.path: None if n is None else rows[n].name for file, n in read if file.task == found.task}
        pending = {n for _, n in read if n is not None} - lineage
    writer = rows[found.task]
    touched_by = parse_task_files(writer.files).touched_by or None
    return FileOriginView(
        task=writer.name, digest=found.digest, inputs=inputs, lineage=sorted(lineage), touched_by=touched_by
    )


async def _list_files(client: SiteFileClient, run: RunRow, layers: Sequence[Layer]) -> list[ListedFile]:
    files = list[ListedFile]()
    async for page in client.list_files(run, layers):
        if page.error or page.tasks:
            reason = page.error or "they are no longer stored, as after `warrener clean`"
            raise NotFoundError(f"the lists of the files of run {run.id} cannot be read: {reason}")
        files += page.files
    return files


@router.get("/files/{path:path}", summary="Download a file of a run", response_class=StreamingResponse)
async def download_file(
    request: Request,
    run: RunIdParam,
    path: Annotated[str, Path(max_length=MAX_PATH_LENGTH, description=_PATH_DESCRIPTION)],
    gateway: GatewayDep,
    *,
    inputs_of: _InputsOf = None,
    exception_of: _ExceptionOf = None,
) -> Response:
    """Stream an output of one of the run's succeeded tasks, or one `Range` of it. Its `ETag` is its SHA-256 digest.

    If its site stops responding, the response ends before its `Content-Length`.
    """
    reader = await _open_files(gateway, run, inputs_of, exception_of)
    headers = _build_download_headers(PurePosixPath(path).name)
    return await reader.respond(request, path, "application/octet-stream", headers)


@router.get("/archive", summary="Download the published files of a run", response_class=StreamingResponse)
async def download_archive(run: RunIdParam, gateway: GatewayDep) -> Response:
    """Stream all files that the run has published as a ZIP archive, in a directory that is named after the run.

    Characters that are unsafe in a file name become `_`. If a file cannot be read, the response breaks off.
    """
    reader = await open_run(gateway, run)
    row = reader.run
    if not (files := await reader.list_published()):
        raise NotFoundError(f"run {row.id} has no published files")
    if unlisted := reader.unlisted_count:
        raise ConflictError(
            f"an archive would lack {unlisted:,} of the files of run {row.id}; copy them from their destination"
        )
    if lost := await reader.list_lost():
        raise ConflictError(
            f"an archive would lack {format_names(lost)} of run {row.id}, which the server no longer has"
        )
    name = make_safe_name(f"{row.workflow}-{row.id[:8]}")
    parts = iter_archive(reader, files, name, row.finished_at or row.accepted_at)
    return await start_stream(parts, HTTPStatus.OK, _build_download_headers(f"{name}.zip"), "application/zip")


def _build_download_headers(name: str) -> dict[str, str]:
    return {"Content-Disposition": f"attachment; filename*=UTF-8''{quote(name, safe='')}"}


@router.get("/file-pages", summary="Describe a run's file, or list a directory")
async def get_file_page(
    run: RunIdParam,
    path: Annotated[
        str,
        Query(max_length=MAX_PATH_LENGTH, description=f"{_PATH_DESCRIPTION} If it is empty, the top level is listed."),
    ],
    gateway: GatewayDep,
    *,
    start: Annotated[int, Query(ge=0, le=2**50, description="Pass `next` from the previous page.")] = 0,
    inputs_of: _InputsOf = None,
    exception_of: _ExceptionOf = None,
) -> RunFilePageView:
    """Return some of the entries of a directory, or the size and the digest of a file once it can be downloaded."""
    reader = await _open_files(gateway, run, inputs_of, exception_of)
    page = await reader.find(path, start, wait=False)
    if page.entries is None and not page.is_pending:
        page = await reader.prepare(path, page)
    return RunFilePageView(**page.model_dump(include={*RunFilePageView.model_fields}))


@router.get("/directory", summary="Show a run's files in its directory")
async def get_run_directory(run: RunIdParam, gateway: GatewayDep) -> RunDirectoryView:
    """Bring the run directory at the run's site up to date, and return its path. No content is copied."""
    reader = await _open_directory(gateway, run)
    if not reader.layers:
        return RunDirectoryView()
    server = gateway.local_server
    permissions = {} if server is None else server.find_permissions(reader.run.env_id)._asdict()
    response = await reader.request(UpdateView(run=reader.run.id, **permissions), wait=False)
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


async def _open_files(gateway: GatewayContext, run: str, inputs_of: str | None, exception_of: str | None) -> RunReader:
    if inputs_of is not None:
        return await _open_inputs(gateway, run, inputs_of)
    if exception_of is not None:
        return await _open_exception(gateway, run, exception_of)
    return await open_run(gateway, run)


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
