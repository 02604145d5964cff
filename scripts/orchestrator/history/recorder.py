"""Record the trials of a campaign. Each trial consists of a fault, measurements and an outcome."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from scripts.orchestrator.history.log import HistoryEntry, HistoryLog
from scripts.orchestrator.waiting import wait_until

GIVE_UP_S = 120.0
"""How long to wait for a recovery. It is generous, so that a slow machine does not look like one that is stuck."""


@dataclass(slots=True, kw_only=True)
class TrialRecorder:
    """Writes the trials of one campaign to its history, numbering them from 1."""

    history: HistoryLog
    trial_count: int = 0

    def begin_trial(self, fault: str, target: str, **more: object) -> int:
        """Record the start of a fault, and return the trial number."""
        self.trial_count += 1
        self.history.append("fault", name=fault, target=target, trial=self.trial_count, **more)
        return self.trial_count

    def end_trial(self, fault: str, target: str, trial: int, **more: object) -> None:
        """Record the end of a trial."""
        self.history.append("fault_ended", name=fault, target=target, trial=trial, **more)

    def record_metric(
        self, name: str, value: float | None, *, target: str, limit: float | None = None, goal: float | None = None
    ) -> None:
        """Record a measurement.

        Args:
            name: What was measured, with its unit.
            value: The result, or `None` if the event never happened, which is a violation.
            target: The service, host or task that was measured.
            limit: The maximum that one of Warrener's guarantees promises. A higher value is a violation.
            goal: The maximum that is expected on an idle machine. Higher values are only reported.
        """
        rounded = None if value is None else round(value, 3)
        self.history.append("metric", name=name, value=rounded, target=target, limit=limit, goal=goal)

    def count(self, *names: str) -> None:
        """Increment each of the named counters. The report shows the totals."""
        self.history.append("counted", names=names)

    def record_violation(self, text: str, kind: str = "unexpected") -> None:
        """Record a violation that the checker cannot derive from the other entries."""
        self.history.append("violation", text=text, kind=kind)

    async def wait_for_start(
        self, matches: Callable[[HistoryEntry], bool], since_s: float, *, within_s: float = GIVE_UP_S
    ) -> float | None:
        """Wait for a matching start entry after `since_s`, and return its delay in seconds, or `None` on timeout."""

        def moments() -> list[float]:
            self.history.poll()
            return [line["at"] for line in self.history.list_starts_since(since_s) if matches(line)]

        try:
            return max(0.0, float(min(await wait_until(moments, timeout_s=within_s))) - since_s)
        except TimeoutError:
            return None
