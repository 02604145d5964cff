"""Summarizes a finished run: what ran, what was cached, where the results are, and what failed first."""

from __future__ import annotations

import re
import shlex
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from warrener.api.descriptions.job_locations import format_job, format_partial_output
from warrener.api.descriptions.task_display import (
    format_logs_command,
    format_run_time,
    list_failed_tasks,
    list_own_tasks,
)
from warrener.api.runs import RunDetailView
from warrener.api.tasks import PilotView, TaskDetailView, TaskView
from warrener.client.sync_client import Client
from warrener.core.errors import FailureCause, NotFoundError, TaskFailedError
from warrener.core.shell_and_paths import format_command
from warrener.formats.control_characters import shorten_reason
from warrener.formats.redaction import REDACTED, redact_for_sharing, redact_param
from warrener.local.published_files import PublishedFiles, list_published_files
from warrener.local.run_progress.follower import MAX_NAMED_FAILURES
from warrener.local.run_progress.task_output import clean_output_line, read_log_tail
from warrener.model.run_states import RunState
from warrener.model.task_kinds import PUBLISH_TASK_NAME, TaskKind
from warrener.model.task_states import BUILD_ROLES, TaskRole, TaskState

LOG_TAIL_LINES = 20
OMITTED_FRAMES = "  … (frames in libraries)"
"""The line that replaces consecutive frames of installed packages in a long traceback."""
_MAX_COMMAND_LINES = 12
_MIN_SECRET_CHARS = 4
_MAX_TRACEBACK_LINES = 1_000
_LIBRARY_FRAMES_PATTERN = re.compile(
    r'(?:^  File "(?:[^"\n]*/(?:site|dist)-packages/[^"\n]*|[^"\n]*\.(?:pyx|pxi))", line .*\n(?:    .*\n)*)+',
    re.MULTILINE,
)
_COUNT_LABELS = {
    TaskState.SUCCEEDED: "ran",
    TaskState.FAILED: "failed",
    TaskState.EXPIRED: "failed",
    TaskState.CANCELLED: "cancelled",
    TaskState.SKIPPED: "skipped",
}
_COUNT_ORDER = ("ran", "cached", "failed", "cancelled", "skipped", "not started", "handled")


@dataclass(frozen=True)
class TaskFailure:
    """The first task of a run that failed.

    Attributes:
        run: The ID of the task's run.
        task: The task or map item.
        reason: The first line of its error message.
        log_tail: The last lines of its log, or the rest of its error message if it printed nothing.
        has_log: Whether the task printed anything.
        partial_output_location: The directory with the files that it wrote and its host, or an empty string.
        caller: For a call of a workflow function, the line at which that has got the exception, if it is known.
        command: The result of `read_command`.
        has_shell: Whether it is a command that has run for the user's own server.
    """

    run: str
    task: TaskView
    reason: str
    log_tail: Sequence[str]
    has_log: bool
    partial_output_location: str = ""
    caller: str = ""
    command: Sequence[str] = ()
    has_shell: bool = False

    @property
    def is_debuggable(self) -> bool:
        """Whether it has a shell, or is a call that has raised an exception in an importable function."""
        if self.command:
            return self.has_shell
        is_exception = self.task.is_dynamic and self.task.kind == TaskKind.JOB and self.task.cause == FailureCause.ERROR
        return is_exception and self.has_log and not any(line.startswith('  File "<') for line in self.log_tail)

    def format_lines(self, *, with_commands: bool = True) -> list[str]:
        """Return the lines that describe the failure, by default with the command that shows the full log."""
        attempts = f" after {self.task.tries} attempts" if self.task.tries > 1 else ""
        subject = "The workflow function" if self.task.is_workflow_function else f"Task {self.task.name}"
        lines = [f"{subject} failed{attempts}: {self.reason}", *(f"  | {line}" for line in self.log_tail)]
        lines += format_command_lines(self.command)
        lines += [f"Job: {clean_output_line(format_job(self.task))}"] if self.task.job_id else []
        lines += [f"Files that it wrote: {self.partial_output_location}"] if self.partial_output_location else []
        lines += [f"Called at: {self.caller}"] if self.caller else []
        hints = [f"Full log: {format_logs_command(self.run, self.task.name)}"] * self.has_log
        hints += [f"To debug it: warrener debug {self.run} {shlex.quote(self.task.name)}"] * self.is_debuggable
        return [*lines, *hints] if with_commands else lines


@dataclass(frozen=True)
class RunSummary:
    """The result of a finished run.

    Attributes:
        run: The run with all of its tasks. Of a map's items, only the failed ones are included.
        counts: The number of tasks and map items that `ran`, were `cached`, `failed`, were `cancelled` or `skipped`,
            or were `not started`. The tasks that Warrener added are not included. The key `handled` exists only if
            some calls have failed without failing their workflow function.
        published: The absolute paths or URLs of the files that the run published.
        failure: The first failure, if the run failed because of a task.
        warnings: The warnings of tasks that succeeded, each after the name of its task.
        leftovers: The absolute paths of the first few files among the results that the run did not produce.
        leftover_count: The number of all such files.
        pilots: The pilot jobs that ran its tasks.
        results_host: The SSH host that has the published files, or an empty string.
        results_dir: The absolute path or URL of their directory, or an empty string.
    """

    run: RunDetailView
    counts: dict[str, int]
    published: Sequence[str]
    failure: TaskFailure | None
    warnings: Sequence[str] = ()
    leftovers: Sequence[str] = ()
    leftover_count: int = 0
    pilots: Sequence[PilotView] = ()
    results_host: str = ""
    results_dir: str = ""

    @property
    def has_succeeded(self) -> bool:
        return self.run.state == RunState.SUCCEEDED

    def format_headline(self) -> str:
        """Return a line such as `Run k7f2… succeeded in 4 min: 5 ran, 6 cached.`."""
        run = self.run
        verb = {"succeeded": "succeeded in", "failed": "failed after"}.get(run.state, "was cancelled after")
        counts = ", ".join(
            f"{number:,} {label}" if label != "handled" else f"{number:,} failure{'s' * (number > 1)} handled"
            for label, number in self.counts.items()
            if number or label in ("ran", "cached")
        )
        cancels = (entry for entry in run.audit_log if entry.action == "cancel" and run.state == RunState.CANCELLED)
        reasons = (entry.reason for entry in cancels if entry.reason and entry.run == run.id)
        reason = next((f" Reason: {clean_output_line(text)}" for text in reasons), "")
        return f"Run {run.id} {verb} {format_run_time(run)}: {counts}.{reason}"

    def format_failed_tasks(self) -> list[str]:
        """Return the lines that name the failed tasks and items, or none if `failure` is the only one."""
        failed = list_failed_tasks(self.run)
        # A workflow function that has gone on after a failed call has dealt with it.
        names = [task.name for task in failed if not (task.is_dynamic and task.excused)]
        if not names or (self.failure is not None and names == [self.failure.task.name]):
            return []
        listed = names[:MAX_NAMED_FAILURES]
        more = max(self.counts.get("failed", 0), len(names)) - len(listed)
        return [
            clean_output_line(f"Failed: {', '.join(listed)}") + (f" and {more:,} more" if more else ""),
            f"To see the logs of failed tasks: warrener logs {self.run.id}",
        ]

    def build_error(self, *, with_commands: bool = True) -> TaskFailedError:
        """Return the exception for a run that did not succeed, with the failed task and the end of its log."""
        failure = self.failure
        lines = failure.format_lines(with_commands=with_commands) if failure else []
        message = "\n".join([self.format_headline(), *lines])
        if failure is None:
            is_cancelled = self.run.state == RunState.CANCELLED
            return TaskFailedError(FailureCause.CANCELLED if is_cancelled else FailureCause.ERROR, message)
        cause = FailureCause(failure.task.cause) if failure.task.cause in set(FailureCause) else FailureCause.ERROR
        return TaskFailedError(cause, message, exit_code=failure.task.exit_code)


def summarize_run(
    client: Client,
    run: str,
    download: Callable[[RunDetailView], PublishedFiles] | None = None,
    last_status: RunDetailView | None = None,
) -> RunSummary:
    """Read the summary of a finished run.

    Args:
        client: The client for its server.
        run: Its ID.
        download: Publishes results that only a client can.
        last_status: What a follower has read after its end. It is used if it has all tasks.
    """
    detail = client.get_status(run) if last_status is None or last_status.omitted else last_status
    noted: list[TaskView] = []
    counts = _count_tasks(client, detail, noted)
    failure = _read_failure(client, detail)
    has_publish = any(task.role is TaskRole.PUBLISH for task in detail.tasks)
    published = list_published_files(client, detail.id, download and partial(download, detail)) if has_publish else None
    # If not all files are known, their directory stands for them.
    paths = [] if published is None else [published.directory] if published.omitted else published.paths
    may_have_pilots = any(task.job_id or task.items for task in detail.tasks)
    notes = published.warnings if published else ()
    return RunSummary(
        detail,
        {label: counts[label] for label in _COUNT_ORDER if label != "handled" or counts[label]},
        paths,
        failure,
        warnings=[*_group_warnings(noted), *(clean_output_line(f"{PUBLISH_TASK_NAME}: {note}") for note in notes)],
        leftovers=published.leftovers if published else (),
        leftover_count=published.leftover_count if published else 0,
        pilots=client.explain_run(detail.id, max_tasks=0).pilots if may_have_pilots else (),
        results_host=published.host if published else "",
        results_dir=published.directory if published else "",
    )


def _group_warnings(tasks: Sequence[TaskView]) -> list[str]:
    """Return one line for each distinct warning, after the first task that has it."""
    names: dict[str | None, list[str]] = {}
    for task in tasks:
        names.setdefault(task.message, []).append(task.name)
    return [
        clean_output_line(f"{first}{f' and {len(others):,} more' if others else ''}: {message}")
        for message, (first, *others) in names.items()
    ]


def _count_tasks(client: Client, run: RunDetailView, noted: list[TaskView]) -> Counter[str]:
    """Count a run's tasks, and append those that succeeded with a warning to `noted`."""
    counts = Counter[str]()
    has_new_items = False
    noted[:0] = (task for task in run.tasks if task.role is TaskRole.PUBLISH and task.has_note)
    for task in list_own_tasks(run):
        if task.role in BUILD_ROLES:
            continue
        if task.items is None:
            counts += _count_task(task, noted)
            continue
        noted += [task] if task.has_note and task.state is TaskState.SUCCEEDED else []
        counts["not started"] += task.items.size - sum(task.items.counts.values())
        has_new_items |= task.items.counts.get(TaskState.SUCCEEDED, 0) > task.items.cached
        for state, number in task.items.counts.items():
            counts[_COUNT_LABELS.get(TaskState(state), "not started")] += number
        counts["ran"] -= task.items.cached
        counts["cached"] += task.items.cached
    if has_new_items:
        listed = {task.n for task in run.tasks}
        succeeded = list_all_tasks(client, run.id, state=[TaskState.SUCCEEDED], has_note=True)
        noted += (item for item in succeeded if item.n not in listed)
    return counts


def _count_task(task: TaskView, noted: list[TaskView]) -> Counter[str]:
    if task.has_note and task.state is TaskState.SUCCEEDED:
        noted.append(task)
    if task.is_dynamic and task.excused:  # An approval that was not given is an answer, and not a failure.
        return Counter([] if task.kind == TaskKind.WAIT else ["handled"])
    if task.state is TaskState.SUCCEEDED and not (task.attempt or task.cache_hit or task.cache_miss):
        return Counter()  # There was nothing to run, as for a switch or a map without items.
    return Counter(["cached" if task.cache_hit else _COUNT_LABELS.get(task.state, "not started")])


def list_all_tasks(client: Client, run: str, **filters: Any) -> list[TaskView]:
    """Return all tasks of a run, or those that match some filters of `Client.list_tasks`."""
    page = client.list_tasks(run, limit=1_000, **filters)
    items = [*page.tasks]
    while page.next is not None:
        page = client.list_tasks(run, after=page.next, limit=1_000, **filters)
        items += page.tasks
    return items


def _read_failure(client: Client, run: RunDetailView) -> TaskFailure | None:
    """Return the task that made a run fail, with the end of its log."""
    failure = run.failure
    if failure is None or not failure.task:
        return None
    task = client.get_task(run.id, failure.task)
    message = task.message or task.cause or task.state
    first, *others = message.strip().split("\n")
    reason = shorten_reason(first)
    details = [*map(clean_output_line, others)]
    tail = read_log_tail(client, run.id, task, _MAX_TRACEBACK_LINES)
    driver_error = next((one.message for one in run.tasks if one.is_workflow_function and task.is_dynamic), None)
    caller = re.match(r"(\S+:\d+): ", driver_error or "")
    return TaskFailure(
        run.id,
        task,
        reason,
        shorten_log(tail or details),
        has_log=bool(tail),
        partial_output_location=clean_output_line(format_partial_output(task)),
        caller=clean_output_line(caller[1]) if caller else "",
        command=read_command(client, task) if task.attempt else (),
        has_shell=client._connection.is_local,  # noqa: SLF001 - this module is part of the client
    )


def read_command(client: Client, task: TaskDetailView) -> list[str]:
    """Return the first lines of the rendered command of a job without secrets, or none for any other task."""
    try:
        spec = client.get_task_inputs(task.run, task.name).spec if task.kind == TaskKind.JOB else {}
    except NotFoundError:
        return []
    if "function" in spec or "argv" not in spec:
        return []
    text = format_command(spec["argv"])
    for name, value in client.get_params(task.run).items():
        if isinstance(value, str) and len(value) >= _MIN_SECRET_CHARS and redact_param(name, value) == REDACTED:
            text = text.replace(value, REDACTED)
    lines = [*map(clean_output_line, redact_for_sharing(text).strip().split("\n"))]
    if len(lines) > _MAX_COMMAND_LINES + 1:
        lines[_MAX_COMMAND_LINES:] = [f"… ({len(lines) - _MAX_COMMAND_LINES:,} more lines)"]
    return lines


def format_command_lines(lines: Sequence[str]) -> list[str]:
    """Return the result of `read_command` with its label."""
    return ["Command:", *(f"  {line}" for line in lines)] if lines[1:] else [f"Command: {line}" for line in lines]


def shorten_log(lines: Sequence[str]) -> list[str]:
    """Return the end of a log. The frames of libraries are left out first, so that a traceback shows the user's own."""
    if len(lines) > LOG_TAIL_LINES:
        text = "".join(f"{line}\n" for line in lines)
        lines = _LIBRARY_FRAMES_PATTERN.sub(f"{OMITTED_FRAMES}\n", text).split("\n")[:-1]
    return [*lines[-LOG_TAIL_LINES:]]
