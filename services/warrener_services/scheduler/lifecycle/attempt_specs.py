"""Builds the spec and the policy of a single attempt, where they differ between the attempts of a task.

A retry may get a longer timeout or more memory if the previous try ran out, or it may get different parameters.
Templates that use `attempt` are rendered again for each attempt; other late templates are rendered once for all
attempts.

Per-attempt values are never stored. They are derived from the failed attempts in the database and from the templates in
the task's row. Every attempt can therefore be explained afterwards, and tasks that do not use these features have no
overhead. The exception is `memory: auto`, whose amount depends on the history at the time of the first try.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.json_utils import Json, dump_json
from warrener.core.sizes import format_binary_size
from warrener.core.task_queues import get_job_queue
from warrener.db.rows.tasks import ResourceSuggestionRow, TaskRow, list_failed_tries
from warrener.messages.heartbeats import get_worker_resources
from warrener.messages.usage_and_progress import ResourceUsage
from warrener.scheduling.placement.resources import MIB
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
from warrener.scheduling.stored_spec import StoredSpec
from warrener.scheduling.task_policy import TaskPolicy
from warrener.workflows.planning.plan import get_spec_size_error
from warrener.workflows.planning.target_settings import reduce_resources
from warrener.workflows.planning.unresolved_spec import (
    apply_memory_growth,
    get_memory_bytes,
    get_unresolved_spec,
    replace_memory,
    resolve_spec_once,
)
from warrener_services.scheduler.tick.tick import Tick

_LOCAL_JOB_QUEUE = get_job_queue(None)


def render_spec(tick: Tick, row: TaskRow, attempt: int, granted: Mapping[str, Json] | None = None) -> str:
    """Render the templates in a task's spec for one attempt, and return the spec as JSON.

    `granted` holds the attempt's resources, once they are known.

    Raises:
        TaskFailedError: With cause `TEMPLATE`, if a template cannot be rendered.
    """
    unresolved_spec = get_unresolved_spec(row)
    results = tick.get_upstream_results(row.run, unresolved_spec)
    text = resolve_spec_once(unresolved_spec, results, attempt=attempt, granted=granted)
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
