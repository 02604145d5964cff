"""Asking the cache: a key has one row, so exactly one task leads it, and the others follow."""

from __future__ import annotations

from functools import partial

from warrener.dispatch.conditions.findings import Fields, Inquiry, WaitFinding
from warrener.dispatch.topics import CACHE, task_name
from warrener.ids import TaskRef
from warrener.rules.limits import RUN, uses_of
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
        if "keeps" in asked and _holds_up(inquiry, wait, asked["keeps"], result):
            says = f"it works by itself, as it keeps a limit that {result.run}/{result.task} needs for the same work"
            return WaitFinding(WakeReason.LEAD, says, None, _count(inquiry, wait, counted, "executed"))
        return WaitFinding(
            None,
            f"the same work, which runs in {result.run}/{result.task}",
            None,
            _count(inquiry, wait, counted, "waited"),
            [(CACHE, key), (LOAN, task_name(TaskRef(result.run, result.n)))],
        )
    is_gone = result is not None and result.ticket == asked.get("gone")
    if result is not None and not is_gone and wait.at - result.at < asked["ttl"] * SECOND:
        progress = _count(inquiry, wait, counted, counted or "returned")
        hit = {"output": result.output, "run": result.run, "n": result.n, "ticket": result.ticket, **progress}
        return WaitFinding(WakeReason.HIT, f"from the cache, made by {result.run}/{result.task}", hit, progress)
    result = ResultRow(
        key, wait.project, asked["workflow"], asked["task"], wait.run, wait.n, wait.root, wait.ticket, journal.now
    )
    journal.rows.results.put(result)
    inquiry.answers[CACHE, key] = result
    journal.tallies[wait.project]["gone"] += is_gone
    says = f"a miss of the cache{', as the files of its result are gone' * is_gone}; its key is {key}"
    return WaitFinding(WakeReason.LEAD, says, None, _count(inquiry, wait, counted, "executed"))


def _holds_up(inquiry: Inquiry, wait: WaitRow, kept: list[str], result: ResultRow) -> bool:
    """Tell whether a leader may be waiting for a limit that its follower keeps: then neither would ever go on."""
    ref = TaskRef(result.run, result.n)
    leader = inquiry.once(ref, partial(inquiry.journal.tx.tasks.load, [ref])).get(ref)
    if leader is None or leader.state in IN_FLIGHT or leader.state in FINAL:
        return False
    return any(use.name in kept and (result.run, use.keep) != (wait.run, RUN) for use in uses_of(leader.limits))


def _count(inquiry: Inquiry, wait: WaitRow, before: str | None, now: str) -> Fields:
    """Count a question under exactly one word."""
    tally = inquiry.journal.tallies[wait.project]
    tally.update({"asked": 1} if before is None else {before: -1})
    tally[now] += 1
    return {"counted": now}
