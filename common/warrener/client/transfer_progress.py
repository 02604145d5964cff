"""Tells the user how far an upload or a download has got."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection

from warrener.formats.sizes import format_size

ProgressMessages = Callable[[str], None]
"""Receives a line for the user at the start of a transfer, and every few seconds while it lasts."""
_PROGRESS_INTERVAL_S = 5.0


class TransferProgress:
    """Reports how much of some files has been transferred."""

    def __init__(
        self, verb: str, sizes_bytes: Collection[int], done_bytes: int, report: ProgressMessages | None
    ) -> None:
        self._total_bytes = sum(sizes_bytes)
        self._done_bytes = done_bytes
        self._subject = f"{verb} {len(sizes_bytes):,} file{'s' * (len(sizes_bytes) != 1)}"
        self._report = report if sizes_bytes else None
        self._next_s = 0.0
        self.add(0)

    def add(self, size_bytes: int) -> None:
        self._done_bytes += size_bytes
        if self._report is not None and time.monotonic() >= self._next_s:
            self._next_s = time.monotonic() + _PROGRESS_INTERVAL_S
            done = f"{format_size(self._done_bytes)} of " if self._done_bytes else ""
            self._report(f"{self._subject}: {done}{format_size(self._total_bytes)}")
