"""Events from outside, and their consumers. The routes of `open_router` need no token: they bring their own proof."""

from __future__ import annotations

import asyncio
from typing import Annotated

from fastapi import APIRouter, Depends, Header, Query, Request

from warrener.api.base import LIMIT
from warrener.api.data import (
    Affected,
    CallbackAsked,
    CallbackView,
    ConsumerSort,
    ConsumerView,
    DeadLettersAsked,
    EventsAsked,
    SignalAsked,
    SourcesApplied,
    SourcesAsked,
    Steering,
    StoredEvents,
    UptakeView,
)
from warrener.core.errors import InvalidWorkflow, Refused, Unavailable
from warrener.core.field_types import Serial, Storable
from warrener.core.validation import Problem, sentences
from warrener.db.base import Transaction
from warrener.db.rows.events import Uptake
from warrener.events import consumer_actions
from warrener.messages.base import NameText
from warrener.messages.topology import ingest as queue_of
from warrener.workflow.spec.triggers import MOST_SOURCES, checked_sources
from warrener_services.gateway.events import callbacks, ingestion
from warrener_services.gateway.events import consumers as kept
from warrener_services.gateway.events.webhook_signatures import webhook_key
from warrener_services.gateway.routes.dependencies import TheGateway, TheProject

router = APIRouter(tags=["events"])
open_router = APIRouter(tags=["events"])

_DECLARED_WITHIN_S = 5.0


@open_router.post("/hooks/{source}", status_code=202, summary="Take a webhook", openapi_extra={"security": []})
async def hook(source: NameText, request: Request, gateway: TheGateway) -> StoredEvents:
    """Store the body as an event. `Webhook-Signature` or `X-Warrener-Signature` proves the secret of the source."""
    return await ingestion.take_hook(gateway, source, await request.body(), request.headers)


async def _known_token(token: str, gateway: TheGateway) -> str:
    """Refuse a stranger before the fields of the body are checked, which can take long."""
    await callbacks.check_token(gateway, token)
    return token


@open_router.post("/callbacks/{token}", status_code=202, summary="End a deferred task", openapi_extra={"security": []})
async def callback(
    token: Annotated[str, Depends(_known_token)], asked: CallbackAsked, gateway: TheGateway
) -> CallbackView:
    """Keep the first answer for a token. It may come before the program of the task has left."""
    return await callbacks.answer(gateway, token, asked)


@router.post("/sources/{source}/events", status_code=202, summary="Store an event")
async def ingest(
    source: NameText, request: Request, gateway: TheGateway, idempotency_key: Annotated[str | None, Header()] = None
) -> StoredEvents:
    """Store the body as it is; answer once it is committed."""
    return await ingestion.store(
        gateway, source, [ingestion.RawEvent(await request.body(), idempotency_key, request.headers)]
    )


@router.post("/sources/{source}/batches", status_code=202, summary="Store many events")
async def ingest_many(source: NameText, asked: EventsAsked, gateway: TheGateway) -> StoredEvents:
    """Store all or none."""
    return await ingestion.store(
        gateway, source, [ingestion.RawEvent(one.body.encode(errors="replace"), one.id, {}) for one in asked.events]
    )


@router.post("/signals", status_code=202, summary="Signal the tasks that await an event")
async def signal(asked: SignalAsked, project: TheProject, gateway: TheGateway) -> StoredEvents:
    """Answer once it is committed. A repetition is another event; a source tells doubles apart."""
    event = callbacks.checked_json(asked.event, "event")
    offset = await gateway.turn(
        lambda journal: consumer_actions.signal(journal, project, asked.name, asked.key or "", event)
    )
    return StoredEvents(offsets=[offset], new=1)


@router.post("/sources", summary="Apply a file of sources")
async def apply_sources(asked: SourcesAsked, gateway: TheGateway) -> SourcesApplied:
    """Answer once they are committed and, unless the broker is away, have their queues."""
    problems: list[Problem] = []
    rules = await asyncio.to_thread(checked_sources, asked.file)
    for name in (name for name, rule in rules.items() if "secret" in rule):
        try:
            await webhook_key(gateway, rules[name]["secret"])
        except Refused as error:
            problems.append(Problem(("sources", name, "secret"), str(error)))
    if problems:
        raise InvalidWorkflow(sentences(problems))
    applied = await gateway.turn(lambda journal: kept.apply(journal, rules, asked))
    gateway.flows.changed.set()
    try:
        async with asyncio.timeout(_DECLARED_WITHIN_S):
            await gateway.broker.declare([] if asked.dry_run else [*map(queue_of, rules)])
    except (Unavailable, TimeoutError) as error:
        applied.warnings.append(f"their queues cannot be made now: {str(error)[:500] or 'the broker does not answer'}")
    return applied


@router.post("/sources/{source}/remove", summary="Remove a source")
async def remove_source(source: NameText, gateway: TheGateway) -> Affected:
    """Take no more of its events. Its queue stays in the broker."""
    await gateway.turn(lambda journal: kept.remove(journal, source))
    gateway.flows.changed.set()
    return Affected(number=1)


@router.get("/consumers/{sort}", summary="List triggers or sources")
async def consumers(
    sort: ConsumerSort, project: TheProject, gateway: TheGateway, after: Annotated[str, Storable] = ""
) -> list[ConsumerView]:
    """List the triggers of a project, or the sources of all, behind the name `after`."""

    def read(tx: Transaction) -> list[ConsumerView]:
        which = {"sort": sort, "project": project} if sort == "trigger" else {"sort": sort}
        rows = tx.dispatch.consumers.find(
            MOST_SOURCES, after=kept.consumer_name(sort, project, after), backwards=False, **which
        )
        return [kept.consumer_view(tx.dispatch, row) for row in rows]

    return await gateway.read(read)


@router.get("/consumers/{sort}/{name}/uptakes", summary="Return the decisions of a trigger or a source")
async def uptakes(
    sort: ConsumerSort, name: NameText, project: TheProject, gateway: TheGateway, *, outcome: Uptake | None = None,
    before: Serial | None = None, limit: Annotated[int, Query(ge=1, le=LIMIT)] = 50,
) -> list[UptakeView]:  # fmt: skip
    """Return the latest first. They are kept for 30 days, and dead letters until they are replayed or discarded."""
    return await gateway.read(
        lambda tx: kept.history(tx.dispatch, kept.consumer_name(sort, project, name), outcome, before, limit)
    )


@router.post("/consumers/{sort}/{name}/{what}", summary="Steer a trigger or a source")
async def steer_consumer(
    sort: ConsumerSort,
    name: NameText,
    what: Steering,
    asked: DeadLettersAsked,
    *,
    project: TheProject,
    gateway: TheGateway,
) -> Affected:
    """Pause or resume it, with its offset kept; or replay its dead letters by its present rule, or discard them."""
    return Affected(
        number=await gateway.turn(
            lambda journal: kept.steer(journal, kept.consumer_name(sort, project, name), what, asked)
        )
    )
