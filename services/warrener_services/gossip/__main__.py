"""The entry point of the gossip service."""

from __future__ import annotations

from warrener.core.gc_tuning import begin_service_imports

if __name__ == "__main__":
    begin_service_imports()

import asyncio
import sys
from random import SystemRandom

import structlog

from warrener.broker.base import Broker
from warrener.broker.factory import use_or_open_broker
from warrener.config.settings import Settings
from warrener.membership.factory import open_membership
from warrener.membership.static import StaticMembership
from warrener.model.ids import new_token
from warrener.runtime.broker_watchdog import monitor_service
from warrener.runtime.metrics import export_metrics
from warrener.runtime.service import run_service
from warrener_services.alerts.processor import run_alert_processor
from warrener_services.gossip.discovery_and_config import serve_discovery_and_config
from warrener_services.gossip.membership_publisher import MembershipPublisher

log = structlog.get_logger(__name__)


async def run(settings: Settings, broker: Broker | None = None, *, ui_url: str | None = None) -> None:
    """Run the gossip service until cancelled. Its notifications link to `ui_url`, or by default to `public_url`."""
    rng = SystemRandom()
    process_id = f"gossip-{settings.host}-{new_token(rng)}"
    async with (
        open_membership(settings.gossip) as membership,
        use_or_open_broker(broker, settings.broker_url, name=process_id) as connection,
    ):
        monitoring = monitor_service(
            settings,
            "gossip",
            f"gossip-{settings.host}",
            broker=connection,
            membership=membership,
            requires_membership=True,
        )
        async with (
            monitoring,
            run_alert_processor(
                settings, broker=connection, process_id=process_id, rng=rng, ui_url=ui_url or settings.public_url
            ) as listener,
            asyncio.TaskGroup() as tasks,
        ):
            log.info("watching members and alerts", host=settings.host)
            if settings.has_memory_broker and isinstance(membership, StaticMembership):
                await asyncio.Event().wait()  # A local server has no members to publish, and no broker that could fail.
            service = MembershipPublisher(
                membership=membership, broker=connection, process_id=process_id, rng=rng, listener=listener
            )
            tasks.create_task(serve_discovery_and_config(settings, membership, service))
            with export_metrics(service.collect_metrics):
                await service.run()


if __name__ == "__main__":
    sys.exit(run_service(run, name="gossip"))
