"""Merge the logs of a run's tasks. Logs are plain text, so the level of a line is inferred from its words."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from typing import Literal, NamedTuple

from warrener.core.control_characters import strip_control_characters
from warrener.core.ids import RunId
from warrener.db.rows.logs_and_messages import LogChunkRow
from warrener_services.gateway.context import GatewayContext

Level = Literal["", "warning", "error"]

_CHUNKS_PER_PAGE = 200
_LINES_PER_PAGE = 200
_PATTERNS: dict[Level, re.Pattern[str]] = {
    "error": re.compile(r"\b(ERROR|CRITICAL|FATAL)\b|(?i:error|exception|fatal):|^Traceback "),
    "warning": re.compile(r"\bWARN(ING)?\b|(?i:warning):"),
}
_ERROR_WORDS = ("error", "critical", "fatal", "exception", "traceback")
_WORDS = {"": (), "error": _ERROR_WORDS, "warning": (*_ERROR_WORDS, "warn")}
"""The words by which the database finds the chunks that may have lines of at least a level."""


class LogLine(NamedTuple):
    """A line. `position` has the index of its chunk among the run's, and its own index in that chunk."""

    position: tuple[int, int]
    chunk: LogChunkRow
    level: Level
    text: str


class RunLog(NamedTuple):
    """A page of lines, the names of their tasks by number, and the position of the next page."""

    lines: Sequence[LogLine]
    names: Mapping[int, str]
    next: tuple[int, int] | None


async def load_run_log(gateway: GatewayContext, run: RunId, level: Level, start: tuple[int, int]) -> RunLog:
    """Return the lines of at least a level, from a position on."""
    chunks = await gateway.read(lambda tx: tx.diagnostics.list_run_log(run, _WORDS[level], start[0], _CHUNKS_PER_PAGE))
    found = (line for line in _iter_lines(chunks, start[0]) if not level or line.level in (level, "error"))
    lines = await asyncio.to_thread(
        lambda: [*islice((one for one in found if one.position >= start), _LINES_PER_PAGE + 1)]
    )
    following = (start[0] + len(chunks), 0) if len(chunks) == _CHUNKS_PER_PAGE else None
    following = lines.pop().position if len(lines) > _LINES_PER_PAGE else following
    labels = await gateway.read(lambda tx: tx.graphs.list_task_labels(run, {line.chunk.n for line in lines}))
    return RunLog(lines, {n: label[0] for n, label in labels.items()}, following)


def _iter_lines(chunks: Sequence[LogChunkRow], first: int) -> Iterator[LogLine]:
    for index, chunk in enumerate(chunks, first):
        level: Level = ""
        for number, line in enumerate(chunk.text.split("\n")):
            if text := strip_control_characters(line.rstrip().rpartition("\r")[2]):
                inherited = level if text[0].isspace() else ""  # This covers the frames of a traceback.
                level = next((name for name, pattern in _PATTERNS.items() if pattern.search(text)), inherited)
                yield LogLine((index, number), chunk, level, text)
