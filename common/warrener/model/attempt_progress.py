"""Parses the progress that an attempt reports, and estimates its remaining time.

An attempt reports progress as lines of text, each with a completed fraction followed by a short message. The fraction
can be written as `0.4`, `40%` or `4/10`. A line without a fraction is only a message.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from typing import Final

from warrener.formats.control_characters import strip_control_characters

MAX_MESSAGE_LENGTH: Final = 100
"""The maximum number of characters in a progress message."""
MAX_PROGRESS_LINE_LENGTH: Final = MAX_MESSAGE_LENGTH + 10
"""The maximum number of characters in a line that `format_progress_line` returns."""
_MAX_REMAINING_S = 1e9
_FRACTION_PATTERN = re.compile(
    r"(?:(\d{1,3}(?:\.\d{1,9})?) ?%|(\d{1,18}) ?/ ?(\d{1,18})|([01]?\.\d{1,18}))(?=[\s:,]|$)[:,]?"
)


@dataclass(frozen=True, slots=True)
class AttemptProgressSample:
    """An attempt's latest progress, and the starting point from which its rate of progress is measured.

    Times are in seconds on any monotonic clock.
    """

    fraction: float | None
    message: str
    at_s: float
    start_fraction: float = 0.0
    start_s: float = 0.0
    is_waiting: bool = False
    """Whether the message comes from the worker, not the task, and describes what the attempt is waiting for."""
    is_target_down: bool = False

    def estimate_remaining_s(self, now_s: float) -> float | None:
        """Estimate the remaining time from the rate of progress so far, or return None if there is too little data."""
        if self.fraction is None or self.fraction <= self.start_fraction or self.at_s <= self.start_s:
            return None
        remaining_s = (self.at_s - self.start_s) * (1 - self.fraction) / (self.fraction - self.start_fraction)
        return min(_MAX_REMAINING_S, max(0.0, remaining_s - (now_s - self.at_s)))


def sanitize_progress_message(message: str) -> str:
    """Return a message as a single short line without control characters."""
    return " ".join(
        strip_control_characters(message[: 10 * MAX_MESSAGE_LENGTH].encode("utf-8", "replace").decode()).split()
    )[:MAX_MESSAGE_LENGTH].strip()


def parse_progress_line(line: str) -> tuple[float | None, str]:
    """Parse a progress line into a fraction between 0 and 1 (or None) and a sanitized message."""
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


def update_progress(
    before: AttemptProgressSample | None, fraction: float | None, message: str, now_s: float
) -> AttemptProgressSample:
    """Return the progress after a new report.

    The rate is measured from the first reported fraction, because the time before it may be setup, and the progress
    before it may be from an earlier attempt. If the fraction decreases, the measurement restarts.
    """
    if fraction is None:
        return (
            AttemptProgressSample(None, message, now_s)
            if before is None
            else replace(before, message=message, is_waiting=False)
        )
    if before is None or before.fraction is None or fraction < before.fraction:
        return AttemptProgressSample(fraction, message, now_s, fraction, now_s)
    return replace(before, fraction=fraction, message=message, at_s=now_s)
