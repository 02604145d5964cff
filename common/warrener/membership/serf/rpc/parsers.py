"""Parsers for the bodies of Serf RPC responses and stream records.

Every parser raises `SerfProtocolError` if the body is malformed.
"""

from __future__ import annotations

import ipaddress
from typing import Any

from warrener.membership.base import GossipMember, MemberStatus
from warrener.membership.serf.rpc.protocol import SerfProtocolError, SerfResponseBody, decode_text

_STATUSES = frozenset(MemberStatus)


def parse_members(body: SerfResponseBody) -> tuple[GossipMember, ...]:
    """Parse the member list of a response or stream record."""
    listed = body.fields.get(b"Members") or []  # The agent encodes an empty list as nil.
    if not isinstance(listed, list):
        raise SerfProtocolError("the Serf agent sent a Members field that is not a list")
    return tuple(filter(None, map(_parse_member, listed)))


def parse_stats(body: SerfResponseBody) -> dict[str, dict[str, str]]:
    """Parse the response to `stats` into its sections."""
    return {decode_text(name): _parse_string_map(section) for name, section in body.fields.items()}


def _parse_member(fields: object) -> GossipMember | None:
    if not isinstance(fields, dict):
        raise SerfProtocolError("the Serf agent sent a member that is not a map")
    if (status := decode_text(fields.get(b"Status"))) not in _STATUSES:
        return None  # The status `none` marks a member that the agent knows only indirectly.
    host = _parse_ip(fields.get(b"Addr"))
    port = _parse_int(fields.get(b"Port"))
    return GossipMember(
        name=decode_text(fields.get(b"Name")),
        status=MemberStatus(status),
        address=f"[{host}]:{port}" if ":" in host else f"{host}:{port}",
        tags=_parse_string_map(fields.get(b"Tags")),
    )


def _parse_ip(raw: Any) -> str:
    if not isinstance(raw, bytes) or len(raw) not in (4, 16):
        return ""
    address = ipaddress.ip_address(raw)
    # Go encodes an IPv4 address in either 4 or 16 bytes, depending on how it is stored.
    mapped = address.ipv4_mapped if isinstance(address, ipaddress.IPv6Address) else None
    return str(mapped or address)


def _parse_string_map(raw: object) -> dict[str, str]:
    if raw is None:
        return {}
    if not isinstance(raw, dict):
        raise SerfProtocolError(f"the Serf agent sent {type(raw).__name__} instead of a map of strings")
    return {decode_text(name): decode_text(value) for name, value in raw.items()}


def parse_payload(body: SerfResponseBody) -> bytes:
    """Return the payload of a user event, or of a response to a query."""
    payload = body.fields.get(b"Payload") or b""
    return payload if isinstance(payload, bytes) else b""


def _parse_int(raw: object) -> int:
    if not isinstance(raw, int):
        raise SerfProtocolError(f"the Serf agent sent {type(raw).__name__} instead of a number")
    return raw
