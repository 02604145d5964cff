"""Put into words why a ready task is waiting, and add advice.

The scheduler that leads the task's shard has decided the reason, and has published it with its demand (see
`scheduler/dispatch/queue_waits.py`). No scheduling rule is evaluated here. Rows are read only to name things, such as
the person who paused a class.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import datetime, timedelta

from warrener.api.admin import WorkerView
from warrener.api.tasks import ReferenceView
from warrener.formats.sizes import format_binary_size
from warrener.messages.control import PeerWorkerReservationNotice, QueueWait
from warrener.model.ids import RunId, TaskRef
from warrener.model.pools import DEFAULT_POOL
from warrener.model.resources import MIB
from warrener.model.task_kinds import SERVICE_BY_KIND, SITE_BOUND_KINDS, TaskKind
from warrener.model.task_queues import ACCOUNT_SEPARATOR, SITE_BOUND_QUEUES, get_queue_target
from warrener.model.task_states import BUILD_ROLES, TaskState, WaitReason
from warrener.scheduling.drivers import DRIVER_MEMORY_SHARE
from warrener.scheduling.limits import is_own_rate_limit
from warrener.scheduling.ordering import NEVER
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener.workflows.spec.confinement import find_host_requirement
from warrener.workflows.spec.external_jobs import LAUNCH_FUNCTION
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.gateway.explain.explainer import WaitExplainer
from warrener_services.gateway.explanation_formatting import (
    MAX_LISTED_NAMES,
    Explanation,
    describe_resuming,
    format_duration,
    format_list,
    format_since,
    format_time,
)
from warrener_services.gateway.queries.visibility import hide_shared_error

_MAX_COUNTED_AHEAD = 1_000


def explain_ready(explainer: WaitExplainer, task: TaskRow) -> Explanation:
    """Explain in one sentence why a ready task has not been dispatched."""
    demand = explainer.get_demand(task.shard)
    wait = explainer.get_wait(task.shard, task.scheduling_key)
    if wait is not None:
        cause = _DESCRIBE_BY_REASON[wait.reason](explainer, task, wait)
    elif demand is None:
        cause = Explanation(
            "Its scheduler has not reported why",
            "this gateway has no recent report from its scheduler, so the reason is unknown; "
            "if this persists, the broker may be down: run `warrener admin doctor`",
        )
    elif demand.omits_waits:
        cause = Explanation(
            "One of too many kinds of waiting tasks",
            f"its scheduler reports the reasons of only {len(demand.waits):,} kinds of waiting tasks, and has more; "
            "the page Queues of the web UI shows the main causes for each queue",
        )
    else:
        return Explanation("Just became ready", "It has just become ready, and the scheduler is looking for a worker.")
    since = f" since {format_time(task.ready_at, explainer.now)}" if task.ready_at else ""
    return replace(
        cause,
        text=f"It has been ready{since}, but {cause.text}{_format_start_deadline(task, explainer.now)}.",
        references=[*cause.references, ReferenceView(type="queue", name=task.task_queue)],
    )


def advise_on_ready(explainer: WaitExplainer, task: TaskRow, run: RunRow, upstream: Sequence[TaskRow]) -> str:
    """Return the sentences that follow the reason in a full explanation, each with a space before it."""
    sentences = (
        _describe_pools(explainer, task),
        _describe_tasks_ahead(explainer, task),
        _describe_fair_share(explainer, task, run),
        _warn_of_lost_site(explainer, task, run, upstream),
    )
    return "".join(f" {sentence}" for sentence in sentences if sentence)


def _format_start_deadline(task: TaskRow, now: datetime) -> str:
    has_grace = task.policy.start_timeout_s is not None and not task.attempt
    has_grace &= task.role not in BUILD_ROLES  # Its timer also serves its jobs.
    return f" (it expires at {format_time(task.due_at, now)})" if has_grace and task.due_at else ""


# Pauses, circuit breakers and limits


def _describe_pause(explainer: WaitExplainer, _: TaskRow, wait: QueueWait) -> Explanation:
    pause = explainer.suspensions.find_active([(wait.scope, wait.name)])
    by = "" if pause is None else " " + pause.format_origin(f" since {format_since(pause.at, explainer.now)}")
    return Explanation(
        f"{wait.scope.capitalize()} {wait.name} is paused",
        f"its {wait.scope} {wait.name} has been paused{by}; {describe_resuming(wait.scope, wait.name)}",
    )


def _describe_circuit(explainer: WaitExplainer, _: TaskRow, wait: QueueWait) -> Explanation:
    summary = f"Circuit breaker {wait.name} is open"
    circuit = explainer.get_circuit(wait.name)
    if circuit is None or circuit.opened_at is None:
        return Explanation(summary, f"the circuit breaker {wait.name} was open a moment ago")
    if circuit.next_try_at is not None:  # Otherwise an administrator has opened it, and has given the reason.
        circuit = circuit._replace(reason=hide_shared_error(circuit.reason))
    return Explanation(summary, circuit.describe_block_reason())


def _describe_limit(explainer: WaitExplainer, task: TaskRow, wait: QueueWait) -> Explanation:
    name = wait.name
    units = next((use.units for use in task.limits if use.name == name), 1)
    view = explainer.limits.get(name)
    if view is None or view.maximum is None:
        summary = f"Limit {name} no longer exists"
        text = f"its limit {name} no longer exists; create it with `warrener admin set limit/{name} 5`"
    elif units > view.maximum:
        summary = f"Limit {name} is too low"
        text = (
            f"it needs {units} units of the limit {name}, whose maximum is {view.maximum}; "
            f"raise it with `warrener admin set limit/{name} {units}`"
        )
    else:
        summary = f"Limit {name} is full"
        text = f"its limit {name} has {view.used} of {view.maximum} units in use"
        if view.used + units <= view.maximum:
            text += ", and the others are set aside for other tasks"
        elif units > 1:
            text += f", and it needs {units}"
        text += f"; `warrener admin get limit/{name}` lists the holders"
    return Explanation(summary, text, references=[ReferenceView(type="limit", name=name)])


def _describe_rate_limit(explainer: WaitExplainer, task: TaskRow, wait: QueueWait) -> Explanation:
    view = explainer.limits.get(wait.name)
    own = f" to {task.policy.rate_limit}, which is its rate_limit" if is_own_rate_limit(wait.name) else ""
    rate = f" to {view.rate}" if view is not None and view.rate else own
    return Explanation(
        "Held back by a rate limit",
        f"its limit {wait.name} restricts task starts{rate}",
        references=[ReferenceView(type="limit", name=wait.name)],
    )


# No worker can take the task


def _describe_no_pool(explainer: WaitExplainer, task: TaskRow, _: QueueWait) -> Explanation:
    project = task.project
    if explainer.pool_directory.list_serving(project):
        return Explanation(
            "Its worker pools require containers",
            f"the worker pools of project {project} require containers, and {_explain_unconfinable(task)}, "
            "or ask an administrator for another pool",
            is_stuck=True,
        )
    revoked = [row.name for row in explainer.pool_directory.rows.values() if project in (row.projects or ())]
    cause = f" (revoked: {format_list(revoked)})" if revoked else ""
    return Explanation(
        f"No worker pool serves project {project}",
        f"no worker pool serves its project {project}{cause}; "
        "ask an administrator to list it under `pools`, or to restore its pool with `warrener admin pools rotate`",
        is_stuck=True,
    )


def _explain_unconfinable(task: TaskRow) -> str:
    reason = None
    with suppress(ValueError, TypeError, AttributeError):  # The row may be corrupt.
        reason = find_host_requirement(task.kind, task.spec.body)
    return reason or "its run has a target, or other tasks that need the host; move those to another workflow"


def _describe_no_worker(explainer: WaitExplainer, task: TaskRow, _: QueueWait) -> Explanation:
    workers = explainer.list_queue_workers(task)
    if (disconnected := next((worker for worker in workers if worker.state == "disconnected"), None)) is not None:
        return Explanation(
            "Its target cannot be reached",
            f"its worker {disconnected.name} cannot reach its target: {disconnected.note}; "
            "the task starts when the worker has reconnected",
            is_stuck=True,
        )
    suspended = [worker for worker in workers if worker.suspensions]
    for worker in suspended:
        if any(drain.scope == "target" for drain in worker.suspensions):
            target = get_queue_target(task.task_queue)
            text = f"{worker.note}; resume it with {_format_resume_commands(worker)}"
            return Explanation(f"Target {target} is paused", text, is_stuck=True)
    if up := [worker for worker in workers if worker.state == "up"]:
        return Explanation(
            f"No slot of {task.task_queue} is available",
            f"no slot for {_describe_queue(task)} is currently available ({_describe_workers(up)})",
        )
    is_on_target = task.kind in (TaskKind.JOB, TaskKind.ENV)
    if is_on_target and not suspended and task.task_queue.partition(".")[2] in explainer.starting_targets:
        return Explanation("Its worker is starting", "the worker for its target is starting")
    state = f"is accepting tasks ({_describe_workers(workers)})" if workers else "is running"
    advice = _suggest_resume(workers) + _suggest_worker_start(task, explainer.list_pools(task))
    if task.kind == TaskKind.JOB and not workers:
        advice += "; if one is already running, check its log to see why its heartbeats are not arriving"
    return Explanation(
        f"No worker is up for queue {task.task_queue}",
        f"no worker for {_describe_queue(task)} {state}: {advice}",
        is_stuck=True,
    )


def _describe_no_worker_at_site(explainer: WaitExplainer, task: TaskRow, wait: QueueWait) -> Explanation:
    site = wait.site
    start = _suggest_worker_start(task, explainer.list_pools(task))
    text = f"no worker for {_describe_queue(task)} is running at site {site}"
    if task.site:
        text += f", only at {format_list(wait.other_sites)}: {start} and WARRENER_SITE={site}"
        at_site = (worker for worker in _list_workers_at(explainer, task, site) if worker.kind == task.kind)
        if targets := sorted({app for worker in at_site for app in worker.apps}):
            text += f"; jobs with the target {format_list(targets)} can run at that site"
    else:
        text += f", which has its run's directory: {start} at that site"
    return Explanation(f"No worker is up at site {site}", text, is_stuck=True)


def _describe_no_match(_explainer: WaitExplainer, _task: TaskRow, wait: QueueWait) -> Explanation:
    if wait.requirement:
        summary = f"No worker matches {wait.requirement}"
    else:
        summary = f"No worker has {wait.resource}" if wait.resource else "No worker can run it"
    counts = f" ({wait.mismatches})" if wait.mismatches else ""
    text = f"no known worker can run it{counts}; it will start when a matching worker joins"
    return Explanation(summary, text, is_stuck=True)


def _describe_too_few_slots(_: WaitExplainer, task: TaskRow, wait: QueueWait) -> Explanation:
    return Explanation(
        f"No worker has {task.slots} slots",
        f"it needs {task.slots} slots on one worker, and the largest worker, {_format_workers(wait)}, has only "
        f"{wait.slots}: start a worker with WARRENER_SLOTS={task.slots}, or `warrener up --slots {task.slots}`",
        is_stuck=True,
    )


def _describe_strict_reserve(_: WaitExplainer, task: TaskRow, wait: QueueWait) -> Explanation:
    return Explanation(
        "Too many slots are reserved for other classes",
        f"strict reserves leave only {wait.open_slots} of the {wait.slots} slots of task queue {task.task_queue}, "
        f"and the task needs {task.slots}: add slots or reduce the reserves",
        is_stuck=True,
    )


def _describe_unavailable_workers(explainer: WaitExplainer, _: TaskRow, wait: QueueWait) -> Explanation:
    workers = _list_named_workers(explainer, wait)
    states = f" ({_describe_workers(workers)})" if workers else ""
    advice = f"{_suggest_resume(workers)}start another one"
    return Explanation(
        "No matching worker is available",
        f"only {_format_workers(wait)} could run it, and cannot take it now{states}: {advice}",
        is_stuck=bool(workers) and all(worker.state != "up" for worker in workers),
    )


# The workers are busy


def _describe_busy_slots(explainer: WaitExplainer, task: TaskRow, wait: QueueWait) -> Explanation:
    taken = "the only slot" if wait.slots == 1 else f"all {wait.slots} slots"
    verb = "is" if wait.slots == 1 else "are"
    restricted = [worker for worker in explainer.list_queue_workers(task) if worker.state == "up" and worker.note]
    notes = f" ({_describe_workers(restricted)})" if restricted else ""
    return Explanation(
        f"{taken.capitalize()} of {task.task_queue} {verb} busy",
        f"{taken} for {_describe_queue(task)} {verb} in use{notes}; {_describe_expected_start(explainer, task)}",
    )


def _describe_reserved_slots(explainer: WaitExplainer, task: TaskRow, _: QueueWait) -> Explanation:
    reserves = explainer.policy.reserves.get(task.task_queue, {})
    others = [
        f"class {name} has reserved {reserve.slots[task.task_queue]} at each site"
        for name, reserve in reserves.items()
        if name != task.policy.task_class and not reserve.lend
    ]
    details = f" ({format_list(others)})" if others else ""
    return Explanation(
        "The free slots are reserved",
        f"the free slots for {_describe_queue(task)} are reserved for other tasks{details}; "
        f"{_describe_expected_start(explainer, task)}",
    )


def _describe_busy_workers(explainer: WaitExplainer, task: TaskRow, wait: QueueWait) -> Explanation:
    if wait.worker_count == 1:
        state = "1 worker matches and " + (f"has no capacity for {wait.resource}" if wait.resource else "is full")
    else:
        lack = f"have no capacity for {wait.resource}" if wait.resource else "are full"
        state = f"{wait.worker_count:,} workers match and {lack}"
    others = f" (the others: {wait.mismatches})" if wait.mismatches else ""
    return Explanation("All matching workers are busy", f"{state}{others}; {_describe_expected_start(explainer, task)}")


def _describe_reserved_worker(explainer: WaitExplainer, _: TaskRow, wait: QueueWait) -> Explanation:
    summary = "Held back by a reservation"
    for demand, at in explainer.demands:
        for worker, reservation in demand.reserved.items():
            if worker in wait.workers:
                holder = explainer.find_task(TaskRef(reservation.run, reservation.n))
                name = _name_task(explainer, reservation.run, holder.name if holder else "a task")
                start = _format_reserved_start(reservation, at, explainer.now)
                return Explanation(summary, f"capacity on {worker} is reserved for {name}, which will start {start}")
    return Explanation(summary, "the free capacity of its workers is reserved for a larger task")


def _describe_turn(explainer: WaitExplainer, task: TaskRow, _: QueueWait) -> Explanation:
    return Explanation(
        "Waiting for its turn",
        f"it has not been given a slot for {_describe_queue(task)} yet; {_describe_expected_start(explainer, task)}",
    )


def _describe_expected_start(explainer: WaitExplainer, task: TaskRow) -> str:
    """Say when a task will start: by the time of its reservation, or else in the order of its queue."""
    for demand, at in explainer.demands:
        for worker, reservation in demand.reserved.items():
            if (reservation.run, reservation.n) == task.ref:
                start = _format_reserved_start(reservation, at, explainer.now)
                return f"capacity on {worker} is reserved for it, and it will start {start}"
    factors = [f"priority {task.priority}"]
    if task.deadline_at != NEVER:
        factors.append("its deadline")
    if task.minus_path_s:
        factors.append(f"its age, an estimated {_format_rough_duration(-task.minus_path_s)} left on its critical path")
    return f"it will start in queue order ({', '.join(factors)})"


def _format_reserved_start(reservation: PeerWorkerReservationNotice, reported_at: datetime, now: datetime) -> str:
    if reservation.within_s is None:
        return "at an unknown time"
    return f"by {format_time(reported_at + timedelta(seconds=reservation.within_s), now)}"


def _format_rough_duration(seconds: float) -> str:
    # Durations below 10 s are shown with two significant digits.
    return format_duration(timedelta(seconds=seconds)) if seconds >= 10 else f"{seconds:.2g} s"  # noqa: PLR2004


# A placement rule excludes the free workers


def _describe_preferred_worker(explainer: WaitExplainer, _task: TaskRow, _wait: QueueWait) -> Explanation:
    return Explanation(
        "Waiting for a preferred worker",
        "a worker that it prefers, or that has its inputs, is busy; "
        f"it takes another one after at most {format_duration(explainer.policy.locality_wait)} (`locality_wait`)",
    )


def _describe_planned_drain(explainer: WaitExplainer, _: TaskRow, wait: QueueWait) -> Explanation:
    closing = [worker for worker in _list_named_workers(explainer, wait) if worker.note]
    notes = f" ({_describe_workers(closing)})" if closing else ""
    return Explanation(
        "Held back by a scheduled drain", f"it would still be running when the free workers are drained{notes}"
    )


def _describe_spread(_explainer: WaitExplainer, task: TaskRow, _wait: QueueWait) -> Explanation:
    spread = task.policy.spread
    bound = f" to {spread.max} per {spread.by}" if spread else ""
    return Explanation("Held back by its spread rule", f"`spread` limits its run's active tasks{bound}")


def _describe_together(_explainer: WaitExplainer, task: TaskRow, _wait: QueueWait) -> Explanation:
    together = task.policy.together
    place = f"{together.by} as {format_list(together.tasks or ['its run'])}" if together else "place as its run"
    return Explanation(
        "Held back by its together rule", f"`together` requires the same {place}, where no worker has capacity for it"
    )


def _describe_isolation(explainer: WaitExplainer, task: TaskRow, _: QueueWait) -> Explanation:
    return Explanation(
        "Isolated after it crashed workers",
        "workers crashed repeatedly while running it, and each host runs only one such task at a time; "
        f"{_describe_expected_start(explainer, task)}",
    )


def _describe_driver_worker(_: WaitExplainer, task: TaskRow, wait: QueueWait) -> Explanation:
    worker = task.scheduling_key.driver_worker
    if not wait.workers:
        state = "is not available; unless it is back soon, the function is executed again on another worker"
    elif wait.resource:
        state = f"has no capacity for {wait.resource}"
    else:
        state = "has not been given it yet"
    return Explanation(
        f"Waiting for worker {worker}",
        f"its workflow function lives in a process on the worker {worker}, which {state}",
    )


def _describe_driver_memory(_explainer: WaitExplainer, _task: TaskRow, wait: QueueWait) -> Explanation:
    return Explanation(
        "Waiting for memory for its workflow function",
        f"workflow functions may have {DRIVER_MEMORY_SHARE:.0%} of a worker's memory, and those of other runs count "
        f"for {format_binary_size(wait.memory_mib * MIB)} on {_format_workers(wait)}; it starts when enough of them "
        'have ended; to fit more, add a worker, or declare less in `@workflow(driver={"memory": …})`',
    )


_DESCRIBE_BY_REASON: Mapping[WaitReason, Callable[[WaitExplainer, TaskRow, QueueWait], Explanation]] = {
    WaitReason.PAUSED: _describe_pause,
    WaitReason.CIRCUIT_OPEN: _describe_circuit,
    WaitReason.LIMIT: _describe_limit,
    WaitReason.RATE_LIMIT: _describe_rate_limit,
    WaitReason.NO_POOL: _describe_no_pool,
    WaitReason.NO_WORKER: _describe_no_worker,
    WaitReason.NO_WORKER_AT_SITE: _describe_no_worker_at_site,
    WaitReason.NO_MATCH: _describe_no_match,
    WaitReason.TOO_FEW_SLOTS: _describe_too_few_slots,
    WaitReason.STRICT_RESERVE: _describe_strict_reserve,
    WaitReason.WORKERS_UNAVAILABLE: _describe_unavailable_workers,
    WaitReason.SLOTS_BUSY: _describe_busy_slots,
    WaitReason.SLOTS_RESERVED: _describe_reserved_slots,
    WaitReason.WORKERS_BUSY: _describe_busy_workers,
    WaitReason.WORKER_RESERVED: _describe_reserved_worker,
    WaitReason.TURN: _describe_turn,
    WaitReason.PREFERRED_WORKER: _describe_preferred_worker,
    WaitReason.PLANNED_DRAIN: _describe_planned_drain,
    WaitReason.SPREAD: _describe_spread,
    WaitReason.TOGETHER: _describe_together,
    WaitReason.ISOLATED: _describe_isolation,
    WaitReason.DRIVER_WORKER: _describe_driver_worker,
    WaitReason.DRIVER_MEMORY: _describe_driver_memory,
}


# Names and advice


def _describe_queue(task: TaskRow) -> str:
    _, _, app = task.task_queue.partition(".")
    if app and task.kind in (TaskKind.JOB, TaskKind.ENV):
        return f"target {app.replace(ACCOUNT_SEPARATOR, ' with the account ', 1)}"
    return f"app {app}" if app else f"kind {task.kind}"


def _format_workers(wait: QueueWait) -> str:
    return format_list(wait.workers, wait.worker_count) if wait.workers else "its workers"


def _list_named_workers(explainer: WaitExplainer, wait: QueueWait) -> list[WorkerView]:
    return [explainer.workers_by_name[name] for name in wait.workers if name in explainer.workers_by_name]


def _list_workers_at(explainer: WaitExplainer, task: TaskRow, site: str) -> list[WorkerView]:
    """Return the workers of any kind that are up at a site, in the pools of a task's project."""
    pools = explainer.pool_directory.list_serving(task.project)
    return [
        worker for worker in explainer.workers if (worker.site, worker.state) == (site, "up") and worker.pool in pools
    ]


def _describe_workers(workers: Sequence[WorkerView]) -> str:
    return format_list([*map(_describe_worker, workers)])


def _describe_worker(worker: WorkerView) -> str:
    if worker.state == "up":
        return f"{worker.name}: {worker.note or 'the scheduler is waiting for its next heartbeat'}"
    if worker.note.startswith(worker.state):
        return f"{worker.name} is {worker.note}"
    return f"{worker.name} is {worker.state}" + (f": {worker.note}" if worker.note else "")


def _suggest_resume(workers: Sequence[WorkerView]) -> str:
    """Return advice to end the drain of the first of these workers that is drained by name or by host.

    The text ends with ", or ", because the caller appends the advice to start another worker. It is empty if none of
    the workers has such a drain.
    """
    for worker in workers:
        drain = worker.suspension
        if drain and drain.scope in ("worker", "host") and worker.state in ("draining", "drained"):
            return f"end the drain with {_format_resume_commands(worker)}, or "
    return ""


def _format_resume_commands(worker: WorkerView) -> str:
    return " and ".join(f"`warrener resume {drain.scope}/{drain.name}`" for drain in worker.suspensions)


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


def _describe_pools(explainer: WaitExplainer, task: TaskRow) -> str:
    """Name a task's worker pools, unless there is only `default`."""
    pools = explainer.list_pools(task)
    if len(explainer.pool_directory.rows) == 1 or not pools:
        return ""
    names = f"pool{'s' * (len(pools) > 1)} {format_list(pools)}"
    if pools == explainer.pool_directory.list_serving(task.project):
        return f"Project {task.project} uses only the workers of the {names}."
    return (
        f"It can use only the {names}. "
        f"The other pools of project {task.project} require containers, and {_explain_unconfinable(task)}."
    )


def _describe_tasks_ahead(explainer: WaitExplainer, task: TaskRow) -> str:
    ahead = explainer.tx.tasks.list_ahead_of(task, _list_competing_queues(explainer, task), _MAX_COUNTED_AHEAD)
    if not ahead:
        return "No ready task is ahead of it."
    if len(ahead) == _MAX_COUNTED_AHEAD:
        return f"{_MAX_COUNTED_AHEAD:,} or more ready tasks are ahead of it."
    first = _name_task(explainer, *ahead[0])
    if len(ahead) == 1:
        return f"1 ready task is ahead of it: {first}."
    return f"{len(ahead)} ready tasks are ahead of it, starting with {first}."


def _list_competing_queues(explainer: WaitExplainer, task: TaskRow) -> list[SchedulingKey]:
    """Return the keys of the ready queues whose tasks may go to the same workers as a task."""
    task_queues = {task.task_queue}.union(*(worker.task_queues for worker in explainer.list_queue_workers(task)))
    list_serving = explainer.pool_directory.list_serving
    pools = set(list_serving(task.project))
    return [
        key
        for key in explainer.ready_queues
        if key.task_queue in task_queues
        and (not task.site or key.site in ("", task.site))
        and pools.intersection(list_serving(key.project or task.project))
    ]


def _name_task(explainer: WaitExplainer, run: RunId, name: str) -> str:
    """Name a competing task, unless the caller may not see it."""
    is_visible = explainer.tx.runs.visible_projects is None or explainer.tx.runs.load([run])
    return f"{name} of run {run}" if is_visible else "a task of another project"


def _describe_fair_share(explainer: WaitExplainer, task: TaskRow, run: RunRow) -> str:
    """Compare the recent usage of a run's owner or project with its share, if others have used the task queue too."""
    shares = explainer.policy.shares
    share = explainer.shares.get((task.task_queue, getattr(run, shares.by))) if shares else None
    if share is None or share.entitled == 1:
        return ""
    return (
        f"Fair share: {share.key} recently used {share.used:.0%} of task queue {task.task_queue}, "
        f"and is entitled to {share.entitled:.0%}."
    )


def _warn_of_lost_site(explainer: WaitExplainer, task: TaskRow, run: RunRow, upstream: Sequence[TaskRow]) -> str:
    """Say what happens if the site that has a run's files is down and stays so, and how to recreate the files."""
    if not run.site or not (task.task_queue in SITE_BOUND_QUEUES or task.policy.allows_cross_site):
        return ""
    if any(worker.kind in SITE_BOUND_KINDS for worker in _list_workers_at(explainer, task, run.site)):
        return ""
    sentences = []
    if task.policy.on_site_lost != "wait":
        sentences.append(f"The task will fail if site {run.site} stays unavailable for WARRENER_SITE_LOST_AFTER.")
    producers = [
        row.name for row in upstream if row.task_queue in SITE_BOUND_QUEUES and row.state is TaskState.SUCCEEDED
    ]
    if producers and not any(row.site == run.site for row in upstream):
        flags = " ".join(f"--from {name}" for name in producers[:MAX_LISTED_NAMES])
        sentences.append(
            f"The files of {format_list(producers)} are at site {run.site}; if they are lost, "
            f"cancel the run, and recreate them with `warrener rerun {run.id} {flags}`."
        )
    return " ".join(sentences)
