"""Old entries and results leave the store. An entry stays while a consumer has not decided on it for good."""

from __future__ import annotations

from warrener.dispatch.journal import Journal
from warrener.store.dispatch import Uptake
from warrener.values.zones import DAY

_UNDECIDED = (Uptake.HELD, Uptake.DEAD, Uptake.REPLAYED)


def drop_old_results(journal: Journal, limit: int) -> None:
    """Drop results whose time is over."""
    journal.rows.results.drop(one.key for one in journal.rows.results.due(journal.now, limit))


def drop_old_entries(journal: Journal, limit: int) -> None:
    """Drop entries whose time is over, with the decisions on them; look at those that have to stay in a week."""
    rows, old = journal.rows, journal.rows.entries.due(journal.now, limit)
    links = rows.links.among("topic", (one.topic for one in old), role="consumes")
    consumers, uptakes = (
        rows.consumers.get(one.name for one in links),
        rows.uptakes.among("offset", (one.offset for one in old)),
    )
    read: dict[str, int] = {}
    for link in links:
        read[link.topic] = min(read.get(link.topic, journal.offset), max(consumers[link.name].offset, link.since))
    stay = {one.offset for one in uptakes if one.outcome in _UNDECIDED and one.consumer in consumers}
    stay |= {one.offset for one in old if one.offset > read.get(one.topic, one.offset)}
    rows.entries.put(*(one._replace(due_at=journal.now + 7 * DAY) for one in old if one.offset in stay))
    rows.entries.drop(one.offset for one in old if one.offset not in stay)
    rows.uptakes.drop(one[:2] for one in uptakes if one.offset not in stay)
    last = {one.topic: one.offset for one in sorted(old)}
    watching = rows.subscriptions.get(last).values()
    rows.subscriptions.put(*(one._replace(dropped=max(one.dropped, last[one.name])) for one in watching))
