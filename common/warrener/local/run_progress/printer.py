"""Prints the progress of a run as plain lines."""

from __future__ import annotations

import re
import sys
import time
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from datetime import UTC, datetime
from typing import TextIO

from warrener.api.descriptions.map_progress import format_map_progress
from warrener.api.descriptions.task_display import (
    UNSTARTED_STATES,
    count_progress,
    format_task_time,
    get_display_state,
    list_top_level_tasks,
)
from warrener.api.runs import RunDetailView
from warrener.api.tasks import TaskView
from warrener.formats.control_characters import strip_control_characters
from warrener.local.run_progress.updates import RunProgress
from warrener.local.run_progress.wait_reasons import get_target_reason
from warrener.model.task_kinds import get_function_name, get_map_name
from warrener.model.task_states import BUILD_ROLES, FINAL_TASK_STATES, MONITORED_STATES, TaskState

MAX_REPEATED_CALLS = 10
"""The number of calls of one function that get their own lines in plain output."""
_SLOW_BUILD_S = 10.0
_COUNTS_EVERY_S = 10.0
"""How often plain output repeats the counts of a map or a large run, if they have changed."""


def _is_routine_build(task: TaskView) -> bool:
    """Return whether a task is a generated env task that has neither failed nor taken long, as when it reuses one."""
    if task.role not in BUILD_ROLES or task.state in (TaskState.FAILED, TaskState.EXPIRED):
        return False
    ended_at = task.finished_at or datetime.now(UTC)
    return (ended_at - (task.started_at or ended_at)).total_seconds() < _SLOW_BUILD_S


class ProgressPrinter:
    """A progress callback that prints plain lines, for logs, pipes and notebooks."""

    def __init__(self, stream: TextIO | None = None, *, show_tasks: bool = True, show_waits: bool = True) -> None:
        """Create a printer.

        Args:
            stream: Where the lines go. The default is standard error.
            show_tasks: Whether to print a line when a task starts or ends. Notices and problems are always printed.
            show_waits: Whether to print why a task or the run makes no progress. Stuck tasks are always reported.
        """
        self._stream = stream
        self._show_tasks = show_tasks
        self._show_waits = show_waits
        self._states: dict[str, str] = {}
        self._counts: dict[str, tuple[str, float]] = {}
        self._explained: set[tuple[str, int, str]] = set()
        self._shown_calls = defaultdict[str, set[str]](set)
        self._has_hidden_calls = False
        self._problem = ""

    def __call__(self, progress: RunProgress) -> None:
        stream = self._stream or sys.stderr
        for line in self._list_lines(progress):
            stream.write(strip_control_characters(line) + "\n")
        stream.flush()

    def _list_lines(self, progress: RunProgress) -> Iterator[str]:
        run = progress.run
        tasks = list_top_level_tasks(run) if run is not None and self._show_tasks else []
        output: dict[str, list[str]] = defaultdict(list)
        for line in progress.output:
            output[get_map_name(line.task)].append(f"{line.task} | {line.text}")
        for failure in progress.failures if self._show_tasks else ():
            output[get_map_name(failure.task)].append(failure.text)
        drivers = [task.name for task in run.tasks if task.is_workflow_function] if run is not None else []
        # Several tasks may have run since the previous update, so each task's output goes between its own lines.
        for task in sorted(tasks, key=lambda task: (task.finished_at is None, task.finished_at or task.n, task.n)):
            if _is_routine_build(task) and task.name not in output and task.name not in self._states:
                continue
            has_ended = task.state in FINAL_TASK_STATES
            # A workflow function prints after the calls for which it has waited, and before the next ones.
            yield from output.pop(task.name, ()) if has_ended else output.pop(drivers[0], ()) if drivers else ()
            yield from self._describe_task(task) if run is not None and self._is_shown(run, task) else ()
        for lines in output.values():
            yield from lines
        yield from progress.notices
        if run is not None:
            if (run.omitted or self._has_hidden_calls) and self._show_tasks:
                yield from self._repeat_counts("", "{:,} of {:,} tasks have ended".format(*count_progress(run)))
            waits = {name: why for name, why in progress.waits.items() if self._show_waits or name in progress.stuck}
            yield from self._describe_waits(run, waits, progress.stuck)
        if progress.problem and not self._problem:
            yield progress.problem
        if run is not None or progress.problem:
            self._problem = progress.problem

    def _is_shown(self, run: RunDetailView, task: TaskView) -> bool:
        """Return whether a task gets its own lines. Most calls of a long loop or a large map are only counted."""
        if not task.is_dynamic:
            return True
        shown = self._shown_calls[get_function_name(task.name)]
        if len(shown) < MAX_REPEATED_CALLS and not (run.omitted and "[" in task.name):
            shown.add(task.name)
        self._has_hidden_calls |= task.name not in shown
        return task.name in shown

    def _describe_task(self, task: TaskView) -> Iterator[str]:
        state = get_display_state(task)
        has_ended = task.state in FINAL_TASK_STATES
        counts = format_map_progress(task.items) if task.items else ""
        line = f"{task.name} {state.replace('_', ' ')}"
        if (has_ended or state == TaskState.RUNNING) and self._states.get(task.name) != state:
            self._states[task.name] = state
            self._counts[task.name] = (f"{line}: {counts}", time.monotonic())
            took = format_task_time(task) if has_ended else ""
            is_unsuccessful = has_ended and task.state not in (TaskState.SUCCEEDED, TaskState.CANCELLED)
            message = (task.message or "") if is_unsuccessful or task.has_note else ""
            note = counts or message.partition("\n")[0]
            yield line + (f" after {took}" if took else "") + (f": {note}" if note else "")
        elif counts and state in MONITORED_STATES:
            yield from self._repeat_counts(task.name, f"{line}: {counts}")

    def _repeat_counts(self, name: str, line: str) -> Iterator[str]:
        previous, printed_s = self._counts.setdefault(name, ("", time.monotonic()))
        if line != previous and time.monotonic() >= printed_s + _COUNTS_EVERY_S:
            self._counts[name] = (line, time.monotonic())
            yield line

    def _describe_waits(self, run: RunDetailView, waits: Mapping[str, str], stuck: Collection[str]) -> Iterator[str]:
        """Say once per attempt and reason why a task waits. One that only waits behind running ones needs no line."""
        is_busy = bool(run.counts.get(TaskState.RUNNING))
        tasks = {task.name: task for task in run.tasks}
        for name, reason in waits.items():
            if name.startswith("workflow-timer"):  # It only limits how long the function waits for other calls.
                continue
            task = tasks.get(name)
            is_queued = task is not None and (task.state in UNSTARTED_STATES[:2] or task.items is not None)
            key = (name, task.attempt if task else 0, get_target_reason(task))
            if name in stuck:  # A person has to act, and the cause may become known only later.
                key = (*key[:2], re.sub(r"\([^()]*\)|(?<!\S)[^\s\d]*\d\S*", "", reason))
            is_repeated = task is not None and task.wait_type is None and not self._is_shown(run, task)
            if key not in self._explained and (name in stuck or not (is_repeated or (is_busy and is_queued))):
                self._explained.add(key)
                yield f"{name or f'Run {run.id}'} is waiting: {reason}"
