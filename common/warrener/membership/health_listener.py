"""The listener interface for the gossip service's health observations, and outage tracking for its components.

The listener is the alert processor, if one is running. An outage is logged once when it starts and once when it ends.
"""

from __future__ import annotations

from collections.abc import Sequence

import structlog

from warrener.membership.membership_events import MembershipEvent


class HealthListener:
    """The interface for being told about membership changes and outages of the broker, database or Serf agent.

    This base class ignores all calls. The methods of a subclass must not block.
    """

    def on_member_changes(self, events: Sequence[MembershipEvent]) -> None:
        """Handle membership events."""

    def on_unavailable(self, component: str, reason: str) -> None:
        """Handle a failure to reach `gossip`, `broker` or `store`. This is called repeatedly during an outage."""

    def on_available(self, component: str) -> None:
        """Handle the observation that a component is reachable."""


log = structlog.get_logger(__name__)


class OutageTracker:
    """Detects and logs the start and end of an outage of the broker, the database or the Serf agent.

    Several background loops (callers) use each component. An outage ends once each one that has failed has succeeded.
    Until `main_caller` has succeeded once, the component's state is unknown: a broker whose disk is full still accepts
    subscriptions, and a read-only database still answers queries.
    """

    def __init__(self, component: str, listener: HealthListener, *, main_caller: str) -> None:
        self._component = component
        self._listener = listener
        self._main_caller = main_caller
        self._failing_callers: set[str] = set()
        self._has_main_succeeded = False
        self._is_available = False

    def record_failure(self, caller: str, error: Exception) -> None:
        """Record that the background loop named `caller` could not reach the component."""
        if not self._failing_callers:
            log.warning("component unavailable, retrying", component=self._component, reason=str(error))
        self._failing_callers.add(caller)
        self._is_available = False
        self._listener.on_unavailable(self._component, str(error))

    def record_success(self, caller: str) -> None:
        """Record that the background loop named `caller` reached the component."""
        if self._failing_callers == {caller}:
            log.info("component available again", component=self._component)
        self._failing_callers.discard(caller)
        if caller == self._main_caller:
            self._has_main_succeeded = True
        if self._has_main_succeeded and not self._failing_callers and not self._is_available:
            self._is_available = True
            self._listener.on_available(self._component)
