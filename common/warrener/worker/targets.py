"""Finds the target that a job worker or an env worker serves."""

from __future__ import annotations

from warrener.config.settings import Settings
from warrener.model.task_kinds import TaskKind
from warrener.model.task_queues import LOCAL_TARGET, qualify_with_account
from warrener.targets.provider import TARGET_PROVIDERS, TargetProvider
from warrener.worker.startup import get_worker_name


def get_served_targets(settings: Settings) -> tuple[str, ...]:
    """Return the name of the target whose tasks this worker accepts, or an empty tuple for the local target."""
    name = settings.target_name
    return () if name in ("", LOCAL_TARGET) else (qualify_with_account(name, settings.account),)


def create_provider(settings: Settings) -> TargetProvider:
    """Return the plug-in for a worker's target.

    Raises:
        PluginError: If the plug-in is not installed or cannot be loaded.
        InvalidSettingsError: If the plug-in rejects the settings.
    """
    worker = get_worker_name(settings, TaskKind.JOB, get_served_targets(settings))
    return TARGET_PROVIDERS.load(settings.target_address.type)(settings, worker)
