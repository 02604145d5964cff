"""The drivers of pools; none uses another."""

from __future__ import annotations

import os

from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettings
from warrener_services.autoscaler.config import Pool
from warrener_services.autoscaler.drivers.base import Driver
from warrener_services.autoscaler.drivers.command import CommandDriver
from warrener_services.autoscaler.drivers.compose import ComposeDriver
from warrener_services.autoscaler.drivers.processes import ProcessDriver, surroundings, worker_argv


def open_driver(name: str, pool: Pool, settings: Settings) -> Driver:
    """Return the driver that a pool's rule names; raises InvalidSettings for workers that could not start."""
    patience_s = pool.patience.total_seconds()
    if pool.compose is not None:
        return ComposeDriver(name, pool.compose, patience_s=patience_s)
    if pool.command is not None:
        return CommandDriver(name, pool.command)
    assert pool.processes is not None
    slots = pool.slots or settings.slots
    if not pool.processes.argv and slots < len(pool.serves):
        raise InvalidSettings(
            f"pools.{name}: a worker of {len(pool.serves)} kinds needs as many slots, and has {slots}; write slots:"
            f" {len(pool.serves)} or more"
        )
    return ProcessDriver(
        name, pool.processes.argv or worker_argv(pool.serves), settings.state / "elastic" / name,
        host=settings.host, environment=surroundings(os.environ, settings, pool), patience_s=patience_s,
    )  # fmt: skip


__all__ = ["CommandDriver", "ComposeDriver", "ProcessDriver", "open_driver"]
