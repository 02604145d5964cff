"""Determines the gateway's address and the default owner of a client's runs."""

from __future__ import annotations

import getpass
import os
import re
from dataclasses import dataclass
from pathlib import Path

from warrener.config.settings import Settings
from warrener.core.errors import InvalidRequestError
from warrener.scheduling.alerts import redact_secrets

UP_LOCK = "up.lock"
"""The name of the file, next to the gateway's socket, that holds the process ID of a running `warrener up`."""


@dataclass(frozen=True, slots=True)
class GatewayAddress:
    """The address of the gateway, as a Unix socket or a URL, and the token for it."""

    display_name: str
    base_url: str
    socket: str | None
    token: str
    is_distributed: bool = False
    """Whether a gateway address or a broker is configured, which means that `warrener up` is not in use."""

    @property
    def headers(self) -> dict[str, str]:
        return {"Authorization": f"Bearer {self.token}"} if self.token else {}

    @property
    def uses_tls(self) -> bool:
        """Whether the connection uses TLS. Loading CA certificates is slow, so clients skip it otherwise."""
        return self.base_url.startswith("https://")

    @property
    def up_pid(self) -> int | None:
        """The process ID of the running `warrener up` that owns this socket, or `None` if there is none."""
        if self.socket is None:
            return None
        try:
            pid = int(Path(self.socket).with_name(UP_LOCK).read_text())
            os.kill(pid, 0)
        except (OSError, ValueError, OverflowError):  # The process has exited. If it was killed, it left its ID behind.
            return None
        return pid


def resolve_gateway_address(gateway: str | None, token: str | None) -> GatewayAddress:
    """Return the gateway's address from the arguments, or else from `WARRENER_GATEWAY` and `WARRENER_TOKEN`.

    Raises:
        InvalidSettingsError: If a setting is invalid.
        InvalidRequestError: If the address is neither a Unix socket nor an HTTP or HTTPS URL.
    """
    settings = Settings.read()
    url = gateway or settings.gateway_url
    is_distributed = bool(gateway or settings.gateway or settings.join or not settings.has_memory_broker)
    token = settings.token.partition(",")[0].strip() if token is None else token
    if url.startswith("unix:"):
        path = url.removeprefix("unix:")
        return GatewayAddress(path, "http://warrener", path, token, is_distributed=is_distributed)
    if not url.startswith(("http://", "https://")):
        raise InvalidRequestError(
            f"WARRENER_GATEWAY is not a valid gateway address (got {_format_invalid_url(url)}); "
            "use unix:/path or http(s)://host:port"
        )
    return GatewayAddress(redact_secrets(url), url.rstrip("/"), None, token, is_distributed=is_distributed)


def _format_invalid_url(url: str) -> str:
    """Quote an invalid URL for an error message, unless it may contain a password."""
    return "a value that contains @" if "@" in url else repr(url)


def get_default_owner() -> str:
    """Return the current user's login name as an owner name: lowercase, with `-` in place of invalid characters."""
    try:
        user = getpass.getuser()
    except (OSError, KeyError):  # The user ID has no name, as in some containers.
        return "local"
    return re.sub(r"[^a-z0-9-]+", "-", user.lower()).strip("-")[:64] or "local"
