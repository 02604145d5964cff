"""Prints the startup banner of `warrener up`."""

from __future__ import annotations

import asyncio
import os
import shlex
import sys
from collections.abc import Awaitable, Callable, Sequence
from importlib.metadata import version
from pathlib import Path
from typing import TYPE_CHECKING

from warrener.config import state_directory as states
from warrener.config.settings import Settings
from warrener.config.target_address import describe_target
from warrener.core.errors import UnavailableError, WarrenerError
from warrener_services.cli.launch.local_settings import get_local_settings
from warrener_services.cli.launch.up.console import show, warn
from warrener_services.cli.launch.up.plugin_workers import PluginWorker

if TYPE_CHECKING:  # The embedded server does not need these modules, and a user is waiting for it.
    from warrener.client.async_client import AsyncClient
    from warrener.worker.functions.worker import Worker

_READY_POLL_S = 0.05
_READY_TIMEOUT_S = 15.0
_LINK_TIMEOUT_S = 5.0

ReadinessCheck = Callable[["AsyncClient"], Awaitable[bool]]


async def print_banner_when_ready(
    settings: Settings, apps: Sequence[Worker], plugin_workers: Sequence[PluginWorker], is_ready: ReadinessCheck
) -> None:
    """Wait until the gateway and the workers are ready, then print the gateway's address and the next steps."""
    from warrener.client.async_client import AsyncClient
    from warrener.local.ui_links import format_link

    async with AsyncClient(settings.listen_url, token=settings.token) as client:
        try:
            async with asyncio.timeout(_READY_TIMEOUT_S):
                while not await is_ready(client):  # noqa: ASYNC110 - the gateway can only be polled
                    await asyncio.sleep(_READY_POLL_S)
        except TimeoutError:
            warn("Not all services have started yet; use --verbose to see their logs.")
        try:  # The UI does not need the workers, so it can have a link even if they are late.
            async with asyncio.timeout(_LINK_TIMEOUT_S):
                link = format_link(await client.create_login_url(), sys.stdout)
        except (TimeoutError, UnavailableError):
            link = [] if settings.ui_listen == "off" else ["not ready yet (to open it: warrener ui)"]
        except WarrenerError:  # The UI is turned off.
            link = []
    for line in format_banner(settings, apps, plugin_workers, link):
        show(line)
    sys.stdout.flush()


def format_banner(
    settings: Settings, apps: Sequence[Worker], plugin_workers: Sequence[PluginWorker] = (), link: Sequence[str] = ()
) -> list[str]:
    """Return the lines of the startup banner. `link` has the lines that say how to open the web UI."""
    count = get_local_settings(settings).slots
    slots = "1 slot" if count == 1 else f"{count} slots"
    default = Settings.model_fields["state"].get_default(call_default_factory=True)
    is_custom_dir = settings.state not in (
        default,
        Path(os.environ.get("WARRENER_STATE", default)),
        states.find_project_state(),
    )
    return [
        f"Warrener {version('warrener')} is up, with {slots} for each kind of task.",
        "",
        *(f"  {'' if n else 'web UI':<11} {line}" for n, line in enumerate(link)),
        f"  gateway     {settings.listen_url}",
        f"  state       {settings.state}",
        f"  jobs        {_describe_job_target(settings)}",
        f"  staging     {' '.join(str(root) for root in settings.stage_roots) or 'no local directories'}",
        *(f"  app         {app.app}: {_format_functions(app)}" for app in apps),
        *(f"  {worker.plugin:<11} {worker.app}" for worker in plugin_workers),
        "",
        "In another terminal:",
        "",
        *([f"  export WARRENER_STATE={shlex.quote(str(settings.state))}"] if is_custom_dir else []),
        "  warrener run FILE                run a workflow",
        "  warrener runs                    list runs",
        "  warrener --help                  list all commands",
        "",
        "Press Ctrl-C to stop. After the next start, `warrener why RUN` says if a run needs to be resumed.",
    ]


def _describe_job_target(settings: Settings) -> str:
    if settings.target_address.is_local:
        return "run on this machine"
    return f"run on {describe_target(settings.target, settings.batch_options, settings.pilots)}"


def _format_functions(app: Worker) -> str:
    return ", ".join(name.partition(".")[2] for name in app.functions)
