"""The penalty box: a host that fails at tasks that others can do gets less work, then none, then one probe at a time.

A *strike* is one piece of trouble that the host is to blame for: a worker there died, its disk is full, it cannot start
processes, or it cannot do an env or stage task that others can do. Successes of the host take its strikes away. With
two strikes it gets half of its slots, with three it is in quarantine: no work for `FIRST`. Then one task at a time is
let through as a test. If that succeeds, the host is free; otherwise the next quarantine is twice as long.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import datetime, timedelta

INITIAL_QUARANTINE = timedelta(seconds=30)
"""How long the first quarantine lasts; each further one twice as long as the one before."""

MAX_QUARANTINE = timedelta(minutes=10)

THROTTLE_THRESHOLD = 2
QUARANTINE_THRESHOLD = 3
"""The numbers of strikes at which a host gets less work, and none."""

FAILURE_EXPIRY = timedelta(minutes=10)
"""After this long without trouble, strikes and earlier quarantines no longer count."""

SUSPECT_CRASH_COUNT = 2
"""How many deaths make a task a suspect: no host gets two of these at a time."""

_MAX_REASON_LENGTH = 500


@dataclass(frozen=True, slots=True)
class HostQuarantine:
    """The penalty of a host. `until` is the end of its last quarantine, `at` the moment of its last strike."""

    host: str
    failure_count: int
    quarantine_count: int
    until: datetime | None
    reason: str
    at: datetime

    def is_quarantined(self, now: datetime) -> bool:
        """Tell whether the host gets no work now."""
        return self.until is not None and now < self.until

    def is_expired(self, now: datetime) -> bool:
        """Tell whether it is time to forget the penalty."""
        return now - max(self.at, self.until or self.at) >= FAILURE_EXPIRY


def record_host_failure(record: HostQuarantine | None, host: str, reason: str, now: datetime) -> HostQuarantine:
    """Return the penalty after one more piece of trouble. In quarantine, trouble from before it does not count."""
    if record is None or record.is_expired(now):
        record = HostQuarantine(host, 0, 0, None, "", now)
    if record.is_quarantined(now):
        return record
    failure_count = min(record.failure_count + 1, QUARANTINE_THRESHOLD)
    updated = replace(record, failure_count=failure_count, reason=reason[:_MAX_REASON_LENGTH], at=now)
    if failure_count < QUARANTINE_THRESHOLD:
        return updated
    duration = INITIAL_QUARANTINE * 2 ** min(record.quarantine_count, 10)
    return replace(updated, quarantine_count=record.quarantine_count + 1, until=now + min(duration, MAX_QUARANTINE))


def record_host_success(record: HostQuarantine, now: datetime) -> HostQuarantine | None:
    """Return the penalty after a success: None if the host is free.

    A success of work from before a quarantine does not end the quarantine.
    """
    return record if record.is_quarantined(now) else None


def get_allowed_slots(record: HostQuarantine, slots: int, now: datetime, *, is_only_host: bool) -> int | None:
    """Return how many of its slots a worker of a host may fill; None: all.

    `alone`: no other host could do its work. Then one slot is left even in quarantine, because slow work is better than
    none.
    """
    if record.is_expired(now) or record.failure_count < THROTTLE_THRESHOLD:
        return None
    if record.is_quarantined(now):
        return 1 if is_only_host else 0
    if record.failure_count >= QUARANTINE_THRESHOLD:
        return 1
    return max(1, slots // 2)
