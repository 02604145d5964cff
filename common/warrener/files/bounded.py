"""Reading a user's file or stream, which may be of any size or have no end."""

from __future__ import annotations

import errno
from collections.abc import Iterator
from pathlib import Path
from typing import IO

MAX_INPUT_BYTES = 64 * 1024 * 1024
"""The default limit, which is the size of the largest workflow."""


def read_text(source: Path | IO[bytes], max_bytes: int = MAX_INPUT_BYTES) -> str:
    """Read UTF-8 text from a file, a pipe or a device, and never more than one byte beyond a limit.

    Returns:
        The text without a byte order mark, and with line feeds as line endings.

    Raises:
        OSError: The source cannot be read, or is longer than `max_bytes`.
        UnicodeDecodeError: The source is not UTF-8.
    """
    return read_bytes(source, max_bytes).decode("utf-8-sig").replace("\r\n", "\n").replace("\r", "\n")


def read_bytes(source: Path | IO[bytes], max_bytes: int = MAX_INPUT_BYTES) -> bytes:
    """Read a file, a pipe or a device, and never more than one byte beyond a limit.

    Raises:
        OSError: The source cannot be read, or is longer than `max_bytes`.
    """
    if isinstance(source, Path):
        with source.open("rb") as file:
            return read_bytes(file, max_bytes)
    data = source.read(max_bytes + 1)
    if len(data) > max_bytes:
        raise OSError(errno.EFBIG, f"it is longer than the limit of {max_bytes:,} bytes")
    return data


def read_lines(stream: IO[bytes], max_line_bytes: int) -> Iterator[bytes]:
    """Yield the lines of a stream, with their line endings.

    Raises:
        OSError: The stream cannot be read, or a line is longer than `max_line_bytes`.
    """
    number = 0
    while line := stream.readline(max_line_bytes + 1):
        number += 1
        if len(line) > max_line_bytes:
            raise OSError(errno.EFBIG, f"line {number:,} is longer than the limit of {max_line_bytes:,} bytes")
        yield line
