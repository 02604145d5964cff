"""The operations on sockets that differ between operating systems."""

from __future__ import annotations

import ctypes
import sys

from warrener.core.system.base import IS_PORTABLE, LIBC, check_c_result

# mypy: warn-unreachable=False, disable-error-code="redundant-expr"

TYPE_CHECKING = False
if TYPE_CHECKING:
    import socket

MAX_SOCKET_PATH_BYTES = 103 if IS_PORTABLE else 107


def send_without_signal(connection: socket.socket, data: bytes) -> None:
    """Send all of some data. Where the system allows it, a closed peer causes no SIGPIPE."""
    import socket

    connection.sendall(data, getattr(socket, "MSG_NOSIGNAL", 0))


def get_peer_user(connection: socket.SocketType) -> int:
    """Return the ID of the user at the other end of a Unix socket."""
    if sys.platform == "darwin":
        user = ctypes.c_uint32()
        group = ctypes.c_uint32()
        check_c_result(LIBC.getpeereid(connection.fileno(), ctypes.byref(user), ctypes.byref(group)))
        return user.value
    else:  # noqa: RET505 - mypy skips a branch for another platform only if it is explicit
        from socket import SO_PEERCRED, SOL_SOCKET

        return int.from_bytes(connection.getsockopt(SOL_SOCKET, SO_PEERCRED, 12)[4:8], sys.byteorder)


# These constants and structures are described in sock_diag(7).
_NETLINK_SOCK_DIAG = 4
_SOCK_DIAG_BY_FAMILY = 20
_NLM_F_REQUEST = 1
_TCP_LISTEN = 10
_ANY = 0xFFFF_FFFF
_NETLINK_HEADER = "=IHHII"
_NETLINK_HEADER_BYTES = 16
_DIAG_RESPONSE = "=xB62xII"
"""The state, the user and the inode in `struct inet_diag_msg`."""


def find_local_peer_user(client: tuple[str, int], server: tuple[str, int]) -> int | None:
    """Return the ID of the user who owns the client's end of a TCP connection within this host.

    Args:
        client: The IP address and port of the client.
        server: The IP address and port that the client has connected to.

    Returns:
        The user's ID, or `None` if the client is on another host or has closed its socket, or if the kernel does not
        provide this information.
    """
    if IS_PORTABLE:
        return None
    import ipaddress
    import socket
    import struct

    try:
        source = ipaddress.ip_address(client[0])
        destination = ipaddress.ip_address(server[0])
        family = socket.AF_INET if isinstance(source, ipaddress.IPv4Address) else socket.AF_INET6
        request = (
            struct.pack("=BBxxI", family, socket.IPPROTO_TCP, _ANY)
            + struct.pack("!HH16s16s", client[1], server[1], source.packed, destination.packed)
            + struct.pack("=III", 0, _ANY, _ANY)
        )
        header = struct.pack(
            _NETLINK_HEADER, _NETLINK_HEADER_BYTES + len(request), _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST, 0, 0
        )
        with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as kernel:
            kernel.send(header + request)
            response = kernel.recv(4096, socket.MSG_DONTWAIT)  # The kernel has already answered during `send`.
        if struct.unpack_from(_NETLINK_HEADER, response)[1] != _SOCK_DIAG_BY_FAMILY:
            return None
        state, user, inode = struct.unpack_from(_DIAG_RESPONSE, response, _NETLINK_HEADER_BYTES)
    except (OSError, ValueError, struct.error):
        return None
    # The kernel reports a closed socket as root's, and falls back to a listening socket that has the client's port.
    return int(user) if inode and state != _TCP_LISTEN else None
