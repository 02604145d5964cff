"""Builds the spec of each attempt of a task, and handles attempts that start too late or are lost."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from itertools import takewhile

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.formats.json_utils import Json, dump_json
from warrener.formats.sizes import format_binary_size
from warrener.messages.heartbeats import get_worker_resources
from warrener.messages.usage_and_progress import ResourceUsage
from warrener.model.ids import TaskRef
from warrener.model.resources import MIB
from warrener.model.task_kinds import TaskKind
from warrener.model.task_queues import get_job_queue
from warrener.model.task_states import HELPER_ROLES, TaskState, TaskTransition, can_transition
from warrener.scheduling.resource_suggestions import (
    FIRST_MEMORY_BYTES,
    MAX_MEMORY_RETRIES,
    grow_memory_bytes,
    suggest_memory_bytes,
    suggest_time_s,
)
from warrener.scheduling.retries import (
    MAX_MEMORY_BYTES,
    RESOURCE_BY_CAUSE,
    FailureNames,
    GrowableResource,
    get_failure_names,
)
from warrener.scheduling.task_policy import TaskPolicy
from warrener.scheduling.wait_state import DriverState
from warrener.workflows.planning.plan import get_spec_size_error
from warrener.workflows.planning.target_settings import reduce_resources
from warrener.workflows.planning.unresolved_spec import (
    apply_memory_growth,
    get_memory_bytes,
    replace_memory,
    resolve_spec_once,
)
from warrener_services.control_plane.db.rows.tasks import ResourceSuggestionRow, TaskRow, list_failed_tries
from warrener_services.control_plane.rules.stored_spec import StoredSpec
from warrener_services.control_plane.runs.task_specs import get_unresolved_spec
from warrener_services.control_plane.runs.worker_matching import list_pause_selectors
from warrener_services.scheduler.tick.tick import Tick

# ── The spec of an attempt ──────────────────────────────────────────────────────────────────────────────────
# Builds the spec and the policy of a single attempt, where they differ between the attempts of a task.
#
# A retry may get a longer timeout or more memory if the previous try ran out, or it may get different parameters.
# Templates that use `attempt` are rendered again for each attempt; other late templates are rendered once for all
# attempts.
#
# Per-attempt values are never stored. They are derived from the failed attempts in the database and from the templates
# in the task's row. Every attempt can therefore be explained afterwards, and tasks that do not use these features have
# no overhead. The exception is `memory: auto`, whose amount depends on the history at the time of the first try.


_LOCAL_JOB_QUEUE = get_job_queue(None)


def render_spec(tick: Tick, row: TaskRow, attempt: int, granted: Mapping[str, Json] | None = None) -> str:
    """Render the templates in a task's spec for one attempt, and return the spec as JSON.

    `granted` holds the attempt's resources, once they are known.

    Raises:
        TaskFailedError: With cause `TEMPLATE`, if a template cannot be rendered.
    """
    unresolved_spec = get_unresolved_spec(row)
    results = tick.get_upstream_results(row.run, unresolved_spec)
    number = max(1, row.visible_attempt + (attempt > row.attempt))
    text = resolve_spec_once(unresolved_spec, results, attempt=number, granted=granted)
    return _check_size(row, text)


def serialize_spec(row: TaskRow, body: dict[str, Json]) -> StoredSpec:
    """Serialize a rendered spec to JSON.

    Raises:
        TaskFailedError: If the spec is too large for a dispatch message.
    """
    return StoredSpec(_check_size(row, dump_json(body)))


def _check_size(row: TaskRow, spec: str) -> str:
    """Return the JSON of a rendered spec. Raise `TaskFailedError` if it is too large for a dispatch message."""
    if refusal := get_spec_size_error(spec):
        raise TaskFailedError(FailureCause.TEMPLATE, f"task '{row.name}', after rendering its templates: {refusal}")
    return spec


def has_attempt_spec(tick: Tick, row: TaskRow) -> bool:
    """Return whether the result of `build_attempt_spec` may differ from the spec in a task's row."""
    return bool(row.tries or row.templated or row.policy.auto_memory or _get_local_capacity(tick, row))


def _get_local_capacity(tick: Tick, row: TaskRow) -> Mapping[str, int]:
    """Return the resources of the user's own machine, if a task is a job that runs there."""
    if row.task_queue != _LOCAL_JOB_QUEUE or not (row.policy.auto_memory or row.spec.may_request_resources):
        return {}
    if tick.state.local_capacity is None:
        tick.state.local_capacity = dict(tick.tx.targets.get_default().get("local_capacity", {}))
    return tick.state.local_capacity


def build_attempt_spec(tick: Tick, row: TaskRow, attempt: int) -> str:
    """Return the spec of a task's current or next attempt, including any increase in memory.

    Raises:
        TaskFailedError: If a template cannot be rendered.
    """
    spec = _apply_attempt_memory(tick, row, attempt)
    # The run may have been planned in a larger allocation than the one in which it is resumed or rerun.
    capacity = _get_local_capacity(tick, row)
    spec = dump_json(reduce_resources(json.loads(spec), capacity)) if capacity else spec
    if not row.spec.reads_resources:
        return spec
    body = json.loads(spec)
    with tick.cpu.step(row):
        return dump_json(body | json.loads(render_spec(tick, row, attempt, body.get("resources", {}))))


def _apply_attempt_memory(tick: Tick, row: TaskRow, attempt: int) -> str:
    spec = _render_cached(tick, row, attempt)
    if row.policy.auto_memory is not None:
        return dump_json(replace_memory(json.loads(spec), get_auto_memory_bytes(tick, row, attempt)))
    if not row.tries or not _can_grow(row, "memory"):
        return spec
    return dump_json(apply_memory_growth(json.loads(spec), row.policy.retries, _list_failures(tick, row)))


def build_attempt_policy(tick: Tick, row: TaskRow) -> TaskPolicy:
    """Return a task's policy with the timeout that applies to its current try."""
    policy = row.policy
    if not row.tries or policy.timeout_s is None or not _can_grow(row, "timeout"):
        return policy
    timeout_s = (
        policy.retries.compute_amount("timeout", policy.timeout_s, _list_failures(tick, row)) or policy.timeout_s
    )
    return policy.model_copy(update={"timeout_s": timeout_s})


def apply_templated_timeout(tick: Tick, row: TaskRow) -> None:
    """Put the timeout of a job's next attempt into its policy. Its spec must render."""
    timeout_s = json.loads(render_next_spec(tick, row)).get("timeout")
    if timeout_s != row.policy.timeout_s:
        row.policy = row.policy.model_copy(update={"timeout_s": timeout_s})
        tick.tasks.replace_spec(row, row.spec, templated=row.templated)  # The policy is written with the spec.


def render_next_spec(tick: Tick, row: TaskRow) -> str:
    """Return the rendered spec of a task's next attempt.

    Raises:
        TaskFailedError: If a template cannot be rendered.
    """
    return _render_cached(tick, row, tick.config.get_next_attempt(row))


def check_next_spec(tick: Tick, row: TaskRow) -> str | None:
    """Return the error from rendering the spec of a ready task's next attempt, or None if it renders."""
    try:
        render_next_spec(tick, row)
        if row.spec.reads_resources:
            build_attempt_spec(tick, row, tick.config.get_next_attempt(row))
    except TaskFailedError as error:
        return str(error)
    return None


def check_growth_limit(tick: Tick, row: TaskRow, cause: str) -> str | None:
    """Return why a retry is pointless because it cannot get more time or memory, or None if a retry may help."""
    resource = RESOURCE_BY_CAUSE.get(cause)
    policy = row.policy
    if resource is None or not _can_grow(row, resource):
        return None
    initial = (
        policy.timeout_s
        if resource == "timeout"
        else get_memory_bytes(json.loads(_render_cached(tick, row, row.attempt)))
    )
    if initial is None:
        return None
    grown = policy.retries.compute_amount(resource, initial, (*_list_failures(tick, row), get_failure_names(cause)))
    if grown is None:
        return f"it will not be retried, because its {resource} cannot be increased any further"
    if resource == "memory" and grown > _get_largest_worker_bytes(tick, row):
        return f"it will not be retried, because no worker has {format_binary_size(int(grown))} of memory"
    return None


def get_auto_memory_bytes(tick: Tick, row: TaskRow, attempt: int) -> int:
    """Return the memory for the current or next attempt of a job with `memory: auto`."""
    assert row.policy.auto_memory is not None
    amount = row.auto_memory_bytes if row.tries or attempt == row.attempt else None
    if amount is None:
        known = tick.attempts.suggested_memory
        key = (row.project, row.workflow, row.history_name)
        if key not in known:
            suggestion = tick.tx.run_times.get_suggestion(row)
            known[key] = None if suggestion is None else suggestion[0]
        # Any memory in the spec is the target's default.
        amount = known[key] or get_memory_bytes(json.loads(_render_cached(tick, row, attempt))) or FIRST_MEMORY_BYTES
    return min(amount, row.policy.auto_memory.max.memory or amount, _get_largest_worker_bytes(tick, row))


def grow_auto_memory(tick: Tick, row: TaskRow) -> str | None:
    """Give a job with `memory: auto` more for its next try. Return why that is impossible, or None if it is done."""
    assert row.policy.auto_memory is not None
    failed = row.auto_memory_bytes or FIRST_MEMORY_BYTES
    grown = grow_memory_bytes(row.policy.auto_memory, failed)
    largest = _get_largest_worker_bytes(tick, row)
    if largest <= failed:
        return "it will not be retried, because no worker has more memory"
    if grown <= failed:
        return "it will not be retried, because its target or `retries.grow` allows no more memory"
    if count_memory_retries(tick, row) >= MAX_MEMORY_RETRIES:
        return f"it will not be retried, because its memory was already increased {MAX_MEMORY_RETRIES} times"
    row.auto_memory_bytes = min(grown, largest)
    return None


def count_memory_retries(tick: Tick, row: TaskRow) -> int:
    """Return how often `memory: auto` has retried a task. These tries do not count against its `retries`."""
    if row.policy.auto_memory is None or not row.tries:
        return 0
    return sum(FailureCause.OOM in names for names in _list_failures(tick, row))


def record_suggestion(tick: Tick, row: TaskRow, usage: ResourceUsage) -> None:
    """Add the usage of a successful job to the history from which requests are suggested."""
    if not usage.memory_bytes or usage.run_s is None:
        return
    memory_bytes = suggest_memory_bytes(usage.memory_bytes)
    if row.policy.auto_memory is not None and (granted := row.auto_memory_bytes) and usage.memory_bytes <= granted:
        # A measurement can miss the peak, so after a failure only the amount that worked is safe. A batch system may
        # have no node for more than it has just granted.
        is_too_low = memory_bytes < granted and count_memory_retries(tick, row)
        if is_too_low or (row.job_id and memory_bytes > granted):
            memory_bytes = granted
    day = tick.now.replace(hour=0, minute=0, second=0, microsecond=0)
    entry = ResourceSuggestionRow(
        row.project, row.workflow, row.history_name, day, memory_bytes, suggest_time_s(usage.run_s)
    )
    if entry not in tick.state.attempts.saved_suggestions:
        tick.state.attempts.saved_suggestions[entry] = None
        tick.attempts.suggestions.add(entry)


def _get_largest_worker_bytes(tick: Tick, row: TaskRow) -> int:
    """Return the most memory that a worker for a task's queue offers. It is unlimited if that is not known."""
    sizes = (
        get_worker_resources(worker.row.attributes, is_remote=worker.row.detached_jobs).memory_mib
        for worker in tick.state.fleet.list_known_for(row.project, row.task_queue)
    )
    return max(sizes, default=0) * MIB or MAX_MEMORY_BYTES


def _render_cached(tick: Tick, row: TaskRow, attempt: int) -> str:
    """Return the spec of an attempt, rendering its templates at most once per tick."""
    if not row.templated:
        return row.spec.text
    key = (row.ref, attempt)
    if key not in tick.attempts.rendered_specs:
        with tick.cpu.step(row):
            tick.attempts.rendered_specs[key] = render_spec(tick, row, attempt)
    return tick.attempts.rendered_specs[key]


def _can_grow(row: TaskRow, resource: GrowableResource) -> bool:
    grow = row.policy.retries.grow
    return grow is not None and (grow.memory if resource == "memory" else grow.timeout) is not None


def _list_failures(tick: Tick, row: TaskRow) -> Sequence[FailureNames]:
    fresh = tick.attempts.retried.get(
        row.ref
    )  # This attempt failed in the current tick and is not in the database yet.
    return list_failed_tries(row, [*tick.tx.tasks.list_attempts(row.ref), *([] if fresh is None else [fresh])])


def get_environment_number(row: TaskRow) -> int | None:
    """Return the number of the task that builds a job's environment, if it has one."""
    return row.spec.builder if row.kind == TaskKind.JOB and row.templated else None


def load_environment_task(tick: Tick, row: TaskRow) -> TaskRow | None:
    """Return the task that builds a job's environment, if it has one."""
    if row.kind == TaskKind.JOB and row.role in HELPER_ROLES:
        row = tick.tasks.find(row.run, row.parent) or row
    return tick.tasks.find(row.run, get_environment_number(row))


# ── Start deadlines ─────────────────────────────────────────────────────────────────────────────────────────
# Enforces `start_timeout`: a task that has not started by its start deadline expires, in any state.
#
# While a job is queued at its target, its worker decides, because a heartbeat may be older than the job's start.


_RECHECK_PAUSED = timedelta(seconds=5)
_TIME_TO_CLAIM = timedelta(seconds=1)
"""The minimum time for which a ready task can be claimed. Without it, `start_timeout: 0` could never run."""
_MIN_QUEUED_S = 30.0
"""The minimum time that a target gets to start a job. Even an idle cluster needs several seconds."""


def get_start_deadline(tick: Tick, row: TaskRow) -> datetime | None:
    """Return when a task expires unless it starts, or None if it has no start timeout or has already started."""
    if row.policy.start_timeout_s is None or row.ready_at is None:
        return None
    ends_at = tick.runs.get_start_deadline(row, _get_timeout_origin(tick, row, row.ready_at))
    if ends_at is None or _has_started(tick, row):
        return None
    return max(ends_at, row.ready_at + _TIME_TO_CLAIM) if row.state is TaskState.DISPATCHED else ends_at


def cap_to_start_deadline(tick: Tick, row: TaskRow, due_at: datetime) -> datetime:
    """Return `due_at`, or the task's start deadline if that is earlier."""
    deadline = get_start_deadline(tick, row)
    return due_at if deadline is None else min(due_at, deadline)


def expire_if_late(tick: Tick, row: TaskRow, need: str | None = None) -> bool:
    """Expire a task if its start deadline has passed, and return whether it expired.

    `need` is the name of the dependency that finished too late, if any.
    """
    deadline = get_start_deadline(tick, row)
    if deadline is None or tick.now < deadline:
        return False
    reason = "no worker could start it within" if need is None else f"{need} finished too late for"
    tick.transition(
        row,
        TaskTransition.EXPIRE,
        message=f"{reason} its start timeout of {row.policy.start_timeout_s:g} s",
        worker=None,
    )
    return True


def get_max_queued_s(tick: Tick, row: TaskRow) -> float | None:
    """Return how long a dispatched job may wait at its target, or None if no start timeout applies."""
    deadline = get_start_deadline(tick, row)
    return None if deadline is None else max((deadline - tick.now).total_seconds(), _MIN_QUEUED_S)


def expire_queued(tick: Tick, row: TaskRow, reason: str) -> bool:
    """Expire a task whose worker has withdrawn its job after `get_max_queued_s`, and return whether it expired."""
    if row.policy.start_timeout_s is None or not can_transition(row.state, TaskTransition.EXPIRE):
        return False
    message = f"its target did not start it within its start timeout of {row.policy.start_timeout_s:g} s: {reason}"
    tick.transition(row, TaskTransition.EXPIRE, message=message)
    return True


def limit_wait_for_build(tick: Tick, job: TaskRow, builder: TaskRow) -> datetime | None:
    """Apply the start timeout of a job that waits only for a ready env task, and return when to check it again."""
    if job.policy.start_timeout_s is None or job.state is not TaskState.WAITING or job.unmet_needs > 1:
        return None

    def get_deadline(since: datetime) -> datetime | None:
        ready_at = since + timedelta(seconds=job.policy.delay_s or 0)
        return tick.runs.get_start_deadline(job, _get_timeout_origin(tick, job, ready_at))

    since = builder.ready_at or tick.now
    if (deadline := get_deadline(since)) is not None and deadline <= tick.now:  # Most checks need no query.
        needs = tick.tx.tasks.load([TaskRef(job.run, n) for n, _ in tick.tx.tasks.list_needs(job.ref)]).values()
        deadline = get_deadline(max([since, *(tick.tasks.get_current(need).finished_at or since for need in needs)]))
    if deadline is None or tick.now < deadline:
        return deadline
    reason = f"no worker started {builder.name}, which builds its environment, within its start timeout"
    tick.transition(job, TaskTransition.EXPIRE, cause=None, message=f"{reason} of {job.policy.start_timeout_s:g} s")
    return None


def _has_started(tick: Tick, row: TaskRow) -> bool:
    if row.attempt <= (row.state is TaskState.DISPATCHED):  # There is no earlier attempt.
        return False
    attempts = (*tick.tx.tasks.list_attempts(row.ref), *tick.changes.attempts.ended)
    return any(
        attempt.started_at or attempt.job_id or attempt.transition == TaskTransition.SUCCEED
        for attempt in attempts
        if (attempt.run, attempt.n) == row.ref
    )


def _get_timeout_origin(tick: Tick, row: TaskRow, ready_at: datetime) -> datetime:
    """Return the time from which a task's start timeout counts.

    The timeout restarts when a pause ends. During a pause, the result is a few seconds in the future, so that the task
    is checked again.
    """
    restrictions = tick.state.fleet.restrictions
    names = list_pause_selectors(row)
    if not restrictions.pauses.isdisjoint(names):
        return tick.now + _RECHECK_PAUSED
    return max([ready_at, *(restrictions.resumed[name] for name in names if name in restrictions.resumed)])


# ── Lost attempts ───────────────────────────────────────────────────────────────────────────────────────────
# Requeues a task whose attempt was lost or never started. A requeue does not count against the task's retries.
#
# Every such return to `ready` goes through `requeue`, which applies a backoff and limits the number of repetitions.
# This includes dispatches that were lost with their broker queue.


MAX_LOST_ATTEMPTS = 10
"""A task fails when this many consecutive attempts were lost after they had started."""
MAX_REQUEUES = 100
"""A task fails when this many consecutive attempts were lost or never started. The delays total about 90 minutes."""
_IMMEDIATE_REQUEUES = 3
_MAX_DELAY_S = 60
_MAX_RELEASE_CHECK_S = 15


def requeue(tick: Tick, row: TaskRow, reason: str | None = None, *, counts: bool = True) -> None:
    """End a task's current attempt and make the task ready again, or fail it if it was requeued too often.

    Args:
        tick: The current tick.
        row: An in-flight task. Its `started_at` is None if the attempt never started.
        reason: Why the attempt was lost, if that is known.
        counts: False if the dispatch timed out only because the workers were busy, which is not a fault.
    """
    count = row.requeues + counts
    if (message := _get_give_up_message(tick, row, count, reason)) is not None:
        tick.fail(row, FailureCause.LOST, f"{message}; it will not be retried automatically")
        return
    tick.tasks.mark_dirty(row)
    reason = reason or "no worker started it in time, or its worker was lost"
    has_started = row.started_at is not None or (counts and _may_start_unnoticed(row))
    tick.record_attempt(row, TaskTransition.REQUEUE, FailureCause.LOST, reason, has_started=has_started)
    row.requeues = count
    if row.policy.is_workflow_function and row.started_at is not None:
        tick.update_wait_state(row, driver=replace(row.wait_state.driver or DriverState(), replay_reason="lost"))
    # The time since the dispatch counts towards the delay.
    due_at = min(row.dispatched_at or tick.now, tick.now) + get_requeue_delay(count)
    if due_at <= tick.now or not counts:
        tick.make_ready(row, TaskTransition.REQUEUE)
    else:
        tick.schedule_attempt(row, TaskTransition.REPEAT, cap_to_start_deadline(tick, row, due_at))


def wait_for_release(tick: Tick, row: TaskRow, message: str) -> bool:
    """Try a call again later, if its worker lacks the function. Return False once it has waited for `release_wait`.

    During a deployment, the processes that make calls often get the new code before the workers.
    """
    attempts = reversed(tick.tx.tasks.list_attempts(row.ref))
    earlier = [*takewhile(lambda attempt: attempt.cause == FailureCause.UNKNOWN_FUNCTION, attempts)]
    until = (earlier[-1].ended_at if earlier else tick.now) + tick.config.release_wait
    if tick.now >= until or row.state is TaskState.CANCELLING:
        return False
    tick.tasks.mark_dirty(row)
    row.started_at = None
    tick.record_attempt(row, TaskTransition.REPEAT, FailureCause.UNKNOWN_FUNCTION, message, has_started=False)
    due_at = min(until, tick.now + timedelta(seconds=min(2 ** min(len(earlier), 10), _MAX_RELEASE_CHECK_S)))
    tick.schedule_attempt(row, TaskTransition.REPEAT, cap_to_start_deadline(tick, row, due_at))
    return True


def _may_start_unnoticed(row: TaskRow) -> bool:
    """Return whether an attempt may be a direct call, whose worker does not tell the scheduler when it starts."""
    return row.kind == TaskKind.CALL and row.state is TaskState.DISPATCHED and not row.policy.is_dynamic


def get_requeue_delay(requeues: int) -> timedelta:
    """Return the minimum time between a task's last dispatch and its next one, after this many requeues."""
    doublings = requeues - _IMMEDIATE_REQUEUES - 1
    return timedelta(seconds=0 if doublings < 0 else min(2 ** min(doublings, 10), _MAX_DELAY_S))


def _get_give_up_message(tick: Tick, row: TaskRow, count: int, reason: str | None) -> str | None:
    if count >= MAX_REQUEUES:
        return f"{MAX_REQUEUES} attempts in a row were lost or never started" + (f" ({reason})" if reason else "")
    if count < MAX_LOST_ATTEMPTS or row.started_at is None:
        return None
    earlier = takewhile(
        lambda attempt: attempt.transition == TaskTransition.REQUEUE, reversed(tick.tx.tasks.list_attempts(row.ref))
    )
    if min(count, 1 + sum(attempt.started_at is not None for attempt in earlier)) < MAX_LOST_ATTEMPTS:
        return None
    return (
        f"it was lost {MAX_LOST_ATTEMPTS} times ({reason})"
        if reason
        else f"its worker was lost {MAX_LOST_ATTEMPTS} times while running it"
    )


MAX_RECALLS_PER_TICK = 500


def requeue_lost_dispatches(tick: Tick) -> None:
    """Requeue a batch of the dispatches that were lost with their queue, and request another tick if more remain."""
    lost = tick.state.lost_queues
    if not lost:
        return
    for ref, attempt in lost.take(tick.state.attempts.in_flight.values(), tick.now, MAX_RECALLS_PER_TICK):
        row = tick.state.attempts.get(ref, attempt)
        if row is not None and row.state is TaskState.DISPATCHED:
            requeue(tick, row)
    if lost:
        tick.state.schedule_poll(tick.now)


def requeue_revoked_dispatches(tick: Tick) -> None:
    """Requeue a batch of the unclaimed dispatches of revoked pools.

    Claimed attempts keep their leases until these expire, because their workers may still be running them.
    """
    pools = tick.state.fleet.pools
    if len(pools.active) == len(pools.rows):
        return
    in_flight = tick.state.attempts.in_flight.values()
    revoked = [row for row in in_flight if row.state is TaskState.DISPATCHED and row.pool not in pools.active]
    for row in revoked[:MAX_RECALLS_PER_TICK]:
        requeue(tick, row, f"its worker pool {row.pool} was revoked", counts=False)
