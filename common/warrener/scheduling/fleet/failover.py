"""The rules by which one of several workers with a name acts at the place of its jobs, while the others stand by.

The one that works changes its words at the place every sixth of the lease. Another one takes over after six looks in a
row that found the same words, each a sixth of the lease after the last answer. The first one speaks to schedulers for
two thirds of the lease after it began to say words that arrived. So it is silent before another one begins, however
slow the place is, and no two clocks are compared. If words arrive at the last moment, the other one waits for as long.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

_LOOKS: Final = 6


def pause_s(lease_s: float) -> float:
    """Return how long to wait between two looks, and between two words."""
    return lease_s / _LOOKS


def speaks_for_s(lease_s: float) -> float:
    """Return how long a worker may speak in its name after it began to say words that arrived."""
    return lease_s * 2 / 3


@dataclass(frozen=True, slots=True)
class Silence:
    """The looks in a row that found the same words again."""

    words: object = None
    looks: int = 0

    def after(self, words: object) -> Silence:
        """Return what another look makes of it."""
        return Silence(words, self.looks + 1 if words == self.words else 0)

    @property
    def is_long(self) -> bool:
        """Whether the worker with these words counts as gone."""
        return self.looks >= _LOOKS
