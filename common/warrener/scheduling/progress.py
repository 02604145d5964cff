"""Progress: how far an attempt is by its own words, and when it will probably end.

An attempt says so in lines: a share, and a few words. The share is written as suits the program: `0.4`, `40%`, `4/10`.
A line without one is words alone.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from typing import Final

from warrener.scheduling.alerts import clean

MOST_WORDS: Final = 100
"""Characters."""
MOST_LINE: Final = MOST_WORDS + 10
"""Characters of a line that `line_of` writes."""
_LONGEST_S = 1e9
_SHARE = re.compile(r"(?:(\d{1,3}(?:\.\d{1,9})?) ?%|(\d{1,18}) ?/ ?(\d{1,18})|([01]?\.\d{1,18}))(?=[\s:,]|$)[:,]?")


@dataclass(frozen=True, slots=True)
class Reached:
    """The point that an attempt has reached, and the point from which its pace is counted.

    Moments are seconds on any clock that does not jump.
    """

    share: float | None
    words: str
    at_s: float
    from_share: float = 0.0
    from_s: float = 0.0
    waits: bool = False
    """Whether the words are those of its worker, and say what the attempt waits for."""
    down: bool = False

    def left_s(self, now_s: float) -> float | None:
        """Return how long the attempt will still take at its pace so far; None if that cannot be told."""
        if self.share is None or self.share <= self.from_share or self.at_s <= self.from_s:
            return None
        whole_s = (self.at_s - self.from_s) * (1 - self.share) / (self.share - self.from_share)
        return min(_LONGEST_S, max(0.0, whole_s - (now_s - self.at_s)))


def plain(words: str) -> str:
    """Return words as one short and clean line."""
    return " ".join(clean(words[: 10 * MOST_WORDS].encode("utf-8", "replace").decode()).split())[:MOST_WORDS].strip()


def read_line(line: str) -> tuple[float | None, str]:
    """Return the share and the words of a line; both are bounded, and the words are clean."""
    text = plain(line)
    found = _SHARE.match(text)
    share = None if found is None else _share(found)
    return (None, text) if found is None or share is None else (share, text[found.end() :].strip())


def _share(found: re.Match[str]) -> float | None:
    percent, part, whole, number = found.groups()
    if percent is not None:
        share = float(percent) / 100
    elif part is not None:
        share = int(part) / int(whole) if int(whole) else 2.0
    else:
        share = float(number)
    return round(share, 4) if share <= 1 else None


def line_of(share: float | None, words: str) -> str:
    """Write a line that `read_line` reads alike."""
    return words if share is None else f"{share:.4f} {words}".strip()


def reach(before: Reached | None, share: float | None, words: str, now_s: float) -> Reached:
    """Return the point that a new word tells.

    The pace is counted from the first share: what is before may be a preparation, or the work of an earlier attempt.
    After a step back it is counted anew.
    """
    if share is None:
        return Reached(None, words, now_s) if before is None else replace(before, words=words, waits=False)
    if before is None or before.share is None or share < before.share:
        return Reached(share, words, now_s, share, now_s)
    return replace(before, share=share, words=words, at_s=now_s)
