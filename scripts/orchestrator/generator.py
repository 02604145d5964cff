"""Generate a reproducible stream of run requests, each with the final states that are acceptable for it."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from random import Random
from typing import Any

from scripts.orchestrator import workflows
from scripts.orchestrator.workflows import WorkflowDict
from warrener.messages.submissions import RunSubmission


@dataclass(frozen=True, slots=True)
class LoadRequest:
    """One run to submit. `expected` lists its acceptable final states."""

    workflow: WorkflowDict
    run: RunSubmission
    expected: tuple[str, ...]
    cancel: bool = False
    twice: bool = False

    @property
    def workflow_kind(self) -> str:
        """The name of the request's workflow."""
        return str(self.workflow["workflow"])


@dataclass(frozen=True, slots=True)
class LoadMix:
    """The fractions (0 to 1) of runs in a mixed load that fail, are slow, are cancelled, or are submitted twice."""

    fail: float = 0.1
    slow: float = 0.15
    cancel: float = 0.08
    twice: float = 0.1
    slow_s: tuple[float, float] = (0.5, 3.0)
    """The range of durations of slow jobs. Slow calls are shorter, because a call dies with its worker."""


_SLOW_CALL_S = (0.5, 1.5)
JOBS_AND_CALLS = {"jobs": 2, "calls": 3}


class LoadGenerator:
    """Generates run requests. The sequence depends only on the seed, and not on the outcome of the runs."""

    def __init__(self, history: Path | None, rng: Random, mix: LoadMix | None = None, *, name: str = "run") -> None:
        """Create a generator whose run keys start with `name`. If `history` is `None`, jobs log nothing."""
        self._history, self._rng, self._name = str(history or ""), rng, name
        self._mix = mix or LoadMix()
        self._number = 0

    def generate_mixed(self, workflow_kinds: Mapping[str, int] = JOBS_AND_CALLS) -> Iterator[LoadRequest]:
        """Yield runs forever, choosing workflows by weight. Some runs fail, are cancelled, or are submitted twice."""
        rng, mix = self._rng, self._mix
        while True:
            (workflow_kind,) = rng.choices(list(workflow_kinds), list(workflow_kinds.values()))
            fails, cancel, twice = (rng.random() < share for share in (mix.fail, mix.cancel, mix.twice))
            slow_s = _SLOW_CALL_S if workflow_kind == "calls" else mix.slow_s
            seconds = round(rng.uniform(*slow_s), 1) if rng.random() < mix.slow else 0
            request = self.make_request(workflow_kind, seconds, fails=fails and workflow_kind != "calls")
            expected = (*request.expected, "cancelled") if cancel else request.expected
            yield replace(request, expected=expected, cancel=cancel, twice=twice)

    def generate_timed(self) -> Iterator[LoadRequest]:
        """Yield the runs of `generate_mixed`, and runs that depend on timers: a delayed retry within a deadline."""
        for request in self.generate_mixed():
            yield request if self._rng.random() < 0.7 else self.make_request("timed")

    def generate_misbehaving(self) -> Iterator[LoadRequest]:
        """Yield the runs of `generate_mixed`, jobs with files, and calls that block or raise `BaseException`."""
        for request in self.generate_mixed():
            (workflow_kind,) = self._rng.choices(("", "files", "escapes", "blocks"), (60, 25, 10, 5))
            yield self.make_request(workflow_kind, fails=workflow_kind == "escapes") if workflow_kind else request

    def generate_complex(self) -> Iterator[LoadRequest]:
        """Yield the runs of `generate_misbehaving`, and runs that use advanced workflow features.

        The features are branches, maps with computed items, `fail_fast`, `finally` and checkpoints.
        """
        for request in self.generate_misbehaving():
            (workflow_kind,) = self._rng.choices(("", "branches", "grows", "halts", "parts"), (66, 6, 10, 6, 12))
            yield self.make_request(workflow_kind, fails=workflow_kind == "halts") if workflow_kind else request

    def generate_may_fail(self) -> Iterator[LoadRequest]:
        """Yield short jobs and calls that are allowed to fail, because the disk may be full."""
        for request in self.generate_mixed():
            yield replace(request, expected=(*request.expected, "failed"))

    def generate_leased(self, lease_s: float | None, shortest_s: float, longest_s: float) -> Iterator[LoadRequest]:
        """Yield long jobs and calls forever, with a lease of `lease_s`, or the default lease if that is `None`."""
        while True:
            seconds, call = round(self._rng.uniform(shortest_s, longest_s), 1), self._rng.random() < 0.5
            yield self._build_request(workflows.long(self._history, lease_s, call=call), {"seconds": seconds})

    def make_request(self, workflow_kind: str, seconds: float = 0, *, fails: bool = False) -> LoadRequest:
        """Return a request for the workflow of this name in `workflows`. With `fails`, its job exits with code 3."""
        definition: WorkflowDict = getattr(workflows, workflow_kind)(self._history)
        return self._build_request(definition, {"seconds": seconds, "code": 3 if fails else 0})

    def make_pinned(self, host: str) -> LoadRequest:
        """Return a request for a short job that can run only on `host`."""
        return self._build_request(workflows.pinned(self._history, host), {})

    def generate_uniform(self, workflow_kind: str) -> Iterator[LoadRequest]:
        """Yield short runs of one workflow forever."""
        while True:
            yield self.make_request(workflow_kind)

    def make_large(self, tasks: int, *, gate: Path | None = None) -> LoadRequest:
        """Return a request for a run of `tasks` calls, which wait until the file `gate` exists if one is given.

        The calls do not log to the history. Only their results are checked.
        """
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
