"""Explain why a run is waiting, without reading all of its tasks.

The main reason is that of the run itself if it has not been admitted, is paused or has no scheduler. Otherwise it is
the reason of one task: among those that no longer wait for other tasks, the one whose wait most likely needs a person's
attention.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import NamedTuple

from warrener.api.runs import RunPage
from warrener.api.tasks import PilotView, ReferenceView, RunExplanationView, WaitReasonView
from warrener.messages.usage_and_progress import ProgressSnapshot
from warrener.model.ids import RunId, TaskRef, get_creation_key
from warrener.model.run_states import RunState
from warrener.model.task_states import FILE_REQUEST_ROLES, HIDDEN_ROLES, DeferredWaitType, TaskState
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.gateway.explain.explainer import WaitExplainer
from warrener_services.gateway.explain.ready_tasks import explain_ready
from warrener_services.gateway.explain.tasks import (
    MAX_EXPLAINED,
    START_OVERDUE_AFTER,
    explain_run_state,
    explain_target_outage,
    explain_tasks,
    is_start_overdue,
)
from warrener_services.gateway.explanation_formatting import MAX_LISTED_NAMES
from warrener_services.gateway.queries.runs import get_latest_progress

_SAMPLE_SIZE = 10
"""How many of a run's ready, in-flight and delayed tasks each are considered for its main reason."""
_MAX_EXAMINED_TASKS = 200
"""How many of a run's started tasks are read to decide whether it is idle."""
_MAX_FAILED_TASKS = 200
_STARTED_STATES = (TaskState.DISPATCHED, TaskState.RUNNING, TaskState.CANCELLING)


def build_run_explanation(explainer: WaitExplainer, run: RunRow, max_tasks: int) -> RunExplanationView:
    """Explain a run and its first `max_tasks` unfinished tasks, unless a missing scheduler holds up all of them."""
    tx = explainer.tx
    no_scheduler = explainer.describe_missing_scheduler(run)
    explanation = explain_run_state(
        run,
        _count_unfinished(tx, run),
        explainer.now,
        no_scheduler=no_scheduler,
        others=_list_competing_runs(explainer, run),
        tasks=tx.tasks.list_failed(run.id, _MAX_FAILED_TASKS) if run.state == RunState.FAILED else (),
    ).text
    if run.state == RunState.CANCELLED:
        entries = tx.commands.list_audit_entries(run.id)
        reasons = [entry.reason for entry in entries if entry.action == "cancel" and entry.reason]
        explanation += f" Reason: {reasons[-1]}." if reasons else ""
    lists_tasks = max_tasks > 0 and not run.is_finished and no_scheduler is None
    unfinished = tx.tasks.list_unfinished(run.id, max_tasks) if lists_tasks else ()
    return RunExplanationView(
        run=run.id,
        state=run.state,
        explanation=explanation,
        wait_reason=find_wait_reason(explainer, run),
        tasks=explain_tasks(explainer, run, unfinished),
        pilots=list_pilots(tx, run.id),
    )


def _count_unfinished(tx: Transaction, run: RunRow) -> int:
    """Count a run's unfinished tasks as its progress does: a map counts as its items, and helpers do not count."""
    if run.is_finished:
        return 0
    sample = tx.tasks.list_active_sample(run, _SAMPLE_SIZE)
    hidden = sum(task.role in HIDDEN_ROLES or task.policy.is_workflow_function for task in sample)
    open_maps = [row for row in tx.maps.list_with_items(run.id) if row.is_open]
    uncreated = sum(row.size - row.created for row in open_maps)
    return max(1, run.unfinished - hidden - len(open_maps) + uncreated)


def list_pilots(tx: Transaction, run: RunId) -> list[PilotView]:
    """Return the pilot jobs that have run tasks of a run, oldest first."""
    rows = sorted(tx.tasks.list_pilots(run), key=lambda row: [(len(part), part) for part in row.job_id.split("_")])
    return [PilotView.from_row(row, busy=row.busy_cpu_s / (row.cpus * row.elapsed_s or 1)) for row in rows]


def add_wait_reasons(explainer: WaitExplainer, page: RunPage) -> RunPage:
    """Return a page in which the first `MAX_EXPLAINED` unfinished runs have their `wait_reason`."""
    ids = [RunId(view.id) for view in page.runs if not view.is_finished][:MAX_EXPLAINED]
    reasons = {str(run.id): find_wait_reason(explainer, run) for run in explainer.tx.runs.load(ids).values()}
    views = [view.model_copy(update={"wait_reason": reasons.get(view.id)}) for view in page.runs]
    return page.model_copy(update={"runs": views})


def find_wait_reason(explainer: WaitExplainer, run: RunRow) -> WaitReasonView | None:
    """Return the main reason why a run is waiting, or `None` if it has finished or is simply executing tasks."""
    tx = explainer.tx
    if run.is_finished:
        return None
    no_scheduler = explainer.describe_missing_scheduler(run)
    if run.state == RunState.ACCEPTED or run.paused_at is not None or no_scheduler is not None:
        others = _list_competing_runs(explainer, run)
        holders = [other for other in others if run.waits_for == "origin" or other.blocked is False]
        explanation = explain_run_state(run, run.unfinished, explainer.now, no_scheduler=no_scheduler, others=others)
        return WaitReasonView(
            run=run.id,
            summary=explanation.summary,
            resumes_at=explanation.resumes_at,
            explanation=explanation.text,
            is_run_idle=run.state == RunState.ACCEPTED or _is_idle(explainer, run, _load_sample(explainer, run)),
            references=[ReferenceView(type="run", name=other.id) for other in holders[:MAX_LISTED_NAMES]],
        )
    sample = _load_sample(explainer, run)
    task = _choose_blocking_task(explainer, sample)
    if task is None:
        return None
    (view,) = explain_tasks(explainer, run, [_load_visible(tx, task)], is_brief=True)
    return WaitReasonView.from_row(view, run=run.id, is_run_idle=_is_idle(explainer, run, sample))


def _load_visible(tx: Transaction, task: TaskRow) -> TaskRow:
    """Return the whole row of a task, or that of a task which waits for it if it is a hidden helper."""
    if task.role in FILE_REQUEST_ROLES or task.wait_type in (DeferredWaitType.CACHE, DeferredWaitType.FILES):
        task = tx.tasks.load([task.ref]).get(task.ref, task)
    if task.role not in FILE_REQUEST_ROLES:
        return task
    numbers = {task.parent, *task.wait_state.waiters[:_SAMPLE_SIZE]}  # A map waits for the helper of its next items.
    waiters = tx.tasks.load([TaskRef(task.run, n) for n in numbers if n is not None]).values()
    return next((row for row in waiters if row.wait_state.awaited_helper == task.n), task)


class _TaskSample(NamedTuple):
    """Some unfinished tasks, and the latest progress of those that report any.

    `is_complete` means that the sample has all of the run's in-flight and delayed tasks.
    """

    tasks: Sequence[TaskRow]
    progress: Mapping[TaskRef, ProgressSnapshot]
    is_complete: bool = False

    def is_waiting_at_target(self, task: TaskRow) -> bool:
        """Return whether a task has a worker but has not begun, like a job in the queue of a cluster."""
        is_waiting = task.ref in self.progress and self.progress[task.ref].is_waiting
        return is_waiting or task.state in (TaskState.QUEUED, TaskState.SUSPENDED)

    def has_executing_task(self, now: datetime) -> bool:
        """Return whether a worker or an external system is working on one of the tasks, or may just have begun to."""
        return any(
            task.wait_type is DeferredWaitType.CALLBACK
            or (
                task.state in _STARTED_STATES
                and not is_start_overdue(task, now)
                and not self.is_waiting_at_target(task)
            )
            for task in self.tasks
        )


def _load_sample(explainer: WaitExplainer, run: RunRow) -> _TaskSample:
    """Read some of a run's ready, in-flight and delayed tasks. Maps are left out, because they wait for their items."""
    found = explainer.tx.tasks.list_active_sample(run, _SAMPLE_SIZE)
    tasks = [
        task for task in found if not (task.state is TaskState.DEFERRED and task.for_each and task.wait_type is None)
    ]
    is_complete = sum(task.state is not TaskState.READY for task in found) < _SAMPLE_SIZE
    return _TaskSample(tasks, get_latest_progress(explainer.tx, tasks), is_complete)


def _is_idle(explainer: WaitExplainer, run: RunRow, sample: _TaskSample) -> bool:
    """Return whether nothing executes in a run. If the sample does not decide this, it takes three queries."""
    tx = explainer.tx
    now = explainer.now
    if sample.has_executing_task(now):
        return False
    if sample.is_complete:
        return True
    if tx.tasks.has_external_work(run.id):
        return False
    started = tx.tasks.list_possibly_started([run.id], now - START_OVERDUE_AFTER, _MAX_EXAMINED_TASKS)
    return not _TaskSample(started, get_latest_progress(tx, started)).has_executing_task(now)


def _choose_blocking_task(explainer: WaitExplainer, sample: _TaskSample) -> TaskRow | None:
    """Return the task whose wait matters most."""

    def rank(task: TaskRow) -> int | None:
        reasons = (
            task.state is TaskState.UNREACHABLE or _is_stuck(explainer, task),
            task.wait_type is DeferredWaitType.APPROVAL,
            task.state in (TaskState.READY, TaskState.CANCELLING),
            sample.is_waiting_at_target(task) or is_start_overdue(task, explainer.now),
            task.state in (TaskState.WAITING, TaskState.DEFERRED),
        )
        if task.wait_type is DeferredWaitType.CALLS:  # One of its calls is the reason.
            return None
        if task.wait_type is DeferredWaitType.DRIVER and len(sample.tasks) > 1:
            return None  # Its program is waiting for the other tasks.
        return reasons.index(True) if any(reasons) else None

    ranked = [(position, task.n, task) for task in sample.tasks if (position := rank(task)) is not None]
    return min(ranked)[2] if ranked else None


def _is_stuck(explainer: WaitExplainer, task: TaskRow) -> bool:
    if task.state is TaskState.READY:
        return explain_ready(explainer, task).is_stuck
    return explain_target_outage(explainer, task) is not None


def _list_competing_runs(explainer: WaitExplainer, run: RunRow) -> Sequence[RunRow]:
    """Return the first runs that hold, or are queued for, the concurrency slots that a blocked run needs."""
    if run.blocked and run.waits_for == "origin":
        slots = explainer.list_origin_slots(run.origin_schedule)
        holders = {item.run for item in slots if item.origin == run.origin and (item.is_granted or not item.waits_for)}
        oldest = sorted(holders - {run.id}, key=get_creation_key)[:MAX_LISTED_NAMES]
        return [*explainer.tx.runs.load(oldest).values()]
    return explainer.list_concurrent_runs(run.concurrency) if run.concurrency and run.blocked else ()
