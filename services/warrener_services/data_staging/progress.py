"""Reports how many bytes a stage task has transferred."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator
from dataclasses import replace
from typing import Final

from warrener.files.transfers.base import TransferSourceFile
from warrener.formats.sizes import format_size
from warrener.model.attempt_progress import update_progress
from warrener.worker.executor import AssignedAttempt

_PROGRESS_INTERVAL_S: Final = 1.0


class StagingProgressTracker:
    """Counts the bytes that a stage task has transferred, and reports them as the task's progress.

    A fraction is reported only once the size of every item is known.
    """

    def __init__(self, assignment: AssignedAttempt, items: int) -> None:
        self._assignment = assignment
        self._unsized_items = items
        self._total_bytes = self._transferred_bytes = 0
        self._next_s = time.monotonic() + _PROGRESS_INTERVAL_S

    def expect(self, size_bytes: int) -> None:
        """Add the size of one file or directory to the total that the task will transfer."""
        if self._unsized_items > 0:  # An item is announced again after an outage.
            self._unsized_items -= 1
            self._total_bytes += size_bytes

    def observe_single_file(self, source: TransferSourceFile) -> TransferSourceFile:
        """Add a file's size to the expected total, and wrap the file so that the bytes read from it are counted."""
        if source.size_bytes is not None:
            self.expect(source.size_bytes)
        return self.observe(source)

    def observe(self, source: TransferSourceFile) -> TransferSourceFile:
        """Wrap a source so that the bytes that are read from it are counted."""

        async def read(start: int) -> AsyncIterator[bytes]:
            self._add_bytes(start)
            async for chunk in source.read(start):
                self._add_bytes(len(chunk))
                yield chunk

        return replace(source, read=read)

    def _add_bytes(self, size_bytes: int) -> None:
        self._transferred_bytes += size_bytes
        now_s = time.monotonic()
        if now_s >= self._next_s:
            self._next_s = now_s + _PROGRESS_INTERVAL_S
            self._report(now_s)

    def finish(self) -> None:
        """Report the final byte count, if any progress was reported earlier."""
        if self._assignment.progress is not None:
            self._report(time.monotonic())

    def _report(self, now_s: float) -> None:
        text = format_size(self._transferred_bytes)
        fraction = None
        if self._unsized_items <= 0 and self._total_bytes:
            fraction = min(1.0, self._transferred_bytes / self._total_bytes)
            text += f" of {format_size(self._total_bytes)}"
        self._assignment.progress = update_progress(self._assignment.progress, fraction, text, now_s)
