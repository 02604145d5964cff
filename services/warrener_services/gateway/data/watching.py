"""Subscriptions, and their events for clients that ask: by pages, or as server-sent events."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import suppress

from warrener.client.views.data import SubscriptionAsked, SubscriptionView, WatchedPage
from warrener.dispatch.journal import Journal
from warrener.dispatch.subscriptions import MOST_SUBSCRIPTIONS
from warrener.dispatch.topics import name_in
from warrener.errors import Conflict, NotFound, Overloaded, Refused, Unavailable
from warrener.store.dispatch import DispatchRows, SubscriptionRow
from warrener.values.json_text import Json, compact
from warrener_services.gateway.gateway import Gateway

LOOK_EVERY_S = 0.25
_ENTRIES = 50
_PAGE_CHARACTERS = 400_000
_MOST_LISTENERS = 100
_QUIET_S = 15.0


def subscription_view(row: SubscriptionRow) -> SubscriptionView:
    """Return a subscription for clients; the path of a webhook may be a secret."""
    rule = json.loads(row.rule)
    if "webhook" in rule:
        rule["webhook"] = "/".join([*rule["webhook"].partition("?")[0].split("/")[:3], "…"])
    return SubscriptionView(name=name_in(row.name), rule=rule, offset=row.offset, trouble=row.says)


def known(rows: DispatchRows, name: str) -> SubscriptionRow:
    """Return a subscription; raises NotFound."""
    if (row := rows.subscriptions.one(name)) is None:
        raise NotFound(f"there is no subscription {name_in(name)}; `warrener subscriptions add` makes one")
    return row


def subscribe(journal: Journal, project: str, name: str, asked: SubscriptionAsked) -> SubscriptionRow:
    """Make a subscription, or change one, which keeps its events. Raises Conflict if there are too many."""
    rows, rule = journal.rows.subscriptions, asked.model_dump_json(exclude_defaults=True)
    old = rows.one(name)
    if old is None and rows.count(MOST_SUBSCRIPTIONS) == MOST_SUBSCRIPTIONS:
        raise Conflict(f"a deployment has at most {MOST_SUBSCRIPTIONS} subscriptions; many watchers can share one")
    row = old._replace(rule=rule) if old else SubscriptionRow(name, project, rule, journal.offset, journal.offset)
    rows.put(row)
    return row


def page_of(rows: DispatchRows, name: str, after: int | None) -> WatchedPage:
    """Return the events behind an offset, or the oldest; raises NotFound, and Conflict if some would be missed."""
    row = known(rows, name)
    if after is not None and not row.dropped <= after <= rows.last_offset():
        why = (
            "events behind it are gone, as they are kept for a day"
            if after < row.dropped
            else "it is not given out yet"
        )
        raise Conflict(f"{name_in(name)} cannot go on after {after}: {why}; leave it out to begin with the oldest")
    after, events, size = row.dropped if after is None else after, list[Json](), 0
    for entry in rows.page(name, after, _ENTRIES)[0]:
        lines = entry.body.split("\n")
        for offset, line in enumerate(lines, entry.offset - len(lines) + 1):
            if offset > after and (size := size + len(line)) < _PAGE_CHARACTERS:
                events.append({**json.loads(line), "offset": offset})
    return WatchedPage(subscription=name_in(name), events=events, offset=events[-1]["offset"] if events else after)


async def next_page(gateway: Gateway, name: str, after: int | None, wait_s: float) -> WatchedPage:
    """Wait for events for a while; raises as `page_of` does, and Overloaded."""
    flows, clock = gateway.flows, asyncio.get_running_loop().time
    if flows.listeners >= _MOST_LISTENERS:
        raise Overloaded(
            f"{_MOST_LISTENERS} watchers wait at this gateway; use AMQP, or another gateway", retry_after_s=5
        )
    until_s, flows.listeners = clock() + wait_s, flows.listeners + 1
    try:
        while True:
            page = await gateway.read(lambda tx: page_of(tx.dispatch, name, after))
            if page.events or clock() >= until_s or flows.are_closed:
                return page
            await asyncio.sleep(LOOK_EVERY_S)
    finally:
        flows.listeners -= 1


async def stream(gateway: Gateway, name: str, page: WatchedPage) -> AsyncIterator[str]:
    """Yield server-sent events from a first page on. At any trouble it ends, and the client resumes."""
    with suppress(Refused, Unavailable):
        while not gateway.flows.are_closed:
            yield (
                "".join(f"id: {one['offset']}\ndata: {compact(one)}\n\n" for one in page.events)
                or f"id: {page.offset}\n\n"
            )
            page = await next_page(gateway, name, page.offset, _QUIET_S)
