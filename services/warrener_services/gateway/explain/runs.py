"""Explain why a run is waiting, without reading all of its tasks.

The main reason is that of the run itself if it has not been admitted or is paused. Otherwise it is the reason of one
task: among those that no longer wait for other tasks, the one whose wait most likely needs a person's attention.
"""

from __future__ import annotations

from collections.abc import Sequence

from warrener.api.runs import RunPage
from warrener.api.tasks import ReferenceView, RunExplanationView, WaitReasonView
from warrener.core.ids import RunId, get_creation_key
from warrener.core.run_states import RunState
from warrener.core.task_states import DeferredWaitType, TaskState
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener_services.gateway.explain.placement import PlacementExplainer
from warrener_services.gateway.explain.tasks import explain_run_state, explain_tasks
from warrener_services.gateway.explanation_formatting import MAX_LISTED_NAMES
from warrener_services.gateway.queries.runs import get_latest_progress, is_resume_pending

MAX_EXPLAINED = 100
"""The maximum number of tasks of a run, and of runs of a list, that one response explains."""
_SAMPLE_SIZE = 10
"""How many of a run's ready, in-flight and delayed tasks each are considered for its main reason."""
_MAX_FAILED_TASKS = 200


def build_run_explanation(explainer: PlacementExplainer, run: RunRow, max_tasks: int) -> RunExplanationView:
    """Explain a run and its first `max_tasks` unfinished tasks."""
    tx = explainer.tx
    explanation = explain_run_state(
        run,
        run.unfinished,
        explainer.now,
        resume_pending=is_resume_pending(tx, run),
        others=_list_competing_runs(explainer, run),
        tasks=tx.tasks.list_failed(run.id, _MAX_FAILED_TASKS) if run.state == RunState.FAILED else (),
    )
    if run.state == RunState.CANCELLED:
        entries = tx.commands.list_audit_entries(run.id)
        reasons = [entry.reason for entry in entries if entry.action == "cancel" and entry.reason]
        explanation += f" Reason: {reasons[-1]}." if reasons else ""
    unfinished = tx.tasks.list_unfinished(run.id, max_tasks) if max_tasks and not run.is_finished else ()
    return RunExplanationView(
        run=run.id,
        state=run.state,
        explanation=explanation,
        wait_reason=find_wait_reason(explainer, run),
        tasks=explain_tasks(explainer, run, unfinished),
    )


def add_wait_reasons(explainer: PlacementExplainer, page: RunPage) -> RunPage:
    """Return a page in which the first `MAX_EXPLAINED` unfinished runs have their `wait_reason`."""
    ids = [RunId(view.id) for view in page.runs if not view.is_finished][:MAX_EXPLAINED]
    reasons = {str(run.id): find_wait_reason(explainer, run) for run in explainer.tx.runs.load(ids).values()}
    views = [view.model_copy(update={"wait_reason": reasons.get(view.id)}) for view in page.runs]
    return page.model_copy(update={"runs": views})


def find_wait_reason(explainer: PlacementExplainer, run: RunRow) -> WaitReasonView | None:
    """Return the main reason why a run is waiting, or `None` if it has finished or is simply executing tasks."""
    tx = explainer.tx
    if run.is_finished:
        return None
    if run.state == RunState.ACCEPTED or run.paused_at is not None:
        others = _list_competing_runs(explainer, run)
        holders = [other for other in others if run.waits_for == "origin" or other.blocked is False]
        return WaitReasonView(
            run=run.id,
            explanation=explain_run_state(run, run.unfinished, explainer.now, others=others),
            references=[ReferenceView(type="run", name=other.id) for other in holders[:MAX_LISTED_NAMES]],
        )
    task = _choose_blocking_task(explainer, run)
    if task is None:
        return None
    if task.child_run is not None and (child := tx.runs.load([task.child_run]).get(task.child_run)) is not None:
        return find_wait_reason(explainer, child)
    (view,) = explain_tasks(explainer, run, [task], is_brief=True)
    return WaitReasonView.from_row(view, run=run.id)


def _choose_blocking_task(explainer: PlacementExplainer, run: RunRow) -> TaskRow | None:
    """Return the task whose wait matters most. Maps are ignored, because they only wait for their items."""
    sample = [
        task
        for task in explainer.tx.tasks.list_active_sample(run, _SAMPLE_SIZE)
        if not task.is_cache_attempt or task.state is TaskState.READY
        if not (task.state is TaskState.DEFERRED and task.for_each and task.wait_type is None)
    ]
    progress = get_latest_progress(explainer.tx, sample)

    def rank(task: TaskRow) -> int | None:
        reasons = (
            task.state is TaskState.UNREACHABLE or explainer.is_stuck(task, run),
            task.wait_type is DeferredWaitType.APPROVAL,
            task.state in (TaskState.READY, TaskState.CANCELLING),
            task.n in progress and progress[task.n].is_waiting,  # For example, a job in the queue of a cluster.
            task.state in (TaskState.WAITING, TaskState.DEFERRED) and task.child_run is None,
            task.child_run is not None,
        )
        return reasons.index(True) if any(reasons) else None

    ranked = [(position, task.n, task) for task in sample if (position := rank(task)) is not None]
    return min(ranked)[2] if ranked else None


def _list_competing_runs(explainer: PlacementExplainer, run: RunRow) -> Sequence[RunRow]:
    """Return the first runs that hold, or are queued for, the concurrency slots that a blocked run needs."""
    if run.blocked and run.waits_for == "origin":
        slots = explainer.list_origin_slots(run.origin_schedule)
        holders = {item.run for item in slots if item.origin == run.origin and (item.is_granted or not item.waits_for)}
        oldest = sorted(holders - {run.id}, key=get_creation_key)[:MAX_LISTED_NAMES]
        return [*explainer.tx.runs.load(oldest).values()]
    return explainer.list_concurrent_runs(run.concurrency) if run.concurrency and run.blocked else ()
