"""Turns the bytes of a user's file into text. Every reader of such a file calls `decode_text`."""

from __future__ import annotations

import errno
import math


def decode_text(data: bytes) -> str:
    """Decode UTF-8, UTF-16 with a byte order mark, or else Windows-1252. The result has no byte order mark.

    Raises:
        OSError: With `EILSEQ`, if the content is binary or has another encoding.
    """
    from charset_normalizer import from_bytes

    # These arguments switch off the statistics, which take short UTF-8 texts such as `°C` for Windows-1252.
    match = from_bytes(
        data, cp_isolation=["utf_8", "utf_16", "cp1252"], steps=1, chunk_size=1, threshold=math.inf,
        preemptive_behaviour=False, enable_fallback=False,
    ).best()  # fmt: skip
    if match is None or "\0" in str(match):
        raise OSError(errno.EILSEQ, "it is binary, or its text encoding is not supported; save it as text in UTF-8")
    return str(match)
