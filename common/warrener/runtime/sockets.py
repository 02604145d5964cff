"""Opens listening sockets: Unix sockets that only their owner can use, and TCP sockets.

Failures raise `InvalidSettingsError` with a message that names the setting for the address.
"""

from __future__ import annotations

import errno
import ipaddress
import os
import socket
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from warrener.core.errors import InvalidSettingsError
from warrener.core.system.sockets import MAX_SOCKET_PATH_BYTES

_BACKLOG = 128


class AddressInUseError(InvalidSettingsError):
    """Another running process already listens on the address."""


@contextmanager
def open_unix_socket(path: Path, *, setting: str, listener: str) -> Iterator[socket.socket]:
    """Listen on a Unix socket while the context is open, and remove the socket file afterwards.

    Args:
        path: The absolute path of the socket.
        setting: The environment variable to name in error messages.
        listener: The kind of process to name in error messages, such as `gateway`.

    Raises:
        AddressInUseError: If another process listens on the path.
        InvalidSettingsError: If the path cannot be used for another reason.
    """
    if not path.is_absolute():
        raise InvalidSettingsError(
            f"{setting}: unix:{path} is not an absolute path; use unix:/path/to/socket or http://127.0.0.1:port"
        )
    if len(os.fsencode(path)) > MAX_SOCKET_PATH_BYTES:
        raise InvalidSettingsError(
            f"{setting}: the socket path {path} is longer than the system's limit of {MAX_SOCKET_PATH_BYTES} bytes; "
            f"choose a shorter WARRENER_STATE or {setting}"
        )
    _remove_stale_socket(path, setting, listener)
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as sock:
        inode = _bind_private(sock, path, setting)
        try:
            sock.listen(_BACKLOG)
            yield sock
        finally:
            _remove_own_socket(path, inode)


def _remove_stale_socket(path: Path, setting: str, listener: str) -> None:
    """Remove a socket left by a dead process. Raise `InvalidSettingsError` if the path holds anything else."""
    try:
        path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        mode = path.lstat().st_mode
    except FileNotFoundError:
        return
    except OSError as error:
        raise InvalidSettingsError(f"{setting}: cannot create {path.parent}: {error.strerror}") from error
    if not stat.S_ISSOCK(mode):
        raise InvalidSettingsError(f"{setting}: {path} exists and is not a socket; move it away or choose another path")
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.settimeout(2)
        try:
            probe.connect(str(path))
        except (ConnectionRefusedError, FileNotFoundError):
            path.unlink(missing_ok=True)
            return
        except OSError as error:
            raise InvalidSettingsError(f"{setting}: cannot determine whether {path} is in use: {error}") from error
    raise AddressInUseError(
        f"another {listener} already listens on {path}; stop it, or choose another WARRENER_STATE or {setting}"
    )


def _bind_private(sock: socket.socket, path: Path, setting: str) -> int:
    before = os.umask(0o177)  # The socket must never be accessible to other users, even briefly.
    try:
        sock.bind(str(path))
    except OSError as error:
        raise InvalidSettingsError(f"{setting}: cannot listen on {path}: {error.strerror}") from error
    finally:
        os.umask(before)
    return path.lstat().st_ino


def _remove_own_socket(path: Path, inode: int) -> None:
    """Remove the socket file, unless a later process has replaced it with its own."""
    with suppress(FileNotFoundError):
        if path.lstat().st_ino == inode:
            path.unlink()


def parse_http_address(url: str, *, setting: str) -> tuple[str, int]:
    """Return the host and port of an `http://host:port` URL, or raise `InvalidSettingsError`."""
    hint = "use unix:/path/to/socket or http://127.0.0.1:port"
    try:
        parts = urlsplit(url)
        port = parts.port
    except ValueError as error:
        raise InvalidSettingsError(f"{setting}: {url!r} is not a valid listen address: {error}; {hint}") from error
    if parts.scheme == "https":
        raise InvalidSettingsError(
            f"{setting}: this listener does not support TLS; put a TLS proxy in front of it, and {hint}"
        )
    if parts.scheme != "http" or not parts.hostname or port is None or parts.path not in ("", "/"):
        raise InvalidSettingsError(f"{setting}: {url!r} is not a valid listen address; {hint}")
    return parts.hostname, port


def resolve_bind_address(url: str, *, setting: str) -> tuple[socket.AddressFamily, tuple[Any, ...]]:
    """Resolve an `http://host:port` URL to an address family and a bind address, or raise `InvalidSettingsError`."""
    host, port = parse_http_address(url, setting=setting)
    try:
        family, _, _, _, address = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0]
    except OSError as error:
        raise InvalidSettingsError(f"{setting}: cannot resolve {host}: {error.strerror}") from error
    return family, address


@contextmanager
def open_tcp_socket(
    url: str, family: socket.AddressFamily, address: tuple[Any, ...], *, setting: str
) -> Iterator[socket.socket]:
    """Listen on an address from `resolve_bind_address` while the context is open.

    Raises:
        InvalidSettingsError: If the address cannot be bound.
    """
    # asyncio sets TCP_NODELAY only if the protocol is named. Without it, a response's body waits for a delayed ACK.
    with socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP) as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            sock.bind(address)
            sock.listen(_BACKLOG)  # This fails if another process has bound the address at the same time.
        except OSError as error:
            reason = "the address is already in use" if error.errno == errno.EADDRINUSE else error.strerror
            raise InvalidSettingsError(f"{setting}: cannot listen on {url}: {reason}") from error
        yield sock


def is_loopback(address: str) -> bool:
    """Return whether an IP address is reachable only from this host."""
    return ipaddress.ip_address(address).is_loopback
