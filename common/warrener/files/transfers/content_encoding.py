"""Removes the `Content-Encoding` of an HTTP body (RFC 9110, section 8.4), unless it is the format of the file itself.

Warrener asks for no encoding, but buckets send an object as it was uploaded. Many servers also label `reads.fq.gz` as
encoded with gzip, although it is the file that they should deliver. Only the file's name tells the two apart.

httpx is not used for this, because it accepts truncated streams and passes on the encodings that it does not know.
"""

from __future__ import annotations

import zlib
from collections.abc import AsyncGenerator, Iterable, Iterator, Sequence
from contextlib import aclosing, suppress
from typing import Final

from warrener.fs.threads import run_in_thread

_SUFFIXES: Final = {
    # From `.svgz` on, these are formats whose files are gzip streams.
    "gzip": (".gz", ".gzip", ".tgz", ".bgz", ".bgzf", ".svgz", ".mgz", ".bam", ".bcf", ".tbi", ".csi"),
    "deflate": (".zz", ".zlib"),
    "br": (".br",),
    "zstd": (".zst", ".zstd", ".tzst"),
    "bzip2": (".bz2", ".tbz", ".tbz2"),
    "xz": (".xz", ".txz"),
    "compress": (".z", ".taz"),
}
_DECODABLE: Final = ("gzip", "deflate")
_NO_ENCODING: Final = frozenset({"", "identity", "none", "binary", "7bit", "8bit", "utf-8", "utf8", "aws-chunked"})
"""Values that servers send with unchanged bodies. `aws-chunked` only tells how an object was uploaded."""
_MAX_ENCODINGS: Final = 3
_GZIP_MAGIC: Final = b"\x1f\x8b"
_GZIP_WBITS: Final = 16 + zlib.MAX_WBITS
_INPUT_BYTES: Final = 16 * 1024
_OUTPUT_BYTES: Final = 1024 * 1024


class DecodingError(ValueError):
    """A body cannot be decoded. The message is a clause that names the encoding."""


class TruncatedBodyError(DecodingError):
    """A body ends in the middle of its compressed stream."""


def list_encodings(header: str) -> list[str]:
    """Return the encodings in a `Content-Encoding` header, in the order in which they were applied."""
    names = (name.strip().lower().removeprefix("x-") for name in header.split(","))
    return [name for name in names if name not in _NO_ENCODING]


def select_encodings_to_remove(encodings: Sequence[str], names: Iterable[str], head: bytes) -> Sequence[str]:
    """Return the encodings that are not part of a file.

    Args:
        encodings: The encodings of the body, of which there is at least one.
        names: The names of the file. If any says that it is compressed with the first encoding, that one stays.
        head: The start of the body. It reveals a gzip file that the server has compressed a second time.
    """
    is_named = any(name.lower().endswith(_SUFFIXES.get(encodings[0], ())) for name in names)
    is_compressed_twice = False
    if list(encodings) == ["gzip"]:
        with suppress(zlib.error):
            is_compressed_twice = zlib.decompressobj(_GZIP_WBITS).decompress(head, len(_GZIP_MAGIC)) == _GZIP_MAGIC
    return encodings[1:] if is_named and not is_compressed_twice else encodings


def check_decodable(encodings: Sequence[str]) -> None:
    """Raise `DecodingError` unless `decode_body` can remove all these encodings."""
    if len(encodings) > _MAX_ENCODINGS:
        raise DecodingError(f"its Content-Encoding has {len(encodings)} layers (maximum: {_MAX_ENCODINGS})")
    for encoding in encodings:
        if encoding not in _DECODABLE:
            advice = "download it with a command instead"
            if len(encodings) == 1 and encoding in _SUFFIXES:
                advice = f"to get it compressed, use a stage task whose `to` ends with {_SUFFIXES[encoding][0]}"
            raise DecodingError(
                f"it has the Content-Encoding {encoding[:40]!a}, and only gzip and deflate can be decoded; {advice}"
            )


def decode_body(chunks: AsyncGenerator[bytes], encodings: Sequence[str]) -> AsyncGenerator[bytes]:
    """Return the decoded body in chunks of at most 2 MiB, however well it was compressed.

    Raises:
        DecodingError: If an encoding is not supported, or during the iteration if the body is damaged or truncated.
    """
    check_decodable(encodings)
    for encoding in reversed(encodings):
        chunks = _decode_layer(chunks, encoding)
    return chunks


async def _decode_layer(chunks: AsyncGenerator[bytes], encoding: str) -> AsyncGenerator[bytes]:
    decoder = _Decoder(encoding)
    async with aclosing(chunks):
        async for chunk in chunks:
            pieces = decoder.decode(chunk)
            while output := await run_in_thread(_join_next, pieces):
                yield output
    if not decoder.is_complete:
        raise TruncatedBodyError(f"its Content-Encoding is {encoding}, but the compressed data is truncated")


def _join_next(pieces: Iterator[bytes]) -> bytes:
    output = bytearray()
    for piece in pieces:
        output += piece
        if len(output) >= _OUTPUT_BYTES:
            break
    return bytes(output)


class _Decoder:
    """Decompresses one deflate stream, or any number of gzip members with optional zeros after each."""

    def __init__(self, encoding: str) -> None:
        self._encoding = encoding
        self._stream: zlib._Decompress | None = None

    @property
    def is_complete(self) -> bool:
        return self._stream is not None and self._stream.eof

    def decode(self, chunk: bytes) -> Iterator[bytes]:
        try:
            # zlib copies the input that it has not used yet, which would be slow for a large one.
            for start in range(0, len(chunk), _INPUT_BYTES):
                yield from self._decode_slice(chunk[start : start + _INPUT_BYTES])
        except zlib.error as error:
            reason = str(error).rpartition(": ")[2]
            raise DecodingError(
                f"its Content-Encoding is {self._encoding}, but it cannot be decoded ({reason}); the file is damaged "
                f"or mislabelled; to get it as it is, use a stage task whose `to` ends with "
                f"{_SUFFIXES[self._encoding][0]}"
            ) from error

    def _decode_slice(self, data: bytes) -> Iterator[bytes]:
        has_output_left = False
        while data or has_output_left:
            if self.is_complete:
                if not (data := data.lstrip(b"\0")):
                    return
                if self._encoding != "gzip":
                    raise zlib.error("data follows the end of the stream")
                self._stream = None
            stream = self._stream = self._stream or zlib.decompressobj(self._choose_format(data[0]))
            output = stream.decompress(data, _OUTPUT_BYTES)
            data = stream.unused_data if stream.eof else stream.unconsumed_tail
            has_output_left = len(output) == _OUTPUT_BYTES and not stream.eof
            yield output

    def _choose_format(self, first_byte: int) -> int:
        if self._encoding == "gzip":
            return _GZIP_WBITS
        # Some servers omit the zlib header, whose first byte names the method (RFC 1950, section 2.2).
        return zlib.MAX_WBITS if first_byte & 0x0F == zlib.DEFLATED else -zlib.MAX_WBITS
