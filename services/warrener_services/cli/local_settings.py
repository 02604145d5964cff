"""Reads the settings for the commands that work on this host's files instead of going through a gateway."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

if TYPE_CHECKING:
    from warrener.config.settings import Settings

S = TypeVar("S", bound="Settings")


def read_settings(settings_class: type[S], *, opens_state: bool = True) -> S:
    """Read the settings for a command that works on this host's files. In a project, they refer to its state.

    Args:
        settings_class: `Settings` or a subclass.
        opens_state: Whether the command uses the state directory, which then must not be in use on another host. That
            of a project is created if necessary.

    Raises:
        InvalidSettingsError: If a setting is invalid, or if the state directory is in use on another host.
    """
    from warrener.client.local_server import find_state_dir, is_gateway_configured
    from warrener.config import state_directory as states
    from warrener.config.config_file import load_configuration

    configuration = load_configuration()
    state = None if is_gateway_configured(configuration) else find_state_dir(configuration)
    settings = configuration.read_settings(settings_class, **({"state": state} if state else {}))
    is_named_by_project = configuration.is_untrusted("state")
    if opens_state and state and (state.name == states.STATE_DIR_NAME or is_named_by_project) and not state.exists():
        # Otherwise it would be created as the parent of another directory, and a server would reject its permissions.
        states.create_state_dir(state, is_named_by_project=is_named_by_project)
    if not opens_state or not os.access(settings.state / states.SERVER_LOCK, os.W_OK):
        return settings
    with states.hold_start_lock(settings.state):
        server = states.connect_to_server(settings.state)
        # A server that only waits for the next command must not keep a database open that this command may replace.
        if server and server[0].mode == "embedded" and states.stop_server(*server, "unused"):
            server = None
    sockets = {"listen": states.GATEWAY_SOCKET, "health": states.HEALTH_SOCKET}
    found = {name: Path(server[0].socket_dir, file) for name, file in sockets.items()} if server else {}
    return settings.model_copy(update={name: f"unix:{path}" for name, path in found.items() if path.exists()})


def is_server_selected() -> bool:
    """Return whether commands work on the server that `warrener admin apply` has set up on this host."""
    from warrener.config.config_file import SERVER_CONFIG_FILE, load_configuration

    return any(value.file == SERVER_CONFIG_FILE for value in load_configuration().values.values())


def may_set_up_host() -> bool:
    """Return whether no installation is selected, other than the server on this host."""
    from warrener.client.local_server import is_gateway_configured
    from warrener.config.config_file import load_configuration

    found = load_configuration()
    return is_server_selected() or not (
        is_gateway_configured(found) or any(map(found.get, ("listen", "store", "state")))
    )
