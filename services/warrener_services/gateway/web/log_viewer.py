"""Prepare the log viewer of `templates/log_viewer.html`.

The first HTML has the end of the log as plain text. `static/logs.js` then loads the whole stored log, which is about
one megabyte at most, and follows it.
"""

from __future__ import annotations

from dataclasses import dataclass

from fastapi import Request

from warrener.core.control_characters import strip_control_characters
from warrener.core.errors import NotFoundError
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.routes.task_logs import LogRequest, get_log_page
from warrener_services.gateway.web.live import is_live_render

_TAIL_CHARS = 16 * 1024
_TAIL_LINES = 200


@dataclass(frozen=True)
class LogViewer:
    """What the macro `log_viewer` shows.

    Attributes:
        run: The run's ID.
        task: The task's name.
        attempt: The number of the attempt, or `None` to follow the latest.
        tail: The last lines of the log.
    """

    run: str
    task: str
    attempt: int | None
    tail: str


async def load_log(request: Request, gateway: GatewayContext, run: str, task: str, attempt: int | None) -> LogViewer:
    """Return the argument of the macro `log_viewer`. The viewer itself says so if the log does not exist."""
    tail = "" if is_live_render(request) else await load_log_tail(request, gateway, run, task, attempt)
    return LogViewer(run, task, attempt, tail)


async def load_log_tail(request: Request, gateway: GatewayContext, run: str, task: str, attempt: int | None) -> str:
    """Return the last lines of a log without control characters, or an empty string if the log does not exist."""
    query = LogRequest(attempt=attempt, tail=_TAIL_CHARS)
    try:
        page = await get_log_page(run, task, query, request, gateway)
    except NotFoundError:
        return ""
    text = "".join(chunk.text for chunk in page.chunks)
    # A progress bar overwrites its line after each carriage return.
    found = [line.rstrip("\r").rpartition("\r")[2] for line in text.removesuffix("\n").split("\n")]
    if len(text) >= _TAIL_CHARS and len(found) > 1:
        del found[0]  # It probably lacks its beginning.
    return strip_control_characters("\n".join(found[-_TAIL_LINES:]))
