"""Routes to list, inspect and acknowledge alerts, and to send a test alert."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated

from fastapi import Path, Query
from pydantic import Field

from warrener.api.alerts import AckAlertRequest, AlertDetailView, AlertView, NotificationView
from warrener.api.base import MAX_PAGE_SIZE, RequestModel
from warrener.api.tasks import ReferenceView
from warrener.core.errors import ConflictError
from warrener.core.field_types import SanitizeForStorage
from warrener.core.ids import is_run_id, new_token
from warrener.db.base import Transaction
from warrener.db.changes import ChangeSet
from warrener.db.rows.alerts import AlertFilter, AlertRow, NotificationRow
from warrener.scheduling.alerts import Alert, AlertKind, Severity
from warrener_services.gateway.queries.alerts import get_alert_row
from warrener_services.gateway.queries.runs import build_views
from warrener_services.gateway.routes.dependencies import GatewayDep, create_router

router = create_router(prefix="/alerts", tags=["alerts"])

_TASK_ALERT_KINDS = (AlertKind.TASK_FAILED, AlertKind.START_TIMEOUT, AlertKind.DEADLINE_MISSED, AlertKind.TASK_POISON)

AlertIdParam = Annotated[int, Path(ge=1, le=2**62, description="The alert's ID.")]


class ListAlertsRequest(RequestModel):
    """The filters for listing alerts."""

    open_only: bool = Field(default=False, description="Only alerts that are neither resolved nor acknowledged.")
    kind: list[AlertKind] = Field(default=[], description="Only alerts of these kinds.")
    severity: list[Severity] = Field(default=[], description="Only alerts with these severities.")
    site: Annotated[str, SanitizeForStorage] | None = Field(default=None, description="Only alerts for this site.")
    owner: Annotated[str, SanitizeForStorage] | None = Field(
        default=None, description="Only alerts for this owner's runs."
    )
    before: int | None = Field(default=None, ge=1, le=2**62, description="Only alerts with an ID lower than this.")
    limit: int = Field(default=50, ge=1, le=MAX_PAGE_SIZE)


@router.get("", summary="List alerts, newest first")
async def list_alerts(request: Annotated[ListAlertsRequest, Query()], gateway: GatewayDep) -> list[AlertView]:
    """List alerts, newest first. Resolved and acknowledged alerts are included unless `open_only` is set."""
    filters = AlertFilter(
        open=request.open_only,
        kinds=tuple(request.kind),
        severities=tuple(request.severity),
        site=request.site,
        owner=request.owner,
        before=request.before,
        limit=request.limit,
    )
    return build_views(await gateway.read(lambda tx: tx.alerts.list(filters)), build_alert_view)


@router.post("/test", status_code=202, summary="Send a test alert")
async def send_test_alert(gateway: GatewayDep) -> AlertDetailView:
    """Create a test alert, which is delivered in the same way as a real one.

    The response is sent once the alert is committed. Poll the alert until all of its notifications have finished. The
    `outcome` of each notification shows whether it was delivered.
    """
    name = new_token(gateway.rng)
    now = gateway.clock.now()
    alert = Alert(
        AlertKind.TEST, name, "This is a test alert, requested with `warrener admin alerts test`.",
        cause="Someone is checking that alerts are delivered.", suggested_command="warrener admin alerts list",
    )  # fmt: skip

    def write(tx: Transaction) -> AlertDetailView:
        tx.write(ChangeSet(alerts=[(alert, now)]))
        (row,) = tx.alerts.list(AlertFilter(subject=name))
        return _build_alert_detail(row, [])

    return await gateway.write(write)


@router.get("/{alert_id}", summary="Get an alert")
async def get_alert(alert_id: AlertIdParam, gateway: GatewayDep) -> AlertDetailView:
    """Return an alert with its log excerpt. A test alert also includes the outcomes of its notifications."""

    def read(tx: Transaction) -> AlertDetailView:
        row = get_alert_row(tx, alert_id)
        is_test = row.alert.kind == AlertKind.TEST
        return _build_alert_detail(row, tx.notifications.list_by_group(f"test:{row.alert.subject}") if is_test else [])

    return await gateway.read(read)


@router.post("/{alert_id}/ack", summary="Acknowledge an alert")
async def ack_alert(alert_id: AlertIdParam, request: AckAlertRequest, gateway: GatewayDep) -> AlertView:
    """Record that someone is handling the alert. Acknowledging an alert does not resolve it."""
    now = gateway.clock.now()

    def write(tx: Transaction) -> AlertView:
        row = get_alert_row(tx, alert_id)
        if row.acked_at is not None:
            raise ConflictError(
                f"alert {alert_id} was already acknowledged by {row.acked_by}: {row.note or 'without a note'}"
            )
        tx.alerts.ack(alert_id, request.by, request.note, now)
        return build_alert_view(get_alert_row(tx, alert_id))

    return await gateway.write(write)


def build_alert_view(row: AlertRow) -> AlertView:
    """Build the summary view of an alert."""
    return AlertView.from_row(
        row.alert,
        id=row.id,
        severity=row.alert.effective_severity,
        at=row.at,
        processed=row.processed_at is not None,
        repeats=row.repeats,
        resolved_at=row.resolved_at,
        resolution=row.resolution or "",
        acked_at=row.acked_at,
        acked_by=row.acked_by or "",
        note=row.note or "",
        reference=_find_reference(row.alert),
    )


def _find_reference(alert: Alert) -> ReferenceView | None:
    """Return what an alert is about, if its subject names a run, a task, a worker or a workflow."""
    first, _, rest = alert.subject.partition("/")
    if alert.kind in (AlertKind.WORKER_LOST, AlertKind.TARGET_UNREACHABLE):
        return ReferenceView(type="worker", name=alert.subject)
    if alert.kind == AlertKind.SCHEDULE_LAGGING:
        return ReferenceView(type="workflow", name=rest, project=first)
    if alert.kind in _TASK_ALERT_KINDS and is_run_id(first) and rest:
        return ReferenceView(type="task", name=rest, run=first)
    # The subject of a test alert is a random token, which looks like a run ID.
    return ReferenceView(type="run", name=first) if is_run_id(first) and alert.kind != AlertKind.TEST else None


def _build_alert_detail(row: AlertRow, notifications: Sequence[NotificationRow]) -> AlertDetailView:
    views = [NotificationView.from_row(item, outcome=item.outcome or "") for item in notifications]
    return AlertDetailView.from_row(build_alert_view(row), excerpt=row.alert.excerpt, notifications=views)
