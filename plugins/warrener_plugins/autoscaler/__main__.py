"""The entry point of the autoscaler service."""

from __future__ import annotations

import sys
from random import SystemRandom

from warrener.broker.base import Broker
from warrener.broker.factory import use_or_open_broker
from warrener.client.async_client import AsyncClient
from warrener.config.settings import Settings
from warrener.core.clock import SystemClock
from warrener.core.errors import InvalidSettingsError
from warrener.model.ids import new_token
from warrener.runtime.broker_watchdog import monitor_service
from warrener.runtime.metrics import export_metrics
from warrener.runtime.service import run_service
from warrener_plugins.autoscaler.config import AutoscalerSettings, read_autoscaler_config
from warrener_plugins.autoscaler.drivers import create_driver
from warrener_plugins.autoscaler.service import AutoscalerService


async def run(settings: Settings, broker: Broker | None = None) -> None:
    """Run the autoscaler until cancelled.

    Raises:
        InvalidSettingsError: If the configuration file is not set or is invalid.
    """
    path = AutoscalerSettings.extend(settings).autoscaler
    if path is None:
        raise InvalidSettingsError(
            "WARRENER_AUTOSCALER is not set; "
            "set it to the autoscaler's configuration file (see docs/operating/autoscaler.md "
            "for an example)"
        )
    config = read_autoscaler_config(path)
    drivers = {name: create_driver(name, group, settings) for name, group in config.groups.items()}
    rng = SystemRandom()
    instance_name = f"{settings.worker or settings.host}-{new_token(rng)}"
    async with (
        use_or_open_broker(broker, settings.broker_url, name=f"autoscaler-{instance_name}") as connection,
        AsyncClient(settings.gateway_url, token=settings.token.partition(",")[0].strip()) as client,
    ):
        service = AutoscalerService(
            config,
            drivers,
            broker=connection,
            list_workers=client.list_workers,
            clock=SystemClock(),
            settings=settings,
            instance_name=instance_name,
            rng=rng,
        )
        async with monitor_service(
            settings, "autoscaler", f"autoscaler-{settings.worker or settings.host}", broker=connection
        ):
            with export_metrics(service.collect_metrics):
                await service.run()


if __name__ == "__main__":
    sys.exit(run_service(run, name="autoscaler"))
