"""The timing rules for failover between an active worker and its standby workers, which share a name and a target.

The active worker updates a lease record on the target every sixth of the lease. A standby takes over after six
consecutive polls have found the record unchanged, each a sixth of the lease after the previous response. The active
worker talks to the schedulers for only two thirds of the lease after the start of its last successful update.

The active worker is therefore silent before a standby takes over, however slow the target is, and no clocks are
compared. If an update arrives at the last moment, the standby waits for the full period again.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

_POLLS_PER_LEASE: Final = 6


def get_poll_interval_s(lease_s: float) -> float:
    """Return the interval between a standby's polls, and between the active worker's updates."""
    return lease_s / _POLLS_PER_LEASE


def get_active_period_s(lease_s: float) -> float:
    """Return how long a worker may act as the active one after the start of its last successful update."""
    return lease_s * 2 / 3


@dataclass(frozen=True, slots=True)
class FailoverDetector:
    """Counts the consecutive polls in which a standby found the lease record unchanged."""

    last_record: object = None
    unchanged_polls: int = 0

    def observe(self, record: object) -> FailoverDetector:
        """Return the detector's state after another poll has returned `record`."""
        return FailoverDetector(record, self.unchanged_polls + 1 if record == self.last_record else 0)

    @property
    def is_expired(self) -> bool:
        """Whether the record has been unchanged for so long that the active worker counts as dead."""
        return self.unchanged_polls >= _POLLS_PER_LEASE
