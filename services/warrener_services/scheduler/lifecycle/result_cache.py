"""Decides the hits of the result cache.

A stored result never changes, so a tick simply reads it. A task without one needs the event processor, which lets only
one of all tasks with that key compute it, and tells the others when to look again.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress

from warrener.cache.cache_keys import CacheKey
from warrener.cache.result_cache import ResultUse, find_stale_reason, select_entry
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.json_utils import Json, dump_json
from warrener.core.task_states import DeferredWaitType
from warrener.core.timezones import SECOND
from warrener.db.rows.tasks import TaskRow
from warrener.events.topics import compute_short_digest, format_task_key
from warrener.events.wait_conditions import CacheCondition
from warrener.scheduling.limits import KEEP_FOR_ATTEMPT
from warrener.scheduling.wait_state import CacheHit
from warrener.workflows.planning.unresolved_spec import get_unresolved_spec
from warrener_services.scheduler.lifecycle.datasets import succeed_from_cache
from warrener_services.scheduler.lifecycle.file_requests import request_input_digests
from warrener_services.scheduler.lifecycle.waits import compute_task_key, get_pickle_scope, is_forced, start_wait
from warrener_services.scheduler.tick.tasks import CacheLookup
from warrener_services.scheduler.tick.tick import Tick

_LOOKUPS_PER_QUERY = 25


def iter_with_lookups(tick: Tick, rows: Sequence[TaskRow]) -> Iterator[TaskRow]:
    """Yield tasks that are about to start. The cache entries of those whose inputs are known are read in batches."""
    lookups = tick.tasks.lookups
    for start in range(0, len(rows), _LOOKUPS_PER_QUERY):
        batch = rows[start : start + _LOOKUPS_PER_QUERY]
        keys = dict[TaskRow, tuple[dict[str, Json], CacheKey]]()
        for row in batch:
            if row.wait_state.input_digest and tick.cpu.allows(row):
                with suppress(TaskFailedError):  # `check_cache` reports it.
                    spec = _get_cached_spec(row)
                    if spec and (found := compute_task_key(tick, row, spec))[1]:
                        keys[row] = found[0], found[1]
        entries = tick.tx.events.results.get(key.digest for _, key in keys.values())
        lookups |= {(row.ref, row.spec.text): (body, key, entries.get(key.digest)) for row, (body, key) in keys.items()}
        yield from batch
        lookups.clear()


def _get_cached_spec(row: TaskRow) -> Mapping[str, Json] | None:
    """Return the unresolved spec of a task that still has to look up its result."""
    state = row.wait_state
    if not row.policy.uses_events or state.leader_ticket or state.is_uncacheable or row.spec.cache is None:
        return None
    return get_unresolved_spec(row)


def _look_up(tick: Tick, row: TaskRow, spec: Mapping[str, Json]) -> CacheLookup:
    body, key = compute_task_key(tick, row, spec)
    return body, key, None if key is None else tick.tx.events.results.get_one(key.digest)


def check_cache(tick: Tick, row: TaskRow) -> bool:
    """Look up a cached task's result, and return whether the task should be dispatched now.

    If not, the task has succeeded with that result, is waiting, or has failed because its key cannot be computed.
    """
    if (unresolved_spec := _get_cached_spec(row)) is None:
        return True
    state = row.wait_state
    cache = unresolved_spec["data"]["cache"]
    try:
        body, key, entry = tick.tasks.lookups.get((row.ref, row.spec.text)) or _look_up(tick, row, unresolved_spec)
    except TaskFailedError as error:
        tick.fail(row, FailureCause.TEMPLATE, str(error))
        return False
    if key is None:
        request_input_digests(tick, row, body, is_fast=cache["inputs"] == "fast")
        return False
    scope = get_pickle_scope(tick, row.run)
    key, entry = select_entry(tick.tx, key, entry, scope)
    force = is_forced(tick, row) or "is_forced" in unresolved_spec
    ttl = cache["ttl"] * SECOND if "ttl" in cache else None
    asked_at = state.first_lookup_at or tick.now
    if (
        entry is not None
        and not force
        and entry.output is not None
        and not find_stale_reason(entry, ttl, asked_at, state.project_outputs)
    ):
        producer = {"run": entry.run, "n": entry.n, "attempt": entry.attempt}
        message = f"cache hit, computed by {entry.run}/{entry.task}"
        succeed_from_cache(tick, row, CacheHit(entry.output, producer, entry.ticket, message, entry.files))
        tick.update_wait_state(row, cache_key=key.digest)
        use = ResultUse(key.digest, entry.ticket, key.task_id, is_new=state.first_lookup_at is None)
        tick.tasks.result_uses.setdefault((row.run, row.project), []).append(use)
        return False
    condition = CacheCondition(
        key=key.digest,
        task_id=key.task_id,
        parts=key.parts,
        force=force,
        ttl=ttl,
        workflow=row.workflow,
        task=row.name,
        queue_digest=_compute_queue_digest(tick, row, body),
        project_outputs=state.project_outputs,
        owner=scope.owner,
        pool=scope.pool,
    )
    if state.released_ticket is not None:
        condition.counted = "waited"
        condition.handovers = state.handovers
    tick.update_wait_state(
        row,
        cache_key=key.digest,
        first_lookup_at=asked_at,
        released_ticket=None,
    )
    start_wait(tick, row, DeferredWaitType.CACHE, [condition], ticket=state.released_ticket)
    return False


def _compute_queue_digest(tick: Tick, row: TaskRow, body: Mapping[str, Json]) -> str:
    """Return a digest of everything that can block a ready task. Tasks with equal digests are blocked equally."""
    if any(use.keep != KEEP_FOR_ATTEMPT for use in row.limits):
        # The task may already hold the limit that others are waiting for, so it is unlike any other.
        return format_task_key(row.ref)
    run = tick.runs.read(row.run)
    policy = row.policy
    placement = policy.model_dump_json(include={"task_class", "requires", "spread", "together"})
    constraints = [
        row.task_queue,
        row.limits,
        row.site,
        row.slots,
        body.get("resources"),
        body.get("target_options"),
        placement,
    ]
    return compute_short_digest(dump_json([*constraints, row.workflow, run.owner, run.location]))
