"""Routes that receive external events.

The routes of `public_router` do not require the bearer token, because each request has its own signature or callback
token.
"""

from __future__ import annotations

from typing import Annotated

from fastapi import APIRouter, Depends, Header, Request

from warrener.api.datasets_and_events import (
    DatasetAnnouncementBatchRequest,
    DatasetVersionView,
    IngestEventBatchRequest,
    SignalRequest,
    StoredEventsResponse,
    TaskCallbackRequest,
    TaskCallbackResponse,
)
from warrener.api.links import API_PREFIX
from warrener.messages.base import NameText, ProjectText
from warrener.model.ids import DEFAULT_PROJECT
from warrener_services.control_plane.db.rows.events import DatasetVersionRow
from warrener_services.control_plane.events import datasets as versions
from warrener_services.control_plane.events.journal import EventJournal, publish_event
from warrener_services.gateway.events import deferred_task_callbacks, ingestion
from warrener_services.gateway.queries.datasets import (
    build_version_view,
)
from warrener_services.gateway.queries.runs import find_project_run
from warrener_services.gateway.routes.dependencies import GatewayDep, ProjectDep, create_router

router = create_router(tags=["events"])
public_router = APIRouter(prefix=API_PREFIX, tags=["events"])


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
    root = await gateway.read(lambda tx: find_project_run(tx, project, request.run)) if request.run else None
    return await ingestion.store_events(
        gateway,
        project,
        source,
        [ingestion.IncomingEvent(event.body.encode(errors="replace"), event.id, {}, root) for event in request.events],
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


@router.post("/announcements", summary="Announce data set versions")
async def announce(
    request: DatasetAnnouncementBatchRequest, project: ProjectDep, gateway: GatewayDep
) -> list[DatasetVersionView]:
    """Record new versions of data sets. The response is sent once they are committed."""

    def write(journal: EventJournal) -> list[DatasetVersionRow]:
        root = find_project_run(journal.tx, project, request.run)
        items = [versions.DatasetAnnouncement(by=request.by, root=root, **dict(item)) for item in request.announcements]
        return versions.announce(journal, project, items)

    return [build_version_view(row) for row in await gateway.write_journal(write)]
