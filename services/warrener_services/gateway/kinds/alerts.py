"""Alerts, and the email addresses of the owners who get them.

Workflows may send email to any stored address, and nothing proves that an address belongs to its owner. Therefore, only
administrators can set one.
"""

from __future__ import annotations

from collections.abc import Sequence

from warrener.api.admin import ObjectChange
from warrener.api.alerts import (
    AckAlertRequest,
    AlertDetailView,
    AlertQuery,
    AlertView,
    EmailAddressView,
    NotificationView,
    SetEmailAddressRequest,
)
from warrener.api.base import MAX_PAGE_SIZE, NamePageQuery
from warrener.api.tasks import ReferenceView
from warrener.core.errors import ConflictError, InvalidRequestError, NotFoundError
from warrener.formats.field_types import validate_email_address
from warrener.formats.validation_messages import format_name
from warrener.model.alerts import Alert, AlertKind
from warrener.model.ids import is_run_id, new_token
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.changes import ChangeSet
from warrener_services.control_plane.db.rows.alerts import AlertFilter, AlertRow, NotificationRow
from warrener_services.gateway.kinds.base import KindRequest, handles
from warrener_services.gateway.oidc.email_addresses import store_email_address
from warrener_services.gateway.queries.alerts import get_alert_row
from warrener_services.gateway.queries.runs import build_views

_TASK_ALERT_KINDS = (AlertKind.TASK_FAILED, AlertKind.START_TIMEOUT, AlertKind.DEADLINE_MISSED, AlertKind.TASK_POISON)


@handles("list", "alert")
async def list_alerts(request: KindRequest, query: AlertQuery) -> list[AlertView]:
    """List alerts, newest first. Resolved and acknowledged alerts are included unless `open_only` is set."""
    filters = AlertFilter(
        open=query.open_only,
        kinds=tuple(query.kind),
        severities=tuple(query.severity),
        site=query.site,
        owner=query.owner,
        before=query.before,
        limit=query.limit,
    )
    return build_views(await request.gateway.read(lambda tx: tx.alerts.list(filters)), build_alert_view)


@handles("test", "alert")
async def send_test_alert(request: KindRequest) -> AlertDetailView:
    """Create a test alert, which is delivered in the same way as a real one.

    The response is sent once the alert is committed. Poll the alert until all of its notifications have finished. The
    `outcome` of each notification shows whether it was delivered.
    """
    gateway = request.gateway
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


@handles("get", "alert")
async def get_alert(request: KindRequest) -> AlertDetailView:
    """Return an alert with its log excerpt. A test alert also includes the outcomes of its notifications."""

    def read(tx: Transaction) -> AlertDetailView:
        row = get_alert_row(tx, request.name)
        is_test = row.alert.kind == AlertKind.TEST
        return _build_alert_detail(row, tx.notifications.list_by_group(f"test:{row.alert.subject}") if is_test else [])

    return await request.gateway.read(read)


@handles("ack", "alert")
async def ack_alert(request: KindRequest, body: AckAlertRequest) -> AlertView:
    """Record that someone is handling the alert. Acknowledging an alert does not resolve it."""
    gateway = request.gateway
    now = gateway.clock.now()

    def write(tx: Transaction) -> AlertView:
        row = get_alert_row(tx, request.name)
        if row.acked_at is not None:
            raise ConflictError(
                f"alert {row.id} was already acknowledged by {row.acked_by}: {row.note or 'without a note'}"
            )
        tx.alerts.ack(row.id, body.by, body.note, now)
        return build_alert_view(get_alert_row(tx, request.name))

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


@handles("list", "email-address")
async def list_email_addresses(request: KindRequest, query: NamePageQuery) -> list[EmailAddressView]:
    """List the email addresses of up to 1,000 owners, starting after the owner `after`. Users see only their own."""
    caller = request.caller
    after = query.after

    def read(tx: Transaction) -> list[EmailAddressView]:
        if caller.is_admin:
            return [EmailAddressView.from_row(row) for row in tx.email_addresses.list_page(after, MAX_PAGE_SIZE)]
        own = tx.email_addresses.get_by_owners([caller.user])
        return [EmailAddressView(owner=owner, address=address) for owner, address in own.items() if owner > after]

    return await request.gateway.read(read)


@handles("create", "email-address")
async def set_email_address(request: KindRequest, body: SetEmailAddressRequest) -> EmailAddressView:
    """Set the address that receives the emails about an owner's runs. It replaces any previous address at once."""
    try:
        address = validate_email_address(body.address)
    except ValueError as error:
        raise InvalidRequestError(str(error)) from None
    gateway = request.gateway
    await gateway.write(lambda tx: store_email_address(tx, body.owner, address, gateway.clock.now()))
    return EmailAddressView(owner=body.owner, address=address)


@handles("delete", "email-address")
async def remove_email_address(request: KindRequest) -> ObjectChange:
    """Delete the email address of the owner with this name. Notifications that are already queued are still sent."""
    owner = request.name

    def write(tx: Transaction) -> None:
        tx.notifications.lock()
        if not tx.email_addresses.get_by_owners([owner]):
            raise NotFoundError(
                f"{format_name(owner)} has no email address; `warrener admin emails list` lists the owners who have one"
            )
        tx.email_addresses.remove(owner)

    await request.gateway.write(write)
    return request.describe_deletion()
