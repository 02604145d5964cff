"""The files that admins apply, in all of their versions of late: the targets file and the scheduling file."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import Protocol


@dataclass(frozen=True, slots=True)
class FileVersion:
    """A version of a file. `text` is JSON; `by` is who has applied it."""

    version: int
    text: str
    by: str
    at: datetime


class AdminFile(Protocol):
    """The versions of one file. They count from 1."""

    def version(self) -> int:
        """Return the newest version; 0 if there never was a file."""
        ...

    def newest(self) -> FileVersion | None:
        """Return the file that holds now."""
        ...

    def add(self, row: FileVersion) -> None:
        """Let a new version hold; raises StoreRefused if there is one of this number. Very old ones are removed."""
        ...
