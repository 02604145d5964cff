"""Collects what the tasks of a run print, up to fixed limits."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass, field
from datetime import datetime

from warrener.api.descriptions.task_display import format_logs_command, list_own_tasks
from warrener.api.runs import MAX_OUTPUT_ITEMS, RunDetailView
from warrener.api.tasks import TaskView
from warrener.client.sync_client import Client
from warrener.core.errors import NotFoundError
from warrener.formats.control_characters import strip_control_characters
from warrener.local.run_progress.updates import OutputLine
from warrener.model.task_kinds import get_function_name
from warrener.model.task_states import FINAL_TASK_STATES

MAX_OUTPUT_TASKS = 100
"""The number of tasks and items whose output is shown."""
MAX_TASK_LINES = 200
MAX_RUN_LINES = 1_000
"""The number of output lines that are shown for one attempt, and for the whole run."""
MAX_LINE_CHARS = 1_000
STREAMS = ("stdout", "stderr")


@dataclass
class _AttemptOutput:
    """The position in the output of one attempt."""

    run: str
    task: str
    attempt: int
    offsets: tuple[int, int] = (0, 0)
    partial_lines: dict[str, str] = field(default_factory=lambda: dict.fromkeys(STREAMS, ""))
    line_count: int = 0
    is_open: bool = True

    def read(self, client: Client) -> list[str]:
        """Return the new complete lines of both streams in the order printed, and all remaining text at the end."""
        page = client.get_log_page(
            self.run, self.task, attempt=self.attempt, stdout_start=self.offsets[0], stderr_start=self.offsets[1]
        )
        self.offsets = (page.next_stdout, page.next_stderr)
        self.is_open = page.open
        lines: list[str] = []
        for chunk in page.chunks:
            stream = chunk.stream
            text = chunk.text
            *complete, rest = (self.partial_lines[stream] + text).split("\n")
            lines += complete
            self.partial_lines[stream] = rest[-10 * MAX_LINE_CHARS :] if "\r" in rest else rest[: 10 * MAX_LINE_CHARS]
        return lines if self.is_open else [*lines, *filter(None, self.partial_lines.values())]


def clean_output_line(line: str) -> str:
    """Make a line of a log safe to display. Of a line that redraws itself, only the last version is kept."""
    text = strip_control_characters(line.rstrip("\r").rpartition("\r")[2]).replace("\n", " ")
    return text if len(text) <= MAX_LINE_CHARS else f"{text[: MAX_LINE_CHARS - 1]}…"


def read_log_tail(client: Client, run: str, task: TaskView, count: int) -> list[str]:
    """Return the last lines that the latest attempt of a task has printed, without control characters."""
    reader = _AttemptOutput(run, task.name, task.attempt)
    lines = list[str]()
    while reader.is_open and task.attempt:
        before = reader.offsets
        lines = [*lines, *reader.read(client)][-count:]
        if reader.offsets == before:
            break
    return [*map(clean_output_line, lines)]


class OutputReader:
    """Collects what the tasks of a run print, up to the limits of this module."""

    def __init__(self, client: Client, since: datetime | None) -> None:
        self._client = client
        self._since = since
        self._attempts: dict[tuple[str, int], _AttemptOutput] = {}
        self._finished: set[str] = set()
        """The maps that have nothing more to read."""
        self._shown_calls = defaultdict[str, set[str]](set)
        self._hidden_notices: dict[str, str] = {}
        """What to say once a large map or a much-called function has printed something, by its name."""
        self._line_count = 0
        self._lines: list[OutputLine] = []
        self._notices: list[str] = []
        self._reported: set[str] = set()

    def take(self) -> tuple[list[OutputLine], list[str]]:
        """Return the lines and the notices that were collected since the previous call."""
        taken = (self._lines, self._notices)
        self._lines = []
        self._notices = []
        return taken

    def read(self, run: RunDetailView) -> None:
        if self._line_count <= MAX_RUN_LINES:
            self._find_attempts(run)
        for attempt in self._attempts.values():
            while attempt.is_open and self._line_count <= MAX_RUN_LINES:
                before = attempt.offsets
                self._read_attempt(attempt)
                if not run.is_finished or attempt.offsets == before:
                    break
            for name in (attempt.task.partition("[")[0], get_function_name(attempt.task)) if attempt.line_count else ():
                if notice := self._hidden_notices.get(name):
                    self._report(notice)

    def _find_attempts(self, run: RunDetailView) -> None:
        with_logs = {*run.tasks_with_logs}
        for driver in (task for task in run.tasks if task.is_workflow_function and task.n in with_logs):
            self._add_task(run.id, driver)
        for task in list_own_tasks(run):
            if task.n not in with_logs:
                continue
            if task.is_dynamic:
                self._add_call(run.id, task)
            elif task.items is None:
                self._add_task(run.id, task)
            elif task.name not in self._finished and self._can_show_more(run.id):
                items = self._client.list_tasks(run.id, group=task.name, limit=MAX_OUTPUT_ITEMS).tasks
                for item in items:
                    self._add_task(run.id, item)
                is_complete = len(items) >= min(task.items.size, MAX_OUTPUT_ITEMS)
                if is_complete and all(item.state in FINAL_TASK_STATES for item in items):
                    self._finished.add(task.name)
            if task.items is not None and task.items.size > MAX_OUTPUT_ITEMS:
                self._hidden_notices[task.name] = (
                    f"Only the output of the first {MAX_OUTPUT_ITEMS} items of {task.name} is shown. "
                    f"For another item: {format_logs_command(run.id, f'{task.name}[ITEM]')}"
                )

    def _add_call(self, run: str, task: TaskView) -> None:
        function = get_function_name(task.name)
        shown = self._shown_calls[function]
        if task.name in shown or len(shown) < MAX_OUTPUT_ITEMS:
            shown.add(task.name)
            self._add_task(run, task)
        else:
            self._hidden_notices[function] = (
                f"Only the output of {MAX_OUTPUT_ITEMS} calls of {function} is shown. "
                f"For another call: warrener logs {run} TASK"
            )

    def _add_task(self, run: str, task: TaskView) -> None:
        is_old = self._since is not None and task.finished_at is not None and task.finished_at < self._since
        if is_old or task.cache_hit or not task.attempt:
            return
        # A task that waits for a retry has printed something, too.
        has_run = task.started_at is not None or task.tries > 0 or task.is_workflow_function
        key = (task.name, task.attempt)
        if has_run and key not in self._attempts and self._can_show_more(run):
            self._attempts[key] = _AttemptOutput(run, task.name, task.attempt)

    def _can_show_more(self, run: str) -> bool:
        can_show_more = len(self._attempts) < MAX_OUTPUT_TASKS
        if not can_show_more and self._line_count:
            self._report_limit(run)
        return can_show_more

    def _read_attempt(self, attempt: _AttemptOutput) -> None:
        try:
            lines = attempt.read(self._client)
        except NotFoundError:  # The run has been deleted.
            attempt.is_open = False
            return
        for line in lines:
            if line.startswith("warning: "):  # The items of a map tend to have the same one.
                if line in self._reported:
                    continue
                self._reported.add(line)
            attempt.line_count += 1
            self._line_count += 1
            if self._line_count > MAX_RUN_LINES:
                self._report_limit(attempt.run)
                return
            if attempt.line_count > MAX_TASK_LINES:
                command = format_logs_command(attempt.run, attempt.task)
                self._report(f"The rest of the output of {attempt.task} is not shown. To see it: {command}")
                attempt.is_open = False
                return
            self._lines.append(OutputLine(attempt.task, clean_output_line(line)))

    def _report_limit(self, run: str) -> None:
        if "" not in self._reported:
            self._reported.add("")
            self._report(f"The output of further tasks is not shown. To see it: warrener logs {run} TASK")

    def _report(self, notice: str) -> None:
        if notice not in self._reported:
            self._reported.add(notice)
            self._notices.append(notice)
