"""Tests that Serf's RPC decoder parses or rejects any input, however it is split, and never hangs."""

from __future__ import annotations

import itertools
from contextlib import suppress

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.sampling import case_count
from warrener.membership.serf.rpc.parsers import parse_members, parse_payload, parse_stats
from warrener.membership.serf.rpc.protocol import (
    ResponsePart,
    SerfProtocolError,
    SerfResponseBody,
    SerfResponseDecoder,
    SerfResponseHeader,
    decode_text,
    encode_request,
)

RAW = {
    "Addr": bytes([10, 0, 0, 7]),
    "Port": 7946,
    "Name": b"host-a",
    "Status": b"alive",
    "Tags": {b"role": b"job"},
}


def pack(*items: object) -> bytes:
    return b"".join(msgpack.packb(item, use_bin_type=False) for item in items)


def members_of(**changes: object) -> object:
    (body,) = SerfResponseDecoder().feed(pack({"Members": [{**RAW, **changes}]}))
    assert isinstance(body, SerfResponseBody)
    (member,) = parse_members(body)
    return member


headers = st.builds(SerfResponseHeader, st.integers(0, 2**64 - 1), st.text())
values = st.recursive(
    st.none() | st.booleans() | st.integers(0, 2**32) | st.binary(max_size=40),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.binary(max_size=8), inner, max_size=3),
    max_leaves=8,
)
field_names = st.binary(max_size=8) | st.sampled_from([b"Seq", b"Error"])
bodies = st.builds(
    SerfResponseBody,
    st.dictionaries(field_names, values, max_size=4).filter(
        lambda fields: not (b"Seq" in fields and b"Error" in fields)
    ),
)


def written(part: ResponsePart) -> bytes:
    if isinstance(part, SerfResponseHeader):
        return pack({"Seq": part.seq, "Error": part.error})
    return pack(dict(part.fields))


@given(parts=st.lists(headers | bodies, max_size=6), cuts=st.lists(st.integers(0, 2000), max_size=8))
def test_decoded_parts_are_same_however_bytes_are_split(parts, cuts):
    raw = b"".join(map(written, parts))
    edges = sorted({0, len(raw), *(cut % (len(raw) + 1) for cut in cuts)})
    decoder = SerfResponseDecoder()
    read = [part for start, end in itertools.pairwise(edges) for part in decoder.feed(raw[start:end])]
    assert read == parts


def test_response_can_be_fed_byte_by_byte():
    raw = pack({"Seq": 3, "Error": ""}, {"Members": [RAW]})
    decoder = SerfResponseDecoder()
    parts = [part for place in range(len(raw)) for part in decoder.feed(raw[place : place + 1])]
    assert parts[0] == SerfResponseHeader(3, "")
    assert parse_members(parts[1])[0].address == "10.0.0.7:7946"


@settings(max_examples=case_count(300))
@given(chunks=st.lists(st.binary(max_size=200), max_size=5))
def test_arbitrary_bytes_raise_only_protocol_error(chunks):
    decoder = SerfResponseDecoder()
    try:
        parts = [part for chunk in chunks for part in decoder.feed(chunk)]
    except SerfProtocolError:
        return
    assert all(isinstance(part, SerfResponseHeader | SerfResponseBody) for part in parts)


@settings(max_examples=case_count(300))
@given(body=bodies, members=values)
def test_arbitrary_body_raises_only_protocol_error(body, members):
    unexpected = SerfResponseBody({**body.fields, b"Payload": members, b"Members": members})
    for read in (parse_payload, parse_members, parse_stats):
        with suppress(SerfProtocolError):
            read(unexpected)


@pytest.mark.parametrize(
    "item",
    [7, [1], "text", {"Seq": "one", "Error": ""}, {"Seq": 1, "Error": 5}],
    ids=["number", "list", "text", "Seq that is no number", "Error that is no text"],
)
def test_malformed_response_is_rejected(item):
    with pytest.raises(SerfProtocolError, match="the Serf agent sent"):
        SerfResponseDecoder().feed(pack(item))


def test_list_with_huge_declared_length_is_rejected_before_allocation():
    with pytest.raises(SerfProtocolError, match="not MessagePack"):
        SerfResponseDecoder().feed(b"\xdd\xff\xff\xff\xff")


def test_request_is_header_with_optional_body():
    plain, with_body = encode_request("members", 4), encode_request("stop", 5, {"Stop": 2})
    assert list(_unpacked(plain)) == [{b"Command": b"members", b"Seq": 4}]
    assert list(_unpacked(with_body)) == [{b"Command": b"stop", b"Seq": 5}, {b"Stop": 2}]


def test_bytes_are_encoded_in_old_msgpack_format_that_agent_reads():
    assert encode_request("event", 1, {"Payload": b"\xff" * 40}).endswith(b"\xda\x00\x28" + b"\xff" * 40)


@pytest.mark.parametrize(
    ("raw", "host"),
    [
        (bytes([10, 0, 0, 7]), "10.0.0.7"),
        (bytes(10) + b"\xff\xff" + bytes([10, 0, 0, 7]), "10.0.0.7"),
        (bytes(15) + b"\x01", "[::1]"),
        (b"", ""),
        (None, ""),
    ],
)
def test_address_is_parsed_from_four_or_sixteen_bytes(raw, host):
    assert members_of(Addr=raw).address == f"{host}:7946"


def test_invalid_utf8_stays_readable_and_distinct():
    assert decode_text(b"ab\xff") == "ab\\xff"
    assert decode_text(b"ab\xff") != decode_text(b"ab\xfe")
    assert members_of(Tags={b"k": b"\xe9"}).tags == {"k": "\\xe9"}


def test_nil_is_parsed_as_empty_list():
    assert parse_members(SerfResponseBody({b"Members": None})) == ()


def _unpacked(raw: bytes) -> msgpack.Unpacker:
    unpacker = msgpack.Unpacker(raw=True)
    unpacker.feed(raw)
    return unpacker
