"""Explain in a sentence why a task or run is waiting, and what would let it proceed.

`explain_tasks` reads the necessary rows, and the functions that write the explanations are given them as arguments.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from datetime import datetime, timedelta

from warrener.api.admin import LimitView, WorkerView
from warrener.api.tasks import TaskExplanationView, TaskPage, TaskView
from warrener.core.errors import FailureCause
from warrener.core.ids import TaskRef
from warrener.core.pools import DEFAULT_POOL
from warrener.core.run_states import RunState
from warrener.core.task_kinds import SERVICE_BY_KIND, SITE_BOUND_KINDS, TaskKind
from warrener.core.task_queues import ACCOUNT_SEPARATOR, SITE_BOUND_QUEUES, get_queue_target
from warrener.core.task_states import (
    BUILD_ROLES,
    FILE_REQUEST_ROLES,
    FINAL_TASK_STATES,
    DeferredWaitType,
    TaskFlag,
    TaskState,
)
from warrener.db.rows.runs import RunRow
from warrener.db.rows.schedules import SCHEDULE_ORIGIN
from warrener.db.rows.tasks import EndedAttemptRow, TaskRow, list_failed_tries
from warrener.messages.heartbeats import HEARTBEAT_OVERDUE_AFTER
from warrener.messages.usage_and_progress import ProgressSnapshot
from warrener.scheduling.ordering import NEVER
from warrener.workflows.planning.run_admission import format_concurrency_full
from warrener.workflows.spec.external_jobs import LAUNCH_FUNCTION
from warrener.workflows.worker_matching import list_pause_selectors
from warrener_services.gateway.explain.blocked_tasks import (
    RunExplanationContext,
    explain_deferred,
    explain_event_wait,
    explain_function_wait,
    explain_missing_env,
    explain_waiting,
    load_run_explanation_context,
)
from warrener_services.gateway.explain.placement import PlacementExplainer
from warrener_services.gateway.explain.references import iter_references
from warrener_services.gateway.explanation_formatting import (
    MAX_LISTED_NAMES,
    Explanation,
    format_duration,
    format_list,
    format_one_line,
    format_since,
    format_time,
)
from warrener_services.gateway.queries.limits import describe_full_limit, describe_rate_limits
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


def is_start_overdue(task: TaskRow, now: datetime) -> bool:
    """Return whether a task has been dispatched for so long that no worker can have started it."""
    return task.state is TaskState.DISPATCHED and now - (task.dispatched_at or now) >= START_OVERDUE_AFTER


def add_task_wait_reasons(explainer: PlacementExplainer, run: RunRow, page: TaskPage) -> TaskPage:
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
    explainer: PlacementExplainer, run: RunRow, tasks: Sequence[TaskRow], *, is_brief: bool = False
) -> list[TaskExplanationView]:
    """Explain some tasks of a run.

    With `is_brief`, leave out the position in the queue and further advice, and name a dependency only if it is the
    last one. The number of queries then does not depend on the number of tasks.
    """
    no_scheduler = explainer.describe_missing_scheduler(run)
    tx = explainer.tx
    explainer = explainer.for_project(run.project)
    has_limits = any(task.limits and task.state is TaskState.READY for task in tasks)
    limits = explainer.limits if has_limits else {}
    progress = get_latest_progress(tx, tasks)
    context = load_run_explanation_context(tx, run, tasks, explainer.pool_directory.list_serving(run.project))
    if is_brief:
        upstream = tx.tasks.list_upstream(run.id, [task.n for task in tasks if task.unmet_needs == 1], 1)
    else:
        blocked = [task.n for task in tasks if task.unmet_needs or task.state is TaskState.READY]
        upstream = tx.tasks.list_upstream(run.id, blocked, _MAX_UPSTREAM_TASKS)
    attempts = tx.tasks.list_attempts_by_task(run.id, [task.n for task in tasks if task.attempt])
    views = []
    project_explainer = explainer
    helpers = _explain_awaited_helpers(explainer, run, tasks, is_brief=is_brief)
    for task in tasks:
        if no_scheduler is not None and task.finished_at is None:
            views.append(
                TaskExplanationView(
                    task=task.name, state=task.state, summary=no_scheduler.summary, explanation=no_scheduler.text
                )
            )
            continue
        explainer = project_explainer.for_project(run.project, task)
        explanation = _explain_target_outage(explainer, task) or explain_task_state(
            task,
            run,
            upstream.get(task.n, ()),
            attempts.get(task.n, ()),
            explainer.workers,
            explainer.now,
            crash_count=explainer.crash_counts[task.ref] if task.attempt else 0,
            limits=limits,
            progress=progress.get(task.ref),
            context=context,
            explainer=explainer,
            is_brief=is_brief,
        )
        views.append(
            TaskExplanationView(
                task=task.name,
                state=task.state,
                summary=explanation.summary,
                resumes_at=explanation.resumes_at,
                explanation=explanation.text,
                is_stuck=explainer.is_stuck(task, run),
                references=[*iter_references(task, upstream.get(task.n, ()), limits, context, run.project)],
            )
        )
        if task.state is TaskState.DEFERRED and (helper := helpers.get(task.wait_state.awaited_helper)) is not None:
            views[-1] = _add_helper_state(views[-1], task, *helper)
    return views


def _explain_awaited_helpers(
    explainer: PlacementExplainer, run: RunRow, tasks: Sequence[TaskRow], *, is_brief: bool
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


def _add_helper_state(
    view: TaskExplanationView, task: TaskRow, helper: TaskRow, state: TaskExplanationView
) -> TaskExplanationView:
    """Return the explanation of a task that waits for a helper, with the reason why that has not finished."""
    summary = view.summary
    text = view.explanation
    if task.wait_type is DeferredWaitType.CACHE:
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


def explain_task_state(  # noqa: PLR0911, PLR0917 - one branch for each state
    task: TaskRow,
    run: RunRow,
    upstream: Sequence[TaskRow],
    attempts: Sequence[EndedAttemptRow],
    workers: Sequence[WorkerView],
    now: datetime,
    *,
    crash_count: int = 0,
    limits: Mapping[str, LimitView] | None = None,
    progress: ProgressSnapshot | None = None,
    context: RunExplanationContext | None = None,
    explainer: PlacementExplainer | None = None,
    is_brief: bool = False,
) -> Explanation:
    """Explain why a task is in its current state, and what would let it proceed.

    Args:
        task: The task to explain.
        run: The task's run.
        upstream: The tasks that it depends on.
        attempts: Its earlier attempts.
        workers: All known workers.
        now: The current time.
        crash_count: The number of worker processes that died while running the task.
        limits: All limits, by name.
        progress: The task's latest progress report. A job that is queued at its target reports the reason there.
        context: The state of the run's groups, maps, waits and circuit breakers.
        explainer: Adds details about placement and queue position for a ready task.
        is_brief: Whether to explain a ready task in a single sentence.
    """
    context = context or RunExplanationContext()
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
            if paused := (
                explainer
                and (explainer.describe_pause(list_pause_selectors(task)) or explainer.describe_missing_pool(task))
            ) or context.describe_open_circuit(task):
                return paused.extend(f"It has been ready{_format_ready_since(task, now)}, but ", ".")
            taken = describe_full_limit(limits or {}, task)
            rates = describe_rate_limits(limits or {}, task)
            placement = None if explainer is None or taken else explainer.explain_placement(task, run)
            if (
                rates
                and not (taken or placement)
                and any(_can_serve_queue(item, task.task_queue) and item.free for item in workers)
            ):
                taken = Explanation("Held back by a rate limit", rates)
                rates = ""
            ready = (
                taken.extend(
                    f"It has been ready{_format_ready_since(task, now)}, but ", f"{_format_start_deadline(task, now)}."
                )
                if taken
                else _explain_ready(task, run, upstream, workers, now, crash_count, placement, context.pools)
            )
            if is_brief:
                return replace(ready, text=ready.text.partition(". ")[0].removesuffix(".") + ".")
            advice = f" In addition, {rates}." if rates else ""
            advice += "" if explainer is None else explainer.describe_pools(task)
            advice += "" if explainer is None else explainer.describe_queue_position(task, run)
            return ready.extend(after=advice + _explain_site_unavailable(task, run, workers))
        case TaskState.DISPATCHED:
            summary = "No worker has started it" if is_start_overdue(task, now) else "Sent to a worker"
            return Explanation(summary, _explain_dispatched(task, now))
        case TaskState.QUEUED | TaskState.RUNNING | TaskState.SUSPENDED:
            running = _explain_running(task, attempts, workers, now, progress).extend(after=_explain_lost_job(attempts))
            return running.extend(after=context.describe_past_waits(task) if task.state is TaskState.RUNNING else "")
        case TaskState.UNREACHABLE:
            return Explanation(_UNREACHABLE_SUMMARY, _explain_unreachable(task, workers, now))
        case TaskState.CANCELLING:
            return Explanation("Being cancelled", _explain_cancelling(task, now))
        case _:
            driver = explainer.tx.tasks.find_driver(run.id) if explainer and not is_brief else None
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


# Ready tasks


def _explain_ready(  # noqa: PLR0911, PLR0917 - one branch for each reason
    task: TaskRow,
    run: RunRow,
    upstream: Sequence[TaskRow],
    workers: Sequence[WorkerView],
    now: datetime,
    crash_count: int,
    placement: Explanation | None,
    pools: Sequence[str],
) -> Explanation:
    start = _suggest_worker_start(task, pools)
    eligible = [worker for worker in workers if _can_serve_queue(worker, task.task_queue)]
    alive = [worker for worker in eligible if worker.state == "up"]
    paused = next(
        (worker.note for worker in eligible if worker.suspension and worker.suspension.scope == "target"), None
    )
    if paused is not None:
        target = get_queue_target(task.task_queue)
        resume = f"resume it with `warrener resume target/{target}`"
        return Explanation(
            f"Target {target} is paused", f"It is ready, but {paused}; {resume}{_format_start_deadline(task, now)}."
        )
    if not alive:
        hint = (
            " If one is already running, check its log to see why its heartbeats are not arriving."
            if task.kind == TaskKind.JOB and not eligible
            else ""
        )
        return Explanation(
            f"No worker is up for queue {task.task_queue}",
            f"It is ready, but {_explain_no_worker(task, eligible)}: "
            f"{_suggest_resume(eligible)}{start}{_format_start_deadline(task, now)}.{hint}",
        )
    if site := task.site or (run.site if task.task_queue in SITE_BOUND_QUEUES else ""):
        at_site = [worker for worker in alive if worker.site == site]
        if not at_site:
            return Explanation(
                f"No worker is up at site {site}",
                _explain_no_worker_at_site(task, run, upstream, workers, now, start=start),
            )
        alive = at_site
    if _is_waiting_for_site(task, run, workers):
        return Explanation(
            f"Site {run.site} is not responding",
            f"It is ready, but site {run.site}, which has its files, "
            f"is not responding{_format_start_deadline(task, now)}.",
        )
    if crash_count > 1 and task.slots <= max(worker.free for worker in alive):
        return Explanation(
            "Isolated after it crashed workers",
            f"It has been ready{_format_ready_since(task, now)}, but workers crashed {crash_count} times while "
            f"running it, and each host runs only one such task at a time; {_explain_queue_position(task)}.",
        )
    if placement is not None and task.slots <= max(worker.slots for worker in alive):
        return placement.extend(
            f"It has been ready{_format_ready_since(task, now)}{_format_start_deadline(task, now)}; ", "."
        )
    return _explain_no_capacity(task, alive).extend(
        f"It has been ready{_format_ready_since(task, now)}, but ", f"{_format_start_deadline(task, now)}."
    )


def _explain_no_worker_at_site(
    task: TaskRow, run: RunRow, upstream: Sequence[TaskRow], workers: Sequence[WorkerView], now: datetime, *, start: str
) -> str:
    """Explain that a task cannot start because the workers that could run it are all at other sites."""
    site = task.site or run.site
    alive = [item for item in workers if item.state == "up"]
    prefix = f"It is ready, but no worker for {_describe_queue(task)} is running at site {site}"
    if not task.site:
        return (
            f"{prefix}, which has its run's directory: {start} at that "
            f"site{_format_start_deadline(task, now)}.{_suggest_rerun(run, upstream)}"
        )
    others = format_list(sorted({item.site for item in alive if _can_serve_queue(item, task.task_queue)}))
    targets = sorted({app for item in alive if (item.site, item.kind) == (site, task.kind) for app in item.apps})
    alternative = f" Jobs with the target {format_list(targets)} can run at that site." if targets else ""
    return (
        f"{prefix}, only at {others}: {start} and WARRENER_SITE={site}{_format_start_deadline(task, now)}.{alternative}"
    )


def _suggest_rerun(run: RunRow, upstream: Sequence[TaskRow]) -> str:
    """Suggest how to rerun the upstream tasks whose files are at the run's site, in case the site is lost for good."""
    producers = [
        row.name for row in upstream if row.task_queue in SITE_BOUND_QUEUES and row.state is TaskState.SUCCEEDED
    ]
    if not producers or any(row.site == run.site for row in upstream):
        return ""
    flags = " ".join(f"--from {name}" for name in producers[:MAX_LISTED_NAMES])
    return (
        f" The files of {format_list(producers)} are at that site; if they are lost, "
        f"cancel the run, and recreate them with `warrener rerun {run.id} {flags}`."
    )


def _is_waiting_for_site(task: TaskRow, run: RunRow, workers: Sequence[WorkerView]) -> bool:
    """Return whether the run's site has no live workers, and the task will fail if that does not change."""
    policy = task.policy
    site = run.site
    has_live_worker = any(
        item.site == site and item.kind in SITE_BOUND_KINDS and item.state == "up" for item in workers
    )
    return (
        policy.on_site_lost != "wait"
        and bool(site)
        and (task.task_queue in SITE_BOUND_QUEUES or policy.allows_cross_site)
        and not has_live_worker
    )


def _explain_site_unavailable(task: TaskRow, run: RunRow, workers: Sequence[WorkerView]) -> str:
    """Return a warning that the task will fail if its run's site stays down, or an empty string if it will not."""
    if not _is_waiting_for_site(task, run, workers):
        return ""
    return f" The task will fail if site {run.site} stays unavailable for WARRENER_SITE_LOST_AFTER."


def _explain_no_capacity(task: TaskRow, alive: Sequence[WorkerView]) -> Explanation:
    slots = sum(worker.slots for worker in alive)
    largest = max(alive, key=lambda worker: worker.slots)
    free = max(worker.free for worker in alive)
    if task.slots > largest.slots:
        return Explanation(
            f"No worker has {task.slots} slots",
            f"it needs {task.slots} slots on one worker, and the largest worker, {largest.name}, has only "
            f"{largest.slots}: start a worker with WARRENER_SLOTS={task.slots}, or `warrener up --slots {task.slots}`",
        )
    held_back = [worker for worker in alive if worker.note]
    if not free and held_back:
        names = format_list([f"{worker.name}: {worker.note}" for worker in held_back])
        return Explanation(
            f"No slot of {task.task_queue} is available",
            f"no slot for {_describe_queue(task)} is currently available ({names}); "
            "it will start when the restriction ends or another slot becomes free",
        )
    if not free:
        taken, verb = ("the only slot", "is") if slots == 1 else (f"all {slots} slots", "are")
        return Explanation(
            f"{taken.capitalize()} of {task.task_queue} {verb} busy",
            f"{taken} for {_describe_queue(task)} {verb} in use; {_explain_queue_position(task)}",
        )
    return Explanation(
        "Waiting for its turn",
        f"it has not been given a slot for {_describe_queue(task)} yet; {_explain_queue_position(task)}",
    )


def _explain_queue_position(task: TaskRow) -> str:
    """List the factors that determine a ready task's position in its queue, most important first."""
    factors = [f"priority {task.priority}"]
    if task.deadline_at != NEVER:
        factors.append("its deadline")
    if task.minus_path_s:
        factors.append(f"its age, an estimated {_format_rough_duration(-task.minus_path_s)} left on its critical path")
    return f"it will start in queue order ({', '.join(factors)})"


def _format_rough_duration(seconds: float) -> str:
    # Durations below 10 s are shown with two significant digits.
    return format_duration(timedelta(seconds=seconds)) if seconds >= 10 else f"{seconds:.2g} s"  # noqa: PLR2004


def _can_serve_queue(worker: WorkerView, task_queue: str) -> bool:
    kind, _, app = task_queue.partition(".")
    return worker.kind == kind and (app in worker.apps if app else not worker.apps)


def _describe_queue(task: TaskRow) -> str:
    _, _, app = task.task_queue.partition(".")
    if app and task.kind in (TaskKind.JOB, TaskKind.ENV):
        return f"target {app.replace(ACCOUNT_SEPARATOR, ' with the account ', 1)}"
    return f"app {app}" if app else f"kind {task.kind}"


def _explain_no_worker(task: TaskRow, eligible: Sequence[WorkerView]) -> str:
    if not eligible:
        return f"no worker for {_describe_queue(task)} is running"
    names = format_list([f"{worker.name} is {_describe_worker_state(worker)}" for worker in eligible])
    return f"no worker for {_describe_queue(task)} is accepting tasks ({names})"


def _describe_worker_state(worker: WorkerView) -> str:
    if worker.note.startswith(worker.state):
        return worker.note
    return f"{worker.state}: {worker.note}" if worker.note else worker.state


def _suggest_resume(workers: Sequence[WorkerView]) -> str:
    """Return advice to end the drain of the first of these workers that is drained by name or by host.

    The text ends with ", or ", because the caller appends the advice to start another worker. It is empty if none of
    the workers has such a drain.
    """
    for worker in workers:
        drain = worker.suspension
        if drain and drain.scope in ("worker", "host") and worker.state in ("draining", "drained"):
            return f"end the drain with `warrener resume {drain.scope}/{drain.name}`, or "
    return ""


def _suggest_worker_start(task: TaskRow, pools: Sequence[str]) -> str:
    _, _, app = task.task_queue.partition(".")
    # The workers of a pool need its credentials, which a plain `warrener serve` lacks.
    if task.kind in SERVICE_BY_KIND and pools and DEFAULT_POOL not in pools:
        unit = f"warrener-pool-{pools[0] if len(pools) == 1 else 'POOL'}"
        command = f"`systemctl start {unit}`, if an installation file has set the pool up"
        return f"ask an administrator to start one in its pool ({command})"
    if app and task.kind == TaskKind.JOB:
        settings = f"WARRENER_TARGET_NAME={app.replace(ACCOUNT_SEPARATOR, ' WARRENER_ACCOUNT=', 1)}"
        return f"start `warrener serve {SERVICE_BY_KIND[task.kind]}`, or `warrener up`, with {settings}"
    if app and task.spec.function == f"{app}.{LAUNCH_FUNCTION}":
        return f"add {app} to the WARRENER_EXTERNAL_SYSTEMS file of `warrener serve external` or `warrener up`"
    if app:
        return f"pass the module with `@task(worker={app!r})` to `warrener serve app` or `warrener up --app`"
    return f"start one with `warrener serve {SERVICE_BY_KIND[task.kind]}`"


def _format_ready_since(task: TaskRow, now: datetime) -> str:
    return f" since {format_time(task.ready_at, now)}" if task.ready_at else ""


def _format_start_deadline(task: TaskRow, now: datetime) -> str:
    has_grace = task.policy.start_timeout_s is not None and not task.attempt
    has_grace &= task.role not in BUILD_ROLES  # Its timer also serves its jobs.
    return f" (it expires at {format_time(task.due_at, now)})" if has_grace and task.due_at else ""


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


def _explain_target_outage(explainer: PlacementExplainer, task: TaskRow) -> Explanation | None:
    if (worker := explainer.find_disconnected_worker(task)) is None:
        if explainer.is_worker_starting(task):
            return Explanation("Its worker is starting", "It is ready, and the worker for its target is starting.")
        return None
    outlook = {
        TaskState.READY: "The task starts when the worker has reconnected",
        TaskState.DISPATCHED: "The task starts when the worker has reconnected",
        TaskState.CANCELLING: "Its job is stopped when the worker has reconnected",
    }.get(task.state, "Jobs that have already been submitted continue there")
    text = f"Its worker {worker.name} cannot reach its target: {worker.note}. {outlook}."
    return Explanation("Its target cannot be reached", text)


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
