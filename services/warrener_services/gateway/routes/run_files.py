"""Routes to read the files of a run directory. A gateway without them asks a job worker at the run's site."""

from __future__ import annotations

import asyncio
from base64 import b64decode
from collections.abc import AsyncIterator
from pathlib import PurePosixPath
from typing import Annotated
from urllib.parse import quote

from fastapi import Path, Query
from fastapi.responses import StreamingResponse

from warrener.api.run_files import RunFilePageView
from warrener.core.errors import (
    BrokerUnavailableError,
    ConflictError,
    InvalidMessageError,
    InvalidRequestError,
    NotFoundError,
    TaskFailedError,
)
from warrener.core.ids import new_token
from warrener.db.rows.runs import RunRow
from warrener.fs.job_files import split_relative_path
from warrener.fs.remote_files import has_stores, iter_remote_links
from warrener.messages.run_files import MAX_PATH_LENGTH, RunFilePage, RunFileRequest, read_run_file
from warrener.runtime.messaging import request_reply
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.full_logs import find_job_worker
from warrener_services.gateway.queries.runs import find_run
from warrener_services.gateway.routes.dependencies import GatewayDep, RunIdParam, create_router

router = create_router(prefix="/runs/{run}", tags=["runs"])

_REPLY_TIMEOUT_S, _MAX_REQUESTS = 5.0, 3
_DOWNLOAD_POLL_INTERVAL_S, _DOWNLOAD_POLLS = 0.2, 40
_PATH_DESCRIPTION = "The path in the run directory."


@router.get("/files/{path:path}", summary="Download a file of a run", response_class=StreamingResponse)
async def download_file(
    run: RunIdParam,
    path: Annotated[str, Path(max_length=MAX_PATH_LENGTH, description=_PATH_DESCRIPTION)],
    gateway: GatewayDep,
) -> StreamingResponse:
    """Stream a file from the run directory. Symbolic links are not followed.

    If the file changes or its site stops responding, the response ends before its `Content-Length`.
    """
    row = await gateway.read(lambda tx: find_run(tx, run))
    while (first := await _read_page(gateway, row, path, 0)).is_pending:
        pass
    if first.entries is not None:
        raise InvalidRequestError(f"{path or 'the path'} is a directory; download the files in it one by one")

    async def iter_content() -> AsyncIterator[bytes]:
        page = first
        yield b64decode(page.content)
        while page.next is not None:
            if (page := await _read_page(gateway, row, path, page.next)).version != first.version:
                raise ConflictError(f"{path} has changed during the download")
            yield b64decode(page.content)

    headers = {
        "Content-Length": str(first.size_bytes),
        "Content-Disposition": f"attachment; filename*=UTF-8''{quote(PurePosixPath(path).name, safe='')}",
    }
    return StreamingResponse(iter_content(), media_type="application/octet-stream", headers=headers)


@router.get("/file-pages", summary="Read a page of a run's file or directory")
async def get_file_page(
    run: RunIdParam,
    path: Annotated[
        str,
        Query(max_length=MAX_PATH_LENGTH, description=f"{_PATH_DESCRIPTION} If it is empty, that directory is listed."),
    ],
    gateway: GatewayDep,
    start: Annotated[int, Query(ge=0, le=2**50, description="Pass `next` from the previous page.")] = 0,
) -> RunFilePageView:
    """Return a part of a file in the run directory, or some of the entries of a directory."""
    return await _read_page(gateway, await gateway.read(lambda tx: find_run(tx, run)), path, start)


async def _read_page(gateway: GatewayContext, run: RunRow, path: str, start: int) -> RunFilePageView:
    try:
        if path:
            split_relative_path(path)
    except OSError as error:
        raise InvalidRequestError(str(error)) from None
    for _ in range(_DOWNLOAD_POLLS):
        page, local_path = await _read_or_request_page(gateway, run, path, start)
        if not page.waiting:
            break
        await asyncio.sleep(_DOWNLOAD_POLL_INTERVAL_S)
    else:
        if page.is_unattended:
            raise ConflictError(f"{path} of run {run.id} cannot be read: {page.waiting}")
        return RunFilePageView(is_pending=True)
    if page.error:
        raise NotFoundError(f"{path or 'the directory'} of run {run.id} cannot be read: {page.error}")
    fields = page.model_dump(include={"content", "entries", "size_bytes", "version", "next"})
    return RunFilePageView(**fields, local_path=local_path)


async def _read_or_request_page(
    gateway: GatewayContext, run: RunRow, path: str, start: int
) -> tuple[RunFilePage, str | None]:
    """Return a page, and the absolute path if the whole file or directory is on this host."""
    try:
        if gateway.stored_runs and (stored := await gateway.stored_runs.read_page(run.id, path, start)):
            return stored, None
    except TaskFailedError as error:
        raise ConflictError(f"the files of run {run.id} cannot be read: {error}") from error
    site = gateway.site
    run_dir = None if site is None or site.name != run.site else site.get_run_dir(run.id, run.project)
    if site is None or run_dir is None or not await asyncio.to_thread(run_dir.is_dir):
        return await _request_page(gateway, run, path, start), None
    page = await asyncio.to_thread(read_run_file, site, run_dir, path, start)
    if page.entries and has_stores(site) and await asyncio.to_thread(any, iter_remote_links(run_dir, [path or "."])):
        return page, None
    return page, str(run_dir.absolute() / path)


async def _request_page(gateway: GatewayContext, run: RunRow, path: str, start: int) -> RunFilePage:
    if (site := run.site) is None:
        raise NotFoundError(f"run {run.id} has no directory, because none of its tasks has used one")
    for _ in range(_MAX_REQUESTS):  # A busy worker drops requests.
        worker, pools = await gateway.read(
            lambda tx: (find_job_worker(tx, None, run, gateway.clock.now()), tx.pools.load())
        )
        if worker is None:
            break
        request = RunFileRequest(
            to=worker.name, worker=worker.name, run=run.id, project=run.project, path=path, start=start,
            token=new_token(gateway.rng),
        )  # fmt: skip
        try:
            return await request_reply(
                gateway.broker, gateway.name, worker.name, request, RunFilePage, pools=pools, timeout_s=_REPLY_TIMEOUT_S
            )
        except (TimeoutError, BrokerUnavailableError, InvalidMessageError):
            continue
    raise ConflictError(
        f"the files of run {run.id} are at site {site}, but no job worker there is responding; see `warrener workers`"
    )
