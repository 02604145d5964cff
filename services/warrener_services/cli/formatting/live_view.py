"""Show a run's progress: as a live table on a terminal, and otherwise as one line per change."""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator

from rich.console import Group, RenderableType
from rich.live import Live
from rich.progress_bar import ProgressBar
from rich.table import Table
from rich.text import Text

from warrener.api.runs import RunDetailView
from warrener.api.tasks import TaskView
from warrener.client import requests
from warrener.client.sync_client import Client
from warrener.core.errors import GatewayUnavailableError
from warrener.core.run_states import FINAL_RUN_STATES, RunState
from warrener.core.task_states import FINAL_TASK_STATES, TaskState
from warrener_services.cli.formatting.runs import (
    MAX_LISTED_TASKS,
    format_state_counts,
    format_task_note,
    print_run_result,
)
from warrener_services.cli.formatting.terminal import (
    STATE_STYLES,
    create_console,
    format_elapsed,
    format_one_line,
    print_json,
    print_line,
    print_stderr,
    render_state,
)

EXIT_RUN_FAILED, EXIT_INTERRUPTED = 1, 130
"""The exit codes for a run that did not succeed, and for watching that was interrupted with Ctrl-C."""
_MAX_ROWS = 12
_BAR_WIDTH = 30
_STATE_DISPLAY_ORDER = (
    TaskState.RUNNING,
    TaskState.DEFERRED,
    TaskState.UNREACHABLE,
    TaskState.CANCELLING,
    TaskState.FAILED,
    TaskState.DISPATCHED,
    TaskState.READY,
    TaskState.EXPIRED,
    TaskState.WAITING,
    TaskState.CANCELLED,
    TaskState.UPSTREAM_FAILED,
    TaskState.SKIPPED,
    TaskState.SUCCEEDED,
)
_MIN_POLL_INTERVAL_S = 0.1
_TASKS_PER_S = 5000


def watch_run(client: Client, run: str, *, as_json: bool = False) -> int:
    """Watch a run until it finishes, and return the exit code. Ctrl-C stops watching but does not cancel the run.

    With `as_json`, only the final result is printed.
    """
    try:
        follow = _watch_silently if as_json else _watch_as_table if sys.stdout.isatty() else _watch_as_lines
        last = follow(client, run)
    except KeyboardInterrupt:
        print_stderr(
            f"\n{run} is still running. To watch it again: warrener status {run} --watch; to stop it: "
            f"warrener cancel {run}"
        )
        return EXIT_INTERRUPTED
    outputs = client.get_outputs(run) if last.state == RunState.SUCCEEDED else {}
    if as_json:
        print_json(last.model_dump(mode="json") | {"outputs": outputs})
    else:
        print_run_result(last, outputs)
    return 0 if last.state == RunState.SUCCEEDED else EXIT_RUN_FAILED


def _poll_run(client: Client, run: str, max_tasks: int | None = None) -> Iterator[RunDetailView | None]:
    """Yield the run after each change until it finishes. Yield `None` when the gateway becomes unavailable."""
    etag = ""
    is_unavailable = False
    while True:
        try:
            detail = client.get_status(run, wait_s=requests.LONG_POLL_S if etag else 0, etag=etag, max_tasks=max_tasks)
        except GatewayUnavailableError:
            if not etag:
                raise
            if not is_unavailable:
                yield None
            is_unavailable = True
            time.sleep(1)
            continue
        is_unavailable = False
        if detail.etag != etag:
            yield detail
            etag = detail.etag
        if detail.is_finished:
            return
        # A large run changes constantly. Limit the update rate, because nobody reads faster than this and each request
        # costs the gateway work.
        time.sleep(_MIN_POLL_INTERVAL_S + len(detail.tasks) / _TASKS_PER_S)


def _watch_silently(client: Client, run: str) -> RunDetailView:
    last: RunDetailView | None = None
    for detail in _poll_run(client, run):
        last = detail or last
    assert last is not None
    return last


# Output to a pipe or file


def _watch_as_lines(client: Client, run: str) -> RunDetailView:
    before: dict[str, TaskState] = {}
    state = ""
    last: RunDetailView | None = None
    for detail in _poll_run(client, run):
        if detail is None:
            print_stderr("the gateway is unavailable; retrying")
            continue
        if detail.state != state and detail.state not in FINAL_RUN_STATES:
            print_line(f"{detail.id} {detail.state}")
        for task in detail.tasks:
            if before.get(task.name) != task.state and task.state is not TaskState.WAITING:
                note = format_task_note(task)
                print_line(f"{detail.id}/{task.name} {task.state}{f': {note}' if note else ''}")
        before = {task.name: task.state for task in detail.tasks}
        state, last = detail.state, detail
    assert last is not None
    return last


# Output to a terminal


class _LiveRunView:
    """The live display of a run. It is redrawn several times per second so that elapsed times keep advancing."""

    def __init__(self) -> None:
        self.detail: RunDetailView | None = None
        self.is_unavailable = False

    def render(self) -> RenderableType:
        run = self.detail
        if run is None:
            return Text("")
        lines: list[RenderableType] = [_render_headline(run), _render_progress(run)]
        if run.tasks:
            lines.append(_render_tasks(run))
        else:
            lines.append(Text("waiting for a scheduler to pick it up", style="dim"))
        if self.is_unavailable:
            lines.append(Text("the gateway is unavailable; retrying", style="yellow"))
        lines.append(Text("Ctrl-C stops watching; the run continues", style="dim"))
        return Group(*lines)


def _watch_as_table(client: Client, run: str) -> RunDetailView:
    view = _LiveRunView()
    with Live(get_renderable=view.render, console=create_console(), refresh_per_second=5, transient=True):
        for detail in _poll_run(client, run, MAX_LISTED_TASKS):
            view.is_unavailable = detail is None
            view.detail = detail or view.detail
    assert view.detail is not None
    return view.detail


def _render_headline(run: RunDetailView) -> Text:
    took = format_elapsed(run.accepted_at, run.finished_at)
    return Text.assemble((run.id, "bold"), f"  {run.workflow}  ", render_state(run.state), f"  {took}")


def _render_progress(run: RunDetailView) -> RenderableType:
    done, total = sum(run.counts.get(state, 0) for state in FINAL_TASK_STATES), sum(run.counts.values())
    grid = Table.grid(padding=(0, 1))
    grid.add_row(
        ProgressBar(
            total=max(total, 1),
            completed=done,
            width=_BAR_WIDTH,
            complete_style="blue",
            finished_style=STATE_STYLES.get(run.state, "green"),
        ),
        Text(f"{done}/{total}  {format_state_counts(run)}"),
    )
    return grid


def _render_tasks(run: RunDetailView) -> RenderableType:
    rank = {state: n for n, state in enumerate(_STATE_DISPLAY_ORDER)}
    first = sorted(run.tasks, key=lambda task: rank[task.state])[:_MAX_ROWS]
    visible = sorted(first, key=lambda task: task.n)
    grid = Table.grid(padding=(0, 2))
    for task in visible:
        grid.add_row(*_render_task_row(task))
    if more := len(run.tasks) + run.omitted - len(visible):
        grid.add_row(Text(f"… and {more:,} more", style="dim"))
    return grid


def _render_task_row(task: TaskView) -> tuple[Text, ...]:
    return (
        Text(f"  {format_one_line(task.name, 40)}"),
        render_state(task.state, sign=True),
        Text(format_elapsed(task.started_at, task.finished_at), justify="right"),
        Text(
            f"on {task.worker}"
            if task.worker and task.state is TaskState.RUNNING and task.progress is None
            else format_task_note(task),
            style="dim",
        ),
    )
