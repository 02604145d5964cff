"""Explanations: one sentence that says why a task waits, and what would release it.

Pure: the gateway brings the rows and the workers it has heard.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta

from warrener.api.admin import LimitView, WorkerView
from warrener.core.kinds import PROGRAMS, SITE_BOUND, Kind
from warrener.core.run_states import RunState, site_name
from warrener.core.task_queues import BOUND, OF_ACCOUNT, target_of
from warrener.core.task_states import State
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import AttemptRow, TaskRow, failed_tries
from warrener.messages.heartbeats import MISSED_AFTER
from warrener.messages.usage import KnownProgress
from warrener.scheduling.ordering import NEVER
from warrener.workflow.planning.submission import fullness
from warrener.workflow.spec.policy import policy_of
from warrener.workflow.worker_matching import names_of_task
from warrener_services.gateway.explain.blocked_tasks import Around, why_blocked, why_deferred, why_waiting
from warrener_services.gateway.explain.formatting import NAMED, clock, listed, short, since, span
from warrener_services.gateway.explain.placement import Outlook
from warrener_services.gateway.queries.limits import full, rated
from warrener_services.gateway.queries.workers import PAUSED


def why(  # noqa: PLR0911, PLR0917 - a sentence for each state
    task: TaskRow,
    run: RunRow,
    upstream: Sequence[TaskRow],
    attempts: Sequence[AttemptRow],
    workers: Sequence[WorkerView],
    now: datetime,
    *,
    deaths: int = 0,
    limits: Mapping[str, LimitView] | None = None,
    says: KnownProgress | None = None,
    around: Around | None = None,
    outlook: Outlook | None = None,
) -> str:
    """Explain why a task waits, and what would release it.

    `upstream` are the tasks that it needs, `attempts` its earlier attempts, `deaths` the number of workers' lives that
    ended with it, `limits` all limits by name, and `says` the last words on its progress: a job that waits at its
    target says there for what.
    """
    around = around or Around()
    match task.state:
        case State.WAITING:
            return why_waiting(task, run, upstream, attempts, around, now)
        case State.DEFERRED:
            return why_blocked(task, around, now) or why_deferred(task, run, around, now)
        case State.READY:
            if paused := (outlook and outlook.paused(names_of_task(task))) or around.blockage(task):
                return f"It is ready{_since_ready(task, now)}, but {paused}."
            taken, rates = full(limits or {}, task), rated(limits or {}, task)
            placement = None if outlook is None or taken else outlook.placement(task, run)
            if not (taken or placement) and any(_serves(one, task.lane) and one.free for one in workers):
                taken, rates = rates, ""
            ready = (
                _limited(task, taken, now) if taken else _ready(task, run, upstream, workers, now, deaths, placement)
            )
            ready += f" Besides, {rates}." if rates else ""
            ready += "" if outlook is None else outlook.standing(task, run)
            return ready + _stranded(task, run, workers)
        case State.ORDERED:
            return _ordered(task, now)
        case State.RUNNING:
            return _running(task, attempts, workers, now, says) + around.waited(task)
        case State.UNREACHABLE:
            return _unreachable(task, workers, now)
        case State.CANCELLING:
            return _cancelling(task, now)
        case _:
            return _finished(task, now) + around.waited(task)


def why_run(
    run: RunRow, open_tasks: int, now: datetime, *, goes_on: bool = False, others: Sequence[RunRow] = ()
) -> str:
    """Say why a run waits; `goes_on`: it has ended, but has an intent that lets it go on.

    `others`: the first runs that hold or want the slots which it waits for.
    """
    if run.state == RunState.ACCEPTED:
        return _blocked(run, others, now) if run.blocked else _accepted(run, now)
    if run.reopens:
        return f"It is about to go on. It is large: those of its {run.tasks:,} tasks that run again are being opened."
    if goes_on:
        return "It goes on once a scheduler has carried out the stored request; if that lasts, see `warrener doctor`."
    if run.finished_at is not None:
        rest = f"`warrener status {run.id}` says why" if run.state == RunState.FAILED else "it waits for nothing"
        return f"It {_ENDS.get(run.state, 'ended')} at {clock(run.finished_at, now)}; {rest}."
    if run.paused_at is not None:
        return f"It is paused since {since(run.paused_at, now)}; `warrener resume {run.id}` lets it go on."
    one = open_tasks == 1
    return f"It waits for {open_tasks} task{'' if one else 's'} that {'is' if one else 'are'} not finished."


def _blocked(run: RunRow, others: Sequence[RunRow], now: datetime) -> str:
    if run.not_before is not None:
        behind = "; if that lasts, see `warrener doctor`" * (run.not_before < now)
        return f"It waits for its time, {clock(run.not_before, now)}{behind}."
    if run.waits_for == "quota":
        return f"It waits to restart until {run.owner} has fewer unfinished runs than the quota `max_queued` allows."
    if run.waits_for == "origin":
        bound = (
            f"its backfill or trigger allows {run.origin_max} at a time" if run.origin else "`overlap` of its schedule"
        )
        active = ", ".join(sorted(one.id for one in others)[:3]) or "none"
        return f"It waits for its turn among the runs of {run.workflow} ({bound}). Active now: {active}."
    ahead = sum(bool(one.blocked) and _queue_rank(one) < _queue_rank(run) for one in others)
    going = [one for one in others if one.blocked is False]
    return f"It waits for its turn: {fullness(run, going)}. Its place in the queue is {ahead + 1:,}."


def _queue_rank(run: RunRow) -> tuple[int, datetime, str]:
    return -(run.queue_priority or 0), run.accepted_at, run.id


def _accepted(run: RunRow, now: datetime) -> str:
    waited = span(now - run.accepted_at)
    if run.previous_state is not None:
        return "It is about to restart; if that lasts, see `warrener doctor`."
    if run.tasks:
        return f"It was accepted {waited} ago and is large: its {run.tasks:,} tasks are being written."
    return (
        f"It was accepted {waited} ago and no scheduler has taken it up yet; if that lasts, start one:"
        " `warrener up`, or on a fleet `warrener serve scheduler`."
    )


_ENDS: dict[str, str] = {
    RunState.SUCCEEDED: "succeeded",
    RunState.FAILED: "failed",
    RunState.CANCELLED: "was cancelled",
}


# ── ready ───────────────────────────────────────────────────────────────────────────────────────────────────────


def _ready(  # noqa: PLR0911, PLR0917 - as `why`
    task: TaskRow,
    run: RunRow,
    upstream: Sequence[TaskRow],
    workers: Sequence[WorkerView],
    now: datetime,
    deaths: int,
    placement: str | None,
) -> str:
    able = [worker for worker in workers if _serves(worker, task.lane)]
    alive = [worker for worker in able if worker.state == "up"]
    paused = next((worker.note for worker in able if worker.note.startswith(PAUSED)), None)
    if paused is not None:
        resume = f"`warrener targets resume {target_of(task.lane)}` lets it go on"
        return f"It is ready, but {paused}; {resume}{_grace(task, now)}."
    if not alive:
        unheard = " If one runs, its log says why it is not heard." if task.kind == Kind.JOB and not able else ""
        return f"It is ready, but {_nobody(task, able)}: {_start(task)}{_grace(task, now)}.{unheard}"
    if site := task.site or (site_name(run.site) if task.lane in BOUND else ""):
        there = [worker for worker in alive if worker.site == site]
        if not there:
            return _nobody_there(task, run, upstream, workers, now)
        alive = there
    if _waits_for_site(task, run, workers):
        return f"It is ready, but site {site_name(run.site)} is silent, and has its files{_grace(task, now)}."
    if deaths > 1 and task.weight <= max(worker.free for worker in alive):
        return (
            f"It is ready{_since_ready(task, now)}, but workers died {deaths} times while they did it, and a host gets"
            f" one such task at a time; {_turn(task)}."
        )
    if placement is not None and task.weight <= max(worker.slots for worker in alive):
        return f"It is ready{_since_ready(task, now)}{_grace(task, now)}; {placement}."
    return f"It is ready{_since_ready(task, now)}, but {_crowded(task, alive)}{_grace(task, now)}."


def _nobody_there(
    task: TaskRow, run: RunRow, upstream: Sequence[TaskRow], workers: Sequence[WorkerView], now: datetime
) -> str:
    """Explain a task whose lane has workers, but not at its site."""
    site, alive = task.site or site_name(run.site), [one for one in workers if one.state == "up"]
    nobody = f"It is ready, but no worker of {_lane(task)} is alive at site {site}"
    if not task.site:
        return f"{nobody}, where its run works: {_start(task)} there{_grace(task, now)}.{_make_again(run, upstream)}"
    others = listed(sorted({one.site for one in alive if _serves(one, task.lane)}))
    targets = sorted({app for one in alive if (one.site, one.kind) == (site, task.kind) for app in one.apps})
    instead = f" Jobs with the target {listed(targets)} can work there." if targets else ""
    return f"{nobody}, only at {others}: {_start(task)} and WARRENER_SITE={site}{_grace(task, now)}.{instead}"


def _limited(task: TaskRow, says: str, now: datetime) -> str:
    return f"It is ready{_since_ready(task, now)}, but {says}{_grace(task, now)}."


def _make_again(run: RunRow, upstream: Sequence[TaskRow]) -> str:
    """Say how to go on if a site never comes back, with the tasks whose files are there."""
    made = [row.name for row in upstream if row.lane in BOUND and row.state is State.SUCCEEDED]
    if not made or any(row.site == site_name(run.site) for row in upstream):
        return ""
    again = " ".join(f"--from {name}" for name in made[:NAMED])
    return (
        f" The files of {listed(made)} are there; if they are lost, `warrener rerun {run.id} {again}` makes them anew."
    )


def _waits_for_site(task: TaskRow, run: RunRow, workers: Sequence[WorkerView]) -> bool:
    """Tell whether the site of a run is silent, and the task will fail if it stays silent."""
    policy, site = policy_of(task.policy), site_name(run.site)
    is_heard = any(one.site == site and one.kind in SITE_BOUND and one.state == "up" for one in workers)
    return policy.on_site_lost != "wait" and bool(site) and (task.lane in BOUND or policy.portable) and not is_heard


def _stranded(task: TaskRow, run: RunRow, workers: Sequence[WorkerView]) -> str:
    """Explain what `on_site_lost: fail` will do about a silent site."""
    if not _waits_for_site(task, run, workers):
        return ""
    return f" If site {site_name(run.site)} is silent for WARRENER_SITE_LOST_AFTER, the task fails."


def _crowded(task: TaskRow, alive: Sequence[WorkerView]) -> str:
    slots = sum(worker.slots for worker in alive)
    largest = max(alive, key=lambda worker: worker.slots)
    free = max(worker.free for worker in alive)
    if task.weight > largest.slots:
        return (
            f"it needs {task.weight} slots on one worker, and the largest, {largest.name}, has {largest.slots}:"
            f" start a worker with WARRENER_SLOTS={task.weight}, or `warrener up --slots {task.weight}`"
        )
    held_back = [worker for worker in alive if worker.note]
    if not free and held_back:
        names = listed([f"{worker.name} has {worker.note}" for worker in held_back])
        return f"no slot of {_lane(task)} may be filled now ({names}); it starts when that is over or others are free"
    if not free:
        taken = "the only slot" if slots == 1 else f"all {slots} slots"
        return f"{taken} of {_lane(task)} {'is' if slots == 1 else 'are'} taken; {_turn(task)}"
    return f"others of {_lane(task)} go before it; {_turn(task)}"


def _turn(task: TaskRow) -> str:
    """Return the reasons for the turn of a ready task, in the order of their weight."""
    by = [f"priority {task.priority}"]
    if task.deadline_at != NEVER:
        by.append("its deadline")
    if task.minus_path_s:
        by.append(f"its age, an expected {_roughly(-task.minus_path_s)} to the end of its longest path")
    by += ["lent by those that wait for it"] * (policy_of(task.policy).own is not None)
    return f"it starts when its turn comes ({', '.join(by)})"


def _roughly(seconds: float) -> str:
    return span(timedelta(seconds=seconds)) if seconds >= 10 else f"{seconds:.2g} s"  # noqa: PLR2004 - two digits


def _serves(worker: WorkerView, lane: str) -> bool:
    kind, _, app = lane.partition(".")
    return worker.kind == kind and (app in worker.apps if app else not worker.apps)


def _lane(task: TaskRow) -> str:
    _, _, app = task.lane.partition(".")
    if app and task.kind == Kind.JOB:
        return f"target {app.replace(OF_ACCOUNT, ' with the account ', 1)}"
    return f"app {app}" if app else f"kind {task.kind}"


def _nobody(task: TaskRow, able: Sequence[WorkerView]) -> str:
    if not able:
        return f"no worker of {_lane(task)} is alive"
    names = listed([f"{worker.name} is {_stands(worker)}" for worker in able])
    return f"no worker of {_lane(task)} takes orders ({names})"


def _stands(worker: WorkerView) -> str:
    if worker.note.startswith(worker.state):
        return worker.note
    return f"{worker.state}: {worker.note}" if worker.note else worker.state


def _start(task: TaskRow) -> str:
    _, _, app = task.lane.partition(".")
    if app and task.kind == Kind.JOB:
        settings = f"WARRENER_TARGET={app.replace(OF_ACCOUNT, ' WARRENER_ACCOUNT=', 1)}"
        return f"start `warrener serve {PROGRAMS[task.kind]}`, or `warrener up`, with {settings}"
    if app and f'"{app}.launch"' in task.section:
        return f"name {app} in the file WARRENER_FRAMEWORKS of `warrener serve frameworks`, or of `warrener up`"
    if app:
        return f"start the program that has `Worker({app!r})`, or `warrener up --app` with its module"
    return f"start one with `warrener serve {PROGRAMS[task.kind]}`"


def _since_ready(task: TaskRow, now: datetime) -> str:
    return f" since {clock(task.ready_at, now)}" if task.ready_at else ""


def _grace(task: TaskRow, now: datetime) -> str:
    has_grace = policy_of(task.policy).grace_s is not None and not task.attempt
    return f" (it expires at {clock(task.due_at, now)})" if has_grace and task.due_at else ""


# ── in flight ───────────────────────────────────────────────────────────────────────────────────────────────────


def _ordered(task: TaskRow, now: datetime) -> str:
    to = f"to {task.worker} " if task.worker else ""
    then = "is ordered again" + (
        "" if policy_of(task.policy).grace_s is None else ", or expires at the end of its grace"
    )
    anew = f"; if no worker starts it by {clock(task.due_at, now)}, it {then}" if task.due_at else ""
    return f"It was ordered {to}at {since(task.ordered_at, now)} and waits for a worker to start it{anew}."


def _running(
    task: TaskRow,
    attempts: Sequence[AttemptRow],
    workers: Sequence[WorkerView],
    now: datetime,
    says: KnownProgress | None,
) -> str:
    holder = next((worker for worker in workers if worker.name == task.worker), None)
    if holder is not None and (holder.state == "gone" or now - holder.heard_at > MISSED_AFTER):
        return _unreachable(task, workers, now)
    held, words = f"{task.worker} since {since(task.started_at, now)}", says.words.rstrip(".") if says else ""
    if says is not None and says.waits:
        return f"It is with {held}, which says: {words}."
    return f"It runs on {held}{_limit(task, attempts)}." + (f" It says: {words}." if words else "")


def _limit(task: TaskRow, attempts: Sequence[AttemptRow]) -> str:
    policy = policy_of(task.policy)
    if policy.timeout_s is None:
        return ""
    timeout_s = policy.retry.amount("timeout", policy.timeout_s, failed_tries(task, attempts)) or policy.timeout_s
    return f"; it may run for {span(timedelta(seconds=timeout_s))}"


def _unreachable(task: TaskRow, workers: Sequence[WorkerView], now: datetime) -> str:
    policy = policy_of(task.policy)
    if policy.on_lost == "retry" and policy.outlives:
        heard_at = next((worker.heard_at for worker in workers if worker.name == task.worker), None)
        silence = f" since {since(heard_at, now)}" if heard_at else ""
        return (
            f"Its job goes on at its target, and nobody has looked after it{silence}. Start its worker {task.worker},"
            " there or on another host, or cancel the run to give it up."
        )
    if policy.on_lost == "hold":
        return (
            f"Its worker {task.worker} does not answer, and `on_lost: hold` keeps it there: it goes on when the"
            " worker comes back; cancel the run to give it up."
        )
    then = "it fails" if policy.on_lost == "fail" else "it is placed anew"
    when = f"at {clock(task.due_at, now)}" if task.due_at else "when its lease has run out"
    return f"Its worker {task.worker} does not answer; unless it comes back, {then} {when}."


def _cancelling(task: TaskRow, now: datetime) -> str:
    who = task.worker or "its worker"
    latest = f", at {clock(task.due_at, now)} at the latest" if task.due_at else ""
    return f"It is wanted gone and waits for {who} to stop it{latest}."


# ── final ───────────────────────────────────────────────────────────────────────────────────────────────────────


def _finished(task: TaskRow, now: datetime) -> str:
    at = f" at {clock(task.finished_at, now)}" if task.finished_at else ""
    match task.state:
        case State.SUCCEEDED:
            parts = f" ({short(task.message)})" if task.message else ""
            return f"It succeeded{at}{parts}; it waits for nothing."
        case State.FAILED:
            return f"It failed{at}{_reason(task)}; `warrener retry {task.run}` gives it another go."
        case State.UPSTREAM_FAILED:
            cause = f", because {task.message}" if task.message else ""
            return f"It was never started{cause}; `warrener retry {task.run}` gives them another go."
        case State.EXPIRED:
            why = task.message or "no worker could start it within its grace"
            return f"It expired{at}, as {why}; `warrener retry {task.run}` retries it."
        case State.CANCELLED:
            return f"It was cancelled{at}; `warrener retry {task.run}` gives it another go."
        case _:
            return f"It was skipped{at}{_reason(task)}; it waits for nothing."


def _reason(task: TaskRow) -> str:
    if task.message:
        return f": {short(task.message)}"
    if task.exit_code is not None:
        return f" with exit code {task.exit_code}"
    return f" ({task.cause})" if task.cause else ""
