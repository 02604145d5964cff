"""Lets only one task at a time compute the result for a key, while the others wait for it."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta

from warrener.model.ids import TaskRef, get_run_shard
from warrener.model.task_states import DeferredWaitType, TaskState, TaskTransition
from warrener_services.control_plane.cache.cache_keys import join_key
from warrener_services.control_plane.cache.resolve import to_lease_key
from warrener_services.control_plane.db.rows.results import ResultCacheEntryRow
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.scheduler.lifecycle.reuse.entries import hash_entries, load_entries
from warrener_services.scheduler.lifecycle.reuse.results import build_entry
from warrener_services.scheduler.tick.tick import Tick

_MIN_FOLLOW_DELAY = timedelta(seconds=0.5)
_MAX_FOLLOW_DELAY = timedelta(seconds=15)
"""How often a task checks a lease for which it waits. It is woken at once only if its own scheduler ends that lease."""


def is_still_miss(tick: Tick, row: TaskRow) -> bool:
    """Return whether the entries on which a task's miss was decided are unchanged. True if it has had no miss.

    This is asked before the dispatch, and again before the claim is granted. By then the task's lease is committed,
    or else it was lost to another task. So of the tasks to which two schedulers have given a lease at the same time,
    at most one starts.
    """
    miss = row.wait_state.miss
    if miss is None:
        return True
    if miss.lease and tick.results.get_lease(row.ref, miss.lease) is None:
        return False
    return hash_entries(load_entries(tick, row, miss.work_key, miss.key)) == miss.entries


def recall(tick: Tick, row: TaskRow) -> None:
    """Have the next tick decide again about a ready or dispatched task for which `is_still_miss` is False."""
    tick.update_wait_state(row, first_lookup_at=row.wait_state.first_lookup_at or row.ready_at)
    if row.state is TaskState.READY:
        tick.transition(row, TaskTransition.HOLD, due_at=tick.now)
    else:
        repeat_attempt(tick, row, "another task was computing the same result")


def repeat_attempt(tick: Tick, row: TaskRow, reason: str) -> None:
    """End an attempt that has not started, without counting it against the retries, and schedule the next one."""
    tick.record_attempt(row, TaskTransition.REPEAT, None, f"it did not start, because {reason}", has_started=False)
    tick.schedule_attempt(row, TaskTransition.REPEAT, tick.now)


def take_lease(tick: Tick, row: TaskRow) -> None:
    """Make other tasks wait for the result of a task that is being dispatched, if it has had a miss."""
    if (miss := row.wait_state.miss) is not None:
        lease = build_entry(tick, row, to_lease_key(miss.key or miss.work_key), miss.work_key)
        tick.results.save(lease)
        tick.update_wait_state(row, miss=replace(miss, lease=lease.key), first_lookup_at=None)


def narrow_lease(tick: Tick, row: TaskRow, input_digest: str) -> None:
    """Let a running job, once its worker has sent its `input_digest`, hold up only the tasks that have the same."""
    miss = row.wait_state.miss
    if not input_digest or miss is None or not miss.has_inputs or miss.lease != to_lease_key(miss.work_key):
        return
    key = to_lease_key(join_key(miss.work_key, input_digest))
    if (lease := tick.results.release(row.ref, miss.lease)) is not None:
        tick.results.save(lease._replace(key=key))
    tick.update_wait_state(row, miss=replace(miss, lease=key))


def follow_lease(tick: Tick, row: TaskRow, lease: ResultCacheEntryRow) -> None:
    """Defer a task until the holder of a lease may have finished."""
    since = row.wait_state.first_lookup_at or tick.now
    inputs = row.wait_state.inputs
    if inputs is not None and inputs.project_outputs is not None:
        inputs = None  # The other task is about to write those outputs.
    tick.update_wait_state(row, first_lookup_at=since, inputs=inputs)
    is_own = tick.state.owns(get_run_shard(lease.run))
    if is_own:
        tick.state.runs.followers.setdefault(lease.work_key, set()).add(row.ref)
    delay = _MAX_FOLLOW_DELAY if is_own else min(max((tick.now - since) / 4, _MIN_FOLLOW_DELAY), _MAX_FOLLOW_DELAY)
    message = f"It is waiting for the result of {lease.run}/{lease.task}, which has the same cache key."
    tick.transition(
        row, TaskTransition.DEFER, wait_type=DeferredWaitType.CACHE, message=message, due_at=tick.now + delay
    )


def wake_followers(tick: Tick) -> list[TaskRow]:
    """Return the tasks that were waiting for leases that have ended. They must be started."""
    refs = list[TaskRef]()
    while tick.results.freed_work_keys:
        refs += sorted(tick.state.runs.followers.pop(tick.results.freed_work_keys.pop(), ()))
    rows = [row for row in tick.tasks.load(refs).values() if row.wait_type is DeferredWaitType.CACHE and row.due_at]
    for row in rows:
        tick.transition(row, TaskTransition.UNDEFER, message=None, due_at=None)
    return rows
