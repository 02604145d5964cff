"""How many of its slots each worker may fill, by the drains of people and the penalties of hosts.

The store has drains and penalties, and every scheduler reads them once a second. A worker says in its heartbeats which
limit it obeys. A scheduler corrects a wrong limit only right after a look into the store. Otherwise two schedulers
might tell a worker two limits in turn.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from datetime import datetime

from warrener.lanes import Lane, targets_of
from warrener.messages.orders import Limit
from warrener.rules.fleet.penalties import Penalty, slots_left
from warrener.store.restraints import Drain

from .workers import NONE, KnownWorker


@dataclass(slots=True)
class KnownRestraints:
    """Drains by kind and name, penalties by host, as they were at the last look."""

    drains: dict[tuple[str, str], Drain] = field(default_factory=dict)
    penalties: dict[str, Penalty] = field(default_factory=dict)
    looked_at: datetime | None = None
    doubted: bool = True
    """Whether a worker obeys a limit that we do not know: then look into the store before the time."""
    told: dict[str, tuple[int | None, datetime]] = field(default_factory=dict)

    def drain_of(self, name: str, host: str, lanes: Iterable[Lane] = ()) -> Drain | None:
        """Return the drain of a worker, of its host, or of the target whose lane it has."""
        if not self.drains:
            return None
        targets = [("target", target) for target in targets_of(lanes)]
        names = (("worker", name), ("host", host), *targets)
        return next((self.drains[one] for one in names if one in self.drains), None)

    def of(self, worker: KnownWorker, now: datetime, alone: Callable[[KnownWorker], bool]) -> Limit:
        """Return the limit of a worker; `alone` tells whether no other host could do its work."""
        drain = self.drain_of(worker.name, worker.host, worker.lanes)
        if drain is not None:
            what = "its target was paused" if drain.what == "target" else "drained"
            return Limit(slots=0, reason=f"{what} by {drain.by}" + (f": {drain.reason}" if drain.reason else ""))
        penalty = self.penalties.get(worker.host)
        if penalty is None:
            return NONE
        slots = slots_left(penalty, worker.whole, now, alone=alone(worker))
        return NONE if slots is None else Limit(slots=slots, reason=f"the penalty box: {penalty.reason}")
