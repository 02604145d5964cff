"""The log of a task: each piece goes to the stream that it was printed on, in the same order."""

from __future__ import annotations

import sys
import time
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Literal, cast

from warrener.api.tasks import LogPieceView, TaskDetail, WholeLogPiece
from warrener.client.sync_client import Client
from warrener.core.kinds import Kind
from warrener.scheduling.alerts import clean
from warrener_services.cli.formatting.terminal import as_json as json_of
from warrener_services.cli.formatting.terminal import one_line, say_aside

_AGAIN_S = 0.5
_PATIENCE = 10
"""How often the view waits for a piece that should come before others; it may be lost."""


@dataclass(slots=True)
class _Flow:
    """One stream of an attempt: the pieces that were read and are not shown yet."""

    name: str
    as_json: bool = False
    next: int = 0
    shown: int = 0
    open: bool = True
    pieces: deque[LogPieceView] = field(default_factory=deque)

    def read(self, client: Client, run: str, task: str, attempt: int | None) -> int:
        """Read the waiting pieces; return their attempt."""
        stream = cast("Literal['stdout', 'stderr']", self.name)
        while True:
            page = client.log_page(run, task, stream=stream, attempt=attempt, start=self.next)
            attempt, self.next, self.open = page.attempt, page.next, page.open
            self.pieces += page.pieces
            if not page.pieces:
                return attempt

    def show(self) -> int | None:
        """Show the first piece; return its end in both streams together."""
        piece = self.pieces.popleft()
        if piece.start > self.shown and not self.as_json:
            say_aside(f"\n[{piece.start - self.shown} characters of {self.name} are missing here]")
        _write(self.name, piece, as_json=self.as_json)
        self.shown = piece.start + len(piece.text)
        return None if piece.at is None else piece.at + len(piece.text)


def _write(stream: str, piece: LogPieceView | WholeLogPiece, *, as_json: bool) -> None:
    """Write a piece to its own stream, or as a line of JSON to stdout."""
    out = sys.stdout if stream == "stdout" or as_json else sys.stderr
    if as_json:
        out.write(json_of({"stream": stream} | piece.model_dump(mode="json", exclude={"stream"})) + "\n")
    else:
        out.write(clean(piece.text))
    out.flush()  # the next piece may go to the other stream, and both to one screen


def show_logs(
    client: Client, run: str, task: str, *, streams: Sequence[str], attempt: int | None, follow: bool, as_json: bool
) -> None:
    """Print streams of an attempt; with `follow`, until it can print no more."""
    chosen = attempt
    flows = [_Flow(name, as_json) for name in streams]
    end = waited = 0
    while True:
        for flow in flows:
            chosen = flow.read(client, run, task, chosen)
        more = follow and any(flow.open for flow in flows)
        before, end = end, _show_in_order(flows, end, wait=more and len(flows) > 1 and waited < _PATIENCE)
        waited = waited + 1 if end == before and any(flow.pieces for flow in flows) else 0
        if not more:
            break
        time.sleep(_AGAIN_S)
    if not any(flow.shown for flow in flows):
        say_aside(_why_empty(client.task(run, task), attempt))


def _why_empty(task: TaskDetail, attempt: int | None) -> str:
    name = one_line(task.name)
    if task.items is not None:
        return f"{name} is a map: each item has its own log. `warrener tasks {task.run} --group {name}` lists them."
    if task.kind == Kind.WORKFLOW:
        return f"{name} runs a workflow: each task of that inner run has its own log."
    return f"{name} has printed nothing{'' if attempt is None else f' in attempt {attempt}'}."


def _show_in_order(flows: Sequence[_Flow], end: int, *, wait: bool) -> int:
    """Show the pieces after the last one; with `wait`, hold back pieces whose predecessor is on its way."""
    while some := [flow for flow in flows if flow.pieces]:
        first = min(some, key=lambda flow: flow.pieces[0].at or 0)
        if wait and (first.pieces[0].at or 0) > end:
            break
        end = first.show() or end
    return end


def show_whole_log(
    client: Client, run: str, task: str, *, streams: Sequence[str], attempt: int | None, as_json: bool
) -> None:
    """Print the whole log of a job from its site."""
    start: int | None = 0
    while start is not None:
        page = client.whole_log_page(run, task, attempt=attempt, start=start)
        for piece in page.pieces:
            if piece.stream in streams:
                _write(piece.stream, piece, as_json=as_json)
        attempt, start = page.attempt, page.next
