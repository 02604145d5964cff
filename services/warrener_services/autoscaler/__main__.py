"""The program `elastic`: wiring only."""

from __future__ import annotations

import sys
from random import SystemRandom

from warrener.broker.base import Broker
from warrener.broker.factory import lent_or_own
from warrener.config.settings import Settings
from warrener.core.clock import SystemClock
from warrener.core.errors import InvalidSettings
from warrener.core.ids import new_token
from warrener.runtime.service import serve_program
from warrener.runtime.watchdog import watched
from warrener_services.autoscaler.config import read_rules
from warrener_services.autoscaler.drivers import open_driver
from warrener_services.autoscaler.service import ElasticService


async def run(settings: Settings, broker: Broker | None = None) -> None:
    """Run until cancelled. Raises InvalidSettings without a file of rules, or for a wrong one."""
    if settings.elastic is None:
        raise InvalidSettings("WARRENER_ELASTIC is not set: it names the file of rules; docs/elastic.md has an example")
    rules = read_rules(settings.elastic)
    drivers = {name: open_driver(name, pool, settings) for name, pool in rules.pools.items()}
    rng = SystemRandom()
    who = f"{settings.worker or settings.host}-{new_token(rng)}"
    async with lent_or_own(broker, settings.broker, name=f"elastic-{who}") as link:
        service = ElasticService(
            rules, drivers, broker=link, clock=SystemClock(), settings=settings, who=who, rng=rng
        )  # fmt: skip
        async with watched(settings, "elastic", f"elastic-{settings.worker or settings.host}", broker=link):
            await service.run()


if __name__ == "__main__":
    sys.exit(serve_program(run, name="elastic"))
