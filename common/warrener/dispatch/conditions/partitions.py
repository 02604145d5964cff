"""Waiting for partitions of a data set."""

from __future__ import annotations

from datetime import datetime
from functools import partial

from warrener.dispatch.conditions.findings import MOST_KEYS, Fields, Inquiry, WaitFinding, some_of
from warrener.dispatch.datasets import told
from warrener.dispatch.topics import place_of
from warrener.rules.data.partitions import grade
from warrener.store.dispatch import ANY, LOAN, VersionRow, WaitRow, WakeReason
from warrener.values.json_text import compact
from warrener.values.zones import SECOND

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
