"""Tests for which network addresses data staging may connect to."""

from __future__ import annotations

from ipaddress import ip_address

import pytest

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.files.transfers.address_checks import is_public, resolve_allowed_addresses

PRIVATE = [
    "127.0.0.1", "0.0.0.0", "10.1.2.3", "172.31.255.255", "192.168.0.1", "169.254.169.254", "100.64.0.1",
    "100.127.255.254", "192.0.0.8", "198.18.0.1", "224.0.0.1", "255.255.255.255", "240.0.0.1", "::1", "::",
    "fe80::1", "fc00::1", "fd00:ec2::254", "::ffff:10.0.0.1", "::ffff:169.254.169.254", "64:ff9b::7f00:1",
    "64:ff9b:1::1", "2002:7f00:1::1", "2001:0:1::1", "2001:db8::1", "ff02::1", "fec0::1", "::127.0.0.1",
]  # fmt: skip
PUBLIC = [
    "8.8.8.8", "93.184.215.14", "172.32.0.1", "100.128.0.1", "2606:2800:21f::1", "2a00:1450::1",
    "::ffff:8.8.8.8",
]  # fmt: skip


@pytest.mark.parametrize("address", PRIVATE)
def test_special_addresses_are_not_public(address: str) -> None:
    assert not is_public(ip_address(address))


@pytest.mark.parametrize("address", PUBLIC)
def test_internet_addresses_are_public(address: str) -> None:
    assert is_public(ip_address(address))


async def loopback(_host: str, _port: int) -> list[str]:
    return ["127.0.0.1"]


@pytest.mark.parametrize("entry", ["data.example", "data.example:81"])
async def test_allowlisted_host_may_have_private_address(entry: str) -> None:
    assert await resolve_allowed_addresses("data.example", 81, frozenset({entry}), loopback) == ["127.0.0.1"]


async def test_allowlist_entry_with_port_applies_only_to_that_port() -> None:
    with pytest.raises(TaskFailedError) as failed:
        await resolve_allowed_addresses("data.example", 80, frozenset({"data.example:81"}), loopback)
    assert failed.value.cause is FailureCause.REJECTED


async def test_unresolvable_host_is_retriable_failure() -> None:
    with pytest.raises(
        TaskFailedError, match=r"no\.invalid cannot be found: (unknown host name|the DNS lookup failed temporarily)"
    ) as failed:
        await resolve_allowed_addresses("no.invalid", 80, frozenset())
    assert failed.value.cause is FailureCause.STAGE
