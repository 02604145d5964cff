"""Event sources, data triggers and subscriptions."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Container, Iterable, Mapping
from dataclasses import replace
from functools import partial
from typing import Literal, cast

from warrener.api.admin import ObjectChange, PauseRequest
from warrener.api.base import NamePageQuery
from warrener.api.datasets_and_events import (
    AffectedCountResponse,
    EventConsumerActionRequest,
    EventConsumerView,
    EventDeliveryView,
    EventHistoryQuery,
    SubscriptionRequest,
    SubscriptionView,
)
from warrener.broker.base import QueueDeclaration
from warrener.broker.topology import get_ingest_queue
from warrener.core.errors import (
    InvalidRequestError,
    InvalidWorkflowError,
    UnavailableError,
)
from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import ValidationProblem, format_problems
from warrener.model.ids import is_valid_name
from warrener.workflows.spec.triggers import MAX_SOURCES, parse_sources
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.events.journal import MAX_SUBSCRIPTIONS, EventJournal
from warrener_services.control_plane.events.topics import format_topic, get_display_name
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.events import consumers, subscriptions
from warrener_services.gateway.events.webhook_signatures import load_webhook_verifier
from warrener_services.gateway.kinds.base import (
    KindRequest,
    PreparedSection,
    describe_change,
    handles,
    parse_definitions,
    wait_for_schedulers,
)

_DECLARE_TIMEOUT_S = 5.0


def _get_topic(request: KindRequest) -> str:
    return format_topic(
        cast("Literal['source', 'trigger', 'subscription']", request.kind), request.project, request.name
    )


@handles("list", "source", "trigger")
async def list_consumers(request: KindRequest, query: NamePageQuery) -> list[EventConsumerView]:
    """List up to 200 triggers or sources of a project, starting after the name `after`."""

    def read(tx: Transaction) -> list[EventConsumerView]:
        after = _get_topic(replace(request, name=query.after))
        rows = tx.events.consumers.find(MAX_SOURCES, after=after, type=request.kind, project=request.project)
        return [consumers.build_consumer_view(tx, row) for row in rows]

    return await request.gateway.read(read)


@handles("get", "source", "trigger")
async def get_consumer(request: KindRequest) -> EventConsumerView:
    """Return a trigger or source with its definition and its event counts. A trigger has the name of its workflow."""
    return await request.gateway.read(
        lambda tx: consumers.build_consumer_view(tx, consumers.get_consumer(tx.events, _get_topic(request)))
    )


@handles("history", "source", "trigger")
async def list_deliveries(request: KindRequest, query: EventHistoryQuery) -> list[EventDeliveryView]:
    """List the deliveries of a trigger or source, newest first. Each records how one event was handled.

    Deliveries are kept for 30 days. Dead letters are kept until they are replayed or discarded.
    """
    return await request.gateway.read(
        lambda tx: consumers.list_deliveries(tx.events, _get_topic(request), query.outcome, query.before, query.limit)
    )


@handles("pause", "source", "trigger")
async def pause_consumer(request: KindRequest, _fields: PauseRequest) -> EventConsumerView:
    """Pause a trigger or source. Its events are queued until it is resumed."""
    await request.gateway.write_journal(partial(consumers.set_paused, name=_get_topic(request), is_paused=True))
    return await get_consumer(request)


@handles("resume", "source", "trigger")
async def resume_consumer(request: KindRequest, _fields: PauseRequest) -> EventConsumerView:
    """Resume a paused trigger or source, starting with the first event that it has not processed."""
    await request.gateway.write_journal(partial(consumers.set_paused, name=_get_topic(request), is_paused=False))
    return await get_consumer(request)


@handles("replay", "source", "trigger")
async def replay_deliveries(request: KindRequest, fields: EventConsumerActionRequest) -> AffectedCountResponse:
    """Process the dead letters (failed events) of a trigger or source again, with its current definition."""
    resolve = partial(consumers.resolve_dead_letters, name=_get_topic(request), action="replay", request=fields)
    return AffectedCountResponse(count=await request.gateway.write_journal(resolve))


@handles("discard", "source", "trigger")
async def discard_deliveries(request: KindRequest, fields: EventConsumerActionRequest) -> AffectedCountResponse:
    """Discard the dead letters of a trigger or source."""
    resolve = partial(consumers.resolve_dead_letters, name=_get_topic(request), action="discard", request=fields)
    return AffectedCountResponse(count=await request.gateway.write_journal(resolve))


@handles("apply", "source")
async def prepare_sources(request: KindRequest, file: Mapping[str, Json]) -> PreparedSection:
    """Create or replace an event source. Unless the broker is unavailable, its queue exists afterwards."""
    rules = await asyncio.to_thread(parse_sources, {"sources": file["sources"]}) if file["sources"] else {}
    await _check_secrets(request, rules)

    def write(journal: EventJournal) -> list[ObjectChange]:
        old = consumers.apply_sources(journal, request.project, rules, request.by)
        return [
            describe_change(
                f"source/{name}",
                json.loads(old[name].rule) | {"owner": old[name].owner} if name in old else None,
                rule | {"owner": request.by},
                [
                    f"{problem}; until this is fixed, its events become dead letters"
                    for problem in consumers.check_source_workflow(journal.tx, request.project, rule)
                ],
            )
            for name, rule in rules.items()
        ]

    queues = {f"source/{name}": get_ingest_queue(request.project, name) for name in rules}

    def describe_omitted(tx: Transaction) -> list[str]:
        rows = tx.events.consumers.find(MAX_SOURCES, type="source", project=request.project)
        return _describe_omitted("source", request.project, [row.name for row in rows], rules)

    return PreparedSection(write, partial(_declare_queues, request.gateway, queues), describe_omitted)


@handles("delete", "source")
async def delete_source(request: KindRequest) -> ObjectChange:
    """Delete a source that has processed all its events. Its queue is not deleted from the broker."""
    await request.gateway.write_journal(lambda journal: consumers.remove_source(journal, request.project, request.name))
    request.gateway.streams.changed.set()
    return request.describe_deletion()


@handles("list", "subscription")
async def list_subscriptions(request: KindRequest) -> list[SubscriptionView]:
    """List a project's subscriptions."""
    rows = await request.gateway.read(
        lambda tx: tx.events.subscriptions.find(MAX_SUBSCRIPTIONS, project=request.project)
    )
    return [*map(subscriptions.build_subscription_view, rows)]


@handles("get", "subscription")
async def get_subscription(request: KindRequest) -> SubscriptionView:
    """Return a subscription."""
    row = await request.gateway.read(lambda tx: subscriptions.get_subscription(tx.events, _get_topic(request)))
    return subscriptions.build_subscription_view(row)


@handles("apply", "subscription")
async def prepare_subscriptions(request: KindRequest, file: Mapping[str, Json]) -> PreparedSection:
    """Create a subscription, or replace its options and keep its events.

    The response is delayed until the schedulers have seen the subscription, so every later event is recorded for it.
    """
    rules = parse_definitions(file, "subscriptions", SubscriptionRequest, _validate_subscription_name)

    def write_one(journal: EventJournal, name: str) -> ObjectChange:
        topic = format_topic("subscription", request.project, name)
        old = journal.rows.subscriptions.get_one(topic)
        new = subscriptions.subscribe(journal, request.project, topic, rules[name])
        before = None if old is None else json.loads(old.rule)
        return describe_change(f"subscription/{name}", before, json.loads(new.rule))

    async def finish(changes: list[ObjectChange]) -> None:
        if changes:
            await wait_for_schedulers()

    def describe_omitted(tx: Transaction) -> list[str]:
        rows = tx.events.subscriptions.find(MAX_SUBSCRIPTIONS, project=request.project)
        return _describe_omitted("subscription", request.project, [row.name for row in rows], rules)

    return PreparedSection(lambda journal: [write_one(journal, name) for name in rules], finish, describe_omitted)


@handles("delete", "subscription")
async def delete_subscription(request: KindRequest) -> ObjectChange:
    """Delete a subscription, so that no more events are recorded for it."""
    await request.gateway.write_journal(partial(subscriptions.unsubscribe, _get_topic(request)))
    return request.describe_deletion()


def _describe_omitted(kind: str, project: str, topics: Iterable[str], defined: Container[str]) -> list[str]:
    """Return a sentence for each source or subscription that a file omits. Deleting it would lose its events."""
    names = map(get_display_name, topics)
    return [
        f"{kind}/{name} is not in the file, and still gets events. "
        f"To stop that: warrener admin delete {kind}/{name} --project {project}"
        for name in names
        if name not in defined
    ]


def _validate_subscription_name(name: str, _rule: SubscriptionRequest) -> None:
    if not is_valid_name(name):
        raise ValueError("this is not a valid name; use up to 64 lowercase letters, digits, - and _")


async def _check_secrets(request: KindRequest, rules: Mapping[str, Mapping[str, Json]]) -> None:
    """Raise `InvalidWorkflowError` if a source names a secret that its project cannot use."""
    problems = []
    for name, rule in rules.items():
        try:
            if rule.get("secret"):
                await load_webhook_verifier(request.gateway, request.project, rule["secret"])
        except InvalidRequestError as error:
            problems.append(ValidationProblem(("sources", name, "secret"), str(error)))
    if problems:
        raise InvalidWorkflowError(format_problems(problems))


async def _declare_queues(
    gateway: GatewayContext, queues: Mapping[str, QueueDeclaration], changes: list[ObjectChange]
) -> None:
    """Declare the queues of committed objects, which are given by `KIND/NAME`, or add warnings to their changes."""
    gateway.streams.changed.set()
    if not queues:
        return
    try:
        async with asyncio.timeout(_DECLARE_TIMEOUT_S):
            await gateway.broker.declare([*queues.values()])
    except (UnavailableError, TimeoutError) as error:
        reason = str(error)[:500] or "the broker is not responding"
        for change in (change for change in changes if change.object in queues):
            change.warnings.append(f"its queue cannot be declared at the moment: {reason}")
