"""The program `gossip`: wiring only."""

from __future__ import annotations

import asyncio
import sys
from random import SystemRandom

import structlog

from warrener.broker.base import Broker
from warrener.broker.factory import lent_or_own
from warrener.config.settings import Settings
from warrener.core.ids import new_token
from warrener.membership.factory import open_gossip
from warrener.runtime.service import serve_program
from warrener.runtime.watchdog import watched
from warrener_services.gossip.alerting.processor import desk_of
from warrener_services.gossip.broadcast import tell_the_pool
from warrener_services.gossip.publisher import GossipService

log = structlog.get_logger(__name__)


async def run(settings: Settings, broker: Broker | None = None) -> None:
    """Run until cancelled."""
    rng = SystemRandom()
    who = f"gossip-{settings.host}-{new_token(rng)}"
    async with open_gossip(settings.gossip) as gossip, lent_or_own(broker, settings.broker, name=who) as link:
        beside = watched(
            settings, "gossip", f"gossip-{settings.host}", broker=link, gossip=gossip, lives_of_gossip=True
        )  # fmt: skip
        async with beside, desk_of(settings, broker=link, who=who, rng=rng) as ear, asyncio.TaskGroup() as tasks:
            log.info("watching members and alerts", host=settings.host)
            service = GossipService(gossip=gossip, broker=link, who=who, rng=rng, ear=ear)
            tasks.create_task(tell_the_pool(settings, gossip, service))
            tasks.create_task(service.run())


if __name__ == "__main__":
    sys.exit(serve_program(run, name="gossip"))
