"""The penalty box: a host that fails at tasks that others can do gets less work, then none, then one probe at a time.

A *strike* is one piece of trouble that the host is to blame for: a worker there died, its disk is full, it cannot start
processes, or it cannot do an env or stage task that others can do. Successes of the host take its strikes away. With
two strikes it gets half of its slots, with three it is in quarantine: no work for `FIRST`. Then one task at a time is
let through as a test. If that succeeds, the host is free; otherwise the next quarantine is twice as long.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import datetime, timedelta

FIRST = timedelta(seconds=30)
"""How long the first quarantine lasts; each further one twice as long as the one before."""

LONGEST = timedelta(minutes=10)

LESS_FROM = 2
QUARANTINE_FROM = 3
"""The numbers of strikes at which a host gets less work, and none."""

LAPSE = timedelta(minutes=10)
"""After this long without trouble, strikes and earlier quarantines no longer count."""

SUSPECT = 2
"""How many deaths make a task a suspect: no host gets two of these at a time."""

_MAX_REASON = 500


@dataclass(frozen=True, slots=True)
class Penalty:
    """The penalty of a host. `until` is the end of its last quarantine, `at` the moment of its last strike."""

    host: str
    strikes: int
    quarantines: int
    until: datetime | None
    reason: str
    at: datetime

    def quarantined(self, now: datetime) -> bool:
        """Tell whether the host gets no work now."""
        return self.until is not None and now < self.until

    def lapsed(self, now: datetime) -> bool:
        """Tell whether it is time to forget the penalty."""
        return now - max(self.at, self.until or self.at) >= LAPSE


def strike(known: Penalty | None, host: str, reason: str, now: datetime) -> Penalty:
    """Return the penalty after one more piece of trouble. In quarantine, trouble from before it does not count."""
    if known is None or known.lapsed(now):
        known = Penalty(host, 0, 0, None, "", now)
    if known.quarantined(now):
        return known
    strikes = min(known.strikes + 1, QUARANTINE_FROM)
    told = replace(known, strikes=strikes, reason=reason[:_MAX_REASON], at=now)
    if strikes < QUARANTINE_FROM:
        return told
    longer = FIRST * 2 ** min(known.quarantines, 10)
    return replace(told, quarantines=known.quarantines + 1, until=now + min(longer, LONGEST))


def clear(known: Penalty, now: datetime) -> Penalty | None:
    """Return the penalty after a success: None if the host is free.

    A success of work from before a quarantine does not end the quarantine.
    """
    return known if known.quarantined(now) else None


def slots_left(known: Penalty, slots: int, now: datetime, *, alone: bool) -> int | None:
    """Return how many of its slots a worker of a host may fill; None: all.

    `alone`: no other host could do its work. Then one slot is left even in quarantine, because slow work is better than
    none.
    """
    if known.lapsed(now) or known.strikes < LESS_FROM:
        return None
    if known.quarantined(now):
        return 1 if alone else 0
    if known.strikes >= QUARANTINE_FROM:
        return 1
    return max(1, slots // 2)
