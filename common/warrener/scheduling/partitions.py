"""Paths of data: the name of a data set, and behind it the segments of a partition, as in `sst/2026/03`."""

from __future__ import annotations

import re
from collections.abc import Mapping
from enum import StrEnum
from typing import Literal

from warrener.core.validation import show

LONGEST = 255
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,99}")
_SEGMENT = re.compile(r"[\w=+@-][\w.:=+@,-]*")

CheckResult = Literal["passed", "warned", "failed"]
Standard = Literal["announced", "checked"]


class VersionState(StrEnum):
    """The state of a version. Only the newest version of a partition counts."""

    ANNOUNCED = "announced"
    CHECKED = "checked"
    BLOCKED = "blocked"
    RETRACTED = "retracted"


def grade(state: str) -> int:
    """Rank a state, or the standard that somebody needs: 0 is unusable."""
    return {"announced": 1, "checked": 2}.get(state, 0)


def state_by(checks: Mapping[str, str]) -> VersionState:
    """Return the state of a version with these results."""
    if "failed" in checks.values():
        return VersionState.BLOCKED
    return VersionState.CHECKED if checks else VersionState.ANNOUNCED


def check_topic_name(name: str) -> str:
    """Return the name of a data set or an event; raises ValueError."""
    if not _NAME.fullmatch(name):
        raise ValueError(
            f"expected a name of up to 100 letters, digits, . _ and -, without templates, got {show(name)}"
        )
    return name


def check_path(path: str, *, stars: bool = False) -> str:
    """Return a path; raises ValueError. With `stars`, a segment may be `*`."""
    name, *segments = path.split("/")
    check_topic_name(name)
    if len(path) > LONGEST or not all(_SEGMENT.fullmatch(one) or (stars and one == "*") for one in segments):
        rule = f"segments of letters, digits and . : = + @ , _ -{', or one *' * stars}; {LONGEST} characters in all"
        raise ValueError(f"expected a path such as sst/2026-03-01 ({rule}), got {show(path)}")
    return path


def fits(pattern: str, path: str) -> bool:
    """Tell whether a path is that of a pattern, or lies below it; `*` is any segment."""
    wanted, segments = pattern.split("/"), path.split("/")
    return len(wanted) <= len(segments) and all(one in ("*", its) for one, its in zip(wanted, segments, strict=False))
