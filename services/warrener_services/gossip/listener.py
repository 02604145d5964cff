"""A part that is away: logged once when it goes, and once when it is back.

The ear for the observations of a gossip program: the alert desk, or none.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

import structlog

from warrener.membership.snapshot import Notice


class Ear(Protocol):
    """An ear hears at once, and never waits."""

    def news(self, notices: Sequence[Notice]) -> None:
        """Hear the news of members."""
        ...

    def away(self, part: str, reason: str) -> None:
        """Hear that `gossip`, `broker` or `store` could not be reached; repeated while it lasts."""
        ...

    def back(self, part: str) -> None:
        """Note that a part was reached."""
        ...


class NoEar:
    """An ear that drops all it hears."""

    def news(self, notices: Sequence[Notice]) -> None: ...
    def away(self, part: str, reason: str) -> None: ...
    def back(self, part: str) -> None: ...


log = structlog.get_logger(__name__)


class Absence:
    """The absence of one part, as several tasks meet it."""

    def __init__(self, part: str, ear: Ear | None = None) -> None:
        self._part = part
        self._ear = ear or NoEar()
        self._missed_by: set[str] = set()
        self._was_met = False

    def noticed(self, by: str, error: Exception) -> None:
        """Note that a task could not reach the part."""
        if not self._missed_by:
            log.warning("a part is away; trying again until it is back", part=self._part, reason=str(error))
        self._missed_by.add(by)
        self._ear.away(self._part, str(error))

    def over(self, by: str) -> None:
        """Note that a task reached the part."""
        if by in self._missed_by:
            self._missed_by.remove(by)
            if not self._missed_by:
                log.info("a part is back", part=self._part)
                self._ear.back(self._part)
        elif not self._was_met and not self._missed_by:
            self._ear.back(self._part)
        self._was_met = True

    def excused(self, by: str) -> None:
        """Note that a task does not need the part for now, so that its failure does not count any more."""
        if by in self._missed_by:
            self.over(by)
