"""Sees to it that the alerts of a server are sent, even if it runs only for one short command."""

from __future__ import annotations

import asyncio
import secrets
from contextlib import suppress
from datetime import datetime

from warrener.broker.factory import open_broker
from warrener.config.settings import LOCAL_MAIL_SERVER, Settings
from warrener.core.errors import StoreUnavailableError
from warrener.runtime.ui_address import find_ui_url
from warrener_services.cli.launch.control import ControlServer
from warrener_services.cli.launch.local_settings import BROKER
from warrener_services.cli.launch.up.pending_work import has_alerts_to_send
from warrener_services.control_plane.db.base import Store

_ALERTS_DELAY_S = 5.0
_MAX_LISTED_NOTIFICATIONS = 5


async def run_gossip(settings: Settings, store: Store, *, is_up: bool) -> None:
    """Run the gossip service, which processes alerts. A short command that raises none does not even import it."""
    has_routes = settings.mail_to or settings.webhook or settings.alert_routes
    # Mistakes in these settings must be reported at once.
    if not (is_up or has_routes or settings.mail_servers != (LOCAL_MAIL_SERVER,)):
        try:
            await asyncio.sleep(_ALERTS_DELAY_S)
        except asyncio.CancelledError:
            with suppress(StoreUnavailableError):
                await _flush_alerts(settings, store)
            raise
    from warrener_services.gossip import __main__ as gossip

    # The address of an embedded server is gone before an email is read.
    await gossip.run(settings, ui_url=find_ui_url(settings) if is_up else None)


async def _flush_alerts(settings: Settings, store: Store) -> None:
    name = f"alerts-{secrets.token_hex(8)}"
    if await store.read(has_alerts_to_send):
        from warrener_services.alerts.processor import run_alert_processor

        async with (
            open_broker(BROKER, name=name) as broker,
            run_alert_processor(
                settings,
                broker=broker,
                process_id=name,
                rng=secrets.SystemRandom(),
                ui_url=settings.public_url,
            ),
        ):
            pass  # It sends what is pending when it stops.


async def announce_undelivered(store: Store, control: ControlServer, since: datetime) -> None:
    """Tell the last client about notifications that could not be sent, because nothing retries them for now."""
    with suppress(StoreUnavailableError):
        if rows := await store.read(lambda tx: tx.notifications.list_undelivered(since, _MAX_LISTED_NOTIFICATIONS)):
            control.announce_warnings(
                [
                    f"a notification{'' if row.destination.startswith('webhook:') else ' to ' + row.destination[5:]} "
                    f"was not delivered ({row.outcome or 'timed out'}); it is retried when the server next runs"
                    for row in rows
                ]
            )
