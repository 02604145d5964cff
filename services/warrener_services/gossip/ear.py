"""The ear for the observations of a gossip program: the alert desk, or none."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from warrener.rules.fleet.membership import Notice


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
