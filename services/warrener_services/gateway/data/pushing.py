"""Pushing the events of a subscription to its webhook or its queue: in order, and at least once.

One gateway at a time has a lease on it. The offset moves only after the receiver has taken a page.
"""

from __future__ import annotations

import asyncio
import json
from datetime import timedelta
from functools import partial

from warrener.broker import Message
from warrener.dispatch.journal import Journal
from warrener.dispatch.topics import name_in
from warrener.errors import Conflict, NotFound, Refused, TaskFailed, Unavailable
from warrener.ids import new_token
from warrener.messages.topology import EVENTS, watch
from warrener.rules.alerts import Alert, AlertKind, one_line
from warrener.store import Transaction
from warrener.store.dispatch import SubscriptionRow
from warrener.transfers.requests import GuardedHttp
from warrener_services.gateway.gateway import Gateway

from .signatures import webhook_key
from .watching import LOOK_EVERY_S, known, page_of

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
