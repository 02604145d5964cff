"""The route that reads the audit log."""

from __future__ import annotations

import json
from typing import Annotated

from fastapi import Query
from pydantic import Field

from warrener.api.audit import AuditEventView
from warrener.api.base import MAX_PAGE_SIZE, RequestModel
from warrener.core.field_types import SanitizeForStorage, UtcDatetime
from warrener.core.users import Role
from warrener.db.rows.audit import AuditEventFilter
from warrener.messages.base import ProjectText
from warrener_services.gateway.routes.dependencies import CallerDep, GatewayDep, create_router

router = create_router(tags=["audit log"])

_FilterText = Annotated[str, Field(max_length=200), SanitizeForStorage]


class ListAuditEventsRequest(RequestModel):
    """The filters for listing audit events."""

    project: ProjectText | None = Field(default=None, description="Only the events of this project.")
    user: _FilterText | None = Field(default=None, description="Only the requests of this user.")
    search: _FilterText | None = Field(default=None, description="Only events with this text in `path` or `detail`.")
    rejected_only: bool = Field(default=False, description="Only requests that got a status of 400 or higher.")
    since: UtcDatetime | None = Field(default=None, description="Only events at or after this time.")
    until: UtcDatetime | None = Field(default=None, description="Only events before this time.")
    before: int | None = Field(default=None, ge=1, le=2**62, description="Only events with an ID lower than this.")
    limit: int = Field(default=50, ge=1, le=MAX_PAGE_SIZE)


@router.get("/audit-events", summary="List the audit log, newest first")
async def list_audit_events(
    request: Annotated[ListAuditEventsRequest, Query()], caller: CallerDep, gateway: GatewayDep
) -> list[AuditEventView]:
    """List the requests that changed something or tried to.

    A maintainer gets the events of the projects that they maintain. An administrator gets all events. A request that
    another gateway has handled can take a second to appear.
    """
    # An administrator's setting `project` must not hide the events of the installation.
    selected = request.project or (None if caller.is_admin else caller.selected_project)
    candidates = [selected] if selected else None if caller.is_admin else [*caller.roles]
    projects = candidates and [project for project in candidates if caller.has_role(project, Role.MAINTAINER)]
    filters = AuditEventFilter(projects, **request.model_dump(exclude={"project"}))
    await gateway.audit.flush()
    rows = await gateway.read(lambda tx: tx.audit.find(filters))
    return [AuditEventView.from_row(row, detail=json.loads(row.detail)) for row in rows]
