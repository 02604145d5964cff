"""The requests: runs of several kinds with a seed, and the ends that are right for each."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from random import Random
from typing import Any

from tests.support.load import workflows
from tests.support.load.workflows import WorkflowDict
from warrener.messages.submissions import RunSubmission


@dataclass(frozen=True, slots=True)
class LoadRequest:
    """One run to ask for; `expected` are the ends that are right for it."""

    workflow: WorkflowDict
    run: RunSubmission
    expected: tuple[str, ...]
    cancel: bool = False
    twice: bool = False

    @property
    def workflow_kind(self) -> str:
        """The name of its workflow."""
        return str(self.workflow["workflow"])


@dataclass(frozen=True, slots=True)
class LoadMix:
    """How many of a mixed load fail, are slow, are cancelled, or are submitted twice; each between 0 and 1."""

    fail: float = 0.1
    slow: float = 0.15
    cancel: float = 0.08
    twice: float = 0.1
    slow_s: tuple[float, float] = (0.5, 3.0)
    """How long the slow jobs take. A call dies with its worker, so it is shorter."""


_SLOW_CALL_S = (0.5, 1.5)
JOBS_AND_CALLS = {"jobs": 2, "calls": 3}


class LoadGenerator:
    """Makes requests. The same seed gives the same ones, whatever becomes of them."""

    def __init__(self, history: Path | None, rng: Random, shares: LoadMix | None = None, *, name: str = "run") -> None:
        """Every key begins with the name. Without a history, jobs note nothing."""
        self._history, self._rng, self._name = str(history or ""), rng, name
        self._shares = shares or LoadMix()
        self._number = 0

    def generate_mixed(self, workflow_kinds: Mapping[str, int] = JOBS_AND_CALLS) -> Iterator[LoadRequest]:
        """Yield runs without end, so many of each flavour; some fail, are cancelled, or are submitted twice."""
        rng, shares = self._rng, self._shares
        while True:
            (workflow_kind,) = rng.choices(list(workflow_kinds), list(workflow_kinds.values()))
            fails, cancel, twice = (rng.random() < share for share in (shares.fail, shares.cancel, shares.twice))
            slow_s = _SLOW_CALL_S if workflow_kind == "calls" else shares.slow_s
            seconds = round(rng.uniform(*slow_s), 1) if rng.random() < shares.slow else 0
            request = self.make_request(workflow_kind, seconds, fails=fails and workflow_kind != "calls")
            expected = (*request.expected, "cancelled") if cancel else request.expected
            yield replace(request, expected=expected, cancel=cancel, twice=twice)

    def generate_timed(self) -> Iterator[LoadRequest]:
        """Yield runs as `mixed` does, and such that only time brings on: a retry after a delay, within a deadline."""
        for request in self.generate_mixed():
            yield request if self._rng.random() < 0.7 else self.make_request("timed")

    def generate_misbehaving(self) -> Iterator[LoadRequest]:
        """Yield runs as `mixed` does, jobs with files, and calls that block their loop or raise no Exception."""
        for request in self.generate_mixed():
            (workflow_kind,) = self._rng.choices(("", "files", "escapes", "blocks"), (60, 25, 10, 5))
            yield self.make_request(workflow_kind, fails=workflow_kind == "escapes") if workflow_kind else request

    def generate_complex(self) -> Iterator[LoadRequest]:
        """Yield runs as `rude` does, and such with branches, added tasks, maps, inner runs, aborts and checkpoints."""
        for request in self.generate_misbehaving():
            (workflow_kind,) = self._rng.choices(("", "branches", "grows", "halts", "parts"), (66, 6, 10, 6, 12))
            yield self.make_request(workflow_kind, fails=workflow_kind == "halts") if workflow_kind else request

    def generate_may_fail(self) -> Iterator[LoadRequest]:
        """Yield short jobs and calls that may fail for want of room."""
        for request in self.generate_mixed():
            yield replace(request, expected=(*request.expected, "failed"))

    def generate_leased(self, lease_s: float | None, shortest_s: float, longest_s: float) -> Iterator[LoadRequest]:
        """Yield long jobs and calls without end, under this lease (None: the deployment's)."""
        while True:
            seconds, call = round(self._rng.uniform(shortest_s, longest_s), 1), self._rng.random() < 0.5
            yield self._build_request(workflows.long(self._history, lease_s, call), {"seconds": seconds})

    def make_request(self, workflow_kind: str, seconds: float = 0, *, fails: bool = False) -> LoadRequest:
        """Return a run of a flavour, a function of `workflows`; what can fail ends with exit code 3."""
        definition: WorkflowDict = getattr(workflows, workflow_kind)(self._history)
        return self._build_request(definition, {"seconds": seconds, "code": 3 if fails else 0})

    def make_pinned(self, host: str) -> LoadRequest:
        """Return a short job that only this host may do."""
        return self._build_request(workflows.pinned(self._history, host), {})

    def generate_uniform(self, workflow_kind: str) -> Iterator[LoadRequest]:
        """Yield short runs of one flavour without end."""
        while True:
            yield self.make_request(workflow_kind)

    def make_large(self, tasks: int, *, gate: Path | None = None) -> LoadRequest:
        """Return a run of so many calls that note nothing; their results tell. They wait until the gate is there."""
        return self._build_request(workflows.many(tasks, str(gate or "")), {})

    def _build_request(self, workflow: WorkflowDict, params: dict[str, Any]) -> LoadRequest:
        self._number += 1
        key, priority = f"{self._name}-{self._number:06d}", self._rng.choice((2, 4, 6, 9))
        run = RunSubmission(
            key=key,
            params={"n": self._number, **params},
            priority=None if workflow["workflow"] == "classes" else priority,
        )
        return LoadRequest(workflow, run, ("failed" if params.get("code") else "succeeded",))
