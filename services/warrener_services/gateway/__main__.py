"""The program `gateway`: wiring only."""

from __future__ import annotations

import sys
from random import SystemRandom

import structlog

from warrener.broker.base import Broker
from warrener.broker.factory import lent_or_own
from warrener.config.dynamic import live
from warrener.config.settings import Settings
from warrener.core.clock import SharedClock, SystemClock
from warrener.core.ids import new_token
from warrener.db.store import open_store
from warrener.runtime.config_sync import take_over
from warrener.runtime.service import serve_program
from warrener.runtime.watchdog import watched
from warrener_services.gateway.context import Gateway
from warrener_services.gateway.middleware.auth import Tokens
from warrener_services.gateway.middleware.connections import listening
from warrener_services.gateway.registries import Roll
from warrener_services.gateway.service import serve
from warrener_services.gateway.submissions.writer import Backlog

log = structlog.get_logger(__name__)


async def run(settings: Settings, broker: Broker | None = None) -> None:
    """Run until cancelled."""
    rng = SystemRandom()
    name = f"gateway-{settings.host}-{new_token(rng)[:6]}"
    tokens = Tokens(settings.token)
    with listening(settings.listen_url, token=settings.token, trust_network=settings.trust_network) as sock:
        log.info("listening", at=settings.listen_url)
        async with open_store(settings.store_url) as store, lent_or_own(broker, settings.broker, name=name) as link:
            roll = Roll(lambda: live(settings).workers_most)
            clock = SharedClock(SystemClock(), store.now)
            gateway = Gateway(
                store, link, clock, rng, name, roll=roll, backlog=Backlog(lambda: live(settings).backlog),
                take_over=lambda values: take_over(settings, values), secrets=settings.secrets_folder,
                hosts=settings.stage_hosts,
            )  # fmt: skip
            async with watched(settings, "gateway", f"gateway-{settings.host}", broker=link, store=store):
                await serve(gateway, sock, tokens=tokens, shards=settings.shards, stop_timeout=settings.stop_timeout)


if __name__ == "__main__":
    sys.exit(serve_program(run, name="gateway"))
