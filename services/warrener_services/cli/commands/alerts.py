"""`warrener admin alerts`: list and acknowledge alerts, and test their delivery."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Annotated

import typer

from warrener_services.cli.command_groups import create_group
from warrener_services.cli.formatting.terminal import (
    format_age,
    format_one_line,
    print_json,
    print_line,
    print_list,
    print_result,
    print_stderr,
    render_state,
)
from warrener_services.cli.options import JsonOption, open_client

if TYPE_CHECKING:
    from warrener.api.alerts import AlertDetailView, AlertView, NotificationView
    from warrener.client.sync_client import Client

_EPILOG = """
[bold]Examples[/bold]
  warrener admin alerts list --open
  warrener admin alerts show 7
  warrener admin alerts ack 7 "replacing the disk"
  warrener admin alerts test

To choose who receives alerts, set WARRENER_MAIL_TO, WARRENER_WEBHOOK or WARRENER_ALERT_ROUTES for the gossip service.
"""
_DELIVERY_TIMEOUT_S = 60.0
_PROCESSING_TIMEOUT_S = 10.0
_POLL_INTERVAL_S = 0.3

AlertIdArgument = Annotated[
    int, typer.Argument(metavar="ID", help="The alert's ID, from `warrener admin alerts list`.", min=1)
]

alerts = create_group("List and acknowledge alerts, and test their delivery.", _EPILOG)


@alerts.command("list")
def list_alerts(
    *,
    open_only: Annotated[bool, typer.Option("--open", help="Only unresolved, unacknowledged alerts.")] = False,
    kind: Annotated[
        list[str] | None, typer.Option("--kind", help="Only this kind, e.g. task-failed. Repeatable.")
    ] = None,
    severity: Annotated[
        list[str] | None, typer.Option("--severity", help="Only this severity: critical, error, warning or info.")
    ] = None,
    site: Annotated[str | None, typer.Option(help="Only alerts about this site.")] = None,
    owner: Annotated[str | None, typer.Option(help="Only alerts about this owner's runs.")] = None,
    limit: Annotated[int, typer.Option("--limit", "-n", min=1, max=1000, help="The maximum number of alerts.")] = 50,
    as_json: JsonOption = False,
) -> None:
    """List alerts, newest first.

    Example: warrener admin alerts list --severity critical --site lab
    """
    with open_client() as client:
        found = client.get(
            "alerts", open_only=open_only, kind=kind or (), severity=severity or (), site=site, owner=owner, limit=limit
        )
    rows = [
        (
            str(item.id),
            render_state(item.severity),
            item.kind,
            item.subject,
            format_age(item.at),
            _format_state(item),
            item.text,
        )
        for item in found
    ]
    print_list(
        found,
        ("ID", "SEVERITY", "KIND", "SUBJECT", "SINCE", "STATE", "MESSAGE"),
        rows,
        right=("ID",),
        empty="No open alerts." if open_only else "No matching alerts.",
        as_json=as_json,
    )


def _format_state(alert: AlertView) -> str:
    repeats = f" ({alert.repeats + 1} times)" if alert.repeats else ""
    if alert.resolved_at is not None:
        return f"resolved{repeats}"
    if alert.acked_at is not None:
        return f"acknowledged by {alert.acked_by}{repeats}"
    return f"open{repeats}"


@alerts.command()
def show(alert_id: AlertIdArgument, *, as_json: JsonOption = False) -> None:
    """Show an alert's details and notifications.

    Example: warrener admin alerts show 7
    """
    with open_client() as client:
        alert = client.get(f"alert/{alert_id}")
    if as_json:
        print_json(alert)
        return
    facts = [
        ("alert", f"{alert.id}, {alert.kind}, {alert.severity}"),
        ("subject", alert.subject),
        ("message", alert.text),
        ("since", f"{alert.at:%Y-%m-%d %H:%M:%S} UTC ({format_age(alert.at)})"),
        ("repeated", f"{alert.repeats} more times" if alert.repeats else ""),
        ("resolved", f"{format_age(alert.resolved_at)}: {alert.resolution}" if alert.resolved_at else ""),
        ("acknowledged", f"by {alert.acked_by}, {format_age(alert.acked_at)}: {alert.note}" if alert.acked_at else ""),
        ("site", alert.site),
        ("owner", alert.owner),
        ("cause", alert.cause),
        ("command", alert.suggested_command),
    ]
    for name, value in facts:
        if value:
            print_line(f"{name:<13} {format_one_line(value, 1000)}")
    for notification in alert.notifications:
        print_line(f"{'notification':<13} {format_one_line(_format_notification(notification), 1000)}")
    if alert.excerpt:
        print_line(f"\n{alert.excerpt}")


@alerts.command()
def ack(
    alert_id: AlertIdArgument,
    note: Annotated[str, typer.Argument(help="What is being done about it.")] = "",
    *,
    by: Annotated[str | None, typer.Option("--as", help="Who is handling the alert. Default: you.")] = None,
    as_json: JsonOption = False,
) -> None:
    """Acknowledge an alert, to show that someone is handling it.

    Example: warrener admin alerts ack 7 "replacing the disk"
    """
    from warrener.client.gateway_address import get_default_owner

    with open_client() as client:
        alert = client.request("ack", f"alert/{alert_id}", by=by or get_default_owner(), note=note)
    print_result(
        alert,
        f"Alert {alert.id} acknowledged by {alert.acked_by}. A notification is still sent when it resolves.",
        as_json=as_json,
    )


@alerts.command("test")
def send_test_alert(*, as_json: JsonOption = False) -> None:
    """Send a test alert to all recipients, and show the results.

    Example: warrener admin alerts test
    """
    with open_client() as client:
        alert = _wait_for_delivery(client, client.request("test", "alerts"))
    if not alert.processed:
        print_stderr(
            "No alert processor has picked up the test alert, so it remains queued. "
            "Alerts are processed by the gossip service, which needs a database for this (WARRENER_STORE)."
        )
    elif not alert.notifications:
        print_stderr("Alerts have no recipient. Set WARRENER_MAIL_TO for `warrener up` or the gossip service.")
    if as_json:
        print_json(alert)
    for notification in () if as_json else alert.notifications:
        print_line(_format_notification(notification))
    if not alert.notifications or any(
        not notification.outcome.startswith("sent") for notification in alert.notifications
    ):
        raise typer.Exit(1)


def _wait_for_delivery(client: Client, alert: AlertDetailView) -> AlertDetailView:
    """Poll a test alert until all its notifications have been sent or have failed, or until a timeout."""
    started_s = time.monotonic()
    while True:
        waited_s = time.monotonic() - started_s
        ended = alert.processed and all(notification.ended_at is not None for notification in alert.notifications)
        if ended or waited_s > (_DELIVERY_TIMEOUT_S if alert.processed else _PROCESSING_TIMEOUT_S):
            return alert
        time.sleep(_POLL_INTERVAL_S)
        alert = client.get(f"alert/{alert.id}")


def _format_notification(notification: NotificationView) -> str:
    channel, _, to = notification.destination.partition(":")
    where = f"webhook {to}" if channel == "webhook" else to
    return f"{where}: {notification.outcome or 'not tried yet'}"
