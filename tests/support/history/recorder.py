"""Writing down the trials of a campaign: each has a fault, what was measured, and its end."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from tests.support.history.log import History, Line
from tests.support.waiting import until


@dataclass(slots=True, kw_only=True)
class Trials:
    """The trials of one campaign, numbered from 1."""

    history: History
    number: int = 0

    def begins(self, fault: str, target: str, **more: object) -> int:
        """Write down that a fault begins; return the number of the trial."""
        self.number += 1
        self.history.note("fault", name=fault, target=target, trial=self.number, **more)
        return self.number

    def over(self, fault: str, target: str, trial: int, **more: object) -> None:
        """Write down that a trial is over."""
        self.history.note("over", name=fault, target=target, trial=trial, **more)

    def figure(self, name: str, value: float | None, *, target: str, limit: float | None = None) -> None:
        """Write down what was measured; None: not seen within the time that there was."""
        shown = None if value is None else round(value, 3)
        self.history.note("figure", name=name, value=shown, target=target, limit=limit)

    def count(self, *names: str) -> None:
        """Write down that each of these has happened once more; the verdict has the sums."""
        self.history.note("counted", names=names)

    def wrong(self, text: str, kind: str = "unexpected") -> None:
        """Write down what is wrong and no line of the history shows."""
        self.history.note("wrong", text=text, kind=kind)

    async def first_start(
        self, right: Callable[[Line], bool], since_s: float, *, within_s: float = 30.0
    ) -> float | None:
        """Wait for a start of the right kind after a moment; return the seconds from then to it."""

        def moments() -> list[float]:
            self.history.look()
            return [line["at"] for line in self.history.since(since_s) if right(line)]

        try:
            return max(0.0, float(min(await until(moments, within_s=within_s))) - since_s)
        except TimeoutError:
            return None
