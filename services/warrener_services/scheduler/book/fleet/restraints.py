"""How many of its slots each worker may fill, by the drains of people and the penalties of hosts.

The store has drains and penalties, and every scheduler reads them once a second. A worker says in its heartbeats which
limit it obeys. A scheduler corrects a wrong limit only right after a look into the store. Otherwise two schedulers
might tell a worker two limits in turn.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from datetime import datetime

from warrener.messages.orders import Limit
from warrener.rules.fleet.penalties import Penalty, slots_left
from warrener.runs import site_name
from warrener.store.restraints import OF_WORKERS, Drain, names_of_worker

from .workers import NONE, KnownWorker

_MOST_RESUMED = 1_000


@dataclass(slots=True)
class KnownRestraints:
    """Drains by kind and name, penalties by host, as they were at the last look."""

    drains: dict[tuple[str, str], Drain] = field(default_factory=dict)
    penalties: dict[str, Penalty] = field(default_factory=dict)
    looked_at: datetime | None = None
    doubted: bool = True
    """Whether a worker obeys a limit that we do not know: then look into the store before the time."""
    told: dict[str, tuple[int | None, datetime]] = field(default_factory=dict)

    planned: dict[tuple[str, str], datetime] = field(default_factory=dict)
    """The beginnings of the drains that are still to come."""
    pauses: frozenset[tuple[str, str]] = frozenset()
    resumed: dict[tuple[str, str], datetime] = field(default_factory=dict)
    """The ends of recent pauses: graces begin anew there."""

    def take_in(self, drains: Sequence[Drain], now: datetime) -> None:
        """Take in the drains and pauses of the store."""
        holding = {(str(one.what), one.name): one for one in drains if one.holds(now)}
        self.drains = {name: one for name, one in holding.items() if one.what in OF_WORKERS}
        self.planned = {(one.what, one.name): one.begins_at or now for one in drains if one.is_planned(now)}
        before, self.pauses = self.pauses, frozenset(holding.keys() - self.drains.keys())
        self.resumed = dict(list(self.resumed.items())[-_MOST_RESUMED:]) | dict.fromkeys(before - self.pauses, now)

    def drain_of(self, worker: KnownWorker) -> Drain | None:
        """Return the drain of a worker, of its host, of its site, or of the target whose lane it has."""
        return next((self.drains[one] for one in _names(worker) if one in self.drains), None) if self.drains else None

    def closes_in_s(self, worker: KnownWorker, now: datetime) -> float:
        """Return in how many seconds a planned drain of a worker begins; infinity without one."""
        moments = [self.planned[one] for one in _names(worker) if one in self.planned] if self.planned else ()
        return (min(moments) - now).total_seconds() if moments else math.inf

    def of(self, worker: KnownWorker, now: datetime, alone: Callable[[KnownWorker], bool]) -> Limit:
        """Return the limit of a worker; `alone` tells whether no other host could do its work."""
        drain = self.drain_of(worker)
        if drain is not None:
            what = "its target was paused" if drain.what == "target" else "drained"
            return Limit(slots=0, reason=f"{what} by {drain.by}" + (f": {drain.reason}" if drain.reason else ""))
        penalty = self.penalties.get(worker.host)
        if penalty is None:
            return NONE
        slots = slots_left(penalty, worker.whole, now, alone=alone(worker))
        return NONE if slots is None else Limit(slots=slots, reason=f"the penalty box: {penalty.reason}")


def _names(worker: KnownWorker) -> list[tuple[str, str]]:
    return names_of_worker(worker.name, worker.host, site_name(worker.site), worker.lanes)
