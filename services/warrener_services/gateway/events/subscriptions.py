"""Pushing the events of a subscription to its webhook or its queue: in order, and at least once.

One gateway at a time has a lease on it. The offset moves only after the receiver has taken a page.

Subscriptions, and their events for clients that ask: by pages, or as server-sent events.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import suppress
from datetime import timedelta
from functools import partial

from warrener.api.data import SubscriptionAsked, SubscriptionView, WatchedPage
from warrener.broker.base import Message
from warrener.core.errors import Conflict, NotFound, Overloaded, Refused, TaskFailed, Unavailable
from warrener.core.ids import new_token
from warrener.core.json_utils import Json, compact
from warrener.db.base import Transaction
from warrener.db.rows.events import DispatchRows, SubscriptionRow
from warrener.events.journal import MOST_SUBSCRIPTIONS, Journal
from warrener.events.topics import name_in
from warrener.messages.topology import EVENTS, watch
from warrener.scheduling.alerts import Alert, AlertKind, one_line
from warrener.transfers.http import GuardedHttp
from warrener_services.gateway.context import Gateway
from warrener_services.gateway.events.webhook_signatures import webhook_key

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


KIND = "watched/1"
_WITHIN_S, _LEASE = 20.0, timedelta(seconds=30)
_ALERTED_AT = 5
_LOSING = " loses events"
_LONGEST_PAUSE_S = 30


async def push(gateway: Gateway, name: str) -> None:
    """Push until cancelled."""
    http = GuardedHttp(gateway.hosts)
    while True:
        try:
            await asyncio.sleep(await push_page(gateway, http, name))
        except (Unavailable, NotFound, Conflict):
            await asyncio.sleep(1)


async def push_page(gateway: Gateway, http: GuardedHttp, name: str) -> float:
    """Push the next page, if there is one and no other gateway does; return the seconds to rest."""

    def has_events(tx: Transaction) -> bool:
        return bool(tx.dispatch.entries.count(1, after=known(tx.dispatch, name).offset, topic=name))

    row = await gateway.turn(partial(_lease, name, gateway.name)) if await gateway.read(has_events) else None
    if row is None:
        return LOOK_EVERY_S
    page = await gateway.read(lambda tx: page_of(tx.dispatch, name, row.offset))
    try:
        async with asyncio.timeout(_WITHIN_S):
            await _send(gateway, http, row, page.model_dump_json().encode())
    except (TaskFailed, Refused, Unavailable, TimeoutError) as error:
        await gateway.turn(partial(_note, name, row.offset, one_line(str(error), 300) or "it does not answer"))
        return float(min(1 << min(row.faults, 10), _LONGEST_PAUSE_S))
    await gateway.turn(partial(_note, name, page.offset, ""))
    return 0


async def _send(gateway: Gateway, http: GuardedHttp, row: SubscriptionRow, body: bytes) -> None:
    rule = json.loads(row.rule)
    if "webhook" not in rule:
        queue = watch(row.project, name_in(row.name))
        await gateway.broker.declare([queue])
        await gateway.broker.publish(Message(EVENTS, queue.name, KIND, body, new_token(gateway.rng)))
        return
    key = await webhook_key(gateway, rule["secret"])
    headers = {"Content-Type": "application/json", **key.headers(body, gateway.clock.now())}
    if not (answer := await http.request("POST", rule["webhook"], body=body, headers=headers)).is_success:
        raise Refused(f"its webhook has answered HTTP {answer.status}")


def _lease(name: str, holder: str, journal: Journal) -> SubscriptionRow | None:
    row = known(journal.rows, name)
    if row.holder != holder and row.due_at is not None and journal.now < row.due_at <= journal.now + 2 * _LEASE:
        return None
    if row.offset < row.dropped:
        journal.alert(_alert(row, f"has lost its events up to {row.dropped}: nobody took them within a day", _LOSING))
    row = row._replace(holder=holder, due_at=journal.now + _LEASE, offset=max(row.offset, row.dropped))
    journal.rows.subscriptions.put(row)
    return row


def _note(name: str, offset: int, trouble: str, journal: Journal) -> None:
    row = known(journal.rows, name)
    faults = row.faults + 1 if trouble else 0
    journal.rows.subscriptions.put(
        row._replace(
            offset=max(row.offset, offset), faults=faults, says=trouble, due_at=row.due_at if trouble else None
        )
    )
    if faults == _ALERTED_AT:
        journal.alert(_alert(row, f"cannot be pushed, and its events wait for a day: {trouble}"))
    elif not faults:
        _end_alerts(journal, row, "is pushed again")


def unsubscribe(name: str, journal: Journal) -> None:
    """End a subscription with its alerts; raises NotFound."""
    row = known(journal.rows, name)
    journal.rows.subscriptions.drop([name])
    _end_alerts(journal, row, "was removed")


def _end_alerts(journal: Journal, row: SubscriptionRow, says: str) -> None:
    if row.faults >= _ALERTED_AT:
        journal.alert(_alert(row, says, over=True))
    if 0 < row.offset <= row.dropped:  # nothing was pushed since events were dropped
        journal.alert(_alert(row, says, _LOSING, over=True))


def _alert(row: SubscriptionRow, says: str, episode: str = "", *, over: bool = False) -> Alert:
    text, look = f"The subscription {name_in(row.name)} {says}.", f"warrener subscriptions list --project {row.project}"
    return Alert(AlertKind.WATCHER_DOWN, row.name + episode, text, look=look, over=over, project=row.project)
