"""The properties that must hold in every scenario.

`results`: A run that succeeded has the outputs and files that the interpreter computes.
`dispatch`: Limits, `max_parallel`, pauses and cancellations apply to every task.
`termination`: Every run ends. `finally` tasks run to completion, and `finally` runs once.
`reuse`: A linked run repeats a succeeded task only if that or a task upstream of it has run again or was selected.
`admission`: `concurrency`, `overlap` and the parallelism of a backfill hold however a run starts, and
    every request that the gateway has accepted is carried out.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Any

from tests.reference.generator import LIMITS
from tests.reference.interpreter import SUCCEEDED, Interpreter
from tests.reference.programs import ExternalState
from warrener_services.control_plane.db.base import Transaction

ACTIVE = ("running", "cancelling")
FINAL = ("succeeded", "failed", "cancelled")


class ViolationError(Exception):
    """A property does not hold. `rule` is the name of the property and of the check, such as `dispatch/limit`."""

    def __init__(self, rule: str, message: str) -> None:
        super().__init__(f"{rule}: {message}")
        self.rule = rule


@dataclass(eq=False)
class RunModel:
    """What the scenario knows about a chain of runs.

    Attributes:
        id: The ID of the latest run.
        planned_id: The ID of a run of the chain that has tasks, if any has.
        name: A short name for the log.
        workflow: The definition.
        params: The current parameters.
        origin: `schedule`, `backfill`, or `manual` for submissions and triggers.
        source_versions: The version of the external source that each task read last, by name.
        failed_tasks: The tasks that the scenario has made fail at some time.
        reusable: The tasks that have succeeded, and have had no reason to run again since.
        is_overridden: The operator has explicitly mixed old and new results, as with `rerun --only`.
        is_forced: The operator has asked to stop `finally` tasks too, as with a second cancel.
        is_paused: The operator's pause is in effect.
        is_cancelled: The operator has cancelled the run, and it has not ended yet.
        awaits_restart: The gateway has accepted a retry, and the linked run has not changed its state since.
    """

    id: str
    name: str
    workflow: dict[str, Any]
    params: dict[str, Any]
    origin: str
    planned_id: str = ""
    state: str = "accepted"
    external: ExternalState = field(default_factory=ExternalState)
    source_versions: dict[str, int] = field(default_factory=dict)
    failed_tasks: set[str] = field(default_factory=set)
    reusable: set[str] = field(default_factory=set)
    is_overridden: bool = False
    is_forced: bool = False
    is_paused: bool = False
    is_cancelled: bool = False
    awaits_restart: bool = False
    has_started: bool = False
    was_cancelled_by_operator: bool = False

    def is_teardown(self, task: str) -> bool:
        """Return whether a task is a `finally` task."""
        return task in self.workflow.get("finally", ())


def check_results(run: RunModel, outputs: dict[str, Any], tx: Transaction) -> None:
    """Compare a run that has succeeded or failed with a fresh run.

    The inputs of the fresh run are the versions of the source that the tasks read last, and the failures that are
    still recorded in the run. A failure counts only if the scenario caused it. Of a failed run,
    only the tasks that succeeded are compared: they must not have worked with incomplete inputs.
    """
    rows = {row.name: row for row in tx.tasks.list_by_run(run.id)}
    if run.state != SUCCEEDED and any(row.state == "cancelled" or row.cause == "rejected" for row in rows.values()):
        return  # Which tasks a cancellation interrupts depends on timing, and a selection leaves some out.
    failing = {name for name, row in rows.items() if row.state == "failed" and name in run.failed_tasks}
    fresh = Interpreter(lambda name: run.source_versions.get(name, -1), failing)
    result = fresh.run_workflow(run.workflow, run.params)
    files = fresh.state.files
    if run.state != SUCCEEDED:
        _compare(f"{run.name} failed, and the output of", outputs, {name: result.output.get(name) for name in outputs})
        return
    if result.state != SUCCEEDED:
        raise ViolationError("results/state", f"{run.name} succeeded, but a fresh run fails if {failing} fail")
    _compare(f"{run.name}: the output of", outputs, result.output)
    _compare(f"{run.name}: the file", {task: run.external.files.get(task) for task in files}, files)


def _compare(subject: str, actual: dict[str, Any], expected: dict[str, Any]) -> None:
    for name in sorted(actual.keys() | expected.keys()):
        if actual.get(name) != expected.get(name):
            message = f"{subject} {name} is\n    {actual.get(name)}\nbut a fresh run gives\n    {expected.get(name)}"
            raise ViolationError("results/value", message)


def check_dispatch(run: RunModel, task: str) -> None:
    """Check that a task may start now."""
    if run.is_paused:
        raise ViolationError("dispatch/pause", f"{run.name}/{task} was dispatched while {run.name} is paused")
    if run.is_cancelled and not run.is_teardown(task):
        raise ViolationError("dispatch/cancel", f"{run.name}/{task} was dispatched after {run.name} was cancelled")
    if task in run.reusable and not run.is_teardown(task):
        raise ViolationError(
            "reuse/repeated", f"{run.name}/{task} has succeeded before, and nothing upstream has changed"
        )


def check_parallelism(running: Collection[tuple[RunModel, str]]) -> None:
    """Check the limits and each `max_parallel` against the running attempts."""
    users: dict[tuple[str, str, int], set[str]] = defaultdict(set)
    for run, task in running:
        name = task.partition("[")[0]
        fields = run.workflow["tasks"][name]
        user = f"{run.name}/{task}"
        for limit in fields.get("limits", ()):
            users["limit", limit, LIMITS[limit]].add(user)
        if "max_parallel" in run.workflow:
            users["max_parallel", run.name, run.workflow["max_parallel"]].add(user)
        if "max_parallel" in fields.get("for_each", ()):
            users["max_parallel", f"{run.name}/{name}", fields["for_each"]["max_parallel"]].add(user)
    for (kind, name, maximum), using in users.items():
        if len(using) > maximum:
            raise ViolationError(f"dispatch/{kind}", f"{name} allows {maximum} at a time, but {sorted(using)} run")
    for (run, task), count in Counter(running).items():
        if count > 1:
            raise ViolationError("dispatch/duplicate", f"{run.name}/{task} has {count} attempts at the same time")


def check_stop(run: RunModel, task: str) -> None:
    """Check that the scheduler may stop an attempt."""
    if run.is_teardown(task) and not run.is_forced:
        raise ViolationError("termination/teardown-stopped", f"{run.name}/{task} was stopped by a first cancel")


@dataclass
class FinallyMonitor:
    """Checks the `finally` tasks of each run of a chain."""

    run: RunModel
    _successes: Counter[str] = field(default_factory=Counter)
    _since_last_work: set[str] = field(default_factory=set)

    def handle_dispatch(self, task: str, running: Collection[str]) -> None:
        """Check the dispatch of a task of the run. `running` has the tasks of all claimed attempts."""
        final = self.run.workflow.get("finally", ())
        if task not in final:
            self._since_last_work.clear()
        elif self._successes[task]:
            raise ViolationError("termination/finally-twice", f"{self.run.name}/{task} runs a second time")
        elif still_running := [other for other in running if other not in final]:
            raise ViolationError(
                "termination/finally-early", f"{self.run.name}/{task} starts while {still_running} run"
            )

    def handle_success(self, task: str) -> None:
        self._successes[task] += 1
        self._since_last_work.add(task)

    def handle_end(self) -> None:
        self._successes.clear()
        for task in self.run.workflow.get("finally", ()):
            if task in self.run.failed_tasks or self.run.is_forced:
                return  # The next `finally` task depends on this one.
            if task not in self._since_last_work:
                raise ViolationError("termination/finally-missing", f"the run ended without {self.run.name}/{task}")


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
