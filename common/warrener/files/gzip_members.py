"""Files of gzip members (RFC 1952).

Some members may be damaged.

A member carries a checksum of its content, and so is whole or worthless. Behind a damaged one, reading goes on at the
next header of a whole member.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterator
from typing import BinaryIO, NamedTuple

_HEADER = b"\x1f\x8b\x08"
_GZIP = 16 + zlib.MAX_WBITS
_PIECE_BYTES = 1 << 14
_MAX_CONTENT_BYTES = 1 << 30
"""A member that expands to more counts as damaged: a small file could otherwise fill the memory."""


class GzipMember(NamedTuple):
    """A whole member: its place in the file, and its content."""

    begin: int
    end: int
    content: bytes


def whole_members(file: BinaryIO, begin: int = 0) -> Iterator[GzipMember]:
    """Yield the whole members from a position on; the bytes between two of them are damaged."""
    while (header := _next_header(file, begin)) is not None:
        member = _member_at(file, header)
        begin = header + 1
        if member is not None:
            yield member
            begin = member.end


def whole_until(file: BinaryIO, begin: int = 0) -> int:
    """Return the end of the whole members that follow a position without a gap."""
    for member in whole_members(file, begin):
        if member.begin > begin:
            break
        begin = member.end
    return begin


def _next_header(file: BinaryIO, at: int) -> int | None:
    file.seek(at)
    kept = b""
    while piece := file.read(_PIECE_BYTES):
        kept += piece
        found = kept.find(_HEADER)
        if found >= 0:
            return at + found
        at += max(len(kept) - len(_HEADER) + 1, 0)
        kept = kept[-len(_HEADER) + 1 :]
    return None


def _member_at(file: BinaryIO, begin: int) -> GzipMember | None:
    """Read the member that begins at a position; None if it is damaged, or ends too early."""
    file.seek(begin)
    member = zlib.decompressobj(_GZIP)
    content: list[bytes] = []
    end, size_bytes = begin, 0
    while piece := file.read(_PIECE_BYTES):
        end += len(piece)
        try:
            content.append(member.decompress(piece))
        except zlib.error:
            return None
        if (size_bytes := size_bytes + len(content[-1])) > _MAX_CONTENT_BYTES:
            return None
        if member.eof:
            return GzipMember(begin, end - len(member.unused_data), b"".join(content))
    return None
