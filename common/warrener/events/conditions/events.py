"""Waiting for events. Those of the look-back count too, so an answer may come before its question.

Waiting for partitions of a data set.
"""

from __future__ import annotations

import json
from datetime import datetime
from functools import partial

from warrener.core.json_utils import compact
from warrener.core.timezones import SECOND, stamp
from warrener.db.rows.events import ANY, LOAN, EntryRow, VersionRow, WaitRow, WakeReason
from warrener.events.conditions.base import MOST_KEYS, Fields, Inquiry, WaitFinding, some_of
from warrener.events.datasets import told
from warrener.events.rendering import placed
from warrener.events.topics import place_of, topic
from warrener.scheduling.partitions import grade
from warrener.workflow.templates.compiler import truth
from warrener.workflow.templates.filters import Budget

_AT_ONCE = 200
_SHOWN = 100
_AN_EVENT, _A_CHARACTER = 20_000, 50


def look_at_events(inquiry: Inquiry, wait: WaitRow, asked: Fields, progress: Fields) -> WaitFinding:
    """Look through the events behind the offset of a wait. Raises TaskFailed(TEMPLATE) if `match` has no value.

    `progress["taken"]` has the events that other conditions of the wait have taken.
    """
    journal, topics = inquiry.journal, {topic("event", wait.project, name): name for name in asked["event"]}
    needed, found = asked.get("first", len(topics)), [*progress.get("found", ())]
    began = progress.get("began", journal.offset)
    unmatched, last = progress.get("unmatched", (0, ""))
    entries, after = _next_entries(inquiry, wait, asked, progress.get("after"), began)
    for entry in entries:
        is_new = len(topics) == 1 or all(name != topics[entry.topic] for _, name in found)
        is_free = is_new and entry.offset not in progress["taken"]
        if is_free and _matches(inquiry, asked, entry):
            found.append([entry.offset, topics[entry.topic]])
            progress = {**progress, "events": [*progress.get("events", ()), json.loads(entry.body)]}
        elif is_free:
            unmatched, last = unmatched + 1, _excerpt(entry)
        if len(found) == needed or journal.is_long:
            after = entry.offset
            break
    events, key = progress.get("events", []), f" with the key {asked['key']}" if "key" in asked else ""
    if len(found) == needed:
        value = dict(zip((name for _, name in found), events, strict=True)) if len(topics) > 1 else events
        value = events[0] if len(topics) == 1 and "first" not in asked else value
        return WaitFinding(
            WakeReason.MET, f"the event {some_of([name for _, name in found])}{key}", value, {"found": found}
        )
    missing = [name for name in asked["event"] if len(topics) == 1 or all(name != its for _, its in found)]
    says = f"the event {some_of(missing)}{key}" + (f" for which {asked['match']}" if "match" in asked else "")
    says += f" ({len(found)} of {needed} have come)" * (needed > 1)
    return WaitFinding(
        None, says + f" ({unmatched:,} did not match, the last {last})" * bool(unmatched), None,
        {"began": began, "after": after, "found": found, "events": events, "unmatched": [unmatched, last]},
        [(name, asked.get("key", ANY)) for name in topics],
        journal.now if after < journal.offset else None,
    )  # fmt: skip


def _next_entries(
    inquiry: Inquiry, wait: WaitRow, asked: Fields, after: int | None, began: int
) -> tuple[list[EntryRow], int]:
    """Return the next entries in their order, and the offset up to which these are all.

    Those behind the offset `began` have come during the wait, whatever a clock has said.
    """
    rows, since, key, pages = inquiry.journal.rows, wait.at - asked["look_back"] * SECOND, asked.get("key"), []
    for name in (topic("event", wait.project, one) for one in asked["event"]):
        begins = after or 0
        if after is None and not key:
            begins = inquiry.once((name, since), partial(rows.offset_before, name, since))
        pages.append(inquiry.once((name, begins, key), partial(rows.page, name, begins, _AT_ONCE, key)))
    end = min((page[-1].offset for page, is_whole in pages if not is_whole), default=inquiry.journal.offset)
    return sorted(
        one for page, _ in pages for one in page if one.offset <= end and (one.at >= since or one.offset > began)
    ), end


def _matches(inquiry: Inquiry, asked: Fields, entry: EntryRow) -> bool:
    inquiry.journal.work += _AN_EVENT + _A_CHARACTER * (len(entry.body) + len(asked.get("match", "")))
    if "match" not in asked:
        return True
    with placed(f"awaits, match, for the event {entry.offset}"), inquiry.journal.effort() as work:
        return truth(asked["match"], {**asked["known"], "event": json.loads(entry.body)}, Budget(work=work))


def _excerpt(entry: EntryRow) -> str:
    return f"at {stamp(entry.at.replace(microsecond=0))}: {entry.body[:_SHOWN]}{'…' * (len(entry.body) > _SHOWN)}"


PROMISED = "promised:"
"""Before the topic of a data set: the tasks that will produce it."""
_A_PARTITION = 30_000


def look_at_partitions(inquiry: Inquiry, wait: WaitRow, asked: Fields, _: Fields) -> WaitFinding:
    """Look whether enough partitions have a usable version; lend to the runs that will make the others."""
    return inquiry.once((wait.project, compact(asked)), partial(_look, inquiry, wait.project, asked))


def _look(inquiry: Inquiry, project: str, asked: Fields) -> WaitFinding:
    if not asked["dataset"]:
        return WaitFinding(WakeReason.MET, "an empty list of times", [])
    journal, places = inquiry.journal, {path: place_of(project, path) for path in asked["dataset"]}
    journal.work += _A_PARTITION * len(places)
    newest, name = journal.rows.newest(places.values()), places[asked["dataset"][0]][0]
    flaws = {path: flaw for path, place in places.items() if (flaw := _flaw(newest.get(place), asked, journal.now))}
    usable = [newest[place] for path, place in places.items() if path not in flaws]
    is_window = "days" in asked or "times" in asked
    count = f" ({len(usable):,} of {len(places):,} are there)" * is_window
    if len(usable) >= asked.get("at_least", len(places)):
        says = some_of([path for path in places if path not in flaws]) + count
        value = [*map(told, usable)] if is_window else told(usable[0])
        return WaitFinding(WakeReason.MET, says, value, reads=[one.offset for one in usable])
    keys = [places[path][1] for path in flaws]
    makers = {
        one.wait.partition("/")[0] for one in journal.rows.interests.among("key", [*keys, ANY], topic=PROMISED + name)
    }
    interests = [(name, key) for key in (keys if len(keys) <= MOST_KEYS else [ANY])]
    says = some_of([f"{path} ({flaw})" for path, flaw in flaws.items()]) + count
    says += f"; it is expected from run {some_of(sorted(makers))}" * bool(makers)
    return WaitFinding(None, says, interests=interests + [(LOAN, run) for run in sorted(makers)[:MOST_KEYS]])


def _flaw(version: VersionRow | None, asked: Fields, now: datetime) -> str | None:
    if version is None:
        return "not announced"
    if grade(version.state) < grade(asked["needs"]):
        return "not checked" if grade(version.state) else version.state
    return "too old" if "fresh" in asked and now - version.at > asked["fresh"] * SECOND else None
