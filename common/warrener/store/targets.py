"""The targets file of a deployment, in all of its versions of late."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import Protocol


@dataclass(frozen=True, slots=True)
class TargetsRow:
    """A version of the targets file. `text` is JSON; `by` is who has applied it."""

    version: int
    text: str
    by: str
    at: datetime


class TargetsFiles(Protocol):
    """The versions of the targets file. They count from 1."""

    def version(self) -> int:
        """Return the newest version; 0 if there never was a file."""
        ...

    def newest(self) -> TargetsRow | None:
        """Return the file that holds now."""
        ...

    def add(self, row: TargetsRow) -> None:
        """Let a new version hold; raises StoreRefused if there is one of this number. Very old ones are removed."""
        ...
