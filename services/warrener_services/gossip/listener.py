"""A part that is away: logged once when it goes, and once when it is back.

The ear for the observations of a gossip program: the alert desk, or none.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

import structlog

from warrener.membership.snapshot import MembershipEvent


class HealthListener(Protocol):
    """An ear hears at once, and never waits."""

    def on_member_changes(self, notices: Sequence[MembershipEvent]) -> None:
        """Hear the news of members."""
        ...

    def on_unavailable(self, component: str, reason: str) -> None:
        """Hear that `gossip`, `broker` or `store` could not be reached; repeated while it lasts."""
        ...

    def on_available(self, component: str) -> None:
        """Note that a part was reached."""
        ...


class NullHealthListener:
    """An ear that drops all it hears."""

    def on_member_changes(self, notices: Sequence[MembershipEvent]) -> None: ...
    def on_unavailable(self, component: str, reason: str) -> None: ...
    def on_available(self, component: str) -> None: ...


log = structlog.get_logger(__name__)


class OutageTracker:
    """The absence of one part, as several tasks meet it."""

    def __init__(self, component: str, listener: HealthListener | None = None) -> None:
        self._component = component
        self._listener = listener or NullHealthListener()
        self._failing_callers: set[str] = set()
        self._was_reached = False

    def record_failure(self, caller: str, error: Exception) -> None:
        """Note that a task could not reach the part."""
        if not self._failing_callers:
            log.warning("a part is away; trying again until it is back", part=self._component, reason=str(error))
        self._failing_callers.add(caller)
        self._listener.on_unavailable(self._component, str(error))

    def record_success(self, caller: str) -> None:
        """Note that a task reached the part."""
        if caller in self._failing_callers:
            self._failing_callers.remove(caller)
            if not self._failing_callers:
                log.info("a part is back", part=self._component)
                self._listener.on_available(self._component)
        elif not self._was_reached and not self._failing_callers:
            self._listener.on_available(self._component)
        self._was_reached = True

    def clear_caller(self, caller: str) -> None:
        """Note that a task does not need the part for now, so that its failure does not count any more."""
        if caller in self._failing_callers:
            self.record_success(caller)
