"""Restricts the network addresses that staging may connect to.

Any client that can submit a workflow can choose a URL, and the worker is inside the private network. To prevent
server-side request forgery and DNS rebinding, a host name is resolved only once, all of its addresses are checked, and
the connection is made to a checked address.

Addresses outside the public internet are rejected unless the settings allow the host. The blocked ranges come from
IANA's special-purpose registries (RFC 6890 and its successors). They are listed explicitly, because Python's
`is_global` has changed between releases.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Awaitable, Callable, Sequence
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address

from warrener.core.errors import FailureCause, TaskFailedError, describe_error, explain_connection_error

Resolver = Callable[[str, int], Awaitable[Sequence[str]]]
"""Resolves a host name and a port to IP addresses."""

_BLOCKED_IPV4 = tuple(
    IPv4Network(text)
    for text in (
        "0.0.0.0/8",  # "This network"
        "10.0.0.0/8",
        "100.64.0.0/10",  # Carrier-grade NAT
        "127.0.0.0/8",
        "169.254.0.0/16",  # Link-local, including cloud metadata services
        "172.16.0.0/12",
        "192.0.0.0/24",
        "192.0.2.0/24",
        "192.88.99.0/24",
        "192.168.0.0/16",
        "198.18.0.0/15",
        "198.51.100.0/24",
        "203.0.113.0/24",
        "224.0.0.0/3",  # Multicast, reserved and broadcast
    )
)
_GLOBAL_IPV6 = IPv6Network("2000::/3")  # The only global unicast range allocated so far.
_BLOCKED_IPV6 = tuple(
    IPv6Network(text)
    for text in (
        "2001::/23",  # Teredo, ORCHID and benchmarking
        "2001:db8::/32",
        "2002::/16",  # 6to4, which can embed any IPv4 address
        "3fff::/20",
    )
)


def is_public(address: IPv4Address | IPv6Address) -> bool:
    """Return whether an address belongs to the public internet."""
    if isinstance(address, IPv4Address):
        return not any(address in network for network in _BLOCKED_IPV4)
    if address.ipv4_mapped is not None:
        return is_public(address.ipv4_mapped)
    return address in _GLOBAL_IPV6 and not any(address in network for network in _BLOCKED_IPV6)


async def resolve_host(host: str, port: int) -> list[str]:
    """Resolve a host with the system resolver, keeping its order of preference."""
    found = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
    return list(dict.fromkeys(str(entry[4][0]) for entry in found))


def is_allowed_host(host: str, port: int, allowed: frozenset[str]) -> bool:
    """Return whether `allowed` lists a host, as `host` or `host:port`, so that it may have any address."""
    name = _format_host(host).lower()
    return name in allowed or f"{name}:{port}" in allowed


def _format_host(host: str) -> str:
    return f"[{host}]" if ":" in host else host


async def resolve_allowed_addresses(
    host: str, port: int, allowed: frozenset[str], resolver: Resolver = resolve_host
) -> Sequence[str]:
    """Resolve a host and return its addresses in order of preference, if connecting to it is allowed.

    Args:
        host: The host name or address.
        port: The port to connect to.
        allowed: The hosts that may have private addresses, as `host` or `host:port`. IPv6 addresses are in brackets.
        resolver: The function that resolves the name.

    Raises:
        TaskFailedError: If the host cannot be resolved, or has a private address and is not in `allowed`.
    """
    try:
        addresses = await resolver(host, port)
    except OSError as error:
        raise TaskFailedError(
            FailureCause.STAGE, f"the host {host} cannot be found: {explain_connection_error(describe_error(error))}"
        ) from error
    except UnicodeError as error:  # A label of the name is empty or longer than 63 characters.
        raise TaskFailedError(FailureCause.REJECTED, f"{host[:100]!r} is not a valid host name") from error
    if is_allowed_host(host, port, allowed):
        return addresses
    for address in addresses:
        if not is_public(ip_address(address.partition("%")[0])):
            raise TaskFailedError(
                FailureCause.REJECTED,
                f"{_format_host(host)}:{port} has the address {address}, which is not public, and staging only "
                "connects to public addresses; an operator can allow this host in WARRENER_STAGE_HOSTS",
            )
    return addresses
