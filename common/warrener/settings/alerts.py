"""Alerts: their receivers, their ways, and their delays."""

from __future__ import annotations

from datetime import timedelta

from pydantic import Field

from warrener.rules.retries import PositiveDuration
from warrener.settings.common import CommonSettings
from warrener.settings.texts import Listed, OptionalPath


class AlertSettings(CommonSettings):
    """Alerts: their receivers, their ways, and their delays."""

    mail_servers: Listed = ()
    """The mail servers for alerts, separated by commas, tried in turn: `smtp://user@host:587` (STARTTLS) or
    `smtps://user@host:465` (TLS from the beginning); `plain://127.0.0.1:25` for a relay on this host."""
    mail_secret: OptionalPath = None
    """The file with the password for the mail servers; only its owner may be able to read it."""
    mail_ca: OptionalPath = None
    """The certificates, in PEM, of authorities for the mail servers and the webhooks; default: the system's."""
    mail_from: str = ""
    """The sender of alert mails; default `warrener@<host>`."""
    mail_to: Listed = ()
    """Addresses, separated by commas, that get every alert; with WARRENER_ALERT_ROUTES those that no route takes."""
    webhook: str = ""
    """Where alerts are also posted as JSON: `https://…`; this gets the same alerts as WARRENER_MAIL_TO."""
    webhook_secret: OptionalPath = None
    """The file with the key that signs what is posted to webhooks; only its owner may be able to read it."""
    alert_routes: OptionalPath = None
    """The YAML file that says who gets which alerts, and when not; docs/alerts.md explains it."""
    alert_window: PositiveDuration = timedelta(minutes=5)
    """How long alerts are gathered into one mail after a first one. Longer: fewer mails, which tell later."""
    alert_backlog: int = Field(default=50_000, ge=1, le=1_000_000_000)
    """How many tasks may be ready, and runs wait to be taken up, before an alert. More: busy hours alarm nobody; a real
    jam is told later."""
    alert_stuck: PositiveDuration = timedelta(days=1)
    """How long all tasks of a run may stand still before an alert. Longer: a stuck run is told later."""
