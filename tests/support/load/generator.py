"""The requests: runs of several kinds with a seed, and the ends that are right for each."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from random import Random
from typing import Any

from tests.support.load import workflows
from tests.support.load.workflows import Definition
from warrener.messages.submissions import RunRequest


@dataclass(frozen=True, slots=True)
class Request:
    """One run to ask for; `expected` are the ends that are right for it."""

    workflow: Definition
    run: RunRequest
    expected: tuple[str, ...]
    cancel: bool = False
    twice: bool = False

    @property
    def flavour(self) -> str:
        """The name of its workflow."""
        return str(self.workflow["workflow"])


@dataclass(frozen=True, slots=True)
class Shares:
    """How many of a mixed load fail, are slow, are cancelled, or are submitted twice; each between 0 and 1."""

    fail: float = 0.1
    slow: float = 0.15
    cancel: float = 0.08
    twice: float = 0.1
    slow_s: tuple[float, float] = (0.5, 3.0)
    """How long the slow jobs take. A call dies with its worker, so it is shorter."""


_SLOW_CALL_S = (0.5, 1.5)
JOBS_AND_CALLS = {"jobs": 2, "calls": 3}


class Load:
    """Makes requests. The same seed gives the same ones, whatever becomes of them."""

    def __init__(self, history: Path | None, rng: Random, shares: Shares | None = None, *, name: str = "run") -> None:
        """Every key begins with the name. Without a history, jobs note nothing."""
        self._history, self._rng, self._name = str(history or ""), rng, name
        self._shares = shares or Shares()
        self._number = 0

    def mixed(self, flavours: Mapping[str, int] = JOBS_AND_CALLS) -> Iterator[Request]:
        """Yield runs without end, so many of each flavour; some fail, are cancelled, or are submitted twice."""
        rng, shares = self._rng, self._shares
        while True:
            (flavour,) = rng.choices(list(flavours), list(flavours.values()))
            fails, cancel, twice = (rng.random() < share for share in (shares.fail, shares.cancel, shares.twice))
            slow_s = _SLOW_CALL_S if flavour == "calls" else shares.slow_s
            seconds = round(rng.uniform(*slow_s), 1) if rng.random() < shares.slow else 0
            request = self.one(flavour, seconds, fails=fails and flavour != "calls")
            expected = (*request.expected, "cancelled") if cancel else request.expected
            yield replace(request, expected=expected, cancel=cancel, twice=twice)

    def timed(self) -> Iterator[Request]:
        """Yield runs as `mixed` does, and such that only time brings on: a retry after a delay, within a deadline."""
        for request in self.mixed():
            yield request if self._rng.random() < 0.7 else self.one("timed")

    def rude(self) -> Iterator[Request]:
        """Yield runs as `mixed` does, jobs with files, and calls that block their loop or raise no Exception."""
        for request in self.mixed():
            (flavour,) = self._rng.choices(("", "files", "escapes", "blocks"), (60, 25, 10, 5))
            yield self.one(flavour, fails=flavour == "escapes") if flavour else request

    def winding(self) -> Iterator[Request]:
        """Yield runs as `rude` does, and such with branches, added tasks, maps, inner runs, aborts and checkpoints."""
        for request in self.rude():
            (flavour,) = self._rng.choices(("", "branches", "grows", "halts", "parts"), (66, 6, 10, 6, 12))
            yield self.one(flavour, fails=flavour == "halts") if flavour else request

    def hindered(self) -> Iterator[Request]:
        """Yield short jobs and calls that may fail for want of room."""
        for request in self.mixed():
            yield replace(request, expected=(*request.expected, "failed"))

    def leased(self, lease_s: float | None, shortest_s: float, longest_s: float) -> Iterator[Request]:
        """Yield long jobs and calls without end, under this lease (None: the deployment's)."""
        while True:
            seconds, call = round(self._rng.uniform(shortest_s, longest_s), 1), self._rng.random() < 0.5
            yield self._request(workflows.long(self._history, lease_s, call), {"seconds": seconds})

    def one(self, flavour: str, seconds: float = 0, *, fails: bool = False) -> Request:
        """Return a run of a flavour, a function of `workflows`; what can fail ends with exit code 3."""
        definition: Definition = getattr(workflows, flavour)(self._history)
        return self._request(definition, {"seconds": seconds, "code": 3 if fails else 0})

    def pinned(self, host: str) -> Request:
        """Return a short job that only this host may do."""
        return self._request(workflows.pinned(self._history, host), {})

    def alike(self, flavour: str) -> Iterator[Request]:
        """Yield short runs of one flavour without end."""
        while True:
            yield self.one(flavour)

    def many(self, tasks: int, *, gate: Path | None = None) -> Request:
        """Return a run of so many calls that note nothing; their results tell. They wait until the gate is there."""
        return self._request(workflows.many(tasks, str(gate or "")), {})

    def _request(self, workflow: Definition, params: dict[str, Any]) -> Request:
        self._number += 1
        key, priority = f"{self._name}-{self._number:06d}", self._rng.choice((2, 4, 6, 9))
        run = RunRequest(
            key=key,
            params={"n": self._number, **params},
            priority=None if workflow["workflow"] == "classes" else priority,
        )
        return Request(workflow, run, ("failed" if params.get("code") else "succeeded",))
