"""Circuits: after some faults in a row a target gets no work but probes, at growing distances."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import NamedTuple

from warrener.core.task_queues import app_of, target_of

FAULTS = 5
FIRST, LONGEST = timedelta(seconds=5), timedelta(minutes=5)
NAME = r"^(target|framework|host):[a-z0-9\[][a-z0-9.:\]_-]{0,200}$"


class Circuit(NamedTuple):
    """The circuit of a target with faults; a sound one has no row. One that a person has opened has no `try_at`."""

    name: str
    at: datetime
    """The time of its last fault."""
    reason: str = ""
    faults: int = 0
    opened_at: datetime | None = None
    try_at: datetime | None = None
    probes: int = 0
    prober: int | None = None
    """The shard whose owner may send the last probe."""

    def after_fault(self, reason: str, now: datetime) -> Circuit:
        """Count a fault. One that comes long after the last begins a new row of them."""
        if self.opened_at is not None:
            return self if self.try_at is None else self._replace(at=now, reason=reason)
        faults = 1 + self.faults * (now - self.at <= LONGEST)
        return Circuit(self.name, now, reason, faults, *((now, now + FIRST) if faults >= FAULTS else (None, None)))

    def may_probe(self, now: datetime) -> bool:
        """Tell whether it is time for a probe; it is, too, if the clock was set back."""
        return self.try_at is not None and not now < self.try_at <= now + LONGEST

    def after_probe(self, prober: int | None, now: datetime) -> Circuit:
        distance = min(FIRST * 2 ** min(self.probes + 1, 16), LONGEST)
        return self._replace(probes=self.probes + 1, prober=prober, try_at=now + distance)

    def blockage(self) -> str:
        """Say why work waits for an open circuit."""
        then = f"next try {self.try_at:%H:%M:%S} UTC" if self.try_at else f"until `warrener circuits close {self.name}`"
        return f"blocked: {self.name} down since {self.opened_at:%Y-%m-%d %H:%M:%S} UTC ({self.reason}), {then}"


def circuit_of(lane: str) -> str | None:
    """Return the circuit of a lane. Every app counts as a framework; `env` and `stage` have none."""
    app, target = app_of(lane), target_of(lane)
    return f"framework:{app}" if app else target and f"target:{target}"
