"""Result cache lookups, with single-flight execution.

Each cache key has one row, so exactly one task is the leader for the key and computes the result. All other tasks with
that key are followers and wait for it.

A leader that cannot run must not hold up a follower that could. When a follower has seen its leader idle for a few
seconds, it requests a handover. The leader's scheduler decides, because only it knows whether an attempt has started in
the meantime, and whether the leader is blocked or merely queued for a busy worker. If it agrees, it releases the key,
and the oldest follower becomes the leader. Two attempts therefore never work on the same key.

Followers are notified when their leader becomes idle, and poll only while it stays idle.
"""

from __future__ import annotations

from datetime import timedelta
from functools import partial

from warrener.cache.result_cache import FORCED_REASON, find_miss_reason
from warrener.core.ids import TaskRef, get_run_shard
from warrener.core.json_utils import dump_json
from warrener.core.task_states import DeferredWaitType, TaskState
from warrener.db.rows.events import ResultCacheEntryRow, TaskWaitRow, TaskWakeReason, TaskWakeupRow
from warrener.events.journal import EventJournal
from warrener.events.topics import CACHE_TOPIC, format_wait_name
from warrener.events.wait_conditions import (
    CacheCondition,
    load_only_condition,
)
from warrener.scheduling.wait_state import CacheOutcome
from warrener_services.scheduler.events.conditions.base import WaitCheckContext, WaitConditionResult

_MIN_IDLE = timedelta(seconds=5)
_MAX_IDLE = timedelta(minutes=5)
"""How long a task waits for another that should compute its cached result but is not running, before it takes over.

The time starts at the minimum, and doubles each time that this task has itself had to hand the computation over.
"""


def check_cache(check_context: WaitCheckContext, wait: TaskWaitRow, condition: CacheCondition) -> WaitConditionResult:
    """Make a task wait for another that computes its result, or let it compute that, or have it look it up again."""
    journal = check_context.journal
    key = condition.key
    counted = condition.progress.counted or condition.counted
    result = check_context.get_or_compute((CACHE_TOPIC, key), partial(journal.rows.results.get_one, key))
    if result is not None and result.output is None:
        return _follow_leader(check_context, wait, condition, result)
    reason = (
        FORCED_REASON
        if condition.force
        else find_miss_reason(
            journal.tx,
            result,
            condition.task_id,
            condition.parts,
            ttl=condition.ttl,
            now=wait.at,
            project_outputs=condition.project_outputs,
        )
    )
    if result is not None and reason is None:
        _count_lookup(check_context, wait, condition, counted or "hits")
        return WaitConditionResult(TaskWakeReason.HIT, f"cache hit, computed by {result.run}/{result.task}")
    result = ResultCacheEntryRow(
        key,
        wait.project,
        condition.workflow,
        condition.task,
        wait.run,
        wait.n,
        wait.ticket,
        journal.now,
        task_id=condition.task_id,
        parts=dump_json(condition.parts),
        owner=condition.owner,
        pool=condition.pool,
    )
    journal.rows.results.put(result)
    check_context.cache[CACHE_TOPIC, key] = result
    message = f"cache miss ({reason}); the key is {key}"
    _count_lookup(check_context, wait, condition, "executed")
    return WaitConditionResult(TaskWakeReason.LEAD, message, {"has_followed": counted == "waited", "reason": reason})


def _follow_leader(
    check_context: WaitCheckContext, wait: TaskWaitRow, condition: CacheCondition, result: ResultCacheEntryRow
) -> WaitConditionResult:
    """Keep a task waiting for the task that computes its cached result, and ask to take over if that one stays idle."""
    now = check_context.journal.now
    _count_lookup(check_context, wait, condition, "waited")
    message = f"the result of {result.run}/{result.task}, which has the same cache key"
    pending = WaitConditionResult(None, message, interests=[(CACHE_TOPIC, result.key)])
    is_idle, queue = check_context.get_or_compute(
        ("leader", result.ticket), partial(_get_leader_status, check_context.journal, result)
    )
    if not is_idle or queue == condition.queue_digest:
        condition.progress.idle_since = None
        return pending
    idle_since = condition.progress.idle_since = max(result.at, condition.progress.idle_since or now)
    recheck_at = idle_since + min(_MIN_IDLE * 2 ** min(condition.handovers, 10), _MAX_IDLE)
    if recheck_at <= now:
        recheck_at = now + min(now - idle_since, _MAX_IDLE)
        if not check_context.get_or_compute(("paused", wait.run), partial(_is_paused, check_context.journal, wait)):
            check_context.get_or_compute(
                ("handover", result.ticket), partial(_request_handover, check_context.journal, result)
            )
    return pending._replace(recheck_at=recheck_at)


def _get_leader_status(journal: EventJournal, result: ResultCacheEntryRow) -> tuple[bool, str | None]:
    """Return whether the task chosen to compute a cache entry is idle, and a digest of the queue that it waits in.

    The digest is None if something other than a queue is holding that task up.
    """
    ref = TaskRef(result.run, result.n)
    leader = journal.tx.tasks.load([ref]).get(ref)
    if leader is None or leader.state not in (TaskState.WAITING, TaskState.READY, TaskState.DEFERRED):
        return False, None
    if leader.state is TaskState.DEFERRED and leader.wait_type is not DeferredWaitType.CACHE:
        return False, None  # An external system is doing the leader's work.
    wait = (
        None
        if leader.state is TaskState.WAITING
        else journal.rows.waits.get_one(format_wait_name(ref, DeferredWaitType.CACHE))
    )
    return True, None if wait is None else load_only_condition(wait, CacheCondition).queue_digest


def _is_paused(journal: EventJournal, wait: TaskWaitRow) -> bool:
    return any(run.paused_at is not None for run in journal.tx.runs.load([wait.run]).values())


def _request_handover(journal: EventJournal, result: ResultCacheEntryRow) -> None:
    shard = get_run_shard(result.run)
    wakeup = TaskWakeupRow(0, shard, result.run, result.n, result.ticket, TaskWakeReason.HAND_OVER, "", "null")
    journal.changes.events.wakeups.append(wakeup)
    journal.shards_to_wake.add(shard)


def _count_lookup(
    check_context: WaitCheckContext, wait: TaskWaitRow, condition: CacheCondition, outcome: CacheOutcome
) -> None:
    """Count a lookup in the cache statistics under one outcome, replacing the outcome that it had before."""
    stats = check_context.journal.cache_stats[wait.project]
    previous = condition.progress.counted or condition.counted
    stats.update({"lookups": 1} if previous is None else {previous: -1})
    stats[outcome] += 1
    condition.progress.counted = outcome
