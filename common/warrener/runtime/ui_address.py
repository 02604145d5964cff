"""Chooses the port on which a gateway listens for browsers, and finds the address of the web UI.

Browsers cannot connect to a Unix socket, so such a gateway also listens on a loopback port. The port is chosen at
random, because the projects and users of a host share its ports. It is remembered in the state directory, so that open
tabs, bookmarks and links in emails still work with the next server. If another process has taken the port, a new one is
chosen and remembered. The server does not return to the old one, where that process may have left scripts in browsers.
"""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from random import SystemRandom
from typing import TYPE_CHECKING

import structlog

from warrener.core.errors import InvalidSettingsError
from warrener.runtime.sockets import is_loopback, open_tcp_socket, open_unix_socket, resolve_bind_address

if TYPE_CHECKING:
    from warrener.config.settings import Settings

log = structlog.get_logger(__name__)

PORT_FILE = "ui.port"
UI_SOCKET = "ui.sock"
_PORTS = range(16_000, 20_000)
"""The ports to choose from. They tend to stay free, because Linux gives higher ones to outgoing connections."""
_MAX_RANDOM_PORTS = 20
_LOOPBACK_URL = "http://127.0.0.1"
"""Browsers may resolve `localhost` to `::1`, where another user could listen on the same port."""
_SETTING = "WARRENER_UI_LISTEN"


@contextmanager
def open_ui_socket(settings: Settings) -> Iterator[socket.socket | None]:
    """Listen for browsers while the context is open.

    Yields:
        The listening socket. It is `None` if the UI is off, if the gateway's own TCP address serves it, or if no port
        can be opened. The last case is only logged, because workflows can run without the UI.

    Raises:
        InvalidSettingsError: If `WARRENER_UI_LISTEN` is malformed, or would expose sessions to the network.
    """
    with ExitStack() as stack:
        if (path := get_ui_socket_path(settings)) is not None:
            yield stack.enter_context(open_unix_socket(path, setting=_SETTING, listener="web UI"))
            return
        yield _listen(settings, stack) if _has_own_port(settings) else None


def get_ui_socket_path(settings: Settings) -> Path | None:
    """Return the Unix socket for browsers, if the settings ask for one. Unlike the gateway's own, it needs a login."""
    if settings.ui_listen != "socket":
        return None
    if not settings.listen_url.startswith("unix:"):
        raise InvalidSettingsError(f"{_SETTING}: `socket` needs a gateway that listens on a Unix socket")
    return Path(settings.listen_url.removeprefix("unix:")).with_name(UI_SOCKET)


def format_socket_url(sock: socket.socket) -> str:
    """Return the URL at which a browser on this host reaches a listening socket. A tunnel to a Unix one adds a port."""
    if sock.family == socket.AF_UNIX:
        return _LOOPBACK_URL
    host, port = sock.getsockname()[:2]
    host = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(host, host)  # noqa: S104 - nothing is bound here
    return f"http://[{host}]:{port}" if ":" in host else f"http://{host}:{port}"


def _has_own_port(settings: Settings) -> bool:
    return settings.ui_listen != "off" and bool(settings.ui_listen or settings.listen_url.startswith("unix:"))


def _listen(settings: Settings, stack: ExitStack) -> socket.socket | None:
    problem = ""
    for url in _iter_candidate_urls(settings):
        family, address = resolve_bind_address(url, setting=_SETTING)
        if not settings.trust_network and not is_loopback(address[0]):
            raise InvalidSettingsError(
                f"{_SETTING}: {url} is reachable from other hosts, and sessions would be sent unencrypted; use an SSH "
                "tunnel or a TLS proxy, or set WARRENER_TRUST_NETWORK=true on a trusted network"
            )
        try:
            sock = stack.enter_context(open_tcp_socket(url, family, address, setting=_SETTING))
        except (InvalidSettingsError, OSError) as error:
            problem = problem or str(error)
            continue
        if url != settings.ui_listen:
            _remember_port(settings, address[1])
        if problem:
            log.warning("the web UI uses another port", at=url, reason=problem)
        return sock
    log.warning("the web UI is not available", reason=problem)
    return None


def _iter_candidate_urls(settings: Settings) -> Iterator[str]:
    if settings.ui_listen:
        yield settings.ui_listen
        if settings.public_url:
            return  # The proxy would not find another port.
    if (port := _read_port(settings)) is not None:
        yield f"{_LOOPBACK_URL}:{port}"
    for port in SystemRandom().sample(_PORTS, _MAX_RANDOM_PORTS):
        yield f"{_LOOPBACK_URL}:{port}"


def _read_port(settings: Settings) -> int | None:
    try:
        port = int((settings.state / PORT_FILE).read_text())
    except (OSError, ValueError):
        return None
    return port if port in _PORTS else None


def _remember_port(settings: Settings, port: int) -> None:
    if port != _read_port(settings):
        with suppress(OSError):  # On a full disk, the next server chooses another port.
            (settings.state / PORT_FILE).write_text(f"{port}\n")


def find_ui_url(settings: Settings) -> str | None:
    """Return the base URL of the web UI without asking the gateway, or `None` if it is unknown.

    Without `public_url`, the address is known only if the gateway runs in the same process as the other services.
    """
    if settings.ui_listen in ("off", "socket"):
        return None
    if settings.public_url or not settings.has_memory_broker:
        return settings.public_url or None
    if settings.ui_listen or not _has_own_port(settings):
        return settings.ui_listen or settings.listen_url
    port = _read_port(settings)
    return None if port is None else f"{_LOOPBACK_URL}:{port}"
