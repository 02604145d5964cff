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

from warrener.core.validation import suggest_name
from warrener.scheduling.retries import format_duration, parse_duration

LIMIT_NAME_PATTERN = re.compile(r"[A-Za-z0-9](?:[A-Za-z0-9._:-]{0,62}[A-Za-z0-9])?")
LIMIT_FAMILY_PATTERN = re.compile(r"[A-Za-z0-9][A-Za-z0-9._:-]{0,62}\*")
MAX_LIMIT_VALUE = 1_000_000
MAX_LIMITS_PER_TASK = 8
"""How many limits a task may have."""
KEEP_FOR_ATTEMPT, KEEP_FOR_TASK = KEEP_SCOPES = "attempt", "task"
QUOTA_PREFIX = "quota:"
"""With the name of an owner behind it, the limit of that owner's tasks. Without a quota it has no bound."""
_MAX_PROBLEMS = 10
_TOKEN_DRAW_INTERVAL_S = 0.2
T = TypeVar("T")


class LimitUse(NamedTuple):
    """A limit that a task names, and how much of it the task takes; `keep`: until the end of what."""

    name: str
    weight: int
    keep: str = KEEP_FOR_ATTEMPT


class StartRate(NamedTuple):
    """A token bucket: so many starts in so many seconds, and `burst` of them at once after a rest."""

    starts: int
    per_s: float
    burst: int

    def __str__(self) -> str:
        return f"{self.starts}/{format_duration(self.per_s)}"

    def refill(self, tokens: float, elapsed_s: float) -> float:
        """Return the tokens of a bucket after some time."""
        return min(self.burst, tokens + max(0.0, elapsed_s) * self.starts / self.per_s)


def parse_rate(text: str, burst: int | None = None) -> StartRate:
    """Read a rate such as `100/1m`; by default its burst is the starts of a second. Raises ValueError."""
    found = re.fullmatch(r"([1-9][0-9]{0,5})/(.{1,30})", text.strip())
    if found is None:
        raise ValueError(f"{text[:40]!r} is no rate; write starts and a time, such as 100/1m")
    starts, per = int(found[1]), found[2]
    per_s = parse_duration(per if per[0].isdigit() else f"1{per}").total_seconds()
    if per_s < 1:
        raise ValueError("the time of a rate is 1s or more")
    min_burst = math.ceil(starts / per_s * _TOKEN_DRAW_INTERVAL_S)
    if burst is not None and burst < min_burst:
        raise ValueError(f"a rate of {text} cannot be reached with a burst below {min_burst}")
    return StartRate(starts, per_s, burst or math.ceil(starts / per_s))


class LimitAllocation(NamedTuple):
    """The portion of a scheduler.

    `size`: how much of the limit it has. `used`: how much its attempts use. `wanted`: how much its waiting tasks want
    besides. `heaviest`: how much the heaviest of them takes. `looks`: how often it was too small for that in a row.
    """

    size: int = 0
    used: int = 0
    wanted: int = 0
    max_weight: int = 0
    starved_rounds: int = 0

    @property
    def is_starved(self) -> bool:
        """Whether it is too small for a task that waits."""
        return self.wanted > 0 and self.size < self.max_weight


class LimitShare(NamedTuple):
    """The size of a portion, and up to how much of it may be used. What is in use beyond `cap` is given back later."""

    size: int
    cap: int


def format_limit_uses(uses: Iterable[LimitUse]) -> str:
    """Write the limits of a task as one word: `licence,tape*2,writer!task`."""
    return ",".join(
        name + f"*{weight}" * (weight != 1) + f"!{keep}" * (keep != KEEP_FOR_ATTEMPT)
        for name, weight, keep in sorted(uses)
    )


@lru_cache(maxsize=4096)
def parse_limit_uses(text: str) -> tuple[LimitUse, ...]:
    """Read the limits of a task."""
    split_parts = (part.partition("!") for part in text.split(",") if part)
    parts = ((*use.partition("*"), keep) for use, _, keep in split_parts)
    return tuple(LimitUse(name, int(weight or 1), keep or KEEP_FOR_ATTEMPT) for name, _, weight, keep in parts)


def find_limit_entry(name: str, entries: Mapping[str, T]) -> T | None:
    """Return the entry of a limit.

    That of `writer:*` holds for each name that begins with `writer:`, if it has none of its own. The longest one
    counts.
    """
    if name in entries:
        return entries[name]
    shortest = len(QUOTA_PREFIX) if name.startswith(QUOTA_PREFIX) else 1
    families = (f"{name[:end]}*" for end in range(len(name), shortest - 1, -1))
    return next((entries[family] for family in families if family in entries), None)


def get_limit_maximum(name: str, maximums: Mapping[str, int]) -> int | None:
    """Return the most that may go on under a name; None for an unknown one."""
    maximum = find_limit_entry(name, maximums)
    return MAX_LIMIT_VALUE if maximum is None and name.startswith(QUOTA_PREFIX) else maximum


def check_limit_uses(uses: Iterable[LimitUse], maximums: Mapping[str, int]) -> list[str]:
    """Return a problem for each limit that is unknown, or less than a task takes; of very many only the first ones.

    A limit of 0 is closed for a time, and takes every task.
    """
    known = ((use, get_limit_maximum(use.name, maximums)) for use in sorted(uses))
    problems = (
        f"there is no limit {name}{suggest_name(name, maximums)}; set one: `warrener limits set {name} 5`"
        if maximum is None
        else f"a task takes {weight} of the limit {name}, which is {maximum}: take less, or raise it"
        for (name, weight, _), maximum in known
        if maximum is None or 0 < maximum < weight
    )
    return list(dict.fromkeys(islice(problems, _MAX_PROBLEMS)))


def compute_limit_share(
    maximum: int, own: LimitAllocation, in_use: int, others: Sequence[LimitAllocation], *, keep_idle_share: bool = False
) -> LimitShare:
    """Return the share that a scheduler should have of a limit from now on; `kept`: how much may be in use already.

    A portion grows only into what nobody has, and is never smaller than what may be in use. So however the schedulers
    take turns, their portions are at most `most` together. While others want some of it too, each may use as much of
    it as its tasks are of all tasks; and each leaves enough for the heaviest task of one that has too little for it. So
    what cannot be divided goes round. `holds`: an idle portion stays large enough for one task all the same.
    """
    free = maximum - sum(other.size for other in others)
    cap = free
    if any(other.wanted for other in others):
        needs = own.used + own.wanted
        fair, rest = divmod(maximum * needs, needs + sum(other.used + other.wanted for other in others))
        cap = max(fair + (rest > 0), own.max_weight)
        if not own.is_starved:
            cap = min(fair, maximum - sum(other.max_weight for other in others if other.is_starved))
        elif free < own.max_weight or any(
            other.is_starved and other.starved_rounds > own.starved_rounds + 1 for other in others
        ):
            cap = 0  # a part of it would help nobody, and others have waited for longer
    if keep_idle_share and not own.used and in_use >= own.max_weight:
        cap = max(cap, own.max_weight)
    cap = max(0, min(cap, free))
    return LimitShare(max(in_use, cap), cap)
