"""How far a stage task is: the bytes that have come, and of how many."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator
from dataclasses import replace
from typing import Final

from warrener.performer import Assignment
from warrener.rules.progress import reach
from warrener.transfer import Source
from warrener.values.sizes import size_text

_EVERY_S: Final = 1.0


class StageProgress:
    """Counts the bytes of all items of a task, and notes in the assignment how far it is.

    There is a share once every item has said how many bytes it has.
    """

    def __init__(self, assignment: Assignment, items: int) -> None:
        self._assignment = assignment
        self._silent = items
        self._whole_bytes = self._came_bytes = 0
        self._next_s = time.monotonic() + _EVERY_S

    def expect(self, size_bytes: int) -> None:
        """Note how many bytes an item has."""
        self._silent -= 1
        self._whole_bytes += size_bytes

    def of_file(self, source: Source) -> Source:
        """Watch the one file of an item."""
        if source.size_bytes is not None:
            self.expect(source.size_bytes)
        return self.along(source)

    def along(self, source: Source) -> Source:
        """Count the bytes of a source that pass."""

        async def read(start: int) -> AsyncIterator[bytes]:
            self._count(start)
            async for piece in source.read(start):
                self._count(len(piece))
                yield piece

        return replace(source, read=read)

    def _count(self, size_bytes: int) -> None:
        self._came_bytes += size_bytes
        now_s = time.monotonic()
        if now_s >= self._next_s:
            self._next_s = now_s + _EVERY_S
            self._tell(now_s)

    def end(self) -> None:
        """Say that all has come, if people were told before that it had not."""
        if self._assignment.progress is not None:
            self._tell(time.monotonic())

    def _tell(self, now_s: float) -> None:
        came, share = size_text(self._came_bytes), None
        if self._silent <= 0 and self._whole_bytes:
            share = min(1.0, self._came_bytes / self._whole_bytes)
            came += f" of {size_text(self._whole_bytes)}"
        self._assignment.progress = reach(self._assignment.progress, share, came, now_s)
