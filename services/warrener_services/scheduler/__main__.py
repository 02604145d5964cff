"""Entry point of the `scheduler` service: builds its components from the settings and runs them."""

from __future__ import annotations

from warrener.core.gc_tuning import begin_service_imports

if __name__ == "__main__":
    begin_service_imports()

import asyncio
import sys
from dataclasses import replace
from datetime import timedelta
from random import SystemRandom

import structlog

from warrener.broker.base import Broker
from warrener.broker.factory import use_or_open_broker
from warrener.config.dynamic import get_effective_settings
from warrener.config.settings import Settings
from warrener.core.clock import Clock, SystemClock
from warrener.core.concurrency import unwrap_single_error
from warrener.messages.signing import read_keys
from warrener.plugins import PluginError
from warrener.runtime.metrics import export_metrics
from warrener.runtime.service import run_service
from warrener.scheduling.placement.strategies import get_placement_strategy
from warrener_services.control_plane.db.base import BackupRestoreRecord
from warrener_services.control_plane.db.store import open_store
from warrener_services.control_plane.db_startup import migrate_when_available
from warrener_services.control_plane.monitoring import monitor_control_service
from warrener_services.scheduler.config import SchedulerConfig
from warrener_services.scheduler.loop.installation_metrics import InstallationMetrics
from warrener_services.scheduler.loop.planning_process import create_subprocess_runner
from warrener_services.scheduler.loop.retention import RetentionPolicy
from warrener_services.scheduler.loop.service import SchedulerService
from warrener_services.scheduler.loop.tracing import open_span_exporter

log = structlog.get_logger(__name__)


def choose_placement_strategy(settings: Settings) -> str:
    """Return the name of the placement strategy to use. The default is optional, and falls back to `greedy`.

    Raises:
        PluginError: If a strategy that was set explicitly cannot be loaded.
    """
    try:
        get_placement_strategy(settings.placement_strategy)
    except PluginError as error:
        if "placement_strategy" in settings.model_fields_set:
            raise
        log.warning("cannot load the default placement strategy, placing tasks greedily", reason=str(error))
        return "greedy"
    return settings.placement_strategy


async def run(settings: Settings, broker: Broker | None = None) -> None:
    """Run the scheduler until it is cancelled."""
    name = settings.worker or f"scheduler-{settings.host}"
    placement_strategy = choose_placement_strategy(settings)
    keys = read_keys(settings.keys_dir)
    async with (
        open_store(settings.store_url) as store,
        use_or_open_broker(broker, settings.broker_url, name=name) as connection,
        monitor_control_service(settings, "scheduler", name, broker=connection, store=store),
        open_span_exporter(name) as spans,
    ):
        installation = await migrate_when_available(store, shards=settings.shards, keys=keys.claims)
        if "shards" in settings.model_fields_set and settings.shards != installation.shards:
            log.warning(
                "WARRENER_SHARDS is ignored, because the number of shards is fixed when the database is created",
                configured=settings.shards, actual=installation.shards,
            )  # fmt: skip
        clock = SystemClock()
        restored = installation.restore_points[-1] if installation.restore_points else None
        if restored is not None:
            await _wait_after_restore(restored, settings.lease, clock)
        config = SchedulerConfig(
            keys.for_restores(restore_point.number for restore_point in installation.restore_points),
            installation.shards,
            settings.lease,
            settings.dispatch_timeout,
            SystemRandom(),
            restored,
            settings.max_workers,
            name,
            settings.shard_lease,
            settings.site_lost_after,
            settings.release_wait,
            placement_strategy=placement_strategy,
            is_run_sampled=spans.is_sampled if spans else None,
            default_target=settings.default_target,
            is_only_scheduler=settings.has_memory_broker,
        )
        service = SchedulerService(
            store, connection, clock, config,
            get_retention=lambda configured: RetentionPolicy.from_settings(settings, configured),
            refresh_config=lambda config: _apply_live_settings(config, get_effective_settings(settings)),
            planning_runner=create_subprocess_runner(settings.store_url),
            export_spans=spans.export if spans else None,
        )  # fmt: skip
        await _run_with_metrics(service, settings.store_url)


async def _run_with_metrics(service: SchedulerService, store_url: str) -> None:
    async with open_store(store_url) as store:
        installation = InstallationMetrics(store, service.get_epochs, service.metrics.get_queue_label)
        with export_metrics(service.collect_metrics), export_metrics(installation.collect), unwrap_single_error():
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(installation.run())
                await service.run()


def _apply_live_settings(config: SchedulerConfig, settings: Settings) -> SchedulerConfig:
    return replace(
        config,
        dispatch_timeout=settings.dispatch_timeout,
        max_workers=settings.max_workers,
        site_lost_after=settings.site_lost_after,
    )


async def _wait_after_restore(restored: BackupRestoreRecord, lease: timedelta, clock: Clock) -> None:
    """Wait until the leases of attempts that started after the restored backup was taken have expired.

    The restored database has no record of those attempts, but workers may still be running them.
    """
    remaining = min(restored.at + lease - clock.now(), lease)
    if remaining > timedelta(0):
        log.warning("database restored from backup, waiting for earlier leases to expire", seconds=remaining.seconds)
        await asyncio.sleep(remaining.total_seconds())


if __name__ == "__main__":
    sys.exit(run_service(run, name="scheduler"))
