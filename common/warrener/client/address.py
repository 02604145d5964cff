"""The address of the gateway, and the owner of the runs that a client asks for."""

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
"""The file beside the gateway's socket with the process id of a living `warrener up`."""


@dataclass(frozen=True, slots=True)
class GatewayAddress:
    """The address of the gateway: a Unix socket, or a URL."""

    display_name: str
    base_url: str
    socket: str | None
    token: str
    is_distributed: bool = False
    """Whether the address or a broker is set: there is no `warrener up` then."""

    @property
    def headers(self) -> dict[str, str]:
        return {"Authorization": f"Bearer {self.token}"} if self.token else {}

    @property
    def uses_tls(self) -> bool:
        """Whether the gateway shows a certificate. Reading the authorities takes a good part of a command's time."""
        return self.base_url.startswith("https://")

    @property
    def up_pid(self) -> int | None:
        """The process id of the living `warrener up` beside this socket; None without one."""
        if self.socket is None:
            return None
        try:
            pid = int(Path(self.socket).with_name(UP_LOCK).read_text())
            os.kill(pid, 0)
        except (OSError, ValueError, OverflowError):  # it has ended, perhaps by a kill, which left its id
            return None
        return pid


def resolve_gateway_address(gateway: str | None, token: str | None) -> GatewayAddress:
    """Find the gateway: as given, otherwise by WARRENER_GATEWAY and WARRENER_TOKEN. Raises InvalidSettings."""
    settings = Settings.read()
    url = gateway or settings.gateway_url
    is_distributed = bool(gateway or settings.gateway or settings.join or not settings.broker.startswith("memory:"))
    token = settings.token.partition(",")[0].strip() if token is None else token
    if url.startswith("unix:"):
        path = url.removeprefix("unix:")
        return GatewayAddress(path, "http://warrener", path, token, is_distributed=is_distributed)
    if not url.startswith(("http://", "https://")):
        raise InvalidRequestError(
            f"WARRENER_GATEWAY is {_format_invalid_url(url)}, no address of a gateway; give unix:/path or http(s)://host:port"
        )
    return GatewayAddress(redact_secrets(url), url.rstrip("/"), None, token, is_distributed=is_distributed)


def _format_invalid_url(url: str) -> str:
    """Quote an invalid URL, unless it may hold a password."""
    return "a text with @" if "@" in url else repr(url)


def get_default_owner() -> str:
    """Return the user's name as an owner: lower case, with `-` for what names cannot have."""
    try:
        user = getpass.getuser()
    except (OSError, KeyError):  # this user id has no name, as in some containers
        return "local"
    return re.sub(r"[^a-z0-9-]+", "-", user.lower()).strip("-")[:64] or "local"
