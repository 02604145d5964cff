"""The rules that select what a site cleanup removes, and the interface of the objects that carry a cleanup out."""

from __future__ import annotations

from collections.abc import Callable, Collection, Coroutine, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from typing import Any, Final, Literal, Protocol

from warrener.core.ids import RunId

RETRIABLE_RETENTION_S: Final = 30 * 86_400.0
"""How long a failed run's directories are exempt from removal for size or free space, because it may be retried."""

DEFAULT_RETENTION_S: Final = 30 * 86_400.0
"""The minimum time for which every directory is kept, unless a setting or an option overrides it."""
_MAX_FREE_TARGET_BYTES: Final = 10 * 10**9


@dataclass(frozen=True, slots=True)
class CleanupCandidate:
    """An item that a cleanup may remove: a run's directories, an environment, or a cached input file."""

    kind: Literal["run", "environment", "input"]
    name: str
    size_bytes: int
    idle_s: float | None
    """The seconds since the item was last needed, or `None` if it is still needed."""
    retriable: bool = False
    """Whether the item belongs to a run that can be retried."""


@dataclass(frozen=True, slots=True)
class SiteCleanupPolicy:
    """The rules that select which files a site cleanup removes: by age, by total size, or by free disk space.

    Each of these three rules is independent, and `None` disables it.
    """

    older_than_s: float | None = None
    """Remove items that have been idle for at least this long."""
    max_bytes: int | None = None
    """Remove items until the remaining ones use no more than this many bytes."""
    free_bytes: int | None = None
    """Remove items until this many bytes are free on the disk."""
    min_age_s: float = 0.0
    """Never remove an item for size or free space if it was needed within this time."""


def get_default_retention(retention_s: float | None, disk_bytes: int) -> SiteCleanupPolicy:
    """Return the cleanup policy that a site uses by default.

    If `retention_s` is set, items are removed at that age. Otherwise old items are removed only when the disk is nearly
    full.
    """
    if retention_s is not None:
        return SiteCleanupPolicy(older_than_s=retention_s)
    return SiteCleanupPolicy(free_bytes=min(disk_bytes // 10, _MAX_FREE_TARGET_BYTES), min_age_s=DEFAULT_RETENTION_S)


@dataclass(frozen=True, slots=True)
class SelectedRemoval:
    """A run directory, environment or cached file that a site cleanup has selected for removal, and the reason."""

    candidate: CleanupCandidate
    reason: Literal["age", "size", "free space"]


def select_removals(
    found: Iterable[CleanupCandidate], retention: SiteCleanupPolicy, free_bytes: int
) -> Sequence[SelectedRemoval]:
    """Return the cleanup candidates that the policy says to remove, longest unused first.

    `free_bytes` is the current free space on the site's disk.
    """
    candidates = list(found)
    used_bytes = sum(candidate.size_bytes for candidate in candidates)
    removals: list[SelectedRemoval] = []
    for unneeded_s, candidate in sorted(
        ((candidate.idle_s, candidate) for candidate in candidates if candidate.idle_s is not None),
        key=lambda pair: -pair[0],
    ):
        protected_s = max(retention.min_age_s, RETRIABLE_RETENTION_S if candidate.retriable else 0.0)
        if retention.older_than_s is not None and unneeded_s >= retention.older_than_s:
            removals.append(SelectedRemoval(candidate, "age"))
        elif unneeded_s < protected_s:
            continue
        elif retention.max_bytes is not None and used_bytes > retention.max_bytes:
            removals.append(SelectedRemoval(candidate, "size"))
        elif retention.free_bytes is not None and free_bytes < retention.free_bytes:
            removals.append(SelectedRemoval(candidate, "free space"))
        else:
            continue
        used_bytes -= candidate.size_bytes
        free_bytes += candidate.size_bytes
    return removals


class RunStatusLike(Protocol):
    """The fields of `warrener.messages.control.RunCompletionStatus`, for SSH hosts, which cannot import that module."""

    @property
    def finished_ago_s(self) -> float | None: ...
    @property
    def retriable(self) -> bool: ...


RunStatusLookup = Callable[[Collection[RunId]], Mapping[RunId, RunStatusLike]]
"""Looks up the completion status of runs. It omits unknown runs, and raises if the lookup fails."""


@dataclass(slots=True)
class CleanupResult:
    """The items that a cleanup removed, and the errors that occurred."""

    removed: list[SelectedRemoval] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)


class Cleaner(Protocol):
    """Cleans up one site. The methods block, and raise `OSError` or `UnavailableError` if the site is inaccessible."""

    has_only_unknown_runs: bool
    """Whether the last scan found runs, but the database knows none of them.

    The site may then belong to another installation, so the scan returns no candidates.
    """

    def get_free_bytes(self) -> int:
        """Return the free space on the site's disk."""
        ...

    def get_disk_bytes(self) -> int:
        """Return the size of the site's disk."""
        ...

    def scan(self, retention: SiteCleanupPolicy) -> Sequence[CleanupCandidate]:
        """Return the site's run directories, environments and cached files as candidates for removal.

        Those that cannot affect the result of `select_removals` may be omitted.
        """
        ...

    def remove(self, removals: Sequence[SelectedRemoval]) -> CleanupResult:
        """Remove the selected items, except those that have become needed again since the scan."""
        ...


CoroutineRunner = Callable[[Coroutine[Any, Any, Any]], Any]
"""Runs a coroutine on the caller's event loop, blocks until it has finished, and returns its result."""

CleanerFactory = Callable[[RunStatusLookup, CoroutineRunner], AbstractAsyncContextManager[Cleaner | None]]
"""The signature of `TargetProvider.open_cleaner`."""
