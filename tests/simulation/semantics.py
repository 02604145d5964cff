"""What the words of a workflow, and the wishes of people, promise about the course of a run.

Runs are held against their definitions as these were written, and not against what the planner has made of them.
"""

from __future__ import annotations

import json
import sqlite3
from collections import Counter, defaultdict
from collections.abc import Callable
from typing import Any

from tests.simulation.executors import CONTINUE_EXIT
from tests.simulation.snapshots import RunSeen, TaskSeen
from warrener.core.run_states import FINAL as FINAL_RUNS
from warrener.core.task_states import FINAL, IN_FLIGHT, State
from warrener.messages.dispatches import Order

_DONE = "SELECT rowid, run, what, reason, detail FROM interventions WHERE problem IS NULL AND rowid > ? ORDER BY rowid"
_ATTEMPTS = "SELECT cause, exit_code FROM attempts WHERE run = ? AND n = ? AND attempt < ?"


class Course:
    """Judges each commit, and each order whose work begins."""

    def __init__(self, connection: sqlite3.Connection, reopened: set[str], violate: Callable[[str], None]) -> None:
        self._connection, self._reopened, self._violate = connection, reopened, violate
        self._runs: dict[str, RunSeen] = {}
        self._tasks: dict[tuple[str, int], TaskSeen] = {}
        self._definitions: dict[str, dict[str, Any]] = {}
        self._hurt: set[str] = set()
        self._heard = 0
        self._named: dict[str, set[tuple[str, str]]] = defaultdict(set)
        """The tasks that each kind of intervention has named, with their runs."""
        self._changed: dict[tuple[str, int], int] = {}
        """The parameter of tasks that had not begun when a person changed it."""

    def is_given(self, task: TaskSeen) -> bool:
        """Tell whether a person, or a rescue file, says that a task has succeeded."""
        is_named = any((task.run, task.name) in self._named[what] for what in ("skip", "rescue"))
        return is_named and task.state is State.SUCCEEDED

    def committed(self, runs: dict[str, RunSeen], tasks: dict[tuple[str, int], TaskSeen], hurt: set[str]) -> None:
        """Judge a commit. A run that ever had a damaged row may not have known what its tasks say."""
        before, self._runs, self._tasks = self._tasks, runs, tasks
        self._hurt |= hurt
        own: dict[str, dict[str, TaskSeen]] = defaultdict(dict)
        for task in tasks.values():
            own[task.run][task.name] = task
        self._hear_people(own)
        for run in runs.values():
            if run.id not in self._hurt:
                self._check_bounds(run, own[run.id])
                for task in own[run.id].values():
                    self._check_task(before.get((run.id, task.n)), task, own[run.id])

    # ── what people wanted ───────────────────────────────────────────────────────────────────────────────────

    def _hear_people(self, own: dict[str, dict[str, TaskSeen]]) -> None:
        done = self._connection.execute(_DONE, (self._heard,)).fetchall()
        last = {run: number for number, run, *_ in done}
        for number, run, what, reason, text in done:
            self._heard, detail = number, json.loads(text or "{}")
            names = [reason] if what == "add" else [*detail.get("tasks", ()), *detail.get("done", ())]
            self._named[what] |= {(run, name) for name in names}
            if what == "change":
                self._hear_change(own[run], detail["params"]["p"])
            if what in ("skip", "rescue") and last[run] == number and run not in self._hurt:
                wanted = State.SUCCEEDED if what == "rescue" or detail["succeeded"] else State.SKIPPED
                for task in map(own[run].__getitem__, names):
                    if task.state is not wanted:
                        self._violate(f"the task {run}/{task.name} is {task.state} after a {what}")
        for run, name in self._named["add"]:
            if name not in own[run] or name not in self._definition(run)["tasks"]:
                self._violate(f"a person added {name} to the run {run}, which does not have it")

    def _hear_change(self, own: dict[str, TaskSeen], value: int) -> None:
        for task in own.values():
            self._changed.pop((task.run, task.n), None)
            if task.state in (State.WAITING, State.READY) and not task.attempt and task.parent is None:
                self._changed[task.run, task.n] = value

    # ── what definitions say ─────────────────────────────────────────────────────────────────────────────────

    def _check_bounds(self, run: RunSeen, own: dict[str, TaskSeen]) -> None:
        """See that no more tasks are at work than the run, each group and each map allow."""
        top, going = self._definition(run.id), Counter[tuple[str, int | None]]()
        for task in own.values():
            has_child = any(one.state not in FINAL_RUNS for one in self._children(task))
            if (task.state in IN_FLIGHT or has_child) and not task.reads:
                said = self._said(task)
                going["the run", top.get("max_parallel")] += 1
                if "group" in said:
                    going["its group", top["groups"][said["group"]]["max"]] += 1
                if "for_each" in said and run.id not in self._reopened:
                    going[f"its map {task.parent}", said["for_each"]["max_parallel"]] += 1
        for (what, most), number in going.items():
            if most is not None and number > most:
                self._violate(f"{number} tasks of {run.id} are at work, and {what} allows {most}")

    def _check_task(self, was: TaskSeen | None, task: TaskSeen, own: dict[str, TaskSeen]) -> None:
        name, said = f"{task.run}/{task.name}", self._said(task)
        if task.attempt and (task.run, task.name) in self._named["rescue"]:
            self._violate(f"the task {name} ran, and a rescue file calls it done")
        if task.kind == "workflow":
            self._check_children(name, task)
        if "adds" in said and task.state is State.SUCCEEDED:
            self._check_added(name, was, task, own)
        if "abort_on" in said and task.run not in self._reopened:
            self._check_abort(name, task, said["abort_on"])
        asks = "approve" in said and (said["approve"] is True or "default" not in said["approve"])
        if asks and task.attempt and (task.run, self._head(task).name) not in self._named["approve"]:
            self._violate(f"the task {name} began, and nobody approved it")
        if "checkpoint" in said.get("job", ()) and was != task:
            saved = [code for _, code in self._attempts(task, task.attempt + 1)].count(CONTINUE_EXIT)
            if task.tries > task.attempt - saved or (task.state, task.exit_code) == (State.FAILED, CONTINUE_EXIT):
                self._violate(f"the task {name} asked to be continued, and that counts as a failure")

    def _check_children(self, name: str, task: TaskSeen) -> None:
        """See that one inner run works for a task at a time, and that the task ends with it."""
        children = self._children(task)
        going = [one.id for one in children if one.state not in FINAL_RUNS]
        if len(children) > task.attempt or len(going) > (task.state is State.DEFERRED):
            self._violate(f"the task {name} is {task.state} after {len(children)} runs, and {going} work for it")
        is_done = task.state is State.SUCCEEDED and task.attempt and not self.is_given(task)
        if is_done and json.loads(task.output)["run"] not in [one.id for one in children if one.state == "succeeded"]:
            self._violate(f"the task {name} succeeded, and its run did not")

    def _check_added(self, name: str, was: TaskSeen | None, task: TaskSeen, own: dict[str, TaskSeen]) -> None:
        """See that a run has the tasks that one of its tasks has added, and none that an earlier attempt added."""
        if (was and was.state is State.CANCELLING) or self._runs[task.run].state in ("cancelling", "cancelled"):
            self._named["cancel"].add((task.run, task.name))  # too late to stop it, and too late to add
        wanted = json.loads(task.output).get("tasks")
        if wanted is None or (task.run, task.name) in self._named["cancel"]:
            return
        there = {one for one, said in self._definition(task.run)["tasks"].items() if said.get("added_by") == task.name}
        if wanted.keys() != there & own.keys():
            self._violate(f"the task {name} added {sorted(wanted)}, and its run has {sorted(there & own.keys())}")

    def _check_abort(self, name: str, task: TaskSeen, abort_on: dict[str, Any]) -> None:
        """See that the exit code ends the run, before any retry, and as the task says."""
        if task.exit_code != abort_on["exit"] or task.state is State.CANCELLED:
            return
        if task.state not in FINAL and task.exit_code:
            self._violate(f"the task {name} is tried again after the exit code that aborts its run")
        ends = {said["abort_on"]["as"] for said in self._definition(task.run)["tasks"].values() if "abort_on" in said}
        if (state := self._runs[task.run].state) in {"succeeded", "failed"} - ends:
            self._violate(f"the task {name} aborted its run as {abort_on['as']}, and that has {state}")

    # ── what workers are told ────────────────────────────────────────────────────────────────────────────────

    def ordered(self, order: Order) -> None:
        """See that an order has the right parameter, the right items, and the time that it has grown to."""
        task = self._tasks[order.run, order.n]
        if task.run in self._hurt:
            return
        said, wanted = self._said(task), dict[str, Any]()
        told = {**order.body.get("args", {}), "timeout": order.timeout_s}
        if "p" in told and (task.run, task.n) in self._changed:
            wanted["p"] = self._changed[task.run, task.n]
        if "item" in told:
            place = int(order.task_name.partition("[")[2].partition("]")[0])
            each = said["for_each"]
            over, batch = each["over"] if "over" in each else [*range(int(each["json_lines"]))], each.get("batch")
            wanted["item"] = over[place * batch :][:batch] if batch else over[place]
        if "grow" in said.get("retry", ()) and "repeat" not in said and task.run not in self._reopened:
            late = [cause for cause, _ in self._attempts(task, order.attempt)].count("timeout")
            first_s, most_s = (int(text.removesuffix("s")) for text in (said["timeout"], said["retry"]["grow"]["max"]))
            wanted["timeout"] = min(first_s * 2**late, most_s)
        for what, value in wanted.items():
            if told[what] != value:
                self._violate(f"the order of {order.ref} has the {what} {told[what]}; {value} is right")

    # ── looking up ───────────────────────────────────────────────────────────────────────────────────────────

    def _definition(self, run: str) -> dict[str, Any]:
        digest = self._runs[run].digest
        if digest not in self._definitions:
            found = self._connection.execute("SELECT definition FROM workflows WHERE digest = ?", (digest,))
            self._definitions[digest] = json.loads(found.fetchone()[0])
        return self._definitions[digest]

    def _head(self, task: TaskSeen) -> TaskSeen:
        """Return the map of an item, or else the task itself."""
        return task if task.parent is None else self._tasks[task.run, task.parent]

    def _said(self, task: TaskSeen) -> dict[str, Any]:
        said: dict[str, Any] = self._definition(task.run)["tasks"].get(self._head(task).name, {})
        return {} if task.reads else said

    def _children(self, task: TaskSeen) -> list[RunSeen]:
        return [run for run in self._runs.values() if run.parent == task.run and run.parent_n == task.n]

    def _attempts(self, task: TaskSeen, before: int) -> list[tuple[str | None, int | None]]:
        return self._connection.execute(_ATTEMPTS, (task.run, task.n, before)).fetchall()
