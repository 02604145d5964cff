"""Parsing and formatting of human-readable sizes, such as `48.2 kB`, `100GB` and `2GiB`."""

from __future__ import annotations

import re

_SIZE_PATTERN = re.compile(r"(\d{1,15}(?:\.\d{1,20})?)\s*([kmgtp]?)(i?)b?", re.IGNORECASE)
SIZE_REGEX = r"^\s*\d+(\.\d+)?\s*[kKmMgGtTpP]?[iI]?[bB]?\s*$"
"""The syntax of a size for JSON Schemas, whose patterns cannot ignore case."""
_UNITS = " kmgtp"


def format_size(size_bytes: int) -> str:
    """Format a size in decimal units, such as `48.2 kB`."""
    size = float(size_bytes)
    units = iter(("kB", "MB", "GB", "TB"))
    if size < 1000:  # noqa: PLR2004
        return f"{size_bytes} B"
    unit = ""
    while size >= 1000 and unit != "TB":  # noqa: PLR2004
        size = size / 1000
        unit = next(units)
    return f"{size:.1f} {unit}"


def format_binary_size(size_bytes: int) -> str:
    """Format a size in binary units, such as `1.5 GiB`, as is usual for memory."""
    power = min(5, max(1, (size_bytes.bit_length() - 1) // 10))
    return f"{size_bytes / 1024**power:.4g} {' KMGTP'[power]}iB"


def parse_size(text: str) -> int:
    """Parse a human-readable size and return it in bytes.

    Raises:
        ValueError: If the text is not a size. The message shows valid examples.
    """
    found = _SIZE_PATTERN.fullmatch(text.strip())
    if found is None:
        raise ValueError(f"{text[:40]!r} is not a valid size; write 500MB, 10GB, 2TB, or 10GiB")
    number, unit, binary = found.groups()
    step = 1024 if binary else 1000
    return int(float(number) * float(step ** _UNITS.index(unit.lower() or " ")))
