"""Determines the gateway's address and the default owner of a client's runs."""

from __future__ import annotations

import getpass
import os
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import quote, urlsplit

from warrener.client.local_server import LocalServerSession, is_gateway_configured
from warrener.client.remote.locations import ServerLocation, find_location
from warrener.config.client_settings import read_client_settings
from warrener.config.config_file import NO_CONFIGURATION, Configuration, load_configuration
from warrener.config.proxies import build_basic_login
from warrener.config.state_directory import GATEWAY_SOCKET, SERVER_LOCK, get_default_state_dir, read_record
from warrener.config.transport_security import check_url
from warrener.core.errors import InvalidRequestError
from warrener.formats.redaction import redact_secrets
from warrener.model.ids import is_project_name, sanitize_name
from warrener.model.users import PROJECT_HEADER
from warrener.sdk.task_run import find_call_token

if TYPE_CHECKING:
    from warrener.client.remote.session import RemoteServerSession
    from warrener.config.settings import Settings

_TRUE_VALUES = ("1", "on", "t", "true", "y", "yes")
"""The ways to enable a setting that pydantic accepts."""


@dataclass(frozen=True, slots=True)
class GatewayAddress:
    """The address of the gateway, as a Unix socket or a URL, and the token for it."""

    display_name: str
    base_url: str
    socket: str | None
    token: str
    is_distributed: bool = False
    """Whether a gateway address or a broker is configured, which means that `warrener up` is not in use."""
    session: LocalServerSession | None = field(default=None, compare=False, repr=False)
    """Finds or starts a server on this host. If it has one, that server's address replaces this address."""
    remote: RemoteServerSession | None = field(default=None, compare=False, repr=False)
    """Reaches the user's own server on another host. Its local socket then replaces this address."""
    project: str = ""
    """The project of the requests that name none. If it is empty, the gateway chooses it."""
    configuration: Configuration = field(default=NO_CONFIGURATION, compare=False, repr=False)
    """The configuration in which a client has looked up this address."""

    def __post_init__(self) -> None:
        if self.project and not is_project_name(self.project):
            raise InvalidRequestError(f"project: {self.project[:80]!r} is not a valid name; use only a-z, 0-9, _ and -")
        if not (self.token.isascii() and self.token.isprintable()):
            raise InvalidRequestError("the token contains a line break or another invalid character; remove it")

    def check_host(self) -> None:
        """Raise `InvalidRequestError` if the URL has an invalid host or port."""
        with suppress(ValueError):  # Its message could contain a part of a password.
            url = urlsplit(self.base_url)
            if url.hostname and url.port != 0 and " " not in url.hostname:
                return
        raise InvalidRequestError("WARRENER_GATEWAY has an invalid host or port; use http(s)://host:port")

    def select_project(self, project: str | None) -> GatewayAddress:
        """Return this address with another project, if one is given."""
        return replace(self, project=project) if project else self

    @property
    def origin(self) -> str:
        """The scheme, the host and the port, as a URL without a user."""
        url = urlsplit(self.base_url)
        return f"{url.scheme}://{url.netloc.rpartition('@')[2]}"

    @property
    def base_path(self) -> str:
        """The percent-encoded path below which a proxy serves the gateway. It is usually empty."""
        return quote(urlsplit(self.base_url).path, safe="/%@:+,=")

    def build_headers(self, body: object) -> dict[str, str]:
        """Return the headers of a request with a JSON body. A login in the URL takes the place of the token.

        Without either, a call on a worker uses its own token, except on a Unix socket, which needs none.
        """
        token = self.token or ("" if self.socket else find_call_token())
        headers = {
            "Authorization": build_basic_login(urlsplit(self.base_url)) or (token and f"Bearer {token}"),
            "Content-Type": "application/json" if body else "",
            "User-Agent": "warrener",
            PROJECT_HEADER: self.project,
        }
        return {name: value for name, value in headers.items() if value}

    @property
    def uses_tls(self) -> bool:
        """Whether the connection uses TLS. Loading CA certificates is slow, so clients skip it otherwise."""
        return self.base_url.startswith("https://")

    @property
    def up_pid(self) -> int | None:
        """The process ID of the running `warrener up` that owns this socket, or `None` if there is none."""
        record = None if self.socket is None else read_record(Path(self.socket).parent)
        if record is None or record.mode != "up":
            return None
        try:
            os.kill(record.pid, 0)
        except OSError:  # The process was killed, and has left its record behind.
            return None
        return record.pid

    def find_moved_socket(self) -> str | None:
        """Return the real address behind `unix:STATE/gateway.sock`, if `warrener up` keeps its sockets elsewhere."""
        path = Path(self.socket or "")
        record = read_record(path.parent) if path.name == GATEWAY_SOCKET else None
        if record is not None and record.mode == "up":
            moved = Path(record.socket_dir, GATEWAY_SOCKET)
            with suppress(OSError):
                # After a crash, another user could have created a directory with the recorded name.
                if moved.lstat().st_uid == path.with_name(SERVER_LOCK).stat().st_uid:
                    return f"unix:{moved}"
        return None


def resolve_gateway_address(
    gateway: str | GatewayAddress | None, token: str | None, profile: str | None = None, directory: Path | None = None
) -> GatewayAddress:
    """Return the gateway's address from the arguments, or else from the environment and `warrener.toml`.

    Args:
        gateway: The address. If it is given, `warrener.toml` is not read, so a token in it stays with its own gateway.
        token: The token, or `None` to use the configured one, or else the one that `warrener auth login` has stored.
        profile: The profile of `warrener.toml` to use.
        directory: The directory of the workflow file, from which the search for the project starts.

    Raises:
        InvalidSettingsError: If a setting is invalid.
        InvalidRequestError: If the address is neither a Unix socket nor an HTTP or HTTPS URL.
    """
    if isinstance(gateway, GatewayAddress):
        return gateway
    if gateway:
        return _build_address(read_client_settings(NO_CONFIGURATION, gateway=gateway), token, None)
    configuration = load_configuration(directory, profile)
    if token:
        configuration.protect_credential("token")
    if (location := find_location(configuration, directory)) is not None:
        return build_remote_address(location, configuration)
    session = None if is_gateway_configured(configuration) else LocalServerSession(configuration, directory)
    return replace(_build_address(read_client_settings(configuration), token, session), configuration=configuration)


def build_remote_address(location: ServerLocation, configuration: Configuration) -> GatewayAddress:
    """Return the address of a project's server behind an agent. Nothing is started before the first request."""
    from warrener.client.remote.session import RemoteServerSession

    remote = RemoteServerSession(location, configuration)
    return GatewayAddress(str(location), "http://warrener", None, "", remote=remote, configuration=configuration)


def build_gateway_address(
    settings: Settings, token: str | None = None, *, session: LocalServerSession | None = None
) -> GatewayAddress:
    """Return the address of the gateway that the settings name. Raise `InvalidRequestError` if it is invalid."""
    return _build_address(vars(settings), token, session)


def _build_address(
    settings: Mapping[str, Any], token: str | None, session: LocalServerSession | None
) -> GatewayAddress:
    url = settings.get("gateway") or settings.get("listen")
    url = url or f"unix:{Path(settings.get('state') or get_default_state_dir(), GATEWAY_SOCKET).absolute()}"
    address = parse_gateway_url(url, settings.get("token", "").partition(",")[0].strip() if token is None else token)
    check_url(url, "WARRENER_GATEWAY", trust_network=str(settings.get("trust_network")).lower() in _TRUE_VALUES)
    if token is None and not address.token and address.socket is None:
        from warrener.client.credentials import load_credential

        if (stored := load_credential(address.base_url)) is not None:
            address = replace(address, token=stored.token)
    has_broker = not settings.get("broker", "memory:").startswith("memory:")
    is_distributed = bool(settings.get("gateway") or settings.get("join") or has_broker)
    return replace(address, is_distributed=is_distributed, session=session, project=settings.get("project", ""))


def parse_gateway_url(url: str, token: str) -> GatewayAddress:
    """Parse `unix:/path` or an HTTP or HTTPS URL. Raise `InvalidRequestError` if it is neither."""
    if url.startswith("unix:"):
        path = url.removeprefix("unix:")
        return GatewayAddress(path, "http://warrener", path, token)
    if not url.startswith(("http://", "https://")):
        raise InvalidRequestError(
            f"WARRENER_GATEWAY is not a valid gateway address (got {_format_invalid_url(url)}); "
            "use unix:/path or http(s)://host:port"
        )
    return GatewayAddress(redact_secrets(url), url.rstrip("/"), None, token)


def _format_invalid_url(url: str) -> str:
    """Quote an invalid URL for an error message, unless it may contain a password."""
    return "a value that contains @" if "@" in url else repr(url)


def get_default_owner() -> str:
    """Return the current user's login name as an owner name: lowercase, with `-` in place of invalid characters."""
    try:
        user = getpass.getuser()
    except (OSError, KeyError):  # The user ID has no name, as in some containers.
        return "local"
    return sanitize_name(user, "local")
