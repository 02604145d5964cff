"""Subscriptions: the events that a watcher asks for are kept for a day, in one order."""

from __future__ import annotations

import json
from collections.abc import Sequence
from datetime import timedelta
from functools import lru_cache
from typing import NamedTuple

from warrener.dispatch.journal import Journal

MOST_SUBSCRIPTIONS = 100
WATCHED_FOR = timedelta(hours=25)
LINES_AN_ENTRY = 200


class EventFilter(NamedTuple):
    """The events that a subscription asks for. An empty field takes all."""

    about: frozenset[str]
    workflows: frozenset[str]
    owners: frozenset[str]
    states: frozenset[str]
    datasets: frozenset[str]

    def takes(self, **fields: str) -> bool:
        return all(not getattr(self, name) or value in getattr(self, name) for name, value in fields.items())


@lru_cache(maxsize=2 * MOST_SUBSCRIPTIONS)
def filter_of(rule: str) -> EventFilter:
    """Read the filter of a subscription."""
    fields = json.loads(rule)
    return EventFilter(*(frozenset(fields.get(name, ())) for name in EventFilter._fields))


def keep_events(journal: Journal, subscription: str, lines: Sequence[str]) -> None:
    """Keep events, each a line of JSON."""
    for first in range(0, len(lines), LINES_AN_ENTRY):
        some = lines[first : first + LINES_AN_ENTRY]
        journal.append(subscription, "", "\n".join(some), lines=len(some), kept_for=WATCHED_FOR)
