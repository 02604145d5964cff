"""Removes the run directories, environments and cached input files that a site no longer needs.

A cleanup scans the site, looks up which runs have finished, selects candidates by a `SiteCleanupPolicy`, and removes
them. The candidate that has been idle the longest is removed first. Anything that is still in use is never removed.
"""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import Final

from warrener.core.ids import NAME_REGEX, RunId, is_project_name
from warrener.environments.images import release_image
from warrener.environments.lifecycle import UNKNOWN_RUN, get_uses_dir, list_uses, lock_if_unused, record_use
from warrener.fs.cache_eviction import is_in_use
from warrener.fs.cleanup_policy import (
    CleanupCandidate,
    CleanupResult,
    RunStatusLike,
    RunStatusLookup,
    SelectedRemoval,
    SiteCleanupPolicy,
)
from warrener.fs.safe_io import get_filesystem_time_s, open_directory, open_for_append
from warrener.fs.site_layout import SiteLayout
from warrener.fs.tree_removal import DiskUsage, FileCallback, empty_trash, measure_disk_usage, move_to_trash
from warrener.targets.attempt_dir import is_running

_RUN_PATTERN: Final = re.compile(r"([0-9a-hjkmnp-tv-z]{16})")
_PROJECT_PATTERN: Final = re.compile(f"({NAME_REGEX})")
_ATTEMPT_PATTERN: Final = re.compile(r"(?:lost-)?([0-9a-hjkmnp-tv-z]{16})-\d{1,9}-\d{1,9}")
_ENVIRONMENT_PATTERN: Final = re.compile(r"([0-9a-f]{32})")
_INPUT_PATTERN: Final = re.compile(rf"((?:url-)?[0-9a-f]{{64}}(?:\.{NAME_REGEX})?|\.[0-9a-f]{{16}}\.part)")

DirectoryEntry = tuple[Path, str]
"""A directory, and the name of an entry in it."""


@dataclass(frozen=True, slots=True)
class EnvironmentUsage:
    """An environment and the runs that use it, each with the time of its last use."""

    directory: Path
    uses: Mapping[RunId, float]
    markers: Mapping[str, float]
    """All usage markers found on disk, including those whose name is not a run ID."""

    @property
    def entries(self) -> list[DirectoryEntry]:
        return [
            (self.directory.parent, self.directory.name),
            (self.directory.parent, get_uses_dir(self.directory).name),
        ]


def list_run_entries(site: SiteLayout) -> dict[RunId, list[DirectoryEntry]]:
    """Return the directory entries that belong to each run at a site."""
    found: dict[RunId, list[DirectoryEntry]] = {}
    directories = [
        (directory, _RUN_PATTERN) for directory in (*list_project_dirs(site), site.replaced_dir, site.failed_dir)
    ]
    directories += [(directory, _ATTEMPT_PATTERN) for directory in (site.attempts_dir, site.outputs_dir, site.work_dir)]
    for directory, pattern in directories:
        for run, name in _iter_matching_names(directory, pattern):
            found.setdefault(RunId(run), []).append((directory, name))
    return found


def list_project_dirs(site: SiteLayout) -> list[Path]:
    """Return the directories that contain run directories, one per project."""
    named = sorted(name for _, name in _iter_matching_names(site.runs_dir, _PROJECT_PATTERN) if is_project_name(name))
    return [site.runs_dir, *(site.runs_dir / name for name in named if _is_readable_directory(site.runs_dir / name))]


def _is_readable_directory(directory: Path) -> bool:
    """Return whether a path is a readable directory. Jobs may have created other files next to the runs."""
    try:
        with open_directory(directory):
            return True
    except OSError:
        return False


def list_environments(site: SiteLayout) -> list[EnvironmentUsage]:
    """Return the environments at a site, with their usage."""
    return [
        _load_environment_usage(site.environments_dir / name)
        for _, name in _iter_matching_names(site.environments_dir, _ENVIRONMENT_PATTERN)
    ]


def list_cached_inputs(site: SiteLayout) -> list[str]:
    """Return the names of the files in the input cache, including incomplete downloads."""
    return [name for _, name in _iter_matching_names(site.input_cache_dir, _INPUT_PATTERN)]


def _load_environment_usage(directory: Path) -> EnvironmentUsage:
    markers = list_uses(directory)
    if not markers:
        with suppress(OSError):
            record_use(directory, UNKNOWN_RUN)
            markers = list_uses(directory)
    uses = {RunId(name): at for name, at in markers.items() if _RUN_PATTERN.fullmatch(name)}
    return EnvironmentUsage(directory, uses, markers)


def _iter_matching_names(directory: Path, pattern: re.Pattern[str]) -> Iterator[tuple[str, str]]:
    """Yield the pattern's first group and the full name for each directory entry whose name matches the pattern."""
    with suppress(FileNotFoundError), open_directory(directory) as dir_fd, os.scandir(dir_fd) as entries:
        for entry in entries:
            if match := pattern.fullmatch(entry.name):
                yield match[1], entry.name


_STATUS_BATCH_SIZE = 500
REMOVAL_BATCH_SIZE = 50
_UNKNOWN_RUN_RETENTION_S = 7 * 86_400.0
"""How long to keep an item whose run is unknown, because it belongs to another database or its use was not recorded."""
_REMOVAL_MARKER_RETENTION_S = 90 * 86_400.0
"""How long a site keeps the marker that records the removal of a run's files, and an unused file digest."""


class CleanupStoppedError(Exception):
    """Raised by the `on_file` callback to abort a cleanup. The next cleanup finishes the work."""


class LocalSiteCleaner:
    """The `Cleaner` for a site on this host. The methods block on disk I/O, and call `on_file` before each file."""

    def __init__(
        self, site: SiteLayout, get_statuses: RunStatusLookup, *, on_file: FileCallback = lambda: None
    ) -> None:
        self._site, self._get_statuses, self._on_file = site, get_statuses, on_file
        self._entries: dict[str, list[DirectoryEntry]] = {}
        self._environments: dict[str, EnvironmentUsage] = {}
        self._stale_markers: list[DirectoryEntry] = []
        self._known_runs: set[RunId] = set()
        self._scanned_at_s = 0.0
        """The start time of the last scan, according to the file system's clock."""
        self.has_only_unknown_runs = False

    def get_free_bytes(self) -> int:
        """Return the free bytes on the site's disk. Raise `OSError` if the site's directory is missing."""
        disk = os.statvfs(self._site.root)
        return disk.f_bavail * disk.f_frsize

    def get_disk_bytes(self) -> int:
        """Return the size of the site's disk in bytes. Raise `OSError` if the site's directory is missing."""
        disk = os.statvfs(self._site.root)
        return disk.f_blocks * disk.f_frsize

    def scan(self, retention: SiteCleanupPolicy) -> Sequence[CleanupCandidate]:
        """Return the site's cleanup candidates.

        Items that the policy cannot remove are measured only if their size matters to the policy.
        """
        self._scanned_at_s, min_age_s = get_filesystem_time_s(self._site.root), _get_min_age_s(retention)
        run_entries, environments = list_run_entries(self._site), list_environments(self._site)
        runs = {*run_entries, *(run for item in environments for run in item.uses)} - {UNKNOWN_RUN}
        statuses = fetch_run_statuses(self._get_statuses, runs)
        self._known_runs = set(statuses)
        self.has_only_unknown_runs = bool(runs) and not statuses
        if self.has_only_unknown_runs:
            return []
        found = [self._scan_run(run, entries, statuses, min_age_s) for run, entries in run_entries.items()]
        found += [self._scan_environment(item, statuses, min_age_s) for item in environments]
        return [item for item in found if item is not None] + [
            self._scan_input(name) for name in list_cached_inputs(self._site)
        ]

    def remove(self, removals: Sequence[SelectedRemoval]) -> CleanupResult:
        """Remove these items unless they are needed again, and finish any removals that earlier cleanups left."""
        result = CleanupResult()
        self._empty_trash(result)
        rest = iter(removals)
        while batch := list(islice(rest, REMOVAL_BATCH_SIZE)):
            runs = {RunId(removal.candidate.name) for removal in batch if removal.candidate.kind == "run"}
            uses = {
                run
                for removal in batch
                if removal.candidate.kind == "environment"
                for run in self._environments[removal.candidate.name].uses
            }
            statuses = fetch_run_statuses(self._get_statuses, runs | uses)
            for removal in batch:
                try:
                    if self._trash_if_unused(removal.candidate, statuses):
                        result.removed.append(removal)
                except OSError as error:
                    result.errors.append(
                        f"{removal.candidate.kind} {removal.candidate.name}: {error.strerror or error}"
                    )
            self._empty_trash(result)
        self._delete_stale_markers()
        return result

    # Scanning

    def _scan_run(
        self,
        run: RunId,
        entries: list[DirectoryEntry],
        statuses: Mapping[RunId, RunStatusLike],
        min_age_s: float | None,
    ) -> CleanupCandidate | None:
        """Measure the size of a run's directories and how long they have been unused.

        They count as unused since the run ended or its files last changed. The result is `None` if they are not yet
        `min_age_s` old.
        """
        status = statuses.get(run)
        over_s = float("inf") if status is None else status.finished_ago_s
        if min_age_s is not None and (over_s is None or over_s < min_age_s):
            return None
        self._entries[run] = entries
        usage = self._measure(entries)
        unneeded_s = None if over_s is None else max(0.0, min(over_s, self._scanned_at_s - usage.changed_at_s))
        if status is None and unneeded_s is not None:
            unneeded_s = apply_unknown_run_delay(unneeded_s) if usage.files else None
        return CleanupCandidate(
            "run", run, usage.size_bytes, unneeded_s, retriable=status is not None and status.retriable
        )

    def _scan_environment(
        self, used: EnvironmentUsage, statuses: Mapping[RunId, RunStatusLike], min_age_s: float | None
    ) -> CleanupCandidate | None:
        """Measure the size of an environment and the time since the last run that used it ended.

        The result is `None` if it has not yet been unused for `min_age_s`.
        """
        since: dict[RunId, float | None] = {
            run: statuses[run].finished_ago_s if run in statuses else apply_unknown_run_delay(self._scanned_at_s - at)
            for run, at in used.uses.items()
        }
        finished = {run: over_s for run, over_s in since.items() if over_s is not None}
        last_s = min(finished.values(), default=None)
        unneeded_s = last_s if len(finished) == len(since) else None
        retriable = {run for run in finished if run in statuses and statuses[run].retriable}
        last = min(finished, key=lambda run: finished[run], default=None)
        self._stale_markers += [(get_uses_dir(used.directory), run) for run in finished.keys() - retriable - {last}]
        if min_age_s is not None and (unneeded_s is None or unneeded_s < min_age_s):
            return None
        name = used.directory.name
        self._environments[name], self._entries[name] = used, used.entries
        return CleanupCandidate(
            "environment", name, self._measure(used.entries).size_bytes, unneeded_s, retriable=bool(retriable)
        )

    def _scan_input(self, name: str) -> CleanupCandidate:
        """Measure the size of a cached input file and the time since its last use."""
        self._entries[name] = [(self._site.input_cache_dir, name)]
        usage = self._measure(self._entries[name])
        unneeded_s = None if self._is_in_use(name) else max(0.0, self._scanned_at_s - usage.changed_at_s)
        return CleanupCandidate("input", name, usage.size_bytes, unneeded_s)

    def _is_in_use(self, name: str) -> bool:
        try:
            return is_in_use(name, (self._site.input_cache_dir / name).lstat(), self._scanned_at_s)
        except OSError:
            return False

    def _measure(self, entries: Sequence[DirectoryEntry]) -> DiskUsage:
        usage = DiskUsage()
        for directory, name in entries:
            measure_disk_usage(directory, name, usage, self._on_file)
        return usage

    # Removal

    def _trash_if_unused(self, candidate: CleanupCandidate, statuses: Mapping[RunId, RunStatusLike]) -> bool:
        """Move an item to the trash unless it is needed again. Raise `OSError` if it cannot be moved."""
        if candidate.kind == "input":
            return not self._is_in_use(candidate.name) and self._trash_entries(candidate.name)
        if candidate.kind == "environment":
            used = self._environments[candidate.name]
            if any(self._is_still_needed(run, statuses, candidate) for run in used.uses):
                return False
            self._write_removal_markers({run for run in used.uses if run in statuses and statuses[run].retriable})
            with lock_if_unused(used.directory, used.markers) as free:
                return free and release_image(used.directory) and self._trash_entries(candidate.name)
        if self._is_still_needed(RunId(candidate.name), statuses, candidate) or self._has_running_job(candidate.name):
            return False
        if candidate.retriable:
            self._write_removal_markers([RunId(candidate.name)])
        return self._trash_entries(candidate.name)

    def _has_running_job(self, run: str) -> bool:
        """Return whether one of a run's jobs is still running here. A job can outlive its run."""
        return any(
            is_running(directory / name)
            for directory, name in self._entries[run]
            if directory == self._site.attempts_dir
        )

    def _is_still_needed(
        self, run: RunId, statuses: Mapping[RunId, RunStatusLike], candidate: CleanupCandidate
    ) -> bool:
        """Return whether a run is unfinished, finished after the scan, or has left the database since the scan."""
        status = statuses.get(run)
        if status is None:
            return run in self._known_runs
        return status.finished_ago_s is None or status.finished_ago_s < (candidate.idle_s or 0.0)

    def _write_removal_markers(self, runs: Collection[RunId]) -> None:
        """Record the removal for runs that can be retried, so that a task can explain why its files are missing."""
        if runs:
            self._site.removed_runs_dir.mkdir(exist_ok=True)
            with open_directory(self._site.removed_runs_dir) as removed:
                for run in runs:
                    os.close(open_for_append(run, dir_fd=removed))

    def _trash_entries(self, name: str) -> bool:
        return sum(move_to_trash(directory, entry_name) for directory, entry_name in self._entries[name]) > 0

    def _empty_trash(self, result: CleanupResult) -> None:
        site = self._site
        directories = (
            site.environments_dir,
            site.attempts_dir,
            site.outputs_dir,
            site.input_cache_dir,
            site.work_dir,
            site.replaced_dir,
            site.failed_dir,
        )
        for directory in (*list_project_dirs(site), *directories):
            try:
                failures = empty_trash(directory, self._on_file)
            except OSError as error:
                failures, message = 1, f"{directory}: {error.strerror or error}"
            else:
                message = (
                    f"{directory}/.trash-*: an entry belongs to another user or is a mount point; remove it as root"
                )
            if failures and message not in result.errors:
                result.errors.append(message)

    def _delete_stale_markers(self) -> None:
        """Delete outdated environment usage markers, removal markers and file digests."""
        for directory, name in self._stale_markers:
            with suppress(OSError), open_directory(directory) as uses:
                os.unlink(name, dir_fd=uses)
        for directory in (self._site.removed_runs_dir, self._site.digests_dir):
            with suppress(OSError), open_directory(directory) as dir_fd, os.scandir(dir_fd) as markers:
                for marker in markers:
                    if self._scanned_at_s - marker.stat(follow_symlinks=False).st_mtime > _REMOVAL_MARKER_RETENTION_S:
                        os.unlink(marker.name, dir_fd=dir_fd)


def fetch_run_statuses(get_statuses: RunStatusLookup, runs: Collection[RunId]) -> dict[RunId, RunStatusLike]:
    """Look up the completion status of any number of runs, in batches."""
    rest = iter(sorted(runs))
    found: dict[RunId, RunStatusLike] = {}
    while batch := list(islice(rest, _STATUS_BATCH_SIZE)):
        found.update(get_statuses(batch))
    return found


def _get_min_age_s(retention: SiteCleanupPolicy) -> float | None:
    """Return the shortest idle time at which the policy can remove an item, so that newer ones need not be measured.

    The result is `None` if the policy limits the total size, because every item must then be measured.
    """
    if retention.max_bytes is not None:
        return None
    ages = [retention.older_than_s, None if retention.free_bytes is None else retention.min_age_s]
    return min((age for age in ages if age is not None), default=float("inf"))


def apply_unknown_run_delay(unneeded_s: float) -> float | None:
    """Return the idle time of files whose run is not in the database, or `None` to keep them if it is under a week."""
    return unneeded_s if unneeded_s >= _UNKNOWN_RUN_RETENTION_S else None
