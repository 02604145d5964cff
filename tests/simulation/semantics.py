"""Check that runs follow their workflow definitions and the operator's commands.

Runs are compared with their definitions as written, and not with the planner's interpretation of them.
"""

from __future__ import annotations

import json
import sqlite3
from collections import Counter, defaultdict
from collections.abc import Callable
from typing import Any

from tests.simulation.executors import CONTINUE_EXIT
from tests.simulation.snapshots import RunSnapshot, TaskSnapshot
from warrener.messages.dispatches import Dispatch
from warrener.model.task_states import IN_FLIGHT_STATES, TaskState

_AUDIT_QUERY = "SELECT rowid, run, action, detail FROM audit_entries WHERE problem IS NULL AND rowid > ? ORDER BY rowid"
_ATTEMPTS = "SELECT cause, exit_code FROM attempts WHERE run = ? AND n = ? AND attempt < ?"


class WorkflowSemanticsChecker:
    """Checks each commit, and each dispatch when its execution begins."""

    def __init__(self, connection: sqlite3.Connection, violate: Callable[[str], None]) -> None:
        self._connection = connection
        self._violate = violate
        self._runs: dict[str, RunSnapshot] = {}
        self._tasks: dict[tuple[str, int], TaskSnapshot] = {}
        self._definitions: dict[str, dict[str, Any]] = {}
        self._corrupted: set[str] = set()
        self._last_audit_id = 0
        self._named: dict[str, set[tuple[str, str]]] = defaultdict(set)
        """For each kind of operator command, the chains and tasks that it has named."""

    def check_commit(
        self, runs: dict[str, RunSnapshot], tasks: dict[tuple[str, int], TaskSnapshot], corrupted: set[str]
    ) -> None:
        """Check one commit.

        Skip runs that ever had a corrupted row, because the scheduler may have failed them at any point.
        """
        before, self._runs, self._tasks = self._tasks, runs, tasks
        self._corrupted = corrupted
        own: dict[str, dict[str, TaskSnapshot]] = defaultdict(dict)
        for task in tasks.values():
            own[task.run][task.name] = task
        self._read_audit_entries(own)
        for run in runs.values():
            if run.id not in self._corrupted:
                self._check_bounds(run, own[run.id])
                for task in own[run.id].values():
                    self._check_task(before.get((run.id, task.n)), task)

    # ── Operator commands ────────────────────────────────────────────────────────────────────────────────────

    def _read_audit_entries(self, own: dict[str, dict[str, TaskSnapshot]]) -> None:
        done = self._connection.execute(_AUDIT_QUERY, (self._last_audit_id,)).fetchall()
        last = {run: number for number, run, *_ in done}
        for number, run, subject, text in done:
            self._last_audit_id, detail = number, json.loads(text or "{}")
            names = detail.get("tasks", ())
            self._named[subject] |= {(self._get_chain(run), name) for name in names}
            is_applied = subject == "skip" and bool(own[run])  # A new linked run has no tasks yet.
            if is_applied and last[run] == number and run not in self._corrupted:
                expected = TaskState.SUCCEEDED if detail["succeeded"] else TaskState.SKIPPED
                for task in map(own[run].__getitem__, names):
                    if task.state is not expected:
                        self._violate(f"the task {run}/{task.name} is {task.state} after a {subject}")

    # ── Workflow definitions ─────────────────────────────────────────────────────────────────────────────────

    def _check_bounds(self, run: RunSnapshot, own: dict[str, TaskSnapshot]) -> None:
        """Check that no more tasks are active than the run and each map allow."""
        top, active = self._get_definition(run.id), Counter[tuple[str, int | None]]()
        for task in own.values():
            if task.state in IN_FLIGHT_STATES and not task.is_internal:
                task_spec = self._get_task_spec(task)
                active["the run", top.get("max_parallel")] += 1
                if "for_each" in task_spec:
                    active[f"its map {task.parent}", task_spec["for_each"]["max_parallel"]] += 1
        for (subject, maximum), number in active.items():
            if maximum is not None and number > maximum:
                self._violate(f"{number} tasks of {run.id} are at work, and {subject} allows {maximum}")

    def _check_task(self, previous: TaskSnapshot | None, task: TaskSnapshot) -> None:
        name, task_spec = f"{task.run}/{task.name}", self._get_task_spec(task)
        needs_approval = "approve" in task_spec and (
            task_spec["approve"] is True or "default" not in task_spec["approve"]
        )
        if (
            needs_approval
            and task.attempt
            and (self._get_chain(task.run), self._get_map_or_task(task).name) not in self._named["approve"]
        ):
            self._violate(f"the task {name} began, and nobody approved it")
        if "checkpoint" in task_spec and previous != task:
            saved = [code for _, code in self._list_attempts(task, task.attempt + 1)].count(CONTINUE_EXIT)
            if task.tries > task.attempt - saved or (task.state, task.exit_code) == (TaskState.FAILED, CONTINUE_EXIT):
                self._violate(f"the task {name} asked to be continued, and that counts as a failure")

    # ── Dispatches ───────────────────────────────────────────────────────────────────────────────────────────

    def check_dispatch(self, dispatch: Dispatch) -> None:
        """Check that a dispatch has the correct map item and increased timeout."""
        task = self._tasks[dispatch.run, dispatch.n]
        if task.run in self._corrupted:
            return
        task_spec, expected = self._get_task_spec(task), dict[str, Any]()
        actual = {**dispatch.body.get("args", {}), "timeout": dispatch.timeout_s}
        if "item" in actual:
            index = int(dispatch.task_name.partition("[")[2].partition("]")[0])
            each = task_spec["for_each"]
            over, batch = each["over"] if "over" in each else [*range(int(each["json_lines"]))], each.get("batch")
            expected["item"] = over[index * batch :][:batch] if batch else over[index]
        if "grow" in task_spec.get("retries", ()):
            late = [cause for cause, _ in self._list_attempts(task, dispatch.attempt)].count("timeout")
            first_s, max_s = (
                int(text.removesuffix("s")) for text in (task_spec["timeout"], task_spec["retries"]["grow"]["max"])
            )
            expected["timeout"] = min(first_s * 2**late, max_s)
        for subject, value in expected.items():
            if actual[subject] != value:
                self._violate(f"the order of {dispatch.ref} has the {subject} {actual[subject]}; {value} is right")

    # ── Lookups ──────────────────────────────────────────────────────────────────────────────────────────────

    def _get_chain(self, run: str) -> str:
        return self._runs[run].first_run or run

    def _get_definition(self, run: str) -> dict[str, Any]:
        digest = self._runs[run].digest
        if digest not in self._definitions:
            found = self._connection.execute("SELECT definition FROM workflows WHERE digest = ?", (digest,))
            self._definitions[digest] = json.loads(found.fetchone()[0])
        return self._definitions[digest]

    def _get_map_or_task(self, task: TaskSnapshot) -> TaskSnapshot:
        """Return the map that the task is an item of, or the task itself if it is not an item."""
        return task if task.parent is None else self._tasks[task.run, task.parent]

    def _get_task_spec(self, task: TaskSnapshot) -> dict[str, Any]:
        task_spec: dict[str, Any] = self._get_definition(task.run)["tasks"].get(self._get_map_or_task(task).name, {})
        return {} if task.is_internal else task_spec

    def _list_attempts(self, task: TaskSnapshot, before: int) -> list[tuple[str | None, int | None]]:
        return self._connection.execute(_ATTEMPTS, (task.run, task.n, before)).fetchall()
