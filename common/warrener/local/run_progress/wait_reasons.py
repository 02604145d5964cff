"""Finds out why tasks make no progress."""

from __future__ import annotations

import re
from collections import defaultdict
from contextlib import suppress
from itertools import islice

from warrener.api.descriptions.task_display import UNSTARTED_STATES
from warrener.api.runs import MAX_OUTPUT_ITEMS, RunDetailView
from warrener.api.tasks import TaskView
from warrener.client.sync_client import Client
from warrener.core.errors import NotFoundError
from warrener.model.run_states import RunState
from warrener.model.task_kinds import get_function_name
from warrener.model.task_states import DeferredWaitType, TaskState

_EXPLAIN_AFTER_S = 3.0
_EXPLAIN_EVERY_S = 5.0
_MAX_EXPLAINED = 5


def _is_blocked(task: TaskView) -> bool:
    """Return whether a task waits for something other than its dependencies."""
    if task.state is TaskState.WAITING:
        return task.due_at is not None  # It waits for a retry or a delay.
    if task.state is TaskState.DEFERRED and task.items is not None:
        return not task.items.counts.get(TaskState.RUNNING)
    if task.state is TaskState.RUNNING:
        return task.progress is not None and task.progress.is_waiting
    return task.state in (*UNSTARTED_STATES, TaskState.DEFERRED) and task.wait_type != DeferredWaitType.CALLS


def get_target_reason(task: TaskView | None) -> str:
    """Return what a task waits for at its target, without the numbers, which change during one and the same wait."""
    if task is None or task.progress is None or not task.progress.is_waiting:
        return ""
    return re.sub(r"[\d.,]+", "", task.progress.message)


def _identify_wait(task: TaskView | None) -> object:
    """Return a value that changes when a blocked task or map makes progress, even if it is then blocked again."""
    if task is None:
        return None
    due_at = task.due_at if task.state is TaskState.WAITING and task.is_counted else None  # A lock is polled.
    return (
        task.name,
        task.state,
        task.attempt,
        task.wait_type,
        due_at,
        get_target_reason(task),
        task.items and task.items.counts,
    )


class WaitExplainer:
    """Asks the server why the tasks that have made no progress for a few seconds are waiting.

    Every task passes through blocked states on its way. So a map item is explained only if the previous look at its
    map found it in the same wait.
    """

    def __init__(self, client: Client) -> None:
        self._client = client
        self._due_s: dict[str, float] = {}
        self._waits: dict[str, object] = {}
        self._blocked_items: dict[str, object] = {}
        """The wait of the item that was last found to hold up each map."""
        self._has_needs = False
        self.reasons: dict[str, str] = {}
        self.stuck: set[str] = set()
        self.needs: dict[str, list[str]] = defaultdict(list)

    def update(self, run: RunDetailView, now_s: float) -> None:
        if not self._has_needs and run.state == RunState.RUNNING and not run.omitted:
            for edge in self._client.list_dependencies(run.id):
                self.needs[edge.task].append(edge.needs)
            self._has_needs = True
        # Like the items of a map, the queued calls of a function need no explanation while one of them is running.
        calls = [(task, get_function_name(task.name)) for task in run.tasks if task.is_dynamic]
        active = {function for task, function in calls if task.state in (TaskState.DISPATCHED, TaskState.RUNNING)}
        queued = {task.n for task, function in calls if task.state is TaskState.READY and function in active}
        blocked: dict[str, TaskView | None] = {t.name: t for t in run.tasks if t.n not in queued and _is_blocked(t)}
        if run.state == RunState.ACCEPTED or run.paused_at is not None:
            blocked = {"": None}
        previous, self._waits = self._waits, {name: _identify_wait(task) for name, task in blocked.items()}
        same = {name for name, wait in self._waits.items() if name in previous and previous[name] == wait}
        questions = {task.name for task in run.tasks if task.is_dynamic and task.wait_type == DeferredWaitType.APPROVAL}
        self._due_s = {
            name: self._due_s[name] if name in same else now_s + _EXPLAIN_AFTER_S * (name not in questions)
            for name in blocked
        }
        self._blocked_items = {name: wait for name, wait in self._blocked_items.items() if name in same}
        reasons = {name: reason for name, reason in self.reasons.items() if name in same}
        stuck = self.stuck & same
        # A map that follows another map is blocked too, but has nothing to explain, so it must not take the turn.
        due = sorted((name for name in blocked if self._due_s[name] <= now_s), key=self._due_s.__getitem__)
        for name in islice(due, _MAX_EXPLAINED):
            self._due_s[name] = now_s + _EXPLAIN_EVERY_S * (1 + len(blocked) // _MAX_EXPLAINED)
            with suppress(NotFoundError):
                reasons[name], is_stuck = self._explain(run.id, blocked[name])
                stuck = stuck | {name} if is_stuck else stuck - {name}
        self.reasons = {name: reason for name, reason in reasons.items() if reason}
        self.stuck = stuck

    def _explain(self, run: str, task: TaskView | None) -> tuple[str, bool]:
        """Return why a task or the run is waiting, or an empty string, and whether it is stuck."""
        if task is None:
            return self._client.explain_run(run).explanation, False
        prefix = ""
        part = task
        if task.items is not None and task.state is TaskState.DEFERRED:
            states = [*UNSTARTED_STATES, TaskState.DEFERRED, TaskState.WAITING]
            items = self._client.list_tasks(run, group=task.name, state=states, limit=MAX_OUTPUT_ITEMS).tasks
            first = next(filter(_is_blocked, items), None)
            if first is None:
                self._blocked_items.pop(task.name, None)
                return "", False
            wait = _identify_wait(first)
            if self._blocked_items.get(task.name) != wait:
                self._blocked_items[task.name] = wait
                return "", False
            prefix = f"{first.name}: "
            part = first
        view = self._client.explain_task(run, part.name)
        if view.state is not part.state:  # It has moved on just now.
            return "", False
        return prefix + view.explanation, view.is_stuck
