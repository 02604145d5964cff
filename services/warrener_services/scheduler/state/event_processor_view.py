"""What ticks know about the event processor: its circuits, subscriptions and wakeups."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime

from warrener.core.field_types import MAX_INT32
from warrener.core.ids import AttemptRef
from warrener.core.timezones import SECOND
from warrener.db.base import Transaction
from warrener.events.journal import SubscriptionFilter, parse_event_filter
from warrener.scheduling.circuits import Circuit
from warrener_services.scheduler.state.attempts import InFlightAttempts

_MAX_CIRCUITS = 10_000


@dataclass(slots=True)
class CircuitAndSubscriptionCache:
    """The event processor's circuits and subscriptions, which ticks reload at most once a second.

    `probed` holds each circuit's `next_try_at` at the time of our last probe, and `probe_requested` holds when we last
    requested permission to probe. Each subscription is a tuple of name, project and filter.
    """

    circuits: dict[str, Circuit] = field(default_factory=dict)
    probed: dict[str, datetime | None] = field(default_factory=dict)
    probe_requested: dict[str, datetime | None] = field(default_factory=dict)
    probing_attempts: dict[AttemptRef, str] = field(default_factory=dict)
    """The running attempts that keep retrying an unreachable target, each with the name of the target's circuit.

    No other task needs to be dispatched to test such a target.
    """
    subscriptions: Sequence[tuple[str, str, SubscriptionFilter]] = ()
    read_at: datetime | None = None
    has_wakeups: bool = True
    """Whether the database may hold unprocessed wakeups."""
    is_signalled: bool = False
    """Whether another service has signalled that there is work for the event processor."""

    def refresh(self, tx: Transaction, attempts: InFlightAttempts, now: datetime) -> None:
        """Reload the circuits and subscriptions if they are more than a second old."""
        if self.read_at is not None and self.read_at <= now < self.read_at + SECOND:
            return
        self.read_at = now
        self.has_wakeups = True
        subscriptions = []
        # Load the `external:` and `target:` circuits, and skip the `host:` circuits that sort between them. Sensors
        # can create any number of those.
        external_circuits = tx.events.circuits.find(_MAX_CIRCUITS, after="h", backwards=True)
        self.circuits = {
            entry.name: entry for entry in (*external_circuits, *tx.events.circuits.find(_MAX_CIRCUITS, after="t"))
        }
        for entry in tx.events.subscriptions.find(MAX_INT32):
            with suppress(ValueError, TypeError, AttributeError):  # A corrupt subscription must not stop the scheduler.
                subscriptions.append((entry.name, entry.project, parse_event_filter(entry.rule)))
        self.subscriptions = subscriptions
        for ref in [*self.probing_attempts]:
            if attempts.get(ref.task, ref.attempt) is None:
                del self.probing_attempts[ref]
