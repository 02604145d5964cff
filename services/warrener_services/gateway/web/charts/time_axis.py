"""The time axis of a Gantt chart, on which long idle periods are folded into narrow gaps."""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Sequence
from itertools import chain, count
from typing import NamedTuple

GAP_PERCENT = 5.0
"""The width of a folded gap."""
_MIN_TICK_DISTANCE = 11.0
"""The minimum distance between ticks in percent, which leaves room for their labels."""
_MINUTE = 60
_HOUR = 3_600
_DAY = 86_400
_STEPS_S = (
    *(number / 1000 for number in (0.1, 0.2, 0.5, 1, 2, 5, 10, 20, 50, 100, 200, 500)),
    *(number * unit for unit in (1, _MINUTE) for number in (1, 2, 5, 10, 15, 30)),
    *(number * _HOUR for number in (1, 2, 3, 6, 12)),
)


class Tick(NamedTuple):
    """A round time with its position in percent."""

    time_s: float
    position: float
    label: str


class TimeAxis:
    """Maps the times of a window to positions from 0 to 100 percent."""

    def __init__(self, start_s: float, end_s: float, gaps: Sequence[tuple[float, float]], *, is_growing: bool) -> None:
        """Create an axis.

        Args:
            start_s: The start of the window.
            end_s: Its end, which is after its start.
            gaps: The sorted periods to fold. They must not cover the whole window.
            is_growing: Whether the window ends at the current time. The axis then extends to the next tick, so that
                it seldom changes.
        """
        busy_s = end_s - start_s - sum(end - start for start, end in gaps)
        busy_percent = 100 - GAP_PERCENT * len(gaps)
        days = (number * 10**power * _DAY for power in count() for number in (1, 2, 5))
        # A step must remain wide enough when the axis is extended by one.
        self.step_s = next(
            step_s
            for step_s in chain(_STEPS_S, days)
            if step_s / (busy_s + step_s * is_growing) * busy_percent >= _MIN_TICK_DISTANCE
        )
        if is_growing and not (gaps and gaps[-1][1] == end_s):
            extension_s = math.ceil(end_s / self.step_s) * self.step_s - end_s
            end_s = end_s + extension_s
            busy_s = busy_s + extension_s
        self._times_s = [start_s, *chain.from_iterable(gaps), end_s]
        self._positions = [0.0]
        for index, (first_s, last_s) in enumerate(zip(self._times_s, self._times_s[1:], strict=False)):
            width = GAP_PERCENT if index % 2 else (last_s - first_s) / busy_s * busy_percent
            self._positions.append(self._positions[-1] + width)

    def locate(self, time_s: float) -> float:
        """Return the position of a time. Times outside the window are at its nearer end."""
        index = bisect_right(self._times_s, time_s)
        if index in (0, len(self._times_s)):
            return 100.0 if index else 0.0
        first_s, last_s = self._times_s[index - 1 : index + 1]
        first, last = self._positions[index - 1 : index + 1]
        return round(first + (time_s - first_s) / (last_s - first_s) * (last - first), 2)

    def list_ticks(self) -> list[Tick]:
        """Return the multiples of `step_s` outside the gaps, as far as their labels have room."""
        ticks: list[Tick] = []
        for first_s, last_s in zip(self._times_s[::2], self._times_s[1::2], strict=True):
            for multiple in range(math.ceil(first_s / self.step_s), math.floor(last_s / self.step_s + 1e-9) + 1):
                time_s = multiple * self.step_s
                position = self.locate(time_s)
                if not ticks or position - ticks[-1].position >= _MIN_TICK_DISTANCE - 0.1:
                    ticks.append(Tick(time_s, position, self.format_time(time_s)))
        return ticks

    def format_time(self, time_s: float) -> str:
        """Format a time with the precision of the ticks, such as `250 ms`, `40 s`, `12:30` or `2 h 15 min`."""
        decimals = max(0, -math.floor(math.log10(self.step_s) + 1e-9))
        time_s = round(time_s, decimals)
        if not time_s:
            return "0"
        if self.step_s >= _MINUTE:
            minutes = round(time_s / _MINUTE)
            parts = (minutes // 1_440, "d"), (minutes // 60 % 24, "h"), (minutes % 60, "min")
            return " ".join(f"{number} {unit}" for number, unit in parts if number) or "0"
        if self._times_s[-1] < 1:
            return f"{time_s * 1000:.{max(0, decimals - 3)}f} ms"
        if self._times_s[-1] <= 2 * _MINUTE:
            return f"{time_s:.{decimals}f} s"
        hours, minutes = divmod(int(time_s // _MINUTE), 60)
        seconds = f"{time_s % _MINUTE:0{decimals + 3 if decimals else 2}.{decimals}f}"
        return f"{hours}:{minutes:02}:{seconds}" if self._times_s[-1] >= _HOUR else f"{minutes}:{seconds}"
