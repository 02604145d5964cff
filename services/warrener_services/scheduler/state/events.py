"""What ticks know about the event processor: its circuits, subscriptions and wakeups."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime

from warrener.core.ids import AttemptRef
from warrener.events.journal import EventFilter
from warrener.scheduling.circuits import Circuit


@dataclass(slots=True)
class EventState:
    """The event processor's circuits and subscriptions, which ticks reload once a second.

    `probed` holds each circuit's `next_try_at` at the time of our last probe, and `probe_requested` holds when we last
    requested permission to probe. Each subscription is a tuple of name, project and filter.
    """

    circuits: dict[str, Circuit] = field(default_factory=dict)
    probed: dict[str, datetime | None] = field(default_factory=dict)
    probe_requested: dict[str, datetime | None] = field(default_factory=dict)
    probing_attempts: dict[AttemptRef, str] = field(default_factory=dict)
    """The running attempts that keep retrying an unreachable target, with its circuit, which then needs no other probe.
    """
    subscriptions: Sequence[tuple[str, str, EventFilter]] = ()
    read_at: datetime | None = None
    has_wakeups: bool = True
    """Whether the database may hold unprocessed wakeups."""
    is_signalled: bool = False
    """Whether another service has signalled that there is work for the event processor."""
