"""Writing down the trials of a campaign: each has a fault, what was measured, and its end."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from tests.support.history.log import HistoryEntry, HistoryLog
from tests.support.waiting import wait_until


@dataclass(slots=True, kw_only=True)
class TrialRecorder:
    """The trials of one campaign, numbered from 1."""

    history: HistoryLog
    trial_count: int = 0

    def begin_trial(self, fault: str, target: str, **more: object) -> int:
        """Write down that a fault begins; return the number of the trial."""
        self.trial_count += 1
        self.history.append("fault", name=fault, target=target, trial=self.trial_count, **more)
        return self.trial_count

    def end_trial(self, fault: str, target: str, trial: int, **more: object) -> None:
        """Write down that a trial is over."""
        self.history.append("over", name=fault, target=target, trial=trial, **more)

    def record_metric(self, name: str, value: float | None, *, target: str, limit: float | None = None) -> None:
        """Write down what was measured; None: not seen within the time that there was."""
        rounded = None if value is None else round(value, 3)
        self.history.append("figure", name=name, value=rounded, target=target, limit=limit)

    def count(self, *names: str) -> None:
        """Write down that each of these has happened once more; the verdict has the sums."""
        self.history.append("counted", names=names)

    def record_violation(self, text: str, kind: str = "unexpected") -> None:
        """Write down what is wrong and no line of the history shows."""
        self.history.append("wrong", text=text, kind=kind)

    async def wait_for_start(
        self, matches: Callable[[HistoryEntry], bool], since_s: float, *, within_s: float = 30.0
    ) -> float | None:
        """Wait for a start of the right kind after a moment; return the seconds from then to it."""

        def moments() -> list[float]:
            self.history.poll()
            return [line["at"] for line in self.history.list_starts_since(since_s) if matches(line)]

        try:
            return max(0.0, float(min(await wait_until(moments, timeout_s=within_s))) - since_s)
        except TimeoutError:
            return None
