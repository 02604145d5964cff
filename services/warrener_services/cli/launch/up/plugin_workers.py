"""Provides the workers that plug-ins add."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, NamedTuple

from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettingsError, WarrenerError, describe_error
from warrener.plugins import PluginError
from warrener_services.cli.launch.up.console import warn

if TYPE_CHECKING:  # The embedded server does not need these modules, and a user is waiting for it.
    from warrener.worker.executor import TaskExecutor
    from warrener.worker.functions.worker import Worker


class PluginWorker(NamedTuple):
    """The executor that a plug-in provides for an app."""

    plugin: str
    app: str
    executor: TaskExecutor


def load_plugin_workers(settings: Settings, apps: Sequence[Worker]) -> list[PluginWorker]:
    """Return the workers that plug-ins add. A plug-in that is broken is reported and skipped."""
    from warrener.worker.executor import EXECUTOR_PROVIDERS

    found: list[PluginWorker] = []
    for plugin in EXECUTOR_PROVIDERS.list_names():
        try:
            executors = dict(EXECUTOR_PROVIDERS.load(plugin)().create_executors(settings))
        except PluginError as error:
            warn(f"warning: {error}")
            continue
        except WarrenerError:
            raise  # The plug-in has rejected its configuration.
        except (Exception, SystemExit) as error:  # noqa: BLE001 - the other services do not need the plug-in
            warn(f"warning: The executor provider {plugin!r} failed: {describe_error(error)}")
            continue
        for name, executor in executors.items():
            if name in [app.app for app in apps] + [worker.app for worker in found]:
                raise InvalidSettingsError(f"{plugin}: {name} is also the name of an app; rename one of the two")
            found.append(PluginWorker(plugin, name, executor))
    return found


async def run_plugin_worker(settings: Settings, worker: PluginWorker) -> None:
    """Run a plug-in's worker until cancelled."""
    from warrener.worker.startup import run_worker

    await run_worker(settings, None, worker.executor, apps=(worker.app,))
