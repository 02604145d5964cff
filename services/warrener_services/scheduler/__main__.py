"""The program `scheduler`: wiring only."""

from __future__ import annotations

import asyncio
import sys
from dataclasses import replace
from datetime import timedelta
from random import SystemRandom

import structlog

from warrener.broker.base import Broker
from warrener.broker.factory import lent_or_own
from warrener.config.dynamic import live
from warrener.config.settings import Settings
from warrener.core.clock import Clock, SystemClock
from warrener.db.base import Incarnation
from warrener.db.store import open_store
from warrener.maintenance.archive import Archive
from warrener.messages.signing import read_keys
from warrener.runtime.db_startup import migrated
from warrener.runtime.service import serve_program
from warrener.runtime.watchdog import watched
from warrener_services.scheduler.config import Terms
from warrener_services.scheduler.loop.planning_process import in_own_process
from warrener_services.scheduler.loop.retention import Keeping
from warrener_services.scheduler.loop.service import SchedulerService

log = structlog.get_logger(__name__)


async def run(settings: Settings, broker: Broker | None = None) -> None:
    """Run until cancelled."""
    name = settings.worker or f"scheduler-{settings.host}"
    keys = read_keys(settings.keys_folder)
    async with (
        open_store(settings.store_url) as store,
        lent_or_own(broker, settings.broker, name=name) as link,
        watched(settings, "scheduler", name, broker=link, store=store),
    ):
        deployment = await migrated(store, shards=settings.shards)
        if "shards" in settings.model_fields_set and settings.shards != deployment.shards:
            log.warning(
                "WARRENER_SHARDS is ignored, because the number of shards is fixed when the database is created",
                configured=settings.shards, actual=deployment.shards,
            )  # fmt: skip
        clock = SystemClock()
        restored = deployment.incarnations[-1] if deployment.incarnations else None
        if restored is not None:
            await _outwait(restored, settings.lease, clock)
        terms = Terms(
            keys.of(one.number for one in deployment.incarnations), deployment.shards, settings.lease,
            settings.order_timeout, SystemRandom(), restored, settings.workers_most, name, settings.shard_lease,
            settings.site_lost_after,
        )  # fmt: skip
        archive = Archive(settings.archive_folder, name)
        await SchedulerService(
            store, link, clock, terms,
            keeping=lambda configured: Keeping.of(settings, archive, configured),
            as_now=lambda terms: _as_now(terms, live(settings)),
            apart=in_own_process(settings.store_url),
        ).run()  # fmt: skip


def _as_now(terms: Terms, settings: Settings) -> Terms:
    return replace(
        terms,
        order_timeout=settings.order_timeout,
        workers_most=settings.workers_most,
        site_lost_after=settings.site_lost_after,
    )


async def _outwait(restored: Incarnation, lease: timedelta, clock: Clock) -> None:
    """Wait until the attempts that followed a backup have run out of their leases: the store does not know them."""
    left = min(restored.at + lease - clock.now(), lease)
    if left > timedelta(0):
        log.warning("a backup was brought back; scheduling begins after the earlier attempts", seconds=left.seconds)
        await asyncio.sleep(left.total_seconds())


if __name__ == "__main__":
    sys.exit(serve_program(run, name="scheduler"))
