"""Notices that a job on another host has lost its worker for good."""

from __future__ import annotations

import os
import time

from warrener.runner.files import SPEC_BYTES, read_bytes

# The interval is long to spare the file server. It is shortened if the orphan timeout is short.

WORKER_CHECK_INTERVAL_S = 300.0


class OrphanedJobDetector:
    """Detects that no worker monitors a remote job any more, because the worker's heartbeat file stays unchanged."""

    def __init__(self, file: str, orphan_after_s: float) -> None:
        self._file = file
        self._orphan_after_s = orphan_after_s
        self._last_content = read_bytes(file, SPEC_BYTES)
        self._last_change = self._next = time.monotonic()

    def is_orphaned(self, now: float) -> bool:
        """Return whether the worker's heartbeat file has been unchanged for too long.

        The file is read only at intervals.
        """
        if now < self._next:
            return False
        # Add jitter, because many runners start at the same time.
        self._next = now + min(WORKER_CHECK_INTERVAL_S, self._orphan_after_s / 10) * (0.75 + os.urandom(1)[0] / 512)
        content = read_bytes(self._file, SPEC_BYTES)
        if content and content != self._last_content:
            self._last_content = content
            self._last_change = now
        return now - self._last_change >= self._orphan_after_s
