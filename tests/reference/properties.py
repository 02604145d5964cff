"""The properties that must hold in every scenario.

`results`: A run that succeeded has the outputs and files that the interpreter computes.
`nesting`: Limits, `max_parallel`, pauses and cancellations apply to a task however deeply it is nested. All checks use
    the workflow as it was before `move_into_subworkflows`, so moving tasks must change nothing, including the results.
`termination`: Every run ends. `finally` tasks run to completion, and `finally` runs once.
`admission`: `concurrency`, `overlap` and the parallelism of a backfill hold however a run starts or restarts, and
    every request that the gateway has accepted is carried out.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from typing import Any

from tests.reference.generator import LIMITS
from tests.reference.interpreter import SUCCEEDED, Interpreter
from tests.reference.programs import MOVED, ExternalState, normalize
from warrener.db.base import Transaction
from warrener.db.rows.tasks import TaskRow

ACTIVE = ("running", "cancelling")
FINAL = ("succeeded", "failed", "cancelled")


class ViolationError(Exception):
    """A property does not hold. `rule` is the name of the property and of the check, such as `nesting/limit`."""

    def __init__(self, rule: str, message: str) -> None:
        super().__init__(f"{rule}: {message}")
        self.rule = rule


@dataclass(eq=False)
class RunModel:
    """What the scenario knows about an outermost run.

    Attributes:
        name: A short name for the log.
        workflow: The current definition, before any tasks were moved into sub-workflows.
        params: The current parameters.
        origin: `schedule`, `backfill`, or `manual` for submissions and triggers.
        source_versions: The version of the external source that each task read last, by path.
        failed_paths: The tasks that the scenario has made fail at some time.
        is_overridden: The operator has explicitly mixed old and new results, as with `rerun --only`.
        is_forced: The operator has asked to stop `finally` tasks too, as with a second cancel.
        is_paused: The operator's pause is in effect.
        is_cancelled: The operator has cancelled the run, and it has not ended yet.
        awaits_restart: The gateway has accepted a retry, and the run has not changed its state since.
    """

    id: str
    name: str
    workflow: dict[str, Any]
    params: dict[str, Any]
    origin: str
    state: str = "accepted"
    external: ExternalState = field(default_factory=ExternalState)
    source_versions: dict[str, int] = field(default_factory=dict)
    failed_paths: set[str] = field(default_factory=set)
    is_overridden: bool = False
    is_forced: bool = False
    is_paused: bool = False
    is_cancelled: bool = False
    awaits_restart: bool = False
    has_started: bool = False
    was_cancelled_by_operator: bool = False
    end_count: int = 0

    def walk(self, path: str) -> Iterator[tuple[str, dict[str, Any], str]]:
        """Yield the path, the enclosing workflow and the task name for each level of a path, from the outside in."""
        workflow, prefix = self.workflow, ""
        for part in path.split("/")[1:]:
            name, prefix = part.partition("[")[0], f"{prefix}/{part}"
            yield prefix, workflow, name
            workflow = self.workflow.get("workflows", {}).get(workflow["tasks"][name].get("workflow"))

    def get_workflow(self, path: str) -> dict[str, Any] | None:
        """Return the workflow that the task at a path runs, if any. The empty path gives the outermost workflow."""
        if not path:
            return self.workflow
        *_, (_, workflow, name) = self.walk(path)
        return self.workflow.get("workflows", {}).get(workflow["tasks"][name].get("workflow"))

    def is_teardown(self, path: str) -> bool:
        """Return whether a task is a `finally` task, or is nested in one."""
        return any(name in workflow.get("finally", ()) for _, workflow, name in self.walk(path))


def join_path(path: str, task_name: str) -> str:
    return path if task_name == MOVED else f"{path}/{task_name}"


def check_results(run: RunModel, outputs: dict[str, Any], tx: Transaction) -> None:
    """Compare a run that has succeeded or failed with a fresh run.

    The inputs of the fresh run are the versions of the source that the tasks read last, and the failures that are
    still recorded in the run. A failure counts only if the scenario caused it, or if a sub-workflow failed. Of a failed
    run, only the tasks that succeeded are compared: they must not have worked with incomplete inputs.
    """
    rows = dict(_list_tasks(tx, run.id, ""))
    if run.state != SUCCEEDED and any(row.state == "cancelled" for row in rows.values()):
        return  # Which tasks a cancellation interrupts depends on timing.
    failing = {
        path
        for path, row in rows.items()
        if row.state == "failed" and (path in run.failed_paths or _is_subworkflow(row))
    }
    fresh = Interpreter(run.workflow.get("workflows", {}), lambda path: run.source_versions.get(path, -1), failing)
    result = fresh.run_workflow(run.workflow, run.params)
    actual, expected, files = normalize(outputs), normalize(result.output), fresh.state.files
    if run.state != SUCCEEDED:
        _compare(f"{run.name} failed, and the output of", actual, {name: expected.get(name) for name in actual})
        return
    if result.state != SUCCEEDED:
        raise ViolationError("results/state", f"{run.name} succeeded, but a fresh run fails if {failing} fail")
    _compare(f"{run.name}: the output of", actual, expected)
    _compare(f"{run.name}: the file", {path: run.external.files.get(path) for path in files}, files)


def _compare(subject: str, actual: dict[str, Any], expected: dict[str, Any]) -> None:
    for name in sorted(actual.keys() | expected.keys()):
        if actual.get(name) != expected.get(name):
            message = f"{subject} {name} is\n    {actual.get(name)}\nbut a fresh run gives\n    {expected.get(name)}"
            raise ViolationError("results/value", message)


def _is_subworkflow(row: TaskRow) -> bool:
    return row.kind == "workflow" and (row.parent is not None or '"for_each"' not in row.spec)


def _list_tasks(tx: Transaction, run: str, path: str) -> Iterator[tuple[str, TaskRow]]:
    """Yield the current tasks of a run and its sub-workflows. A later item replaces an earlier one of its name."""
    for name, row in {row.name: row for row in sorted(tx.tasks.list_by_run(run), key=lambda row: row.n)}.items():
        yield join_path(path, name), row
        if row.kind == "workflow" and row.state == "succeeded" and (child := tx.runs.get_child(row.ref)) is not None:
            yield from _list_tasks(tx, child.id, join_path(path, name))


def check_dispatch(run: RunModel, path: str) -> None:
    """Check that a task may start now."""
    if run.is_paused:
        raise ViolationError("nesting/pause", f"{run.name}{path} was dispatched while {run.name} is paused")
    if run.is_cancelled and not run.is_teardown(path):
        raise ViolationError("nesting/cancel", f"{run.name}{path} was dispatched after {run.name} was cancelled")


def check_parallelism(running: Collection[tuple[RunModel, str]]) -> None:
    """Check the limits and each `max_parallel` against the running attempts.

    For `max_parallel`, a sub-workflow counts as one task. A limit on a sub-workflow is taken by each task in it.
    """
    users: dict[tuple[str, str, int], set[str]] = defaultdict(set)
    for run, path in running:
        for prefix, workflow, name in run.walk(path):
            task, user = workflow["tasks"][name], run.name + prefix
            for limit in task.get("limits", ()):
                users["limit", limit, LIMITS[limit]].add(run.name + path)
            if "max_parallel" in workflow:
                users["max_parallel", user.rpartition("/")[0], workflow["max_parallel"]].add(user)
            if "max_parallel" in task.get("for_each", ()):
                users["max_parallel", user.rpartition("[")[0], task["for_each"]["max_parallel"]].add(user)
    for (kind, name, maximum), using in users.items():
        if len(using) > maximum:
            raise ViolationError(f"nesting/{kind}", f"{name} allows {maximum} at a time, but {sorted(using)} run")
    for (run, path), count in Counter(running).items():
        if count > 1:
            raise ViolationError("nesting/duplicate", f"{run.name}{path} has {count} attempts at the same time")


def check_stop(run: RunModel, path: str) -> None:
    """Check that the scheduler may stop an attempt."""
    if run.is_teardown(path) and not run.is_forced:
        raise ViolationError("termination/teardown-stopped", f"{run.name}{path} was stopped by a first cancel")


@dataclass
class FinallyMonitor:
    """Checks the `finally` tasks of one run, which may be the run of a sub-workflow.

    Attributes:
        run: The outermost run.
        path: The path of the task that the run works for. It is empty for the outermost run.
        reruns: The number of reruns since the run started. Each one may run the `finally` tasks once more.
    """

    run: RunModel
    path: str
    reruns: int = 0
    _successes: Counter[str] = field(default_factory=Counter)
    _since_last_work: set[str] = field(default_factory=set)

    def _list_paths(self) -> list[str]:
        return [f"{self.path}/{name}" for name in (self.run.get_workflow(self.path) or {}).get("finally", ())]

    def handle_dispatch(self, path: str, running: Collection[str]) -> None:
        """Check the dispatch of a task in or below the run. `running` has the paths of all claimed attempts."""
        final = self._list_paths()
        if path not in final:
            self._since_last_work.clear()
        elif self._successes[path] > self.reruns:
            raise ViolationError("termination/finally-twice", f"{self.run.name}{path} runs a second time")
        elif still_running := [other for other in running if other.startswith(f"{self.path}/") and other not in final]:
            raise ViolationError("termination/finally-early", f"{self.run.name}{path} starts while {still_running} run")

    def handle_success(self, path: str) -> None:
        self._successes[path] += 1
        self._since_last_work.add(path)

    def handle_end(self) -> None:
        self.reruns = 0
        self._successes.clear()
        for path in self._list_paths():
            if path in self.run.failed_paths or self.run.is_forced:
                return  # The next `finally` task depends on this one.
            if path not in self._since_last_work:
                raise ViolationError("termination/finally-missing", f"the run ended without {self.run.name}{path}")


def check_admission(runs: Collection[RunModel], backfill_parallel: int) -> None:
    """Check the limits on the number of active runs."""
    users: dict[tuple[str, int], list[str]] = defaultdict(list)
    for run in (run for run in runs if run.state in ACTIVE):
        if "concurrency" in run.workflow:
            users["concurrency", run.workflow["concurrency"]["max"]].append(run.name)
        if run.origin == "schedule":
            overlap = run.workflow["schedule"]["overlap"]
            users["overlap", overlap if isinstance(overlap, int) else 1].append(run.name)
        if run.origin == "backfill":
            users["backfill", backfill_parallel].append(run.name)
    for (kind, maximum), using in users.items():
        if len(using) > maximum:
            raise ViolationError(f"admission/{kind}", f"{kind} allows {maximum} at a time, but {using} are active")


def check_requests_carried_out(run: RunModel) -> None:
    """Check, at the end of a scenario, that no accepted retry and no logical time of a backfill was dropped."""
    if run.awaits_restart:
        raise ViolationError("admission/retry-dropped", f"the retry of {run.name} was accepted, but never happened")
    rejects = run.workflow.get("concurrency", {}).get("when_full") == "reject"
    if run.origin == "backfill" and rejects and not run.has_started and not run.was_cancelled_by_operator:
        raise ViolationError("admission/backfill-dropped", f"the backfill's run {run.name} was rejected")
