"""The limits as a scheduler knows them: their bounds, its portions, and what its attempts use."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime

from warrener.rules.limits import Portion, bound_of, uses_of


@dataclass(slots=True)
class OwnPortions:
    """One scheduler's portion of each limit, by name."""

    bounds: Mapping[str, int] = field(default_factory=dict)
    """The limits as people have set them, families among them."""
    looked_at: datetime | None = None
    caps: dict[str, int] = field(default_factory=dict)
    """Up to how much of each limit the attempts of this scheduler may use."""
    used: Counter[str] = field(default_factory=Counter)
    wanted: Counter[str] = field(default_factory=Counter)
    """The amounts that tasks waited for at the last release."""
    heaviest: dict[str, int] = field(default_factory=dict)
    """How much the heaviest of them takes."""

    def bound(self, bounds: Mapping[str, int]) -> None:
        """Take over the bounds that people have set; a lower one counts at once."""
        if bounds != self.bounds:
            self.bounds = bounds
            self.caps = {name: min(cap, bound_of(name, bounds) or 0) for name, cap in self.caps.items()}

    def count(self, limits: str, attempts: int) -> None:
        """Count attempts that take these limits, or, with a negative number, give them back."""
        for name, weight in uses_of(limits):
            self.used[name] += weight * attempts
            if not self.used[name]:
                del self.used[name]

    def lacking(self, limits: str, asked: Mapping[str, int]) -> str | None:
        """Return the first of these limits that has no room for one more task; `asked` is promised to others."""
        for name, weight in uses_of(limits):
            if self.used[name] + asked.get(name, 0) + weight > self.caps.get(name, 0):
                return name
        return None

    def want(self, limits: str, tasks: int) -> None:
        """Note that so many tasks wait for these limits."""
        for name, weight in uses_of(limits):
            self.wanted[name] += weight * tasks
            self.heaviest[name] = max(weight, self.heaviest.get(name, 0))

    def room(self, limits: str) -> int:
        """Return how many more tasks with these limits could begin if other schedulers used nothing of them."""
        return min(
            (max(0, (bound_of(name, self.bounds) or 0) - self.used[name]) // weight for name, weight in uses_of(limits))
        )

    def ask_anew(self) -> None:
        """Forget what tasks wanted; the next release tells."""
        self.wanted.clear()
        self.heaviest.clear()

    @property
    def is_short(self) -> bool:
        """Whether a larger portion would let tasks begin."""
        return any(self.caps.get(name, 0) < (bound_of(name, self.bounds) or 0) for name in self.wanted)

    def asked(self) -> dict[str, tuple[Portion, int]]:
        """Return, for each limit in use or wanted, what is known of the own portion, and how much may be in use."""
        names = self.caps.keys() | self.used.keys() | self.wanted.keys()
        return {
            name: (
                Portion(0, self.used[name], self.wanted[name], self.heaviest.get(name, 0)),
                max(self.used[name], self.caps.get(name, 0)),
            )
            for name in names
        }
