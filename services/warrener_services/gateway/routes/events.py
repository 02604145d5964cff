"""Routes for external events and for their consumers (sources and triggers).

The routes of `public_router` do not require the bearer token, because each request has its own signature or callback
token.
"""

from __future__ import annotations

import asyncio
from typing import Annotated

from fastapi import APIRouter, Depends, Header, Query, Request

from warrener.api.base import MAX_PAGE_SIZE
from warrener.api.datasets_and_events import (
    AffectedCountResponse,
    ApplyEventSourcesRequest,
    ApplyEventSourcesResponse,
    ConsumerAction,
    ConsumerType,
    EventConsumerActionRequest,
    EventConsumerView,
    EventDeliveryView,
    IngestEventBatchRequest,
    SignalRequest,
    StoredEventsResponse,
    TaskCallbackRequest,
    TaskCallbackResponse,
)
from warrener.api.links import API_PREFIX
from warrener.broker.topology import get_ingest_queue
from warrener.core.errors import InvalidRequestError, InvalidWorkflowError, UnavailableError
from warrener.core.field_types import SanitizeForStorage, SequenceNumber
from warrener.core.ids import DEFAULT_PROJECT
from warrener.core.validation_messages import ValidationProblem, format_problems
from warrener.db.base import Transaction
from warrener.db.rows.events import EventDeliveryOutcome
from warrener.events.journal import publish_event
from warrener.events.topics import format_topic
from warrener.messages.base import NameText, ProjectText
from warrener.workflows.spec.triggers import MAX_SOURCES, parse_sources
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.events import consumers, deferred_task_callbacks, ingestion
from warrener_services.gateway.events.webhook_signatures import load_webhook_signer
from warrener_services.gateway.routes.dependencies import GatewayDep, ProjectDep, create_router

router = create_router(tags=["events"])
public_router = APIRouter(prefix=API_PREFIX, tags=["events"])

_DECLARE_TIMEOUT_S = 5.0


async def _get_consumer_name(consumer_type: ConsumerType, name: NameText, project: ProjectDep) -> str:
    return format_topic(consumer_type, project, name)


ConsumerNameDep = Annotated[str, Depends(_get_consumer_name)]


@public_router.post("/hooks/{source}", status_code=202, summary="Receive a webhook", openapi_extra={"security": []})
async def receive_webhook(
    source: NameText, request: Request, gateway: GatewayDep, project: ProjectText = DEFAULT_PROJECT
) -> StoredEventsResponse:
    """Store the request body as an event of the source.

    The request must be signed with the source's secret, in the `Webhook-Signature` or `X-Warrener-Signature` header.
    """
    return await ingestion.receive_webhook(gateway, project, source, await request.body(), request.headers)


async def _validate_callback_token(token: str, gateway: GatewayDep) -> str:
    """Return a callback token from the URL, or raise `NotFoundError` if no task has it.

    As a FastAPI dependency, this runs before the body is validated, which can be slow.
    """
    await deferred_task_callbacks.check_token(gateway, token)
    return token


@public_router.post(
    "/callbacks/{token}", status_code=202, summary="Complete a deferred task", openapi_extra={"security": []}
)
async def complete(
    token: Annotated[str, Depends(_validate_callback_token)], request: TaskCallbackRequest, gateway: GatewayDep
) -> TaskCallbackResponse:
    """Complete a deferred task with an output or an error.

    Only the first callback for a token is applied. It may arrive before the task's own process has exited.
    """
    return await deferred_task_callbacks.handle_callback(gateway, token, request)


@router.post("/sources/{source}/events", status_code=202, summary="Store an event")
async def ingest_raw(
    source: NameText,
    request: Request,
    project: ProjectDep,
    gateway: GatewayDep,
    idempotency_key: Annotated[str | None, Header()] = None,
) -> StoredEventsResponse:
    """Store the request body, unchanged, as an event of the source. The response is sent once it is committed."""
    return await ingestion.store_events(
        gateway, project, source, [ingestion.IncomingEvent(await request.body(), idempotency_key, request.headers)]
    )


@router.post("/sources/{source}/batches", status_code=202, summary="Store a batch of events")
async def ingest(
    source: NameText, request: IngestEventBatchRequest, project: ProjectDep, gateway: GatewayDep
) -> StoredEventsResponse:
    """Store a batch of events atomically: either all of them are stored, or none."""
    return await ingestion.store_events(
        gateway,
        project,
        source,
        [ingestion.IncomingEvent(event.body.encode(errors="replace"), event.id, {}) for event in request.events],
    )


@router.post("/signals", status_code=202, summary="Send an event to waiting tasks")
async def signal(request: SignalRequest, project: ProjectDep, gateway: GatewayDep) -> StoredEventsResponse:
    """Publish a named event to the tasks that are waiting for it. The response is sent once it is committed.

    Repeating the request creates another event. If you need deduplication, send the event through a source instead.
    """
    event = deferred_task_callbacks.validate_output_json(request.event, "event")
    offset = await gateway.write_journal(
        lambda journal: publish_event(journal, project, request.name, request.key or "", event)
    )
    return StoredEventsResponse(offsets=[offset], new=1)


@router.post("/sources", summary="Create or update event sources")
async def apply_sources(
    request: ApplyEventSourcesRequest, project: ProjectDep, gateway: GatewayDep
) -> ApplyEventSourcesResponse:
    """Create or update the event sources that a file defines.

    The response is sent once the sources are committed and, unless the broker is unavailable, their queues exist.
    """
    problems: list[ValidationProblem] = []
    rules = await asyncio.to_thread(parse_sources, request.file)
    for name in (name for name, rule in rules.items() if "secret" in rule):
        try:
            await load_webhook_signer(gateway, project, rules[name]["secret"])
        except InvalidRequestError as error:
            problems.append(ValidationProblem(("sources", name, "secret"), str(error)))
    if problems:
        raise InvalidWorkflowError(format_problems(problems))
    applied = await gateway.write_journal(lambda journal: consumers.apply_sources(journal, project, rules, request))
    gateway.streams.changed.set()
    try:
        async with asyncio.timeout(_DECLARE_TIMEOUT_S):
            await gateway.broker.declare([] if request.dry_run else [get_ingest_queue(project, name) for name in rules])
    except (UnavailableError, TimeoutError) as error:
        applied.warnings.append(
            "the sources' queues cannot be declared at the moment: "
            f"{str(error)[:500] or 'the broker is not responding'}"
        )
    return applied


@router.post("/sources/{source}/remove", summary="Remove a source")
async def remove_source(source: NameText, project: ProjectDep, gateway: GatewayDep) -> AffectedCountResponse:
    """Remove a source, so that its events are no longer accepted. Its queue is not deleted from the broker."""
    await gateway.write_journal(lambda journal: consumers.remove_source(journal, project, source))
    gateway.streams.changed.set()
    return AffectedCountResponse(count=1)


@router.get("/consumers/{consumer_type}", summary="List triggers or sources")
async def list_consumers(
    consumer_type: ConsumerType,
    project: ProjectDep,
    gateway: GatewayDep,
    after: Annotated[str, SanitizeForStorage] = "",
) -> list[EventConsumerView]:
    """List the triggers or the sources of a project, starting after the name `after`."""

    def read(tx: Transaction) -> list[EventConsumerView]:
        rows = tx.events.consumers.find(
            MAX_SOURCES, after=format_topic(consumer_type, project, after), type=consumer_type, project=project
        )
        return [consumers.build_consumer_view(tx.events, row) for row in rows]

    return await gateway.read(read)


@router.get("/consumers/{consumer_type}/{name}/deliveries", summary="List the deliveries of a trigger or source")
async def list_deliveries(
    consumer: ConsumerNameDep,
    gateway: GatewayDep,
    *,
    outcome: EventDeliveryOutcome | None = None,
    before: SequenceNumber | None = None,
    limit: Annotated[int, Query(ge=1, le=MAX_PAGE_SIZE)] = 50,
) -> list[EventDeliveryView]:
    """List the deliveries of a trigger or source, newest first. Each records how one event was handled.

    Deliveries are kept for 30 days. Dead letters are kept until they are replayed or discarded.
    """
    return await gateway.read(lambda tx: consumers.list_deliveries(tx.events, consumer, outcome, before, limit))


@router.post("/consumers/{consumer_type}/{name}/pause", summary="Pause a trigger or source")
async def pause_consumer(
    consumer: ConsumerNameDep, request: EventConsumerActionRequest, gateway: GatewayDep
) -> AffectedCountResponse:
    """Pause a trigger or source. Its events are queued until it is resumed."""
    return await _apply_action(gateway, consumer, "pause", request)


@router.post("/consumers/{consumer_type}/{name}/resume", summary="Resume a trigger or source")
async def resume_consumer(
    consumer: ConsumerNameDep, request: EventConsumerActionRequest, gateway: GatewayDep
) -> AffectedCountResponse:
    """Resume a paused trigger or source, starting with the first event that it has not processed."""
    return await _apply_action(gateway, consumer, "resume", request)


@router.post("/consumers/{consumer_type}/{name}/replay", summary="Replay the dead letters of a trigger or source")
async def replay_deliveries(
    consumer: ConsumerNameDep, request: EventConsumerActionRequest, gateway: GatewayDep
) -> AffectedCountResponse:
    """Process the dead letters (failed events) of a trigger or source again, with its current definition."""
    return await _apply_action(gateway, consumer, "replay", request)


@router.post("/consumers/{consumer_type}/{name}/discard", summary="Discard the dead letters of a trigger or source")
async def discard_deliveries(
    consumer: ConsumerNameDep, request: EventConsumerActionRequest, gateway: GatewayDep
) -> AffectedCountResponse:
    """Discard the dead letters of a trigger or source."""
    return await _apply_action(gateway, consumer, "discard", request)


async def _apply_action(
    gateway: GatewayContext, consumer: str, action: ConsumerAction, request: EventConsumerActionRequest
) -> AffectedCountResponse:
    changes = await gateway.write_journal(
        lambda journal: consumers.control_consumer(journal, consumer, action, request)
    )
    return AffectedCountResponse(count=changes)
