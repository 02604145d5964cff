"""Host quarantine: a host that fails at tasks that other hosts can run gets less work, and then none.

A failure counts against a host if one of its workers crashes, its disk is full, it cannot start processes, or it fails
an `env` or `stage` task that other hosts can run. A success on the host clears its failures.

After two failures, the host may use half of its slots. After three, it is quarantined, and gets no work for
`INITIAL_QUARANTINE`. It then gets one task at a time as a probe. If that task succeeds, the restriction is lifted;
otherwise the next quarantine is twice as long.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import datetime, timedelta

INITIAL_QUARANTINE = timedelta(seconds=30)
"""The duration of a host's first quarantine. Each further one is twice as long, up to `MAX_QUARANTINE`."""

MAX_QUARANTINE = timedelta(minutes=10)

THROTTLE_THRESHOLD = 2
QUARANTINE_THRESHOLD = 3
"""The failure count at which a host is quarantined. At `THROTTLE_THRESHOLD`, it only gets less work."""

FAILURE_EXPIRY = timedelta(minutes=10)
"""After this long without a failure, a host's failures and earlier quarantines no longer count."""

SUSPECT_CRASH_COUNT = 2
"""The number of worker crashes after which a task is a suspect. No host runs two suspects at the same time."""

_MAX_REASON_LENGTH = 500


@dataclass(frozen=True, slots=True)
class HostQuarantine:
    """A host's failure record. `until` is the end of its latest quarantine, and `at` the time of its latest failure."""

    host: str
    failure_count: int
    quarantine_count: int
    until: datetime | None
    reason: str
    at: datetime

    def is_quarantined(self, now: datetime) -> bool:
        """Return whether the host is currently quarantined."""
        return self.until is not None and now < self.until

    def is_expired(self, now: datetime) -> bool:
        """Return whether the record is old enough to be deleted."""
        return now - max(self.at, self.until or self.at) >= FAILURE_EXPIRY


def record_host_failure(record: HostQuarantine | None, host: str, reason: str, now: datetime) -> HostQuarantine:
    """Return a host's failure record with one more failure counted, which may put the host in quarantine.

    A failure during a quarantine comes from work that started earlier, and is ignored.
    """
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
    """Return None if a task's success clears its host's failure record, and otherwise the unchanged record.

    A success during a quarantine is from work that started earlier, so it does not end the quarantine.
    """
    return record if record.is_quarantined(now) else None


def get_allowed_slots(record: HostQuarantine, slots: int, now: datetime, *, is_only_host: bool) -> int | None:
    """Return how many of its slots a worker on this host may use, or None if there is no limit.

    If `is_only_host` is set, no other host can run the worker's tasks. The worker then keeps one slot even in
    quarantine, because slow progress is better than none.
    """
    if record.is_expired(now) or record.failure_count < THROTTLE_THRESHOLD:
        return None
    if record.is_quarantined(now):
        return 1 if is_only_host else 0
    if record.failure_count >= QUARANTINE_THRESHOLD:
        return 1
    return max(1, slots // 2)
