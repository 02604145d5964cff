"""`warrener alerts`: the alerts for admins, their acknowledgement, and a test of the mails."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Annotated

import typer

from warrener_services.cli.options import JsonOption

if TYPE_CHECKING:
    from warrener.api.alerts import AlertDetailView, AlertView, NotificationView
    from warrener.client.sync_client import Client

_EPILOG = """\
[bold]Examples[/bold]
  warrener alerts list --open
  warrener alerts list --severity critical --site lab
  warrener alerts show 7
  warrener alerts ack 7 "the disk is ordered"
  warrener alerts test          # does the mail arrive?

Who is told of what: WARRENER_MAIL_TO, WARRENER_WEBHOOK and WARRENER_ALERT_ROUTES of the gossip program.
"""
_DELIVERY_TIMEOUT_S = 60.0
_PROCESSING_TIMEOUT_S = 10.0
_POLL_INTERVAL_S = 0.3

AlertIdArgument = Annotated[int, typer.Argument(metavar="NUMBER", help="As `warrener alerts list` shows it.", min=1)]

alerts = typer.Typer(
    help="List alerts, acknowledge them, and test the mails.",
    epilog=_EPILOG,
    no_args_is_help=True,
    rich_markup_mode="rich",
)


def register(app: typer.Typer) -> None:
    """Add the commands."""
    app.add_typer(alerts, name="alerts", rich_help_panel="Programs")


@alerts.command("list")
def list_alerts(
    *,
    open_only: Annotated[bool, typer.Option("--open", help="Only what is neither over nor acknowledged.")] = False,
    kind: Annotated[list[str] | None, typer.Option("--kind", help="Only this kind, as task-failed; repeat.")] = None,
    severity: Annotated[
        list[str] | None, typer.Option("--severity", help="Only critical, error, warning or info; repeat.")
    ] = None,
    site: Annotated[str | None, typer.Option(help="Only of this site.")] = None,
    owner: Annotated[str | None, typer.Option(help="Only of this owner's runs.")] = None,
    limit: Annotated[int, typer.Option("--limit", "-n", min=1, max=1000)] = 50,
    as_json: JsonOption = False,
) -> None:
    """List alerts, newest first."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import format_age, print_json, print_line, print_table, render_state

    with Client() as client:
        found = client.list_alerts(
            open_only=open_only, kind=kind or (), severity=severity or (), site=site, owner=owner, limit=limit
        )
    if as_json:
        print_json(found)
    elif not found:
        print_line("No alert is open." if open_only else "There is no such alert.")
    else:
        print_table(
            ("NUMBER", "SEVERITY", "KIND", "ABOUT", "SINCE", "STATE", "WHAT"),
            [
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
            ],
            right=("NUMBER",),
        )


def _format_state(alert: AlertView) -> str:
    repeats = f" ({alert.repeats + 1} times)" if alert.repeats else ""
    if alert.over_at is not None:
        return f"over{repeats}"
    if alert.acked_at is not None:
        return f"acknowledged by {alert.acked_by}{repeats}"
    return f"open{repeats}"


@alerts.command()
def show(number: AlertIdArgument, *, as_json: JsonOption = False) -> None:
    """Show an alert in full."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import format_age, format_one_line, print_json, print_line

    with Client() as client:
        alert = client.get_alert(number)
    if as_json:
        print_json(alert)
        return
    facts = [
        ("alert", f"{alert.id}, {alert.kind}, {alert.severity}"),
        ("about", alert.subject),
        ("what", alert.text),
        ("since", f"{alert.at:%Y-%m-%d %H:%M:%S} UTC ({format_age(alert.at)})"),
        ("again", f"raised {alert.repeats} times more" if alert.repeats else ""),
        ("over", f"{format_age(alert.over_at)}: {alert.over_text}" if alert.over_at else ""),
        ("acknowledged", f"by {alert.acked_by}, {format_age(alert.acked_at)}: {alert.note}" if alert.acked_at else ""),
        ("site", alert.site),
        ("owner", alert.owner),
        ("cause", alert.cause),
        ("look", alert.look),
    ]
    for name, value in facts:
        if value:
            print_line(f"{name:<13} {format_one_line(value, 1000)}")
    for notification in alert.letters:
        print_line(f"{'letter':<13} {format_one_line(_format_notification(notification), 1000)}")
    if alert.excerpt:
        print_line(f"\n{alert.excerpt}")


@alerts.command()
def ack(
    number: AlertIdArgument,
    note: Annotated[str, typer.Argument(help="The action that is taken.")] = "",
    *,
    by: Annotated[str | None, typer.Option("--as", help="The person who takes care of it; default: you.")] = None,
    as_json: JsonOption = False,
) -> None:
    """Acknowledge an alert: a person takes care of it."""
    from warrener.client.address import get_default_owner
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import print_json, print_line

    with Client() as client:
        alert = client.ack_alert(number, by=by or get_default_owner(), note=note)
    if as_json:
        print_json(alert)
        return
    print_line(f"Alert {alert.id} is acknowledged by {alert.acked_by}; its end is told all the same.")


@alerts.command("test")
def send_test_alert(*, as_json: JsonOption = False) -> None:
    """Send a test alert to every address, and show the outcomes."""
    from warrener.client.sync_client import Client
    from warrener_services.cli.formatting.terminal import print_json, print_line, print_stderr

    with Client() as client:
        alert = _wait_for_delivery(client, client.send_test_alert())
    if not alert.sorted:
        print_stderr(
            "No alert desk has taken it: a desk is part of the gossip program, if that has a database"
            " (WARRENER_STORE). The alert waits there."
        )
    elif not alert.letters:
        print_stderr("Alerts have no address: WARRENER_MAIL_TO is not set for `warrener up` or the program gossip.")
    if as_json:
        print_json(alert)
    for notification in () if as_json else alert.letters:
        print_line(_format_notification(notification))
    if not alert.letters or any(not notification.outcome.startswith("sent") for notification in alert.letters):
        raise typer.Exit(1)


def _wait_for_delivery(client: Client, alert: AlertDetailView) -> AlertDetailView:
    """Look at a test until all of its letters have ended, or no desk takes it."""
    started_s = time.monotonic()
    while True:
        waited_s = time.monotonic() - started_s
        ended = alert.sorted and all(notification.ended_at is not None for notification in alert.letters)
        if ended or waited_s > (_DELIVERY_TIMEOUT_S if alert.sorted else _PROCESSING_TIMEOUT_S):
            return alert
        time.sleep(_POLL_INTERVAL_S)
        alert = client.get_alert(alert.id)


def _format_notification(notification: NotificationView) -> str:
    channel, _, to = notification.destination.partition(":")
    where = f"webhook {to}" if channel == "webhook" else to
    return f"{where}: {notification.outcome or 'not tried yet'}"
