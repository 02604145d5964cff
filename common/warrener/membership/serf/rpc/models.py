"""Models and parsers for the bodies of Serf RPC responses and stream records.

Every parser raises `SerfProtocolError` if the body is malformed.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, TypeAlias

from warrener.membership.serf.rpc.protocol import SerfProtocolError, SerfResponseBody, decode_text


@dataclass(frozen=True, slots=True)
class SerfMember:
    """A member as reported by Serf.

    `host` is an IP address. `status` is `none`, `alive`, `leaving`, `left` or `failed`.
    """

    name: str
    host: str
    port: int
    status: str
    tags: Mapping[str, str] = field(default_factory=dict)

    @property
    def address(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


@dataclass(frozen=True, slots=True)
class SerfMemberEvent:
    """A change in membership.

    `event` is `member-join`, `member-leave`, `member-failed`, `member-update` or `member-reap`.
    """

    event: str
    members: tuple[SerfMember, ...]


@dataclass(frozen=True, slots=True)
class SerfUserEvent:
    """A user event. `ltime` is its Lamport timestamp."""

    name: str
    payload: bytes
    ltime: int
    coalesce: bool


@dataclass(frozen=True, slots=True)
class SerfQueryEvent:
    """An incoming query. `id` is assigned by the local agent and is needed to respond."""

    id: int
    name: str
    payload: bytes
    ltime: int


@dataclass(frozen=True, slots=True)
class UnknownSerfEvent:
    """An event of a type that this package does not parse."""

    event: str


SerfEvent: TypeAlias = SerfMemberEvent | SerfUserEvent | SerfQueryEvent | UnknownSerfEvent


@dataclass(frozen=True, slots=True)
class SerfQueryAck:
    """A member's acknowledgement that it received a query."""

    member: str


@dataclass(frozen=True, slots=True)
class SerfQueryResponse:
    """A member's response to a query."""

    member: str
    payload: bytes


@dataclass(frozen=True, slots=True)
class SerfQueryDone:
    """The record that marks the end of a query, sent at its deadline."""


QueryReply: TypeAlias = SerfQueryAck | SerfQueryResponse


def parse_members(body: SerfResponseBody) -> tuple[SerfMember, ...]:
    """Parse the member list of a response or stream record."""
    listed = body.fields.get(b"Members") or []  # The agent encodes an empty list as nil.
    if not isinstance(listed, list):
        raise SerfProtocolError("the Serf agent sent a Members field that is not a list")
    return tuple(_parse_member(fields) for fields in listed)


def parse_event(body: SerfResponseBody) -> SerfEvent:
    """Parse a record of an event stream."""
    event = decode_text(body.fields.get(b"Event"))
    if event.startswith("member-"):
        return SerfMemberEvent(event, parse_members(body))
    if event == "query":
        return SerfQueryEvent(
            id=_parse_int(body.fields.get(b"ID")),
            name=decode_text(body.fields.get(b"Name")),
            payload=_parse_payload(body),
            ltime=_parse_int(body.fields.get(b"LTime")),
        )
    if event == "user":
        return SerfUserEvent(
            name=decode_text(body.fields.get(b"Name")),
            payload=_parse_payload(body),
            ltime=_parse_int(body.fields.get(b"LTime")),
            coalesce=bool(body.fields.get(b"Coalesce")),
        )
    return UnknownSerfEvent(event)


def parse_query_record(body: SerfResponseBody) -> QueryReply | SerfQueryDone:
    """Parse a record of a query's reply stream."""
    match decode_text(body.fields.get(b"Type")):
        case "ack":
            return SerfQueryAck(decode_text(body.fields.get(b"From")))
        case "response":
            return SerfQueryResponse(decode_text(body.fields.get(b"From")), _parse_payload(body))
        case "done":
            return SerfQueryDone()
        case other:
            raise SerfProtocolError(f"the Serf agent sent a query record of the unknown type {other!r}")


def parse_stats(body: SerfResponseBody) -> dict[str, dict[str, str]]:
    """Parse the response to `stats` into its sections."""
    return {decode_text(name): _parse_string_map(section) for name, section in body.fields.items()}


def _parse_member(fields: object) -> SerfMember:
    if not isinstance(fields, dict):
        raise SerfProtocolError("the Serf agent sent a member that is not a map")
    return SerfMember(
        name=decode_text(fields.get(b"Name")),
        host=_parse_ip(fields.get(b"Addr")),
        port=_parse_int(fields.get(b"Port")),
        status=decode_text(fields.get(b"Status")),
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


def _parse_payload(body: SerfResponseBody) -> bytes:
    payload = body.fields.get(b"Payload") or b""
    return payload if isinstance(payload, bytes) else b""


def _parse_int(raw: object) -> int:
    if not isinstance(raw, int):
        raise SerfProtocolError(f"the Serf agent sent {type(raw).__name__} instead of a number")
    return raw
