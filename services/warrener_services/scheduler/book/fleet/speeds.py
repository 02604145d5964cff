"""The speeds of hosts for each kind: their run times against those of the fleet for the same tasks. 1 is the mean."""

from __future__ import annotations

import math
from collections import defaultdict
from dataclasses import dataclass, field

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
