"""Explain in a sentence why a task or run is waiting, and what would let it proceed.

`explain_tasks` reads the necessary rows, and the functions that write the explanations are given them as arguments.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from itertools import islice

from warrener.api.admin import WorkerView
from warrener.api.tasks import ReferenceView, TaskExplanationView, TaskPage, TaskView
from warrener.core.errors import FailureCause
from warrener.messages.heartbeats import HEARTBEAT_OVERDUE_AFTER
from warrener.messages.usage_and_progress import ProgressSnapshot
from warrener.model.ids import TaskRef
from warrener.model.run_states import RunState
from warrener.model.task_states import (
    FILE_REQUEST_ROLES,
    FINAL_TASK_STATES,
    IN_FLIGHT_STATES,
    TaskFlag,
    TaskRole,
    TaskState,
)
from warrener.scheduling.ordering import NEVER
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.schedules import SCHEDULE_ORIGIN
from warrener_services.control_plane.db.rows.tasks import EndedAttemptRow, TaskRow, list_failed_tries
from warrener_services.control_plane.events.wait_conditions import DatasetCondition, RunWindowCondition, load_conditions
from warrener_services.control_plane.runs.run_admission import format_concurrency_full
from warrener_services.gateway.explain.blocked_tasks import (
    RunExplanationContext,
    explain_deferred,
    explain_event_wait,
    explain_function_wait,
    explain_missing_env,
    explain_waiting,
    is_throttled,
    load_run_explanation_context,
)
from warrener_services.gateway.explain.explainer import RESTORE_WAIT, WaitExplainer
from warrener_services.gateway.explain.ready_tasks import advise_on_ready, explain_ready
from warrener_services.gateway.explanation_formatting import (
    MAX_LISTED_NAMES,
    Explanation,
    format_duration,
    format_one_line,
    format_since,
    format_time,
)
from warrener_services.gateway.queries.runs import get_latest_progress

MAX_EXPLAINED = 100
"""The maximum number of tasks of a run, and of runs of a list, that one response explains."""
_MAX_UPSTREAM_TASKS = 50
"""The maximum number of dependencies that are read to explain a task."""
_UNREACHABLE_SUMMARY = "Its worker is not responding"
START_OVERDUE_AFTER = timedelta(seconds=5)
"""How long a dispatched task may be executing without the scheduler's knowledge.

A function call stays dispatched while it runs, until its worker requests a lease for it after one second.
"""


def iter_references(
    task: TaskRow,
    upstream: Sequence[TaskRow],
    context: RunExplanationContext,
    project: str,
) -> Iterator[ReferenceView]:
    """Yield what a task is waiting for, most important first. The explanation of a ready task has its own.

    `project` is that of the task's run. The other arguments are those of `explain_task_state`.
    """
    if task.state is TaskState.WAITING:
        blocking = [row for row in upstream if row.state not in FINAL_TASK_STATES]
        if is_throttled(task):
            blocking = [*context.full_groups.get(context.find_full_group(task) or "", ())]
        yield from (ReferenceView(type="task", name=row.name, run=row.run) for row in blocking[:MAX_LISTED_NAMES])
    elif task.state in IN_FLIGHT_STATES:
        if task.worker:
            yield ReferenceView(type="worker", name=task.worker)
        else:
            yield ReferenceView(type="queue", name=task.task_queue)
    elif task.state is TaskState.DEFERRED:
        yield from islice(_iter_awaited(task, context, project), MAX_LISTED_NAMES)


def _iter_awaited(task: TaskRow, context: RunExplanationContext, project: str) -> Iterator[ReferenceView]:
    """Yield the datasets and the other runs for which a deferred task is waiting."""
    wait = context.get_wait(task, task.wait_type)
    for condition in load_conditions(wait) if wait is not None and wait.is_open else ():
        if condition.progress.met is not None:
            continue
        if isinstance(condition, DatasetCondition):
            yield from (ReferenceView(type="dataset", name=path, project=project) for path in condition.paths)
        elif isinstance(condition, RunWindowCondition):
            yield ReferenceView(type="workflow", name=condition.workflow, project=project)
            yield from (ReferenceView(type="run", name=run) for run in condition.progress.awaited_runs)


def is_start_overdue(task: TaskRow, now: datetime) -> bool:
    """Return whether a task has been dispatched for so long that no worker can have started it."""
    return task.state is TaskState.DISPATCHED and now - (task.dispatched_at or now) >= START_OVERDUE_AFTER


def add_task_wait_reasons(explainer: WaitExplainer, run: RunRow, page: TaskPage) -> TaskPage:
    """Return a page of a run's tasks in which the first `MAX_EXPLAINED` waiting ones have their `wait_reason`."""
    refs = [TaskRef(run.id, view.n) for view in page.tasks if _is_waiting(view)][:MAX_EXPLAINED]
    tasks = [*explainer.tx.tasks.load(refs).values()]  # A list omits columns that an explanation needs.
    reasons = {reason.task: reason for reason in explain_tasks(explainer, run, tasks, is_brief=True)}
    views = [view.model_copy(update={"wait_reason": reasons.get(view.name)}) for view in page.tasks]
    return page.model_copy(update={"tasks": views})


def _is_waiting(task: TaskView) -> bool:
    """Return whether a task is waiting for something other than its own work or its items."""
    if task.state is TaskState.RUNNING:
        return task.progress is not None and task.progress.is_waiting
    return task.wait_type is not None if task.state is TaskState.DEFERRED else task.state not in FINAL_TASK_STATES


def explain_tasks(
    explainer: WaitExplainer, run: RunRow, tasks: Sequence[TaskRow], *, is_brief: bool = False
) -> list[TaskExplanationView]:
    """Explain some tasks of a run.

    With `is_brief`, leave out the position in the queue and further advice, and name a dependency only if it is the
    last one. The number of queries then does not depend on the number of tasks.
    """
    no_scheduler = explainer.describe_missing_scheduler(run)
    tx = explainer.tx
    progress = get_latest_progress(tx, tasks)
    if is_brief:
        upstream = tx.tasks.list_upstream(run.id, [task.n for task in tasks if task.unmet_needs == 1], 1)
    else:
        blocked = [task.n for task in tasks if task.unmet_needs or task.state is TaskState.READY]
        upstream = tx.tasks.list_upstream(run.id, blocked, _MAX_UPSTREAM_TASKS)
    context = load_run_explanation_context(tx, run, tasks, (row for rows in upstream.values() for row in rows))
    attempts = tx.tasks.list_attempts_by_task(run.id, [task.n for task in tasks if task.attempt])
    views = []
    helpers = _explain_awaited_helpers(explainer, run, tasks, is_brief=is_brief)
    for task in tasks:
        if no_scheduler is not None and task.finished_at is None:
            views.append(
                TaskExplanationView(
                    task=task.name, state=task.state, summary=no_scheduler.summary, explanation=no_scheduler.text
                )
            )
            continue
        explanation = explain_target_outage(explainer, task) or explain_task_state(
            explainer,
            task,
            run,
            upstream=upstream.get(task.n, ()),
            attempts=attempts.get(task.n, ()),
            progress=progress.get(task.ref),
            context=context,
            is_brief=is_brief,
        )
        references = iter_references(task, upstream.get(task.n, ()), context, run.project)
        views.append(
            TaskExplanationView(
                task=task.name,
                state=task.state,
                summary=explanation.summary,
                resumes_at=explanation.resumes_at,
                explanation=explanation.text,
                is_stuck=explanation.is_stuck,
                references=[*explanation.references, *references],
            )
        )
        if task.state is TaskState.DEFERRED and (helper := helpers.get(task.wait_state.awaited_helper)) is not None:
            views[-1] = _add_helper_state(views[-1], *helper)
    return views


def _explain_awaited_helpers(
    explainer: WaitExplainer, run: RunRow, tasks: Sequence[TaskRow], *, is_brief: bool
) -> dict[int | None, tuple[TaskRow, TaskExplanationView]]:
    """Explain the helpers for which some tasks are waiting, by task number. Helpers may wait for earlier ones."""
    numbers = {task.wait_state.awaited_helper for task in tasks if task.state is TaskState.DEFERRED}
    if not (refs := [TaskRef(run.id, n) for n in numbers if n is not None]):
        return {}
    rows = [row for row in explainer.tx.tasks.load(refs).values() if row.finished_at is None]
    # What the helpers themselves await is not followed.
    last = [replace(row, wait_state=replace(row.wait_state, awaited_helper=None)) for row in rows]
    views = explain_tasks(explainer, run, last, is_brief=is_brief)
    return {row.n: (row, view) for row, view in zip(rows, views, strict=True)}


def _add_helper_state(view: TaskExplanationView, helper: TaskRow, state: TaskExplanationView) -> TaskExplanationView:
    """Return the explanation of a task that waits for a helper, with the reason why that has not finished."""
    summary = view.summary
    text = view.explanation
    if helper.role is TaskRole.INPUTS:
        summary = "Checking the cache"
        text = "It is waiting for a job worker to read its inputs for the result cache."
    subject = "That request" if helper.role in FILE_REQUEST_ROLES else helper.name
    is_blocked = helper.state is TaskState.READY or state.is_stuck
    return view.model_copy(
        update={
            "summary": state.summary if is_blocked else summary,
            "explanation": f"{text} {subject} {state.explanation.removeprefix('It ')}"
            if state.explanation.startswith("It ")
            else f"{text} {subject}: {state.explanation}",
            "is_stuck": state.is_stuck,
            "resumes_at": state.resumes_at,
            "references": state.references,
        }
    )


def explain_task_state(  # noqa: PLR0911 - one branch for each state
    explainer: WaitExplainer,
    task: TaskRow,
    run: RunRow,
    *,
    upstream: Sequence[TaskRow],
    attempts: Sequence[EndedAttemptRow],
    progress: ProgressSnapshot | None,
    context: RunExplanationContext,
    is_brief: bool,
) -> Explanation:
    """Explain why a task is in its current state, and what would let it proceed.

    Args:
        explainer: The schedulers' records and the state of the installation.
        task: The task to explain.
        run: The task's run.
        upstream: The tasks that it depends on.
        attempts: Its earlier attempts.
        progress: The task's latest progress report. A job that is queued at its target reports the reason there.
        context: The state of the run's groups, maps and waits.
        is_brief: Whether to explain a ready task in a single sentence.
    """
    now = explainer.now
    match task.state:
        case TaskState.WAITING:
            return explain_function_wait(task, now) or explain_waiting(task, run, upstream, attempts, context, now)
        case TaskState.DEFERRED:
            return (
                explain_function_wait(task, now)
                or explain_event_wait(task, context, now)
                or explain_deferred(task, run, context, now)
            )
        case TaskState.READY:
            ready = explain_ready(explainer, task)
            return ready if is_brief else ready.extend(after=advise_on_ready(explainer, task, run, upstream))
        case TaskState.DISPATCHED:
            summary = "No worker has started it" if is_start_overdue(task, now) else "Sent to a worker"
            return Explanation(summary, _explain_dispatched(task, now))
        case TaskState.QUEUED | TaskState.RUNNING | TaskState.SUSPENDED:
            running = _explain_running(task, attempts, explainer.workers, now, progress)
            running = running.extend(after=_explain_lost_job(attempts))
            return running.extend(after=context.describe_past_waits(task) if task.state is TaskState.RUNNING else "")
        case TaskState.UNREACHABLE:
            return Explanation(_UNREACHABLE_SUMMARY, _explain_unreachable(task, explainer.workers, now))
        case TaskState.CANCELLING:
            return Explanation("Being cancelled", _explain_cancelling(task, now))
        case _:
            driver = None if is_brief else explainer.tx.tasks.find_driver(run.id)
            return Explanation(
                "Finished", _explain_finished(task, run, now, driver) + context.describe_past_waits(task)
            )


def explain_run_state(
    run: RunRow,
    open_tasks: int,
    now: datetime,
    *,
    no_scheduler: Explanation | None = None,
    others: Sequence[RunRow] = (),
    tasks: Iterable[TaskRow] = (),
) -> Explanation:
    """Explain what a run is waiting for, or why it failed.

    Args:
        run: The run to explain.
        open_tasks: The number of its unfinished tasks.
        now: The current time.
        no_scheduler: The explanation that no scheduler is responsible for the run, if that is so.
        others: The first runs that hold, or are queued for, the concurrency slots that this run needs.
        tasks: The run's failed tasks, among which the first failure is searched.
    """
    if run.state == RunState.ACCEPTED:
        if no_scheduler is RESTORE_WAIT:
            return RESTORE_WAIT
        return (
            (no_scheduler or _explain_blocked_run(run, others, now))
            if run.blocked
            else Explanation("Waiting for a scheduler", _explain_accepted_run(run, now))
        )
    if run.latest_run is not None:
        return Explanation(
            "Continued in a linked run", f"It has ended ({run.state}), and run {run.latest_run} continues it."
        )
    if run.finished_at is not None:
        hint = _explain_first_failure(run, tasks) if run.state == RunState.FAILED else "it is not waiting for anything"
        return Explanation(
            "Finished",
            f"It {_FINAL_STATE_TEXT.get(run.state, 'ended')} at {format_time(run.finished_at, now)}; {hint}.",
        )
    if run.paused_at is not None:
        return explain_missing_env(run) or Explanation(
            "Paused until someone resumes it",
            f"It has been paused since {format_since(run.paused_at, now)}; resume it with `warrener resume {run.id}`.",
        )
    is_single = open_tasks == 1
    return no_scheduler or Explanation(
        "Waiting for its tasks", f"It is waiting for {open_tasks} unfinished task{'' if is_single else 's'}."
    )


def _explain_first_failure(run: RunRow, tasks: Iterable[TaskRow]) -> str:
    """Name the earliest failure that counts against a run, with its cause and the command that shows its log."""
    failed = [task for task in tasks if task.has_failed and (task.parent is not None or not task.excused)]
    # A map fails because of its items, which have the logs. Items of a map that did not fail were tolerated.
    numbers = {task.n for task in failed}
    failed_maps = {task.parent for task in failed}
    causes = [task for task in failed if task.n not in failed_maps and (task.parent is None or task.parent in numbers)]
    if not causes:
        return f"see `warrener status {run.id}` for the cause"
    first = min(causes, key=lambda task: (task.finished_at or NEVER, task.n))
    verb = "status" if first.cause == FailureCause.REJECTED else "logs"
    command = f"warrener {verb} {shlex.quote(f'{run.id}/{first.name}')}"
    return f"task {first.name} failed first{_format_reason(first)}; see `{command}`"


def _explain_blocked_run(run: RunRow, others: Sequence[RunRow], now: datetime) -> Explanation:
    if run.not_before is not None:
        hint = "; if this persists, run `warrener admin doctor`" * (run.not_before < now)
        text = f"It is scheduled to start at {format_time(run.not_before, now)}{hint}."
        return Explanation("Will start", text, run.not_before if run.not_before > now else None)
    if run.waits_for == "origin":
        bound = (
            f"its trigger allows {run.origin_max} in parallel"
            if run.origin != SCHEDULE_ORIGIN
            else "limited by its schedule's `overlap` policy"
        )
        active = ", ".join(sorted(item.id for item in others)[:3]) or "none"
        hint = " To allow more at once, set `overlap` in the schedule to a higher number." * (
            run.origin == SCHEDULE_ORIGIN
        )
        return Explanation(
            "Queued behind other runs",
            f"It is queued behind other runs of {run.workflow} ({bound}). Active runs: {active}.{hint}",
        )
    ahead = sum(bool(item.blocked) and _get_queue_rank(item) < _get_queue_rank(run) for item in others)
    active_runs = [item for item in others if item.blocked is False]
    return Explanation(
        "Queued behind other runs",
        f"It is queued: {format_concurrency_full(run, active_runs)}. Its position in the queue is {ahead + 1:,}.",
    )


def _get_queue_rank(run: RunRow) -> tuple[int, datetime, str]:
    return -(run.queue_priority or 0), run.accepted_at, run.id


def _explain_accepted_run(run: RunRow, now: datetime) -> str:
    waited = format_duration(now - run.accepted_at)
    if run.tasks:
        return f"It was accepted {waited} ago, and its {run.tasks:,} tasks are still being written to the database."
    return (
        f"It was accepted {waited} ago, but no scheduler has picked it up yet; if this persists, "
        "start one with `warrener up`, or with `warrener serve scheduler` in a distributed installation."
    )


_FINAL_STATE_TEXT: dict[str, str] = {
    RunState.SUCCEEDED: "succeeded",
    RunState.FAILED: "failed",
    RunState.CANCELLED: "was cancelled",
}


# Dispatched and running tasks


def _explain_dispatched(task: TaskRow, now: datetime) -> str:
    to = f"to {task.worker} " if task.worker else ""
    consequence = "will be dispatched again" + (
        "" if task.policy.start_timeout_s is None else ", or expire if its start timeout (`start_timeout`) has passed"
    )
    requeue_note = (
        f"; if no worker starts it by {format_time(task.due_at, now)}, it {consequence}" if task.due_at else ""
    )
    return (
        f"It was dispatched {to}at {format_since(task.dispatched_at, now)} and is waiting for a worker to start "
        f"it{requeue_note}."
    )


def _explain_running(
    task: TaskRow,
    attempts: Sequence[EndedAttemptRow],
    workers: Sequence[WorkerView],
    now: datetime,
    progress: ProgressSnapshot | None,
) -> Explanation:
    holder = next((worker for worker in workers if worker.name == task.worker), None)
    if holder is not None and (holder.state == "gone" or now - holder.last_heartbeat_at > HEARTBEAT_OVERDUE_AFTER):
        return Explanation(_UNREACHABLE_SUMMARY, _explain_unreachable(task, workers, now))
    job = f" {'in pilot' if task.in_pilot else 'as'} job {task.job_id}" if task.job_id else ""
    held = f"{task.node or task.worker}{job} since {format_since(task.started_at, now)}"
    progress_text = progress.message.rstrip(".") if progress else ""
    reason = progress_text if progress is not None and progress.is_waiting else ""
    if task.role in FILE_REQUEST_ROLES:
        running_on = f"It has been running on {held}"
        return Explanation("Working on files", f"{running_on}: {reason}." if reason else f"{running_on}.")
    if task.state is TaskState.QUEUED:
        waiting = f"It has been waiting to start{job} since {format_since(task.dispatched_at, now)}"
        return Explanation("Queued at its target", f"{waiting}: {reason or f'{task.worker} is submitting it'}.")
    if task.state is TaskState.SUSPENDED:
        started = f"It started on {task.node or task.worker}{job} at {format_since(task.started_at, now)}"
        status = reason or "suspended by its target"
        return Explanation("Suspended", f"{started}. Status: {status}. This time does not count towards its timeout.")
    if progress is not None and progress.is_waiting:
        return Explanation("Waiting at its target", f"It has been assigned to {held}. Status: {progress_text}.")
    running = Explanation("Running", f"It has been running on {held}{_format_timeout(task, attempts)}.")
    return running.extend(after=f" Progress: {progress_text}." if progress_text else "")


def _explain_lost_job(attempts: Sequence[EndedAttemptRow]) -> str:
    """Return the target's reason if it has lost the task's previous job. The task is repeated at once in that case."""
    last = attempts[-1] if attempts else None
    if last is None or last.cause != FailureCause.LOST or not (last.job_id and last.message):
        return ""
    return f" Its previous job was lost: {format_one_line(last.message).rstrip('.')}."


def _format_timeout(task: TaskRow, attempts: Sequence[EndedAttemptRow]) -> str:
    policy = task.policy
    if policy.timeout_s is None:
        return ""
    timeout_s = (
        policy.retries.compute_amount("timeout", policy.timeout_s, list_failed_tries(task, attempts))
        or policy.timeout_s
    )
    return f"; its timeout is {format_duration(timedelta(seconds=timeout_s))}"


def explain_target_outage(explainer: WaitExplainer, task: TaskRow) -> Explanation | None:
    """Explain that the worker of an in-flight task cannot reach its target, or return `None` if it can."""
    if task.state not in IN_FLIGHT_STATES:
        return None
    if task.worker:
        workers = [explainer.workers_by_name[task.worker]] if task.worker in explainer.workers_by_name else []
    else:
        workers = [*explainer.list_queue_workers(task)]
    worker = next((worker for worker in workers if worker.state == "disconnected"), None)
    if worker is None or any(other.state == "up" for other in workers):
        return None
    outlook = {
        TaskState.DISPATCHED: "The task starts when the worker has reconnected",
        TaskState.CANCELLING: "Its job is stopped when the worker has reconnected",
    }.get(task.state, "Jobs that have already been submitted continue there")
    text = f"Its worker {worker.name} cannot reach its target: {worker.note}. {outlook}."
    return Explanation("Its target cannot be reached", text, is_stuck=True)


def _explain_unreachable(task: TaskRow, workers: Sequence[WorkerView], now: datetime) -> str:
    policy = task.policy
    if policy.on_lost == "retry" and TaskFlag.SURVIVES_WORKER in task.flags:
        last_heartbeat_at = next((worker.last_heartbeat_at for worker in workers if worker.name == task.worker), None)
        silence = f" since {format_since(last_heartbeat_at, now)}" if last_heartbeat_at else ""
        return (
            f"Its job is still on its target, but no worker has monitored it{silence}. Start its worker "
            f"{task.worker} on the same or another host, or cancel the run to abandon the job."
        )
    if policy.on_lost == "hold":
        return (
            f"Its worker {task.worker} is not responding. Because of `on_lost: hold`, "
            "the task waits until that worker returns; cancel the run to abandon it."
        )
    consequence = "the task will fail" if policy.on_lost == "fail" else "the task will be requeued"
    when = f"at {format_time(task.due_at, now)}" if task.due_at else "when its lease expires"
    return f"Its worker {task.worker} is not responding; unless the worker returns, {consequence} {when}."


def _explain_cancelling(task: TaskRow, now: datetime) -> str:
    worker_name = task.worker or "its worker"
    latest = f" (by {format_time(task.due_at, now)} at the latest)" if task.due_at else ""
    return f"It is being cancelled and is waiting for {worker_name} to stop it{latest}."


# Finished tasks


def _explain_finished(task: TaskRow, run: RunRow, now: datetime, driver: TaskRow | None) -> str:
    def advise(subject: str) -> str:
        if run.latest_run is not None:
            later = shlex.quote(f"{run.latest_run}/{task.name}")
            return f"a linked run continues this one, so see `warrener why {later}`"
        how = f"by starting {driver.name} again" if driver else f"with `warrener rerun {task.run}`"
        return f"retry {subject} {how}"

    at = f" at {format_time(task.finished_at, now)}" if task.finished_at else ""
    match task.state:
        case TaskState.SUCCEEDED:
            parts = f" ({format_one_line(task.message)})" if task.message else ""
            return f"It succeeded{at}{parts}; it is not waiting for anything."
        case TaskState.FAILED:
            return f"It failed{at}{_format_reason(task)}; {advise('it')}."
        case TaskState.UPSTREAM_FAILED:
            cause = f", because {task.message}" if task.message else ""
            return f"It was never started{cause}; {advise('the run')}."
        case TaskState.EXPIRED:
            reason = task.message or "no worker could start it within its start timeout"
            return f"It expired{at}, because {reason}; {advise('it')}."
        case TaskState.CANCELLED:
            return f"It was cancelled{at}; {advise('it')}."
        case _:
            return f"It was skipped{at}{_format_reason(task)}; it is not waiting for anything."


def _format_reason(task: TaskRow) -> str:
    if task.message:
        return f": {format_one_line(task.message)}"
    if task.exit_code is not None:
        return f" with exit code {task.exit_code}"
    return f" ({task.cause})" if task.cause else ""
