"""Prepare the log viewer of `templates/log_viewer.html`, and merge the logs of a run's tasks.

The first HTML has the end of the log as plain text. `static/logs.js` then loads the whole stored log, which is about
one megabyte at most, and follows it.
"""

from __future__ import annotations

import asyncio
import re
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Literal, NamedTuple

from fastapi import Request

from warrener.core.errors import NotFoundError
from warrener.formats.control_characters import strip_control_characters
from warrener.model.ids import RunId
from warrener_services.control_plane.db.rows.logs_and_messages import LogChunkRow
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


Level = Literal["", "warning", "error"]

_CHUNKS_PER_PAGE = 200
_LINES_PER_PAGE = 200
_PATTERNS: dict[Level, re.Pattern[str]] = {
    "error": re.compile(
        r"\b(ERROR|CRITICAL|FATAL)\b|(?i:error|exception|fatal):|^Traceback |^Exception in thread"
        r"|^[\w.]*(Error|Exception|Interrupt)$|^Stop(Async)?Iteration$"  # A Python exception without a message
        r"|^Error\b|^Execution halted"  # R
        r"|\[E::|^(samtools|bcftools)\b[^:]{0,30}: .{0,200}(?i:fail|could not|cannot)|^\[\w+\] (?i:fail)"  # HTSlib
        r"|command not found|No such file or directory|Permission denied|Segmentation fault|\bKilled\b"  # A shell
    ),
    "warning": re.compile(r"\bWARN(ING)?\b|(?i:warning):|^Warning\b|\[W::"),
}
_ERROR_WORDS = (
    "error", "critical", "fatal", "exception", "traceback", "halted", "[e::", "fail", "could not", "cannot",
    "not found", "no such file", "denied", "segmentation", "killed", "interrupt", "stopiteration", "stopasync",
)  # fmt: skip
_WORDS = {"": (), "error": _ERROR_WORDS, "warning": (*_ERROR_WORDS, "warn", "[w::")}
"""The words by which the database finds the chunks that may have lines of at least a level."""


class LogLine(NamedTuple):
    """A line. `position` has the index of its chunk among the run's, and its own index in that chunk."""

    position: tuple[int, int]
    chunk: LogChunkRow
    level: Level
    text: str


class RunLog(NamedTuple):
    """A page of lines, the names of their tasks by number, and the positions at which it borders on others."""

    lines: Sequence[LogLine]
    names: Mapping[int, str]
    next: tuple[int, int] | None
    previous: tuple[int, int] | None


async def load_run_log(
    gateway: GatewayContext, run: RunId, level: Level, position: tuple[int, int], *, is_end: bool
) -> RunLog:
    """Return the lines of at least a level from a position on. With `is_end`, return those before it, or the last."""
    load = _load_lines_before if is_end else _load_lines_from
    lines, previous, following = await load(gateway, run, level, position)
    labels = await gateway.read(lambda tx: tx.graphs.list_task_labels(run, {line.chunk.n for line in lines}))
    return RunLog(lines, {n: label[0] for n, label in labels.items()}, following, previous)


_Page = tuple[list[LogLine], tuple[int, int] | None, tuple[int, int] | None]
"""Some lines, with `RunLog.previous` and `RunLog.next`."""


async def _load_lines_from(gateway: GatewayContext, run: RunId, level: Level, start: tuple[int, int]) -> _Page:
    chunks = await gateway.read(lambda tx: tx.diagnostics.list_run_log(run, _WORDS[level], start[0], _CHUNKS_PER_PAGE))
    found = (line for line in _iter_lines(chunks, start[0], level) if line.position >= start)
    lines = await asyncio.to_thread(lambda: [*islice(found, _LINES_PER_PAGE + 1)])
    following = (start[0] + len(chunks), 0) if len(chunks) == _CHUNKS_PER_PAGE else None
    following = lines.pop().position if len(lines) > _LINES_PER_PAGE else following
    return lines, start if any(start) else None, following


async def _load_lines_before(gateway: GatewayContext, run: RunId, level: Level, position: tuple[int, int]) -> _Page:
    words = _WORDS[level]
    end = position if any(position) else (await gateway.read(lambda tx: tx.diagnostics.count_run_log(run, words)), 0)
    first = max(0, end[0] + 1 - _CHUNKS_PER_PAGE)
    chunks = await gateway.read(lambda tx: tx.diagnostics.list_run_log(run, words, first, end[0] + 1 - first))
    found = (line for line in _iter_lines(chunks, first, level) if line.position < end)
    lines = await asyncio.to_thread(lambda: [*deque(found, _LINES_PER_PAGE + 1)])
    previous = (first, 0) if first else None
    if len(lines) > _LINES_PER_PAGE:
        del lines[0]
        previous = lines[0].position
    return lines, previous, position if any(position) else None


def _iter_lines(chunks: Sequence[LogChunkRow], first: int, least: Level) -> Iterator[LogLine]:
    for index, chunk in enumerate(chunks, first):
        level: Level = ""
        for number, line in enumerate(chunk.text.split("\n")):
            if text := strip_control_characters(line.rstrip().rpartition("\r")[2]):
                inherited = level if text[0].isspace() else ""  # This covers the frames of a traceback.
                level = next((name for name, pattern in _PATTERNS.items() if pattern.search(text)), inherited)
                if not least or level in (least, "error"):
                    yield LogLine((index, number), chunk, level, text)
