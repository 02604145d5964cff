"""Drivers that start and stop the workers of a pool. The drivers are independent of each other."""

from __future__ import annotations

import os

from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettingsError
from warrener_plugins.autoscaler.config import WorkerPoolConfig
from warrener_plugins.autoscaler.drivers.base import WorkerPoolDriver
from warrener_plugins.autoscaler.drivers.compose import ComposePoolDriver
from warrener_plugins.autoscaler.drivers.processes import ProcessPoolDriver, build_worker_argv, build_worker_env
from warrener_plugins.autoscaler.drivers.scaling_script import ScriptPoolDriver


def create_driver(name: str, pool: WorkerPoolConfig, settings: Settings) -> WorkerPoolDriver:
    """Create the driver that a pool's configuration selects.

    Raises:
        InvalidSettingsError: If workers could not start with this configuration.
    """
    drain_timeout_s = pool.drain_timeout.total_seconds()
    if pool.compose is not None:
        return ComposePoolDriver(name, pool.compose, drain_timeout_s=drain_timeout_s)
    if pool.command is not None:
        return ScriptPoolDriver(name, pool.command)
    assert pool.processes is not None
    slots = pool.slots or settings.slots
    if not pool.processes.argv and slots < len(pool.serves):
        raise InvalidSettingsError(
            f"pools.{name}: a worker of {len(pool.serves)} kinds needs one slot per kind, but has {slots}; "
            f"write slots: {len(pool.serves)} or more"
        )
    return ProcessPoolDriver(
        name, pool.processes.argv or build_worker_argv(pool.serves), settings.state / "autoscaler" / name,
        host=settings.host, environment=build_worker_env(os.environ, settings, pool), drain_timeout_s=drain_timeout_s,
    )  # fmt: skip


__all__ = ["ComposePoolDriver", "ProcessPoolDriver", "ScriptPoolDriver", "create_driver"]
