"""Limits: how much work may go on at a time under one name, over all runs and schedulers.

A task takes all of its limits when it is ordered, or none, and gives them back with the end of its attempt, or later
if it keeps them. Each scheduler has a portion of every limit that its tasks name, and uses nothing beyond it. So no two
schedulers have to ask one another about a task.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from itertools import islice
from typing import NamedTuple, TypeVar

from warrener.core.validation import meant
from warrener.scheduling.retries import duration_text, read_duration

NAME = re.compile(r"[A-Za-z0-9](?:[A-Za-z0-9._:-]{0,62}[A-Za-z0-9])?")
FAMILY = re.compile(r"[A-Za-z0-9][A-Za-z0-9._:-]{0,62}\*")
LARGEST = 1_000_000
MOST_LIMITS = 8
"""How many limits a task may have."""
ATTEMPT, TASK = KEEPS = "attempt", "task"
QUOTA = "quota:"
"""With the name of an owner behind it, the limit of that owner's tasks. Without a quota it has no bound."""
_MOST_PROBLEMS = 10
_DRAWN_EVERY_S = 0.2
T = TypeVar("T")


class Use(NamedTuple):
    """A limit that a task names, and how much of it the task takes; `keep`: until the end of what."""

    name: str
    weight: int
    keep: str = ATTEMPT


class StartRate(NamedTuple):
    """A token bucket: so many starts in so many seconds, and `burst` of them at once after a rest."""

    starts: int
    per_s: float
    burst: int

    def __str__(self) -> str:
        return f"{self.starts}/{duration_text(self.per_s)}"

    def filled(self, tokens: float, elapsed_s: float) -> float:
        """Return the tokens of a bucket after some time."""
        return min(self.burst, tokens + max(0.0, elapsed_s) * self.starts / self.per_s)


def read_rate(text: str, burst: int | None = None) -> StartRate:
    """Read a rate such as `100/1m`; by default its burst is the starts of a second. Raises ValueError."""
    found = re.fullmatch(r"([1-9][0-9]{0,5})/(.{1,30})", text.strip())
    if found is None:
        raise ValueError(f"{text[:40]!r} is no rate; write starts and a time, such as 100/1m")
    starts, per = int(found[1]), found[2]
    per_s = read_duration(per if per[0].isdigit() else f"1{per}").total_seconds()
    if per_s < 1:
        raise ValueError("the time of a rate is 1s or more")
    least = math.ceil(starts / per_s * _DRAWN_EVERY_S)
    if burst is not None and burst < least:
        raise ValueError(f"a rate of {text} cannot be reached with a burst below {least}")
    return StartRate(starts, per_s, burst or math.ceil(starts / per_s))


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
    """Write the limits of a task as one word: `licence,tape*2,writer!task`."""
    return ",".join(
        name + f"*{weight}" * (weight != 1) + f"!{keep}" * (keep != ATTEMPT) for name, weight, keep in sorted(uses)
    )


@lru_cache(maxsize=4096)
def uses_of(word: str) -> tuple[Use, ...]:
    """Read the limits of a task."""
    kept = (part.partition("!") for part in word.split(",") if part)
    parts = ((*taken.partition("*"), keep) for taken, _, keep in kept)
    return tuple(Use(name, int(weight or 1), keep or ATTEMPT) for name, _, weight, keep in parts)


def entry_of(name: str, entries: Mapping[str, T]) -> T | None:
    """Return the entry of a limit.

    That of `writer:*` holds for each name that begins with `writer:`, if it has none of its own. The longest one
    counts.
    """
    if name in entries:
        return entries[name]
    shortest = len(QUOTA) if name.startswith(QUOTA) else 1
    families = (f"{name[:end]}*" for end in range(len(name), shortest - 1, -1))
    return next((entries[family] for family in families if family in entries), None)


def bound_of(name: str, bounds: Mapping[str, int]) -> int | None:
    """Return the most that may go on under a name; None for an unknown one."""
    bound = entry_of(name, bounds)
    return LARGEST if bound is None and name.startswith(QUOTA) else bound


def unfit(uses: Iterable[Use], bounds: Mapping[str, int]) -> list[str]:
    """Return a problem for each limit that is unknown, or less than a task takes; of very many only the first ones.

    A limit of 0 is closed for a time, and takes every task.
    """
    known = ((use, bound_of(use.name, bounds)) for use in sorted(uses))
    problems = (
        f"there is no limit {name}{meant(name, bounds)}; set one: `warrener limits set {name} 5`"
        if most is None
        else f"a task takes {weight} of the limit {name}, which is {most}: take less, or raise it"
        for (name, weight, _), most in known
        if most is None or 0 < most < weight
    )
    return list(dict.fromkeys(islice(problems, _MOST_PROBLEMS)))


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
