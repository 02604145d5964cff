"""The rules by which one of several workers with a name acts at the place of its jobs, while the others stand by.

The one that works changes its words at the place every sixth of the lease. Another one takes over after six looks in a
row that found the same words, each a sixth of the lease after the last answer. The first one speaks to schedulers for
two thirds of the lease after it began to say words that arrived. So it is silent before another one begins, however
slow the place is, and no two clocks are compared. If words arrive at the last moment, the other one waits for as long.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

_POLLS_PER_LEASE: Final = 6


def get_poll_interval_s(lease_s: float) -> float:
    """Return how long to wait between two looks, and between two words."""
    return lease_s / _POLLS_PER_LEASE


def get_active_period_s(lease_s: float) -> float:
    """Return how long a worker may speak in its name after it began to say words that arrived."""
    return lease_s * 2 / 3


@dataclass(frozen=True, slots=True)
class FailoverDetector:
    """The looks in a row that found the same words again."""

    last_record: object = None
    unchanged_polls: int = 0

    def observe(self, record: object) -> FailoverDetector:
        """Return what another look makes of it."""
        return FailoverDetector(record, self.unchanged_polls + 1 if record == self.last_record else 0)

    @property
    def is_expired(self) -> bool:
        """Whether the worker with these words counts as gone."""
        return self.unchanged_polls >= _POLLS_PER_LEASE
