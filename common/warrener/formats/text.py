"""Turns the bytes of a user's file into text. Every reader of such a file calls `decode_text`."""

from __future__ import annotations

import codecs
import errno
import math


def decode_text(data: bytes) -> str:
    """Decode UTF-8, UTF-16 with a byte order mark, or else Windows-1252. The result has no byte order mark.

    Without a byte order mark, a mixture of UTF-8 and Windows-1252 is valid Windows-1252, and is read as that.

    Raises:
        OSError: With `EILSEQ`, if the content is binary, has another encoding, or contradicts its byte order mark.
    """
    from charset_normalizer import from_bytes

    is_marked = data.startswith((codecs.BOM_UTF8, codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    # These arguments switch off the statistics, which take short UTF-8 texts such as `°C` for Windows-1252.
    match = from_bytes(
        data,
        cp_isolation=["utf_8", "utf_16"] if is_marked else ["utf_8", "cp1252"],
        steps=1,
        chunk_size=1,
        threshold=math.inf,
        preemptive_behaviour=False,
        enable_fallback=False,
    ).best()
    if match is None or "\0" in str(match):
        reason = "it is binary, or its text encoding is mixed or not supported"
        raise OSError(errno.EILSEQ, f"{reason}; save it as text in UTF-8")
    return str(match)
