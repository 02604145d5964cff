"""Progress: how far an attempt is by its own words, and when it will probably end.

An attempt says so in lines: a share, and a few words. The share is written as suits the program: `0.4`, `40%`, `4/10`.
A line without one is words alone.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from typing import Final

from warrener.scheduling.alerts import strip_control_characters

MAX_MESSAGE_LENGTH: Final = 100
"""Characters."""
MAX_PROGRESS_LINE_LENGTH: Final = MAX_MESSAGE_LENGTH + 10
"""Characters of a line that `line_of` writes."""
_MAX_REMAINING_S = 1e9
_FRACTION_PATTERN = re.compile(
    r"(?:(\d{1,3}(?:\.\d{1,9})?) ?%|(\d{1,18}) ?/ ?(\d{1,18})|([01]?\.\d{1,18}))(?=[\s:,]|$)[:,]?"
)


@dataclass(frozen=True, slots=True)
class ProgressPoint:
    """The point that an attempt has reached, and the point from which its pace is counted.

    Moments are seconds on any clock that does not jump.
    """

    fraction: float | None
    message: str
    at_s: float
    start_fraction: float = 0.0
    start_s: float = 0.0
    is_waiting: bool = False
    """Whether the words are those of its worker, and say what the attempt waits for."""
    is_target_down: bool = False

    def estimate_remaining_s(self, now_s: float) -> float | None:
        """Return how long the attempt will still take at its pace so far; None if that cannot be told."""
        if self.fraction is None or self.fraction <= self.start_fraction or self.at_s <= self.start_s:
            return None
        remaining_s = (self.at_s - self.start_s) * (1 - self.fraction) / (self.fraction - self.start_fraction)
        return min(_MAX_REMAINING_S, max(0.0, remaining_s - (now_s - self.at_s)))


def sanitize_progress_message(message: str) -> str:
    """Return words as one short and clean line."""
    return " ".join(
        strip_control_characters(message[: 10 * MAX_MESSAGE_LENGTH].encode("utf-8", "replace").decode()).split()
    )[:MAX_MESSAGE_LENGTH].strip()


def parse_progress_line(line: str) -> tuple[float | None, str]:
    """Return the share and the words of a line; both are bounded, and the words are clean."""
    text = sanitize_progress_message(line)
    found = _FRACTION_PATTERN.match(text)
    fraction = None if found is None else _parse_fraction(found)
    return (None, text) if found is None or fraction is None else (fraction, text[found.end() :].strip())


def _parse_fraction(found: re.Match[str]) -> float | None:
    percent, part, total, number = found.groups()
    if percent is not None:
        fraction = float(percent) / 100
    elif part is not None:
        fraction = int(part) / int(total) if int(total) else 2.0
    else:
        fraction = float(number)
    return round(fraction, 4) if fraction <= 1 else None


def format_progress_line(fraction: float | None, message: str) -> str:
    """Write a line that `read_line` reads alike."""
    return message if fraction is None else f"{fraction:.4f} {message}".strip()


def update_progress(before: ProgressPoint | None, fraction: float | None, message: str, now_s: float) -> ProgressPoint:
    """Return the point that a new word tells.

    The pace is counted from the first share: what is before may be a preparation, or the work of an earlier attempt.
    After a step back it is counted anew.
    """
    if fraction is None:
        return (
            ProgressPoint(None, message, now_s)
            if before is None
            else replace(before, message=message, is_waiting=False)
        )
    if before is None or before.fraction is None or fraction < before.fraction:
        return ProgressPoint(fraction, message, now_s, fraction, now_s)
    return replace(before, fraction=fraction, message=message, at_s=now_s)
