"""Named concurrency and rate limits, which apply across all runs and schedulers.

A task acquires all of its limits atomically when it is dispatched. It releases them when its attempt ends, or when the
task finishes if it retains them. Each scheduler holds an allocation of every limit that its tasks use, and stays within
it. Schedulers therefore never need to coordinate on individual tasks.
"""

from __future__ import annotations

import hashlib
import math
import re
from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from itertools import islice
from typing import NamedTuple, TypeVar

from warrener.formats.durations import format_duration_literal, parse_duration
from warrener.formats.validation_messages import suggest_name

LIMIT_NAME_PATTERN = re.compile(r"[A-Za-z0-9](?:[A-Za-z0-9._:-]{0,62}[A-Za-z0-9])?")
LIMIT_FAMILY_PATTERN = re.compile(r"[A-Za-z0-9][A-Za-z0-9._:-]{0,62}\*")
MAX_LIMIT_VALUE = 1_000_000
MAX_LIMITS_PER_TASK = 8
"""The maximum number of limits that one task may use."""
KEEP_FOR_ATTEMPT = "attempt"
QUOTA_PREFIX = "quota:"
"""The prefix of the limit on one owner's tasks, followed by the owner's name. It is unlimited unless a quota is set."""
PROJECT_PREFIX = "project:"
"""The prefix of the limits that only one project may use, which are named `project:PROJECT:NAME`."""
_OWN_RATE_PATTERN = re.compile(f"{PROJECT_PREFIX}[^:]+:rate:")
_MAX_PROBLEMS = 10
_TOKEN_DRAW_INTERVAL_S = 0.2
T = TypeVar("T")


class LimitUse(NamedTuple):
    """The number of units of a named limit that a task needs.

    `keep` says whether the units are released after each attempt, or only when the task finishes.
    """

    name: str
    units: int
    keep: str = KEEP_FOR_ATTEMPT


def merge_limit_uses(uses: Iterable[LimitUse]) -> tuple[LimitUse, ...]:
    """Merge the entries that name the same limit, using the most units and the longest holding time among them."""
    found: dict[str, LimitUse] = {}
    for use in uses:
        other = found.get(use.name, use)
        keep = use.keep if other.keep == KEEP_FOR_ATTEMPT else other.keep
        found[use.name] = LimitUse(use.name, max(use.units, other.units), keep)
    return tuple(found.values())


class StartRateLimit(NamedTuple):
    """A token bucket that allows `starts` task starts every `per_s` seconds, and holds up to `burst` tokens."""

    starts: int
    per_s: float
    burst: int

    def __str__(self) -> str:
        return f"{self.starts}/{format_duration_literal(self.per_s)}"

    def refill(self, tokens: float, elapsed_s: float) -> float:
        """Return the number of tokens in the bucket after `elapsed_s` seconds."""
        return min(self.burst, tokens + max(0.0, elapsed_s) * self.starts / self.per_s)


@lru_cache(maxsize=256)
def parse_rate(text: str, burst: int | None = None) -> StartRateLimit:
    """Parse a rate such as `100/1m`. The default burst is the number of starts per second, rounded up.

    Raises:
        ValueError: If the rate is malformed, or the burst is too small to reach it.
    """
    found = re.fullmatch(r"([1-9][0-9]{0,5})/(.{1,30})", text.strip())
    if found is None:
        raise ValueError(f"{text[:40]!r} is not a rate; write a number of starts per period, such as 100/1m")
    starts = int(found[1])
    per = found[2]
    per_s = parse_duration(per if per[0].isdigit() else f"1{per}").total_seconds()
    if per_s < 1:
        raise ValueError("the period of a rate must be 1s or more")
    min_burst = math.ceil(starts / per_s * _TOKEN_DRAW_INTERVAL_S)
    if burst is not None and burst < min_burst:
        raise ValueError(f"a rate of {text} cannot be reached with a burst below {min_burst}")
    return StartRateLimit(starts, per_s, burst or math.ceil(starts / per_s))


class SchedulerLimitShare(NamedTuple):
    """One scheduler's allocation of a limit.

    Attributes:
        size: The amount of the limit that is allocated to the scheduler.
        used: The amount that its attempts are using.
        wanted: The additional amount that its waiting tasks need.
        max_units: The largest amount that one of its waiting tasks needs.
        starved_rounds: The number of consecutive rebalances in which `size` was less than `max_units`.
    """

    size: int = 0
    used: int = 0
    wanted: int = 0
    max_units: int = 0
    starved_rounds: int = 0

    @property
    def is_starved(self) -> bool:
        """Whether the allocation is too small for one of the waiting tasks."""
        return self.wanted > 0 and self.size < self.max_units


class LimitShare(NamedTuple):
    """A scheduler's share of a concurrency limit: `size` is allocated to it, and it may start tasks up to `cap`.

    `size` exceeds `cap` while running tasks still use the difference, which is released as they finish.
    """

    size: int
    cap: int


def get_limit_project(name: str) -> str | None:
    """Return the project to which a limit belongs, or None if all projects may use it."""
    project, separator, _ = name.removeprefix(PROJECT_PREFIX).partition(":")
    return project if separator and name.startswith(PROJECT_PREFIX) else None


def name_own_rate_limit(project: str, subject: str) -> str:
    """Return the limit for the `rate_limit` of a function or a task. An administrator can set it to another rate."""
    name = f"{PROJECT_PREFIX}{project}:rate:{subject}"
    if LIMIT_NAME_PATTERN.fullmatch(name):
        return name
    return f"{PROJECT_PREFIX}{project}:rate:{hashlib.sha256(subject.encode()).hexdigest()[:12]}"


def is_own_rate_limit(name: str) -> bool:
    """Return whether a name is a result of `name_own_rate_limit`."""
    return _OWN_RATE_PATTERN.match(name) is not None


def find_limit_entry(name: str, entries: Mapping[str, T]) -> T | None:
    """Return the entry that applies to a limit name, or None if there is none.

    An exact match wins. Otherwise the longest matching wildcard applies: for example, `writer:*` matches every name
    that starts with `writer:`.
    """
    if name in entries:
        return entries[name]
    shortest = len(QUOTA_PREFIX) if name.startswith(QUOTA_PREFIX) else 1
    families = (f"{name[:end]}*" for end in range(len(name), shortest - 1, -1))
    return next((entries[family] for family in families if family in entries), None)


def get_limit_maximum(name: str, maximums: Mapping[str, int]) -> int | None:
    """Return the maximum of a limit, or None if the limit is not defined."""
    maximum = find_limit_entry(name, maximums)
    return (
        MAX_LIMIT_VALUE if maximum is None and (name.startswith(QUOTA_PREFIX) or is_own_rate_limit(name)) else maximum
    )


def check_limit_uses(uses: Iterable[LimitUse], maximums: Mapping[str, int]) -> list[str]:
    """Return an error for each limit that is undefined or smaller than what a task needs, up to a maximum number.

    A limit of 0 is only temporarily closed, so it is not an error.
    """
    known = ((use, get_limit_maximum(use.name, maximums)) for use in sorted(uses))
    problems = (
        f"there is no limit {name}; set one: `warrener admin set limit/{name} 5`{suggest_name(name, maximums)}"
        if maximum is None
        else f"a task needs {units} units of the limit {name}, whose maximum is {maximum}; request fewer, "
        "or raise the limit"
        for (name, units, _), maximum in known
        if maximum is None or 0 < maximum < units
    )
    return list(dict.fromkeys(islice(problems, _MAX_PROBLEMS)))


def compute_limit_share(
    maximum: int,
    own: SchedulerLimitShare,
    in_use: int,
    others: Sequence[SchedulerLimitShare],
    *,
    keep_idle_share: bool = False,
) -> LimitShare:
    """Compute a scheduler's new allocation of a limit.

    An allocation grows only into unallocated capacity, and never shrinks below what may be in use. The allocations
    therefore never exceed `maximum` in total, in whatever order the schedulers rebalance.

    When several schedulers compete, each may use a share in proportion to its demand. Each also leaves enough capacity
    for the largest task of any starved scheduler, so a limit that is too small to divide rotates among them.

    Args:
        maximum: The limit's maximum.
        own: This scheduler's current allocation and demand.
        in_use: The amount that this scheduler may already be using.
        others: The allocations of the other schedulers.
        keep_idle_share: Whether an idle allocation stays large enough for one task, even if others need it.
    """
    free = maximum - sum(other.size for other in others)
    cap = free
    if any(other.wanted for other in others):
        needs = own.used + own.wanted
        fair, rest = divmod(maximum * needs, needs + sum(other.used + other.wanted for other in others))
        cap = max(fair + (rest > 0), own.max_units)
        if not own.is_starved:
            cap = min(fair, maximum - sum(other.max_units for other in others if other.is_starved))
        elif free < own.max_units or any(
            other.is_starved and other.starved_rounds > own.starved_rounds + 1 for other in others
        ):
            cap = 0  # A partial allocation would be useless, or another scheduler has waited longer.
    if keep_idle_share and not own.used and in_use >= own.max_units:
        cap = max(cap, own.max_units)
    cap = max(0, min(cap, free))
    return LimitShare(max(in_use, cap), cap)
