"""Asking the cache: a key has one row, so exactly one task leads it, and the others follow."""

from __future__ import annotations

from collections.abc import Collection
from functools import partial

from warrener.dispatch.conditions.findings import Fields, Inquiry, WaitFinding
from warrener.dispatch.topics import CACHE, task_name
from warrener.ids import TaskRef
from warrener.rules.limits import uses_of
from warrener.states import FINAL, IN_FLIGHT
from warrener.store.dispatch import LOAN, ResultRow, WaitRow, WakeReason
from warrener.values.zones import SECOND


def look_at_cache(inquiry: Inquiry, wait: WaitRow, asked: Fields, progress: Fields) -> WaitFinding:
    """Return the result of a key, or follow its leader, or lead.

    `asked["gone"]` names a result whose files are gone, and `asked["counted"]` how its hit was counted.
    """
    journal, key, counted = inquiry.journal, asked["key"], progress.get("counted", asked.get("counted"))
    result = inquiry.once((CACHE, key), partial(journal.rows.results.one, key))
    if result is not None and result.output is None:
        return _follow(inquiry, wait, result, counted)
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
    return WaitFinding(WakeReason.LEAD, says, None, _count(inquiry, wait, counted, "executed"))


def _follow(inquiry: Inquiry, wait: WaitRow, result: ResultRow, counted: str | None) -> WaitFinding:
    """Follow a leader, unless it may wait for a limit that the follower keeps: neither would go on."""
    ref, name = TaskRef(result.run, result.n), f"{result.run}/{result.task}"
    leader = inquiry.once(ref, partial(inquiry.journal.tx.tasks.load, [ref])).get(ref)
    interests = [(CACHE, result.key), (LOAN, task_name(ref))]
    if leader is not None and (uses := uses_of(leader.limits)):
        needed = {use.name for use in uses}
        if leader.state not in IN_FLIGHT | FINAL and _keeps_any(inquiry, wait, needed):
            says = f"it works by itself, as it keeps a limit that {name} needs for the same work"
            return WaitFinding(WakeReason.LEAD, says, None, _count(inquiry, wait, counted, "executed"))
    says = f"the same work, which runs in {name}"
    return WaitFinding(None, says, None, _count(inquiry, wait, counted, "waited"), interests)


def _keeps_any(inquiry: Inquiry, wait: WaitRow, names: Collection[str]) -> bool:
    kept = inquiry.once("kept limits", lambda: {(one.run, one.n, one.name) for one in inquiry.journal.tx.limits.kept()})
    return any((wait.run, wait.n, name) in kept for name in names)


def _count(inquiry: Inquiry, wait: WaitRow, before: str | None, now: str) -> Fields:
    """Count a question under exactly one word."""
    tally = inquiry.journal.tallies[wait.project]
    tally.update({"asked": 1} if before is None else {before: -1})
    tally[now] += 1
    return {"counted": now}
