"""Limits: how much work may go on at a time under one name, over all runs and schedulers.

A task takes all of its limits when it is ordered, or none, and gives them back with the end of its attempt. Each
scheduler has a portion of every limit that its tasks name, and uses nothing beyond it. So no two schedulers have to ask
one another about a task.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from itertools import islice
from typing import NamedTuple

from warrener.values.problems import meant

NAME = re.compile(r"[A-Za-z0-9](?:[A-Za-z0-9._:-]{0,62}[A-Za-z0-9])?")
FAMILY = re.compile(r"[A-Za-z0-9][A-Za-z0-9._:-]{0,62}\*")
LARGEST = 1_000_000
MOST_LIMITS = 8
"""How many limits a task may have."""
_MOST_PROBLEMS = 10


class Use(NamedTuple):
    """A limit that a task names, and how much of it the task takes."""

    name: str
    weight: int


class Portion(NamedTuple):
    """The portion of a scheduler.

    `size`: how much of the limit it has. `used`: how much its attempts use. `wanted`: how much its waiting tasks want
    besides. `heaviest`: how much the heaviest of them takes. `looks`: how often it was too small for that in a row.
    """

    size: int = 0
    used: int = 0
    wanted: int = 0
    heaviest: int = 0
    looks: int = 0

    @property
    def lacks(self) -> bool:
        """Whether it is too small for a task that waits."""
        return self.wanted > 0 and self.size < self.heaviest


class Share(NamedTuple):
    """The size of a portion, and up to how much of it may be used. What is in use beyond `cap` is given back later."""

    size: int
    cap: int


def written(uses: Iterable[Use]) -> str:
    """Write the limits of a task as one word: `licence,tape*2`."""
    return ",".join(use.name if use.weight == 1 else f"{use.name}*{use.weight}" for use in sorted(uses))


@lru_cache(maxsize=4096)
def uses_of(word: str) -> tuple[Use, ...]:
    """Read the limits of a task."""
    parts = (part.partition("*") for part in word.split(",") if part)
    return tuple(Use(name, int(weight or 1)) for name, _, weight in parts)


def bound_of(name: str, bounds: Mapping[str, int]) -> int | None:
    """Return the most that may go on under a name; None for an unknown one.

    `writer:*` is the bound of each name that begins with `writer:`, if it has none of its own. The longest one counts.
    """
    if name in bounds:
        return bounds[name]
    families = (f"{name[:end]}*" for end in range(len(name), 0, -1))
    return next((bounds[family] for family in families if family in bounds), None)


def unknown(names: Iterable[str], bounds: Mapping[str, int]) -> list[str]:
    """Return a problem for each name that has no bound; of very many only the first ones."""
    missing = (name for name in sorted(names) if bound_of(name, bounds) is None)
    return [
        f"there is no limit {name}{meant(name, bounds)}; set one: `warrener limits set {name} 5`"
        for name in islice(missing, _MOST_PROBLEMS)
    ]


def shared(most: int, own: Portion, kept: int, others: Sequence[Portion], *, holds: bool = False) -> Share:
    """Return the share that a scheduler should have of a limit from now on; `kept`: how much may be in use already.

    A portion grows only into what nobody has, and is never smaller than what may be in use. So however the schedulers
    take turns, their portions are at most `most` together. While others want some of it too, each may use as much of
    it as its tasks are of all tasks; and each leaves enough for the heaviest task of one that has too little for it. So
    what cannot be divided goes round. `holds`: an idle portion stays large enough for one task all the same.
    """
    free = most - sum(one.size for one in others)
    cap = free
    if any(one.wanted for one in others):
        needs = own.used + own.wanted
        fair, rest = divmod(most * needs, needs + sum(one.used + one.wanted for one in others))
        cap = max(fair + (rest > 0), own.heaviest)
        if not own.lacks:
            cap = min(fair, most - sum(one.heaviest for one in others if one.lacks))
        elif free < own.heaviest or any(one.lacks and one.looks > own.looks + 1 for one in others):
            cap = 0  # a part of it would help nobody, and others have waited for longer
    if holds and not own.used and kept >= own.heaviest:
        cap = max(cap, own.heaviest)
    cap = max(0, min(cap, free))
    return Share(max(kept, cap), cap)
