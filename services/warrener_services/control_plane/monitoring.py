"""Monitors a service that has database access."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager
from functools import partial

from warrener.broker.base import Broker
from warrener.config.settings import Settings
from warrener.runtime.broker_watchdog import monitor_service
from warrener_services.control_plane.db.base import Store
from warrener_services.control_plane.disk_alerts import report_service_disks


def monitor_control_service(
    settings: Settings, service: str, name: str, *, broker: Broker, store: Store
) -> AbstractAsyncContextManager[None]:
    """Do what `monitor_service` does, with a health check of the database.

    The service also raises alerts about its disks, unless it is part of a local server, whose workers report them.
    """

    async def check_store() -> str:
        await store.read(lambda tx: tx.diagnostics.list_dead_letters(1))
        return ""

    watch = None if settings.has_memory_broker else partial(report_service_disks, store, settings.state, settings.host)
    return monitor_service(settings, service, name, broker=broker, check_store=check_store, watch=watch)
