"""Asking the cache: a key has one row, so exactly one task leads it, and the others follow.

A leader that cannot work must not hold up a follower that could. When a follower has seen its leader idle for a few
seconds, it requests a handover. The leader's scheduler decides, because only it knows whether an attempt has started
in the meantime, and whether the leader is blocked or merely queued for a busy worker. If it agrees, it releases the
key, and the oldest follower leads. So two attempts never work on one key.

Followers are notified when their leader becomes idle, and poll only for as long as it stays idle.
"""

from __future__ import annotations

import json
from datetime import datetime, timedelta
from functools import partial

from warrener.core.ids import TaskRef, shard_of
from warrener.core.task_states import State
from warrener.core.timezones import SECOND
from warrener.db.rows.events import LOAN, ResultRow, WaitRow, WakeReason, Wakeup
from warrener.events.conditions.base import Fields, Inquiry, WaitFinding
from warrener.events.journal import Journal
from warrener.events.topics import CACHE, task_name

_MIN_IDLE, _MAX_IDLE = timedelta(seconds=5), timedelta(minutes=5)
"""How long a follower waits for an idle leader. The time doubles whenever the follower itself has handed over."""


def look_at_cache(inquiry: Inquiry, wait: WaitRow, asked: Fields, progress: Fields) -> WaitFinding:
    """Return the result of a key, or follow its leader, or lead.

    `asked["gone"]` names a result whose files are gone, and `asked["counted"]` how its hit was counted.
    `asked["queue"]` is the same for tasks that would wait for the same workers and limits. `asked["handovers"]` counts
    how often the task has given up the lead.
    """
    journal, key, counted = inquiry.journal, asked["key"], progress.get("counted", asked.get("counted"))
    result = inquiry.once((CACHE, key), partial(journal.rows.results.one, key))
    if result is not None and result.output is None:
        return _follow(inquiry, wait, asked, progress, result)
    is_gone = result is not None and result.ticket == asked.get("gone")
    if result is not None and not is_gone and wait.at - result.at < asked["ttl"] * SECOND:
        progress = _count(inquiry, wait, counted, counted or "returned")
        made_by = {"run": result.run, "n": result.n, "attempt": result.attempt}
        hit = {"output": result.output, "made_by": made_by, "ticket": result.ticket, **progress}
        return WaitFinding(WakeReason.HIT, f"from the cache, made by {result.run}/{result.task}", hit, progress)
    result = ResultRow(
        key, wait.project, asked["workflow"], asked["task"], wait.run, wait.n, wait.root, wait.ticket, journal.now
    )
    journal.rows.results.put(result)
    inquiry.answers[CACHE, key] = result
    journal.tallies[wait.project]["gone"] += is_gone
    says = f"a miss of the cache{', as the files of its result are gone' * is_gone}; its key is {key}"
    value = {"has_followed": counted == "waited"}
    return WaitFinding(WakeReason.LEAD, says, value, _count(inquiry, wait, counted, "executed"))


def _follow(inquiry: Inquiry, wait: WaitRow, asked: Fields, progress: Fields, result: ResultRow) -> WaitFinding:
    """Wait for the leader of a key, and request a handover if it has been idle for too long."""
    ref, now = TaskRef(result.run, result.n), inquiry.journal.now
    counted = _count(inquiry, wait, progress.get("counted", asked.get("counted")), "waited")
    says = f"the same work, which runs in {result.run}/{result.task}"
    following = WaitFinding(None, says, None, counted, [(CACHE, result.key), (LOAN, task_name(ref))])
    is_idle, queue = inquiry.once(("leader", result.ticket), partial(_leader_status, inquiry.journal, result))
    if not is_idle or queue == asked["queue"]:
        return following
    idle_since = max(result.at, datetime.fromisoformat(progress["idle_since"]) if "idle_since" in progress else now)
    again_at = idle_since + min(_MIN_IDLE * 2 ** min(asked.get("handovers", 0), 10), _MAX_IDLE)
    if again_at <= now:
        again_at = now + min(now - idle_since, _MAX_IDLE)
        if not inquiry.once(("paused", wait.run), partial(_is_paused, inquiry.journal, wait)):
            inquiry.once(("handover", result.ticket), partial(_request_handover, inquiry.journal, result))
    return following._replace(progress={**counted, "idle_since": idle_since.isoformat()}, again_at=again_at)


def _leader_status(journal: Journal, result: ResultRow) -> tuple[bool, str | None]:
    """Return whether a leader is idle, and the queue in which it waits, unless something else holds it."""
    ref = TaskRef(result.run, result.n)
    leader = journal.tx.tasks.load([ref]).get(ref)
    if leader is None or leader.state not in (State.WAITING, State.READY, State.DEFERRED):
        return False, None
    if leader.state is State.DEFERRED and leader.cause != CACHE:
        return False, None  # an external system does its work
    wait = None if leader.state is State.WAITING else journal.rows.waits.one(f"{task_name(ref)}/{CACHE}")
    return True, None if wait is None else json.loads(wait.conditions)[0]["queue"]


def _is_paused(journal: Journal, wait: WaitRow) -> bool:
    return any(run.paused_at is not None for run in journal.tx.runs.load([wait.run]).values())


def _request_handover(journal: Journal, result: ResultRow) -> None:
    shard = shard_of(result.run)
    wakeup = Wakeup(0, shard, result.run, result.n, result.ticket, WakeReason.HAND_OVER, "", "null")
    journal.changes.wakeups.append(wakeup)
    journal.shards.add(shard)


def _count(inquiry: Inquiry, wait: WaitRow, before: str | None, now: str) -> Fields:
    """Count a question under exactly one word."""
    tally = inquiry.journal.tallies[wait.project]
    tally.update({"asked": 1} if before is None else {before: -1})
    tally[now] += 1
    return {"counted": now}
