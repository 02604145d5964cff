"""The rule that cleans a site: the folder that was unneeded for the longest time goes first; needed folders stay."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final, Literal

RETRIED_WITHIN_S: Final = 30 * 86_400.0
"""How long the folders of a failed run go by age alone, however full the disk is: the run may be retried."""

KEPT_S: Final = 30 * 86_400.0
"""How long every folder stays, unless a setting or option says otherwise."""
_ENOUGH_BYTES: Final = 10 * 10**9


@dataclass(frozen=True, slots=True)
class FoundFolders:
    """The folders of a run at a site, an environment, or a file that was kept for other runs."""

    what: Literal["run", "environment", "input"]
    name: str
    size_bytes: int
    unneeded_s: float | None
    """How long it has been unneeded; None while it is needed."""
    retriable: bool = False
    """Whether it belongs to a run that may be retried."""


@dataclass(frozen=True, slots=True)
class Retention:
    """The rule for folders. Each of the first three fields is a reason by itself; None is none."""

    older_than_s: float | None = None
    """Folders go that were unneeded for this long."""
    most_bytes: int | None = None
    """Folders go until the rest has no more bytes than this."""
    free_bytes: int | None = None
    """Folders go until this much of the disk is free."""
    at_least_s: float = 0.0
    """Folders that were needed within this time stay, however full the disk is."""


def keeping_of(keep_s: float | None, disk_bytes: int) -> Retention:
    """Return the default rule of a site: by age as the setting says, otherwise by age once its disk is nearly full."""
    if keep_s is not None:
        return Retention(older_than_s=keep_s)
    return Retention(free_bytes=min(disk_bytes // 10, _ENOUGH_BYTES), at_least_s=KEPT_S)


@dataclass(frozen=True, slots=True)
class Going:
    """A folder that should go, and the reason."""

    found: FoundFolders
    why: Literal["age", "size", "free space"]


def what_goes(found: Iterable[FoundFolders], keeping: Retention, free_bytes: int) -> Sequence[Going]:
    """Choose the folders that go, in this order. `free_bytes` are the free bytes of the site's disk."""
    there = list(found)
    taken_bytes = sum(one.size_bytes for one in there)
    going: list[Going] = []
    for unneeded_s, one in sorted(
        ((one.unneeded_s, one) for one in there if one.unneeded_s is not None), key=lambda pair: -pair[0]
    ):
        spared_s = max(keeping.at_least_s, RETRIED_WITHIN_S if one.retriable else 0.0)
        if keeping.older_than_s is not None and unneeded_s >= keeping.older_than_s:
            going.append(Going(one, "age"))
        elif unneeded_s < spared_s:
            continue
        elif keeping.most_bytes is not None and taken_bytes > keeping.most_bytes:
            going.append(Going(one, "size"))
        elif keeping.free_bytes is not None and free_bytes < keeping.free_bytes:
            going.append(Going(one, "free space"))
        else:
            continue
        taken_bytes -= one.size_bytes
        free_bytes += one.size_bytes
    return going
