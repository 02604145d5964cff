"""How many of its slots each worker may fill, by the drains of people and the penalties of hosts.

The store has drains and penalties, and every scheduler reads them once a second. A worker says in its heartbeats which
limit it obeys. A scheduler corrects a wrong limit only right after a look into the store. Otherwise two schedulers
might tell a worker two limits in turn.

The recent troubles of hosts: enough to tell a host's own trouble from a general one.

The speeds of hosts for each kind: their run times against those of the fleet for the same tasks. 1 is the mean.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import TypeVar

from warrener.core.ids import TaskRef
from warrener.core.run_states import site_name
from warrener.db.rows.host_restrictions import OF_WORKERS, Drain, names_of_worker
from warrener.db.rows.tasks import TaskRow
from warrener.messages.dispatches import Limit
from warrener.scheduling.fleet.quarantine import Penalty, slots_left
from warrener_services.scheduler.state.workers.models import NONE, KnownWorker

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


_K = TypeVar("_K")

LATELY = timedelta(minutes=10)
_MAX_TASKS = 2_000


@dataclass(slots=True)
class Troubles:
    """The recent failures and successes, as far as they tell a host's own trouble from a general one."""

    _went_well: dict[tuple[str, str], datetime] = field(default_factory=dict)  # by kind and host
    _failed: dict[tuple[str, str], dict[str, datetime]] = field(default_factory=dict)  # by task, the hosts
    _lives: dict[str, None] = field(default_factory=dict)
    _blamed: dict[str, dict[TaskRef, None]] = field(default_factory=dict)  # the reasons of strikes, by host

    def went_well(self, kind: str, host: str, now: datetime) -> None:
        _note(self._went_well, (kind, host), now)

    def is_own(self, row: TaskRow, host: str, now: datetime) -> bool:
        """Note that a task failed on a host.

        Return whether the host is to blame: others did such work, and none failed at this task.
        """
        hosts = self._failed.setdefault((row.workflow, row.name), {})
        _note(hosts, host, now)
        if len(self._failed) > _MAX_TASKS:
            del self._failed[next(iter(self._failed))]
        elsewhere = len(hosts) > 1
        able = any(
            kind == row.kind and other != host and now - at < LATELY for (kind, other), at in self._went_well.items()
        )
        return able and not elsewhere

    def is_new_life(self, boot: str) -> bool:
        """Tell whether the end of this life is news."""
        news = boot not in self._lives
        self._lives[boot] = None
        if len(self._lives) > _MAX_TASKS:
            del self._lives[next(iter(self._lives))]
        return news

    def is_new(self, host: str, tasks: Collection[TaskRef]) -> bool:
        """Tell whether none of these tasks has brought this host a strike before; from now on, all of them have."""
        blamed = self._blamed.setdefault(host, {})
        news = blamed.keys().isdisjoint(tasks)
        blamed.update(dict.fromkeys(tasks))
        while len(blamed) > _MAX_TASKS:
            del blamed[next(iter(blamed))]
        return news

    def forget(self, host: str) -> None:
        """Forget the troubles of a host without a penalty."""
        self._blamed.pop(host, None)


def _note(seen: dict[_K, datetime], key: _K, now: datetime) -> None:
    """Note a new observation, and forget old ones: names of hosts come and go."""
    seen.pop(key, None)
    seen[key] = now
    while now - seen[oldest := next(iter(seen))] >= LATELY:
        del seen[oldest]


_SHORTEST_S = 0.5
"""Shorter run times say more of chance than of a host."""
_WEIGHT = 0.1
_FIRST = 3
"""How many run times a host needs before it has a speed."""
_FARTHEST = math.log(10)
_MOST = 10_000


@dataclass(slots=True)
class Speeds:
    """The measured speeds. They are a hint, which a new scheduler learns again."""

    _logs: dict[str, dict[str, tuple[float, int]]] = field(default_factory=dict)  # by kind and host, with a count
    _sums: dict[str, float] = field(default_factory=lambda: defaultdict(float))
    _hosts: dict[tuple[str, str], str] = field(default_factory=dict)  # of tasks that ran on one alone; else empty

    def of(self, kind: str, host: str) -> float:
        """Return the speed of a host in tenths; 1 while it is unknown."""
        hosts = self._logs.get(kind, {})
        log, count = hosts.get(host, (0.0, 0))
        return 1.0 if count < _FIRST else round(math.exp(_near(log - self._sums[kind] / len(hosts))), 1)

    def learn(self, kind: str, host: str, task: tuple[str, str], seconds: float, usual_s: float | None) -> None:
        """Learn from a run time and the usual one. A task that only one host has done compares nothing."""
        if seconds < _SHORTEST_S and (usual_s or 0) < _SHORTEST_S:
            return
        if len(self._hosts) >= _MOST:
            self._hosts.clear()
        if self._hosts.setdefault(task, host) == host or not usual_s:
            return
        self._hosts[task] = ""
        hosts = self._logs.setdefault(kind, {})
        log, count = hosts.pop(host, (0.0, 0))
        step = (_near(math.log(usual_s / max(seconds, 1e-3))) - log) * max(_WEIGHT, 1 / (count + 1))
        hosts[host] = log + step, count + 1
        self._sums[kind] += step - (hosts.pop(next(iter(hosts)))[0] if len(hosts) > _MOST else 0)


def _near(log: float) -> float:
    return max(-_FARTHEST, min(log, _FARTHEST))
