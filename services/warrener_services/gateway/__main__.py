"""The program `gateway`: wiring only."""

from __future__ import annotations

import sys
from random import SystemRandom

import structlog

from warrener.broker import Broker
from warrener.brokers import lent_or_own
from warrener.clock import SharedClock, SystemClock
from warrener.ids import new_token
from warrener.runtime.configuration import take_over
from warrener.runtime.serve import serve_program
from warrener.runtime.watched import watched
from warrener.settings import Settings
from warrener.settings.live import live
from warrener.stores import open_store

from .door.listening_socket import listening
from .door.tokens import Tokens
from .gateway import Gateway
from .service import serve
from .shown.roll import Roll
from .submissions.backlog import Backlog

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
