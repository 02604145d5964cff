"""Decides the hits of the result cache.

A stored result never changes, so a tick simply reads it. A task without one needs the event processor, which lets only
one of all tasks with that key compute it, and tells the others when to look again.
"""

from __future__ import annotations

from collections.abc import Mapping

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.json_utils import Json, dump_json
from warrener.core.task_states import DeferredWaitType, TaskTransition
from warrener.core.timezones import SECOND
from warrener.db.rows.events import EventProcessorInboxType
from warrener.db.rows.tasks import TaskRow
from warrener.events.result_cache import ResultUse, find_stale_reason
from warrener.events.topics import compute_short_digest, format_task_key
from warrener.events.wait_conditions import CacheCondition
from warrener.scheduling.limits import KEEP_FOR_ATTEMPT
from warrener.scheduling.wait_state import CacheHit
from warrener.workflows.planning.unresolved_spec import has_fast_inputs, parse_unresolved_spec
from warrener_services.scheduler.lifecycle.datasets import succeed_from_cache
from warrener_services.scheduler.lifecycle.file_requests import request_input_digests
from warrener_services.scheduler.lifecycle.waits import compute_task_key, is_forced, list_run_ancestry, start_wait
from warrener_services.scheduler.tick.tick import Tick


def check_cache(tick: Tick, row: TaskRow) -> bool:
    """Look up a cached task's result, and return whether the task should be dispatched now.

    If not, the task has succeeded with that result, is waiting, or has failed because its key cannot be computed.
    """
    state = row.wait_state
    if not row.policy.uses_events or state.leader_ticket or state.is_uncacheable:
        return True
    unresolved_spec = parse_unresolved_spec(row) if '"cache"' in row.spec else {}
    if (cache := unresolved_spec.get("data", {}).get("cache")) is None:
        return True
    try:
        body, key = compute_task_key(tick, row, unresolved_spec)
    except TaskFailedError as error:
        tick.transition(row, TaskTransition.FAIL, cause=FailureCause.TEMPLATE, message=str(error))
        return False
    if key is None:
        request_input_digests(tick, row, body, is_fast=has_fast_inputs(row))
        return False
    force = is_forced(tick, row) or "is_forced" in unresolved_spec
    ttl = cache["ttl"] * SECOND if "ttl" in cache else None
    entry, asked_at = None if force else tick.tx.events.results.get_one(key.digest), state.first_lookup_at or tick.now
    if (
        entry is not None
        and entry.output is not None
        and not find_stale_reason(entry, ttl, asked_at, state.project_outputs)
    ):
        producer = {"run": entry.run, "n": entry.n, "attempt": entry.attempt}
        message = f"cache hit, computed by {entry.run}/{entry.task}"
        succeed_from_cache(tick, row, CacheHit(entry.output, producer, entry.ticket, message, entry.files))
        use = ResultUse(
            row.run,
            row.project,
            key.digest,
            entry.ticket,
            entry.files,
            key.task_id,
            is_new=state.first_lookup_at is None,
        )
        tick.update_wait_state(row, cache_key=key.digest)
        tick.add_inbox_item(EventProcessorInboxType.RESULT_USED, format_task_key(row.ref), dump_json(use))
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
    )
    if state.released_ticket is not None:
        condition.counted, condition.handovers = "waited", state.handovers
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
    run, policy = list_run_ancestry(tick, row.run)[0], row.policy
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
