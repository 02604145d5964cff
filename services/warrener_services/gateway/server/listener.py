"""Open the gateway's listening socket.

The gateway listens either on a Unix socket that only its owner may use, or on TCP with tokens. TCP is restricted to
the loopback interface unless the settings declare the network to be trusted.
"""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from warrener.core.errors import InvalidSettingsError
from warrener.runtime.sockets import (
    is_loopback,
    open_tcp_socket,
    open_unix_socket,
    parse_http_address,
    resolve_bind_address,
)

_SETTING = "WARRENER_LISTEN"


@contextmanager
def open_listen_socket(url: str, *, trust_network: bool = False) -> Iterator[socket.socket]:
    """Yield a listening socket. Raise `InvalidSettingsError`, with advice, if the address is unusable or unsafe."""
    if url.startswith("unix:"):
        path = Path(url.removeprefix("unix:").replace("//", "/"))
        with open_unix_socket(path, setting=_SETTING, listener="gateway") as sock:
            yield sock
        return
    parse_http_address(url, setting=_SETTING)
    family, address = resolve_bind_address(url, setting=_SETTING)
    if not trust_network and not is_loopback(address[0]):
        raise InvalidSettingsError(
            f"{_SETTING}: {url} is reachable from other hosts, and the token would be sent unencrypted; listen "
            "on http://127.0.0.1:port behind a TLS proxy, "
            "or set WARRENER_TRUST_NETWORK=true on a trusted network such as a private container network"
        )
    with open_tcp_socket(url, family, address, setting=_SETTING) as sock:
        yield sock
