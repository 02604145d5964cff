"""The invariants that must hold after every commit and at the end.

They are checked with plain SQL, independently of the code under test.
"""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import Iterable
from typing import Any

from tests.simulation.corruption import RowCorruptor
from tests.simulation.events.invariants import EventInvariantChecker
from tests.simulation.executors import ExecutionLog
from tests.simulation.loop import SimLoop
from tests.simulation.semantics import WorkflowSemanticsChecker
from tests.simulation.snapshots import RUNS_QUERY, TASKS_QUERY, RunSnapshot, TaskSnapshot
from tests.simulation.store import LIMITS, SimDatabase
from tests.simulation.trace import Trace
from tests.support import reference_joins
from warrener.model.ids import AttemptRef, RunId
from warrener.model.run_states import COUNTS_AS_CANCELLED, FINAL_RUN_STATES
from warrener.model.task_states import (
    FINAL_TASK_STATES,
    IN_FLIGHT_STATES,
    TRANSITIONS,
    TaskFlag,
    TaskState,
)

MANUAL_OUTPUT = {"v": 0}
"""The output that the operator supplies when skipping a task."""
_EXTRA_QUERIES = ("SELECT * FROM maps", "SELECT count(*) FROM audit_entries")
_MAPS = "SELECT n, first, size, created, ended, failed, is_open FROM maps WHERE run = ?"
_WITHOUT_LIST = "SELECT n FROM maps WHERE run = ? AND size = 0 AND (created > 0 OR is_open)"
"""Selects the maps whose item file is still being read, could not be read, or was empty."""


def _compute_reachable_states() -> dict[TaskState, set[TaskState]]:
    """Return the states that each state can reach within one commit, through any transitions."""
    reached: dict[TaskState, set[TaskState]] = {state: {state} for state in TaskState}
    for _ in TaskState:
        for (state, _), after in TRANSITIONS.items():
            for known in reached.values():
                if state in known:
                    known.add(after)
    return reached


_REACHABLE = _compute_reachable_states()


class InvariantChecker:
    """Checks the invariants of runs and tasks, and reports violations to the event loop."""

    def __init__(
        self, loop: SimLoop, database: SimDatabase, executions: ExecutionLog, trace: Trace, corruption: RowCorruptor
    ) -> None:
        """Create a checker. The tasks of runs with corrupted rows are not checked."""
        self._corruption = corruption
        self._loop, self._database, self._executions, self._trace = loop, database, executions, trace
        self._changes = -1
        self._tasks: dict[tuple[str, int], TaskSnapshot] = {}
        self._rows: object = None
        self._runs: dict[str, RunSnapshot] = {}
        self._needs: dict[str, list[tuple[int, int, str | None]]] = {}
        self.accepted: dict[tuple[str, str], str] = {}
        """The run ID that the client received for each owner and key."""
        self._semantics = WorkflowSemanticsChecker(database.connection, loop.violate)
        self.events: EventInvariantChecker | None = None
        executions.on_dispatch = self._semantics.check_dispatch

    # ── What clients observe ─────────────────────────────────────────────────────────────────────────────────

    def record_acceptance(self, owner: str, key: str, run: str) -> None:
        """Record that a client received a run ID.

        Check that the run is committed, and that a key never changes its run.
        """
        known = self.accepted.setdefault((owner, key), run)
        if known != run:
            self._violate(f"the key {key} was given the runs {known} and {run}")
        if self._query_scalar("SELECT count(*) FROM runs WHERE id = ? AND owner = ? AND key = ?", run, owner, key) != 1:
            self._violate(f"the run {run} was accepted, but it is not in the store")

    # ── Checks after every commit ────────────────────────────────────────────────────────────────────────────

    def check_commit(self) -> None:
        changes = self._database.connection.total_changes
        if changes == self._changes:
            return
        self._changes = changes
        if self.events is not None:
            self.events.check_commit()
        for ref in list(self._executions.active):
            self._executions.check(ref)
        rows = [
            self._database.connection.execute(query).fetchall() for query in (RUNS_QUERY, TASKS_QUERY, *_EXTRA_QUERIES)
        ]
        if rows == self._rows:
            return  # Most commits only extend leases.
        self._rows = rows
        runs = {row[0]: RunSnapshot(*row) for row in rows[0]}
        tasks = {(row[0], row[1]): _to_snapshot(row) for row in rows[1]}
        self._check_no_rows_lost(runs, tasks)
        corrupted = self._corruption.runs
        for key, task in tasks.items():
            if task.run in corrupted:
                continue
            self._check_task(self._tasks.get(key), task, runs[task.run])
        self._semantics.check_commit(runs, tasks, corrupted)
        self._check_runs(runs, tasks)
        self._check_limits(
            [task for task in tasks.values() if task.state in IN_FLIGHT_STATES and "@" in task.scheduling_key]
        )
        self._runs, self._tasks = runs, tasks

    def _check_limits(self, limited: list[TaskSnapshot]) -> None:
        """Check that the in-flight tasks do not exceed any limit."""
        taken = Counter[str]()
        for task in limited:
            for token in task.scheduling_key.split("@")[0].split(","):
                name, _, weight = token.partition("!")[0].partition("*")
                taken[name] += int(weight or 1)
        for name, number in taken.items():
            if number > LIMITS.get(name, LIMITS["seat:*"]):
                self._violate(f"{number} of the limit {name} are taken")

    def _check_no_rows_lost(self, runs: dict[str, Any], tasks: dict[tuple[str, int], TaskSnapshot]) -> None:
        lost = [run for run in self._runs if run not in runs] + [key for key in self._tasks if key not in tasks]
        if lost:
            self._violate(f"rows are gone: {lost[:3]}")

    def _check_task(self, previous: TaskSnapshot | None, task: TaskSnapshot, run: RunSnapshot) -> None:
        if previous == task:
            return
        if task.is_internal:
            self._executions.recreating.add((task.run, task.n))
        name = f"{task.run}/{task.n}"
        before = previous.state if previous is not None else TaskState.WAITING
        if previous is None or previous.state is not task.state or previous.attempt != task.attempt:
            facts = (f"#{task.attempt}", f"{before}→{task.state}", task.worker or "-", task.cause or "")
            self._trace.add("store", "task", name, *facts)
        if task.state not in _REACHABLE[before]:
            self._violate(f"the task {name} went from {before} to {task.state}")
        if previous is not None and before in FINAL_TASK_STATES:
            self._violate(f"the final task {name} changed: {previous} became {task}")
        if previous is not None and task.attempt < previous.attempt:
            self._violate(f"the task {name} went back from attempt {previous.attempt} to {task.attempt}")
        stopped = self._runs.get(task.run, run).state in ("cancelling", "cancelled")
        if previous is not None and stopped and task.attempt > previous.attempt and not task.is_teardown:
            self._violate(f"the task {name} of a cancelled run got the attempt {task.attempt}")
        self._check_result(name, task)

    def _check_result(self, name: str, task: TaskSnapshot) -> None:
        if task.state is TaskState.SUCCEEDED and (task.message or "").startswith("cache hit"):
            if json.loads(task.output) not in self._executions.results:
                self._violate(f"the cache gave {name} the output {task.output}, which no cached task gave")
        elif task.state is TaskState.SUCCEEDED and (task.message or "").startswith("reused from run "):
            earlier = (other for other in self._tasks.values() if other.run == (task.message or "").split()[-1])
            if (task.name, task.state, task.output) not in {
                (other.name, other.state, other.output) for other in earlier
            }:
                self._violate(f"{name} has the output {task.output}, which the earlier run did not give")
        elif task.state is TaskState.SUCCEEDED and task.attempt and not task.is_internal:
            ref = AttemptRef(RunId(task.run), task.n, task.attempt)
            output = json.loads(task.output or "null")
            if output not in (MANUAL_OUTPUT, *self._executions.outputs.get(ref, ())):
                self._violate(f"the output of {name} is {output}, which attempt {task.attempt} did not give")
        if task.state is TaskState.FAILED and task.cause == "lost" and json.loads(task.policy).get("on_lost") != "fail":
            self._violate(f"the task {name} failed because its worker was lost; it should have been requeued")
        if task.state is TaskState.FAILED and task.cause == "cancelled":
            self._violate(f"the task {name} failed as cancelled, and nobody cancelled it")

    def _check_runs(self, runs: dict[str, RunSnapshot], tasks: dict[tuple[str, int], TaskSnapshot]) -> None:
        by_run: dict[str, dict[int, TaskSnapshot]] = defaultdict(dict)
        for task in tasks.values():
            by_run[task.run][task.n] = task
        keys = {(row[1], row[2]) for row in runs.values()}
        if len(keys) != len(runs):
            self._violate("two runs have one key")
        self._check_concurrency(runs.values())
        for run, _, _, state, count, unfinished, failed, cancelled, finished_at, *_ in runs.values():
            own = by_run[run]
            if state == "accepted" and len(own) < count:
                continue  # The run is being expanded in chunks.
            expected = (
                len(own),
                sum(task.state not in FINAL_TASK_STATES for task in own.values()),
                sum(task.has_failed and not task.excused for task in own.values()),
                sum(task.state in COUNTS_AS_CANCELLED for task in own.values()),
            )
            if (count, unfinished, failed, cancelled) != expected:
                self._violate(f"the run {run} counts {(count, unfinished, failed, cancelled)}, its tasks {expected}")
            done = state in FINAL_RUN_STATES
            if state != "accepted" and (done != (unfinished == 0) or done != (finished_at is not None)):
                self._violate(f"the run {run} is {state} with {unfinished} tasks unfinished")
            if run not in self._corruption.runs:
                self._check_needs(run, own)

    def _check_concurrency(self, runs: Iterable[RunSnapshot]) -> None:
        """Check that no more runs are active with one key than its `max` allows."""
        active = [run for run in runs if run.max_runs and run.state in ("running", "cancelling")]
        counts = Counter(run.concurrency for run in active)
        for run in active:
            if run.max_runs and counts[run.concurrency] > run.max_runs:
                self._violate(f"{counts[run.concurrency]} runs with the key {run.concurrency} are active")

    def _read_needs(self, run: str, own: dict[int, TaskSnapshot]) -> None:
        """Load the dependencies of a run."""
        cases = "coalesce(':' || (SELECT group_concat(value) FROM json_each(cases)), '')"  # The reference's notation.
        query = f"SELECT upstream, n, condition || {cases} FROM needs WHERE run = ?"
        needs = self._database.connection.execute(query, (run,)).fetchall()
        if own:
            self._needs[run] = needs

    def _check_needs(self, run: str, own: dict[int, TaskSnapshot]) -> None:
        self._read_needs(run, own)
        lists = self._check_maps(run, own)
        reading = {n for (n,) in self._database.connection.execute(_WITHOUT_LIST, (run,))}
        maps = {n: items for n, items in lists.items() if n not in reading}
        edges: dict[int, list[str | None]] = defaultdict(list)
        # For each chained map, the edge from its upstream map if that one failed or never had items.
        chained: dict[int, str | None] = {}
        for upstream, n, condition in self._needs.get(run, ()):
            need = own[upstream]
            if condition == "each" and upstream in maps:
                edges[n].append("kept")
                if not maps[upstream]:  # The upstream map has no recorded items.
                    chained[n] = {TaskState.SKIPPED: "void", TaskState.UPSTREAM_FAILED: "broken"}.get(need.state)
                elif need.state in FINAL_TASK_STATES - {TaskState.SUCCEEDED, TaskState.SKIPPED}:
                    chained[n] = "broken"
                continue
            # A cancellation does not propagate along edges, because each task is cancelled individually. The exceptions
            # are the successors of a map item.
            is_propagated = need.parent is not None
            over = need.state in FINAL_TASK_STATES and (need.state is not TaskState.CANCELLED or is_propagated)
            edges[n].append(reference_joins.evaluate_edge(condition, need.state, need.case) if over else None)
            if condition == "each":
                chained[n] = edges[n][-1]
        for task in own.values():
            is_free = TaskFlag.OVERRIDDEN & task.flags
            if task.state is not TaskState.CANCELLED and not is_free:
                self._check_join(task, edges[task.n], chained.get(task.n))

    def _check_maps(self, run: str, own: dict[int, TaskSnapshot]) -> dict[int, range]:
        """Check that each map counts its items correctly and ends with the last. Return the item numbers by map."""
        chained = {n for _, n, condition in self._needs.get(run, ()) if condition == "each"}
        rows = self._database.connection.execute(_MAPS, (run,)).fetchall()
        for n, first, size, made, ended, failed, is_open in rows:
            # Until a map has its list of items, it counts the task that reads the list.
            items = [task for task in own.values() if task.parent == n and first <= task.n < first + (size or made)]
            over = [task for task in items if task.state in FINAL_TASK_STATES]
            own_ends = [task for task in over if task.state is not TaskState.UPSTREAM_FAILED or task.cause == "awaits"]
            bad = [task for task in own_ends if task.state not in (TaskState.SUCCEEDED, TaskState.SKIPPED)]
            name, state = f"{run}/{n}", own[n].state
            may_need_approval = '"approve"' in own[n].policy and not own[n].flags & TaskFlag.PASSED_GATE
            if is_open != (state is TaskState.DEFERRED) and (
                is_open or not (may_need_approval or own[n].wait_type == "awaits")
            ):
                self._violate(f"the map {name} is {state}, and its items are {'open' if is_open else 'closed'}")
            if is_open and (made, ended, failed) != (len(items), len(over), len(bad)):
                found = (len(items), len(over), len(bad))
                self._violate(f"the map {name} counts {(made, ended, failed)} of its items, and has {found}")
            # A map that is chained to a `fail_fast` map gets only as many items as that map has started.
            is_done = state is TaskState.SUCCEEDED and not own[n].flags & TaskFlag.OVERRIDDEN
            if is_done and len(over) != (made if n in chained else size):
                self._violate(f"the map {name} succeeded with {len(over)} of {size} items")
        return {n: range(first, first + size) for n, first, size, *_ in rows}

    def _check_join(self, task: TaskSnapshot, edges: list[str | None], chained: str | None) -> None:
        """Check that the state of a task is consistent with the outcomes of its dependencies.

        `chained` is the edge from the upstream map of a chained map. If that map failed or has no items, the chained
        map ends in the same way even though its join would allow it to run.
        """
        name, left = f"{task.run}/{task.n}", edges.count(None)
        join = json.loads(task.policy).get("join", "all_succeeded")
        if task.state is TaskState.WAITING and task.unmet_needs:
            if task.unmet_needs != left and not task.is_finally:  # A `finally` task also waits for all other tasks.
                self._violate(f"the task {name} counts {task.unmet_needs} needs unmet; {left} are")
            return
        known = [edge for edge in edges if edge is not None]
        decided_eagerly = (join == "any" and "kept" in known) or (join == "all_succeeded" and "broken" in known)
        if left and not decided_eagerly:
            self._violate(f"the task {name} ({join}) is {task.state} before what it needs: {edges}")
        decision = reference_joins.evaluate_join(join, known)
        is_decided = task.state in FINAL_TASK_STATES - {
            TaskState.FAILED
        }  # A delay or an approval comes first, and the approval may be rejected.
        if decision == "run" and chained in ("void", "broken") and is_decided:
            decision = "skip" if chained == "void" else "fail"
        allowed = {
            TaskState.UPSTREAM_FAILED: "fail",
            TaskState.SKIPPED: "skip" if task.cause in ("case", "need") else "run",
        }
        if decision != ("run" if task.cause == "awaits" else allowed.get(task.state, "run")):
            self._violate(
                f"the task {name} is {task.state} ({task.cause}), and its needs ({join}) say: {decision} {edges}"
            )

    # ── Final checks ─────────────────────────────────────────────────────────────────────────────────────────

    def list_unfinished(self) -> list[str]:
        """Describe each accepted run that has not finished, including its tasks."""
        found = []
        for run in sorted(set(self._runs) | set(self.accepted.values())):
            row = self._runs.get(run)
            if row is None or row[3] not in FINAL_RUN_STATES:
                own = [f"{t.n}:{t.state}#{t.attempt}@{t.worker}" for t in self._tasks.values() if t.run == run]
                found.append(f"{run} {row[3] if row else 'missing'} {own}")
        return found

    def list_held(self) -> list[str]:
        """Return the runs with lost tasks that are held until an operator decides."""
        return sorted(
            {task.run for task in self._tasks.values() if task.state is TaskState.UNREACHABLE and task.due_at is None}
        )

    def list_pending_approvals(self) -> list[tuple[str, str]]:
        """Return the run and the name of each task that waits for approval."""
        return [(task.run, task.name) for task in self._tasks.values() if task.wait_type == "approval"]

    def get_run_state(self, run: str) -> str | None:
        row = self._runs.get(run)
        return None if row is None else row[3]

    def get_latest_run(self, run: str) -> str:
        """Return the latest run of a run's chain."""
        row = self._runs.get(run)
        return run if row is None else row.latest_run or run

    def count_leftovers(self) -> dict[str, int]:
        """Return the row count of each table that should be empty at the end but is not."""
        tables = ("outbox", "run_commands", "dead_letters")
        return {table: count for table in tables if (count := self._query_scalar(f"SELECT count(*) FROM {table}"))}

    def find_shard_imbalance(self, schedulers: list[str]) -> dict[str | None, int]:
        """Return the number of shards per leader, or an empty dict if these schedulers share all shards evenly."""
        rows = self._database.connection.execute("SELECT leader, count(*) FROM shards GROUP BY leader").fetchall()
        owned = dict.fromkeys(schedulers, 0) | dict(rows)
        even = owned.keys() == set(schedulers) and max(owned.values()) - min(owned.values()) <= 1
        return {} if even else owned

    def has_run(self, owner: str, key: str) -> bool:
        return bool(self._query_scalar("SELECT count(*) FROM runs WHERE owner = ? AND key = ?", owner, key))

    def _query_scalar(self, query: str, *values: Any) -> int:
        count: int = self._database.connection.execute(query, values).fetchone()[0]
        return count

    def _violate(self, message: str) -> None:
        self._loop.violate(message)


def _to_snapshot(row: tuple[Any, ...]) -> TaskSnapshot:
    return TaskSnapshot(row[0], row[1], TaskState(row[2]), *row[3:])
