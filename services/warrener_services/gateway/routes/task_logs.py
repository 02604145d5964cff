"""Routes to read, follow and download the log of a task."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator, Mapping
from contextlib import suppress
from typing import Annotated, Literal

from fastapi import Query, Request
from fastapi.responses import StreamingResponse
from pydantic import Field

from warrener.api.base import RequestModel
from warrener.api.tasks import FullLogPageView, LogPage
from warrener.core.errors import ConflictError, NotFoundError
from warrener.formats.field_types import MAX_INT32
from warrener.messages.reports import MAX_LOG_HEAD_CHARS
from warrener_services.control_plane.db.base import Transaction
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.queries.logs import (
    build_log_page,
    build_log_tail,
    get_log_sizes,
)
from warrener_services.gateway.queries.runs import LogSource, find_log_source, find_task
from warrener_services.gateway.routes.dependencies import GatewayDep, RunIdParam, TaskNameParam, create_router
from warrener_services.gateway.routes.tasks import AttemptParam
from warrener_services.gateway.state.long_polling import FALLBACK_POLL_S
from warrener_services.gateway.storage.full_logs import fetch_full_log_page

router = create_router(prefix="/runs/{run}", tags=["tasks"])

_MAX_TAIL_CHARS = 64 * 1024
_POLL_INTERVAL_S = 0.1
"""How often a waiting request looks for new output. Events would cost the schedulers time even if nobody is waiting."""
_FULL_RATE_FOLLOWERS = 8
"""Above this number of waiting requests, each one looks less often, so that the total cost stays constant."""


class LogRequest(RequestModel):
    """The part of a log to read."""

    attempt: AttemptParam = None
    stdout_start: int = Field(default=0, ge=0, le=MAX_INT32, description="Pass `next_stdout` from the previous page.")
    stderr_start: int = Field(default=0, ge=0, le=MAX_INT32, description="Pass `next_stderr` from the previous page.")
    tail: int | None = Field(
        default=None, ge=1, le=_MAX_TAIL_CHARS, description="Return this many characters from the end instead, at once."
    )
    wait_s: float = Field(
        default=0, ge=0, le=60, allow_inf_nan=False, description="The maximum number of seconds to wait for output."
    )


@router.get("/tasks/{name:task}/logs/full", summary="Read a job's full log from its site")
async def get_full_log_page(
    run: RunIdParam,
    name: TaskNameParam,
    gateway: GatewayDep,
    attempt: AttemptParam = None,
    start: Annotated[
        int, Query(ge=0, le=2**40, description="The offset to start from. Pass `next` from the previous page.")
    ] = 0,
) -> FullLogPageView:
    """Return one page of a job's complete log, for logs that are too long for the database.

    The log is read from the job's site, which keeps it for the period set in `WARRENER_LOG_RETENTION`.
    """
    return await fetch_full_log_page(gateway, run, name, attempt, start)


@router.get("/tasks/{name:task}/logs", summary="Read or follow both streams of a task's log")
async def get_log_page(
    run: RunIdParam,
    name: TaskNameParam,
    query: Annotated[LogRequest, Query()],
    request: Request,
    gateway: GatewayDep,
) -> LogPage:
    """Return one page of stdout and stderr, in the order in which they were printed.

    With `wait_s`, the response is delayed until there is output, the log is closed, or the time is up. To follow a log,
    pass the first page's `attempt` and each page's offsets until `open` is false. The text is not filtered, so remove
    control characters before you display it.
    """
    starts = {"stdout": query.stdout_start, "stderr": query.stderr_start}

    def read(tx: Transaction) -> tuple[LogSource, LogPage]:
        _, task = find_task(tx, run, name)
        source = find_log_source(tx, task, query.attempt)
        if query.tail is not None:
            return source, build_log_tail(tx, task, source, query.tail)
        return source, build_log_page(tx, task, source, starts)

    clock = asyncio.get_running_loop().time
    deadline_s = clock() + (query.wait_s if query.tail is None else 0)
    while True:
        is_last_read = clock() >= deadline_s or gateway.run_watchers.closed
        source, page = await gateway.read(read)
        if page.chunks or not page.open or is_last_read or await request.is_disconnected():
            return page
        await _wait_for_output(gateway, source, starts, deadline_s)


async def _wait_for_output(
    gateway: GatewayContext, source: LogSource, starts: Mapping[str, int], deadline_s: float
) -> None:
    """Wait until a log extends beyond the offsets, the event loop's time reaches the deadline, or the gateway stops.

    This also returns after a number of polls, so that the caller can check whether the attempt has ended.
    """
    clock = asyncio.get_running_loop().time
    watchers = gateway.run_watchers
    gateway.log_followers += 1
    try:
        for _ in range(round(FALLBACK_POLL_S / _POLL_INTERVAL_S)):
            interval_s = _POLL_INTERVAL_S * max(1, gateway.log_followers / _FULL_RATE_FOLLOWERS)
            if await watchers.sleep(min(interval_s, deadline_s - clock())) or clock() >= deadline_s:
                return
            sizes = await gateway.read(lambda tx: get_log_sizes(tx, source))
            if any(sizes[stream] > start for stream, start in starts.items()):
                return
    finally:
        gateway.log_followers -= 1


@router.get("/tasks/{name:task}/logs/text", summary="Download the log of a task", response_class=StreamingResponse)
async def download_log(
    run: RunIdParam,
    name: TaskNameParam,
    gateway: GatewayDep,
    attempt: AttemptParam = None,
    stream: Annotated[Literal["stdout", "stderr"] | None, Query(description="Defaults to both streams.")] = None,
) -> StreamingResponse:
    """Return a log as a text file, including its control characters.

    If the log is too long for the database, it is read from the job's site. If that is not possible, the file has the
    start and the end of the log. A line in square brackets marks each place where text is missing.
    """

    def locate(tx: Transaction) -> tuple[str, LogSource, int]:
        row, task = find_task(tx, run, name)
        source = find_log_source(tx, task, attempt)
        return row.id, source, sum(get_log_sizes(tx, source).values())

    run_id, source, size = await gateway.read(locate)
    full_page = None
    if size >= MAX_LOG_HEAD_CHARS and not source.is_workflow_function:
        with suppress(NotFoundError, ConflictError):
            full_page = await fetch_full_log_page(gateway, run_id, name, source.number, 0)
    if full_page is None:
        content = _iter_stored_log(gateway, run_id, name, source, stream)
    else:
        content = _iter_full_log(gateway, run_id, name, full_page, stream)
    file_name = re.sub(r"[^A-Za-z0-9_.-]+", "_", f"{run_id}-{name[:100]}-{source.number}.{stream or 'log'}")
    headers = {"Content-Disposition": f'attachment; filename="{file_name}"'}
    return StreamingResponse(content, media_type="text/plain", headers=headers)


async def _iter_stored_log(
    gateway: GatewayContext, run: str, name: str, source: LogSource, stream: str | None
) -> AsyncIterator[str]:
    starts = {"stdout": 0, "stderr": 0}

    def read(tx: Transaction) -> LogPage:
        return build_log_page(tx, find_task(tx, run, name)[1], source, starts)

    while True:
        page = await gateway.read(read)
        yield "".join(
            (f"\n[{chunk.missing:,} characters are missing here]\n" if chunk.missing else "") + chunk.text
            for chunk in page.chunks
            if stream in (None, chunk.stream)
        )
        if not page.has_more:
            break
        starts.update(stdout=page.next_stdout, stderr=page.next_stderr)
    if page.live_limit_reached:
        yield "\n[the rest of the log is available when the attempt ends]\n"


async def _iter_full_log(
    gateway: GatewayContext, run: str, name: str, page: FullLogPageView, stream: str | None
) -> AsyncIterator[str]:
    while True:
        yield "".join(chunk.text for chunk in page.chunks if stream in (None, chunk.stream))
        if page.next is None:
            return
        try:
            page = await fetch_full_log_page(gateway, run, name, page.attempt, page.next)
        except (NotFoundError, ConflictError):
            yield "\n[the rest of the log is missing, because its site stopped responding; download it again]\n"
            return
