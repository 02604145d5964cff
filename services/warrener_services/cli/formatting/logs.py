"""Print the logs of tasks, writing each chunk to its original stream (stdout or stderr) in the original order."""

from __future__ import annotations

import shlex
import sys
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Literal

from warrener.client.requests import LONG_POLL_S
from warrener.core.errors import InvalidRequestError
from warrener.formats.control_characters import strip_control_characters
from warrener.model.ids import LAST_RUN_NAME
from warrener.model.task_states import HIDDEN_ROLES, TaskRole, TaskState
from warrener_services.cli.formatting.terminal import format_json, format_one_line, print_stderr
from warrener_services.cli.run_reader import RunReader

if TYPE_CHECKING:
    from warrener.api.tasks import FullLogChunkView, LogChunkView, TaskDetailView, TaskView

Stream = Literal["stdout", "stderr"]
MAX_SELECTED_TASKS = 20
"""The number of tasks whose logs are shown for a whole run."""


def _write_chunk(chunk: LogChunkView | FullLogChunkView, *, as_json: bool) -> None:
    """Write a chunk to its original stream, or as a JSON line to stdout."""
    out = sys.stdout if chunk.stream == "stdout" or as_json else sys.stderr
    if as_json:
        out.write(format_json(chunk) + "\n")
    else:
        out.write(strip_control_characters(chunk.text))
    out.flush()  # The next chunk may go to the other stream, and both may share a terminal.


def _pin_run(client: RunReader, run: str) -> str:
    """Return the run's ID if `run` is the alias `last`, and otherwise return `run` unchanged.

    All pages of a log then come from the same run, even if another is submitted meanwhile.
    """
    return client.get_status(run, max_tasks=0).id if run == LAST_RUN_NAME else run


def select_tasks(client: RunReader, run: str, *, needs_one: bool) -> tuple[str, list[str]]:
    """Return a run's ID and the first of its failed tasks or, if there are none, of the tasks that have started.

    If a workflow function has failed by itself, that is the only one.

    Raises:
        InvalidRequestError: If no task has started, or if `needs_one` is set and there are several candidates.
    """
    status = client.get_status(run, max_tasks=MAX_SELECTED_TASKS)
    run = status.id
    functions = [task for task in status.tasks if task.is_workflow_function and task.attempt]  # Lists leave it out.
    # It is excused if it has only passed on the exception of a task.
    names = [task.name for task in functions if task.state == TaskState.FAILED and not task.excused]
    names = names or _list_executed(client, run, [TaskState.FAILED])
    label = "failed tasks"
    if not names:
        names = _list_executed(client, run, []) or [task.name for task in functions]
        label = "tasks"
    if not names:
        raise InvalidRequestError(f"no task of run {run} has started; `warrener status {run}` shows their states")
    if needs_one and len(names) > 1:
        raise InvalidRequestError(
            f"--follow, --attempt, --full and --json need one task, as in {shlex.quote(f'{run}/{names[0]}')}; "
            f"`warrener tasks list {run}` lists them"
        )
    if len(names) > MAX_SELECTED_TASKS:
        print_stderr(f"These are the first {MAX_SELECTED_TASKS} {label}. For another one: warrener logs {run} TASK")
    return run, names[:MAX_SELECTED_TASKS]


def _list_executed(client: RunReader, run: str, states: Sequence[str]) -> list[str]:
    """Return the names of some of a run's tasks that can have a log, more than are shown if there are that many."""
    names = list[str]()
    after = None
    while len(names) <= MAX_SELECTED_TASKS:
        page = client.list_tasks(run, state=states, after=after, limit=1_000)
        names += (task.name for task in page.tasks if _can_have_log(task))
        after = page.next
        if after is None:
            break
    return names


def _can_have_log(task: TaskView) -> bool:
    is_added = task.role in HIDDEN_ROLES or task.role == TaskRole.PUBLISH
    return bool(task.attempt or task.cache_hit) and task.items is None and not is_added


def print_logs(
    client: RunReader,
    run: str,
    task: str,
    *,
    streams: Sequence[Stream],
    attempt: int | None,
    follow: bool,
    as_json: bool,
) -> None:
    """Print an attempt's stdout, stderr or both. With `follow`, continue until it can produce no more output."""
    run = _pin_run(client, run)
    is_empty = True
    read = partial(client.get_log_page, run, task, wait_s=LONG_POLL_S if follow else 0)
    page = read(attempt=attempt)
    while True:
        for chunk in (chunk for chunk in page.chunks if chunk.stream in streams):
            if chunk.missing and not as_json:
                print_stderr(f"\n[{chunk.missing} characters of {chunk.stream} are missing here]")
            _write_chunk(chunk, as_json=as_json)
            is_empty = False
        if not (page.open if follow else page.has_more):
            break
        page = read(attempt=page.attempt, stdout_start=page.next_stdout, stderr_start=page.next_stderr)
    if (producer := page.cached_from) is not None:
        print_stderr(f"{format_one_line(task)} did not run again. Its result and its log are from run {producer}.")
    elif is_empty:
        print_stderr(_explain_empty_log(client.get_task(run, task), attempt))


def _explain_empty_log(task: TaskDetailView, attempt: int | None) -> str:
    name = format_one_line(task.name)
    if task.items is not None:
        return (
            f"{name} is a map: each item has its own log. `warrener tasks list {task.run} --group {name}` lists them."
        )
    return f"{name} has printed nothing{'' if attempt is None else f' in attempt {attempt}'}."


def print_full_log(
    client: RunReader, run: str, task: str, *, streams: Sequence[Stream], attempt: int | None, as_json: bool
) -> None:
    """Fetch a job's complete log from its site and print it."""
    run = _pin_run(client, run)
    start: int | None = 0
    while start is not None:
        page = client.get_full_log_page(run, task, attempt=attempt, start=start)
        for chunk in page.chunks:
            if chunk.stream in streams:
                _write_chunk(chunk, as_json=as_json)
        attempt = page.attempt
        start = page.next
