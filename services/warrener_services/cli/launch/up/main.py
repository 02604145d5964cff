"""Starts `warrener up` or the embedded server with the settings that suit it."""

from __future__ import annotations

import os
import secrets
from collections.abc import Sequence
from contextlib import suppress
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING

from warrener.client.local_server import find_state_dir
from warrener.config import state_directory as states
from warrener.config.config_file import JOB_VARIABLE, load_configuration
from warrener.config.settings import Settings
from warrener.config.state_directory import ServerClaim
from warrener.core.errors import InvalidSettingsError
from warrener.core.system.process_settings import raise_open_file_limit
from warrener.core.system.sockets import MAX_SOCKET_PATH_BYTES
from warrener.core.system.supervision import SUPPORTS_FORK_SERVERS
from warrener.fs.site_layout import SiteLayout
from warrener.local.embedded import apply_target_flags, resolve_target_settings
from warrener.model.users import is_api_token
from warrener.runtime.service import run_until_stopped
from warrener_services.cli.launch.command_server import start_command_server
from warrener_services.cli.launch.control import ControlServer
from warrener_services.cli.launch.local_settings import load_local_settings
from warrener_services.cli.launch.target_workers import get_target_name
from warrener_services.cli.launch.up.console import warn
from warrener_services.cli.launch.up.services import EMBEDDED_STOP_TIMEOUT, run_services
from warrener_services.cli.launch.up.state_lock import describe_unclean_shutdown, lock_state_dir

if TYPE_CHECKING:  # The embedded server does not need these modules, and a user is waiting for it.
    from warrener.worker.functions.worker import Worker

_JOB_VARIABLES = (
    "CI",
    "SLURM_JOB_ID",
    "PBS_JOBID",
    "LSB_JOBID",
    "SGE_TASK_ID",
    "FLUX_JOB_ID",
    "_CONDOR_JOB_AD",
    JOB_VARIABLE,
)
"""The variables that mark a CI job or a batch job, which should leave no process behind."""


def run_all_in_one(
    app: Sequence[str],
    *,
    slots: int | None,
    state: Path | None,
    verbose: bool,
    target: str | None,
    batch_options: str | None,
    pilots: str | None,
) -> int:
    """Run `warrener up` until Ctrl-C, and return the exit code.

    Raises:
        InvalidSettingsError: If the settings are invalid or the state directory is in use.
    """
    from warrener.worker.functions.worker import load_apps

    configuration = load_configuration()
    configuration.read_settings(Settings, **({"slots": slots} if slots else {}))  # Its errors have line numbers.
    state = state or find_state_dir(configuration)
    os.environ.update(configuration.variables)  # Plug-ins read their settings from the environment.
    is_project = state is not None and state.name == states.STATE_DIR_NAME
    settings = load_local_settings(
        slots, state, verbose=verbose, project=state.parent if state and is_project else None
    )
    settings = apply_target_flags(settings, target, batch_options, pilots)
    settings = settings.model_copy(update={"slots": slots} if slots else {})
    apps = load_apps(app)
    with lock_state_dir(settings.state, "only_calls" if apps else "idle") as claim:
        if claim.follows_crash:
            for line in describe_unclean_shutdown(SiteLayout(settings.site, settings.site_dir)):
                warn(line)
        if is_project or len(os.fsencode(settings.health_dir / "up.sock")) > MAX_SOCKET_PATH_BYTES:
            settings = _use_socket_dir(settings, claim)
        return _run(_use_own_token(settings), claim, ControlServer(claim, settings.state), apps)


def run_embedded(claim: ServerClaim, control: ControlServer, state: Path, project: Path) -> int:
    """Run the embedded server until it is no longer needed, and return the exit code."""
    settings = load_local_settings(None, state, project=project)
    settings = _use_own_token(_use_socket_dir(settings, claim))
    if "stop_timeout" not in settings.model_fields_set:
        settings = settings.model_copy(update={"stop_timeout": EMBEDDED_STOP_TIMEOUT})
    is_transient = "idle_timeout" not in settings.model_fields_set and any(map(os.environ.get, _JOB_VARIABLES))
    if is_transient or not states.is_project_state(state):
        settings = settings.model_copy(update={"idle_timeout": timedelta(0)})
    if settings.idle_timeout and SUPPORTS_FORK_SERVERS:
        with suppress(OSError):  # Commands then run in their own processes.
            control.command_server_pid = start_command_server(claim, control.installation)
    return _run(settings, claim, control, ())


def _run(settings: Settings, claim: ServerClaim, control: ControlServer, apps: Sequence[Worker]) -> int:
    control.configured_target = settings.target
    if not settings.target_address.is_local:
        with suppress(InvalidSettingsError):  # The check of the target reports this, if a command needs the target.
            settings = resolve_target_settings(settings)
        settings = settings.model_copy(update={"target_name": get_target_name(settings)})
        control.default_target = settings.default_target

    async def main() -> None:
        try:
            await run_services(settings, control, apps, is_up=claim.record.mode == "up")
        except Exception as error:
            control.announce_failure(error)
            raise

    raise_open_file_limit()
    name = "warrener up" if claim.record.mode == "up" else "embedded server"
    return run_until_stopped(main, name=name, stop_timeout=settings.stop_timeout, level=settings.log)


def _use_socket_dir(settings: Settings, claim: ServerClaim) -> Settings:
    """Move the default sockets out of the state directory, which may be on NFS or have a long path."""
    directory = claim.record.socket_dir
    listen = settings.listen or f"unix:{directory}/{states.GATEWAY_SOCKET}"
    health = settings.health or f"unix:{directory}/{states.HEALTH_SOCKET}"
    return settings.model_copy(update={"listen": listen, "health": health})


def _use_own_token(settings: Settings) -> Settings:
    """Make sure that this process can be a client of its own gateway, which on TCP needs a token."""
    token = "" if is_api_token(settings.token) else settings.token
    if not token and not settings.listen_url.startswith("unix:"):
        token = secrets.token_hex(32)
    return settings.model_copy(update={"token": token})
