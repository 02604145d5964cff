"""`repeat`: a task that runs again and again, each time with its output before."""

from __future__ import annotations

from datetime import timedelta

from pydantic import Field

from warrener.rules.retries import Duration
from warrener.workflows.written import Written

FIRST = {"iteration": 1, "former": None}
"""The further names of a task with `repeat`, in its first iteration; `former` is the output of the one before."""


class Repeat(Written):
    """The fields of `repeat`."""

    max: int = Field(ge=1, le=100_000, strict=True)
    until: str | None = None
    """An expression; once it is true, the task has succeeded. It also knows `output`."""
    delay: Duration = timedelta()

    def packed(self) -> dict[str, int | float | str | None]:
        """Return the fields as the row of a task keeps them."""
        return {"max": self.max, "until": self.until, "delay_s": self.delay.total_seconds()}
