"""A run on the screen while it moves: a live table on a terminal, a line for each change elsewhere."""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator

from rich.console import Group, RenderableType
from rich.live import Live
from rich.progress_bar import ProgressBar
from rich.table import Table
from rich.text import Text

from warrener.api.runs import RunDetail
from warrener.api.tasks import TaskView
from warrener.client import requests
from warrener.client.sync_client import Client
from warrener.core.errors import GatewayUnavailable
from warrener.core.run_states import FINAL, RunState
from warrener.core.task_states import FINAL as FINAL_TASKS
from warrener.core.task_states import State
from warrener_services.cli.formatting.runs import SHOWN_TASKS, counts, remark, show_end
from warrener_services.cli.formatting.terminal import (
    STYLES,
    console,
    lasted,
    one_line,
    say,
    say_aside,
    say_json,
    state_text,
)

NO_SUCCESS, INTERRUPTED = 1, 130
"""The exit codes of a run that did not succeed, and of whoever stopped watching."""
_ROWS = 12
_BAR = 30
_FIRST_TO_SHOW = (
    State.RUNNING, State.DEFERRED, State.UNREACHABLE, State.CANCELLING, State.FAILED, State.ORDERED, State.READY,
    State.EXPIRED, State.WAITING, State.CANCELLED, State.UPSTREAM_FAILED, State.SKIPPED, State.SUCCEEDED,
)  # fmt: skip
_PAUSE_S = 0.1
_TASKS_PER_S = 5000


def watch_run(client: Client, run: str, *, as_json: bool = False) -> int:
    """Watch a run until it ends; return the exit code. Ctrl-C stops watching only.

    With `as_json` the end alone is shown.
    """
    try:
        follow = _silent if as_json else _live if sys.stdout.isatty() else _plain
        last = follow(client, run)
    except KeyboardInterrupt:
        say_aside(f"\n{run} goes on. Watch it again: warrener status {run} --watch; stop it: warrener cancel {run}")
        return INTERRUPTED
    outputs = client.outputs(run) if last.state == RunState.SUCCEEDED else {}
    if as_json:
        say_json(last.model_dump(mode="json") | {"outputs": outputs})
    else:
        show_end(last, outputs)
    return 0 if last.state == RunState.SUCCEEDED else NO_SUCCESS


def _pictures(client: Client, run: str, most: int | None = None) -> Iterator[RunDetail | None]:
    """Yield the run after each change, until it ends; None while the gateway is away."""
    seen = ""
    away = False
    while True:
        try:
            detail = client.status(run, wait_s=requests.LONG_POLL_S if seen else 0, seen=seen, most=most)
        except GatewayUnavailable:
            if not seen:
                raise
            if not away:
                yield None
            away = True
            time.sleep(1)
            continue
        away = False
        if detail.seen != seen:
            yield detail
            seen = detail.seen
        if detail.is_over:
            return
        # A large run changes all the time. People read no faster than this, and each picture is work for the gateway.
        time.sleep(_PAUSE_S + len(detail.tasks) / _TASKS_PER_S)


def _silent(client: Client, run: str) -> RunDetail:
    last: RunDetail | None = None
    for detail in _pictures(client, run):
        last = detail or last
    assert last is not None
    return last


# ── without a terminal ──────────────────────────────────────────────────────────────────────────────────────────


def _plain(client: Client, run: str) -> RunDetail:
    before: dict[str, State] = {}
    state = ""
    last: RunDetail | None = None
    for detail in _pictures(client, run):
        if detail is None:
            say_aside("the gateway is away; waiting for it")
            continue
        if detail.state != state and detail.state not in FINAL:
            say(f"{detail.id} {detail.state}")
        for task in detail.tasks:
            if before.get(task.name) != task.state and task.state is not State.WAITING:
                said = remark(task)
                say(f"{detail.id}/{task.name} {task.state}{f': {said}' if said else ''}")
        before = {task.name: task.state for task in detail.tasks}
        state, last = detail.state, detail
    assert last is not None
    return last


# ── on a terminal ───────────────────────────────────────────────────────────────────────────────────────────────


class _LiveView:
    """The picture on the screen, drawn several times a second, so that times move."""

    def __init__(self) -> None:
        self.detail: RunDetail | None = None
        self.away = False

    def draw(self) -> RenderableType:
        run = self.detail
        if run is None:
            return Text("")
        lines: list[RenderableType] = [_headline(run), _progress(run)]
        if run.tasks:
            lines.append(_tasks(run))
        else:
            lines.append(Text("waiting for a scheduler to take it up", style="dim"))
        if self.away:
            lines.append(Text("the gateway is away; waiting for it", style="yellow"))
        lines.append(Text("Ctrl-C stops watching; the run goes on", style="dim"))
        return Group(*lines)


def _live(client: Client, run: str) -> RunDetail:
    picture = _LiveView()
    with Live(get_renderable=picture.draw, console=console(), refresh_per_second=5, transient=True):
        for detail in _pictures(client, run, SHOWN_TASKS):
            picture.away = detail is None
            picture.detail = detail or picture.detail
    assert picture.detail is not None
    return picture.detail


def _headline(run: RunDetail) -> Text:
    took = lasted(run.accepted_at, run.finished_at)
    return Text.assemble((run.id, "bold"), f"  {run.workflow}  ", state_text(run.state), f"  {took}")


def _progress(run: RunDetail) -> RenderableType:
    done, total = sum(run.counts.get(state, 0) for state in FINAL_TASKS), sum(run.counts.values())
    grid = Table.grid(padding=(0, 1))
    grid.add_row(
        ProgressBar(
            total=max(total, 1),
            completed=done,
            width=_BAR,
            complete_style="blue",
            finished_style=STYLES.get(run.state, "green"),
        ),
        Text(f"{done}/{total}  {counts(run)}"),
    )
    return grid


def _tasks(run: RunDetail) -> RenderableType:
    rank = {state: n for n, state in enumerate(_FIRST_TO_SHOW)}
    first = sorted(run.tasks, key=lambda task: rank[task.state])[:_ROWS]
    shown = sorted(first, key=lambda task: task.n)
    grid = Table.grid(padding=(0, 2))
    for task in shown:
        grid.add_row(*_row(task))
    if more := len(run.tasks) + run.left_out - len(shown):
        grid.add_row(Text(f"… and {more:,} more", style="dim"))
    return grid


def _row(task: TaskView) -> tuple[Text, ...]:
    return (
        Text(f"  {one_line(task.name, 40)}"),
        state_text(task.state, sign=True),
        Text(lasted(task.started_at, task.finished_at), justify="right"),
        Text(
            f"on {task.worker}"
            if task.worker and task.state is State.RUNNING and task.progress is None
            else remark(task),
            style="dim",
        ),
    )
