"""Drivers that start and stop the workers of a group. The drivers are independent of each other."""

from __future__ import annotations

import os

from warrener.config.settings import Settings
from warrener_plugins.autoscaler.config import ScalingGroupConfig
from warrener_plugins.autoscaler.drivers.base import ScalingGroupDriver
from warrener_plugins.autoscaler.drivers.compose import ComposeDriver
from warrener_plugins.autoscaler.drivers.processes import ProcessDriver, build_worker_argv, build_worker_env
from warrener_plugins.autoscaler.drivers.scaling_script import ScriptDriver


def create_driver(name: str, group: ScalingGroupConfig, settings: Settings) -> ScalingGroupDriver:
    """Create the driver that a group's configuration selects."""
    drain_timeout_s = group.drain_timeout.total_seconds()
    if group.compose is not None:
        return ComposeDriver(name, group.compose, drain_timeout_s=drain_timeout_s)
    if group.command is not None:
        return ScriptDriver(name, group.command)
    assert group.processes is not None
    return ProcessDriver(
        name, group.processes.argv or build_worker_argv(group.serves), settings.state / "autoscaler" / name,
        host=settings.host, environment=build_worker_env(os.environ, settings, group), drain_timeout_s=drain_timeout_s,
    )  # fmt: skip


__all__ = ["ComposeDriver", "ProcessDriver", "ScriptDriver", "create_driver"]
