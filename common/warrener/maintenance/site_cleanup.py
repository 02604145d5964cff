"""Measures and deletes what runs have left in a site's directory besides stored contents.

This module also runs on SSH hosts.

Several installations may use one directory, and each knows only its own runs. They therefore register in `owners/`. In
a directory that has another owner, only the directories of known runs are deleted. All functions block on disk I/O.
"""

from __future__ import annotations

import hashlib
import os
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Literal, NamedTuple

from warrener.core.system.files import measure_disk
from warrener.files.manifest import Manifest
from warrener.files.run_directory import (
    BACKUPS_DIR,
    CHECKPOINTS_DIR,
    STAGING_DIR,
    refresh_run_directory,
    update_run_directory,
)
from warrener.files.undeclared_files import prune_index
from warrener.files.workspace import open_store
from warrener.fs.cancellation import raise_if_cancelled
from warrener.fs.safe_io import get_filesystem_time_s, open_directory, read_regular_file
from warrener.fs.site_layout import SiteLayout
from warrener.fs.tree_removal import DiskUsage, empty_trash, measure_disk_usage, move_to_trash
from warrener.model.ids import RunId
from warrener.targets.attempt_dir import is_running
from warrener.targets.environments.images import release_image
from warrener.targets.environments.lifecycle import UNKNOWN_RUN, get_uses_dir, list_uses, lock_if_unused, record_use

RunVerdict = Literal["finished", "expired", "deleted", "unknown"]
"""Whether a finished run is kept, is not kept, is being deleted with its logs, or is not in the database."""

_RUN_PATTERN = re.compile(r"([0-9a-hjkmnp-tv-z]{16})(?:-\d{1,9}-\d{1,9})?")
_ENVIRONMENT_PATTERN = re.compile(r"[0-9a-f]{32}")
_CODE_PATTERN = re.compile(r"[0-9a-f]{64}")
_UNRECORDED_USE_S = 7 * 86_400.0
"""How long an environment counts as used after its usage markers have disappeared."""
_UNUSED_DIGEST_S = 90 * 86_400.0


class SiteSurvey(NamedTuple):
    """The runs that have left something at a site, its other owners, and the Unix time of its file system."""

    runs: list[str]
    other_owners: list[str]
    time_s: float


class SiteCleanupPlan(NamedTuple):
    """What to delete at a site. The times are those of its file system.

    Attributes:
        project: The project whose files are deleted.
        runs: The verdicts on finished runs. Nothing of any other run is deleted.
        decided_s: When those were made. A run whose directories have changed since then is in use.
        spared_s: The time from which incomplete contents and unpacked code are spared.
        code: The digests of the uploads whose unpacked code is kept.
        is_dry_run: Whether to measure only.
        trimmed: The kept runs that lose their failed jobs' files, their checkpoints and their full logs.
    """

    project: str
    runs: Mapping[RunId, RunVerdict]
    decided_s: float
    spared_s: float
    code: Collection[str]
    is_dry_run: bool
    trimmed: Collection[str] = ()


class SiteCleanupResult(NamedTuple):
    """The size of each deleted item by the kind of item, and what could not be deleted."""

    sizes_bytes: dict[str, list[int]]
    errors: list[str]


class SiteUsage(NamedTuple):
    """What a project keeps at a site besides stored contents, and the size of the site's disk."""

    bytes_by_run: dict[str, int]
    shared_bytes: int
    """Its environments, unpacked code and incomplete contents."""
    disk_bytes: int


def register_owner(site: SiteLayout, owner: str) -> None:
    """Record that an installation keeps files in a directory. `owner` identifies it, and is shown to people."""
    path = _get_owner_path(site, owner)
    if not path.exists():
        site.root.mkdir(mode=0o700, parents=True, exist_ok=True)
        path.parent.mkdir(exist_ok=True)
        path.write_bytes(os.fsencode(owner))


def _get_owner_path(site: SiteLayout, owner: str) -> Path:
    return site.owners_dir / hashlib.sha256(os.fsencode(owner)).hexdigest()[:16]


def survey_site(site: SiteLayout, project: str, owner: str) -> SiteSurvey:
    """Return what a cleanup needs to know about a site."""
    runs = {*_list_run_paths(site, project), *(run for path in _list_environments(site) for run in list_uses(path))}
    runs |= _group_by_run([site.logs_dir, site.journals_dir, site.sources_dir]).keys()
    others = [
        f"{read_regular_file(path, 10_000).decode(errors='replace')} (if that is gone, delete {path})"
        for path in _list(site.owners_dir)
        if path != _get_owner_path(site, owner)
    ]
    time_s = get_filesystem_time_s(site.root) if site.root.exists() else 0.0
    return SiteSurvey(sorted(run for run in runs - {UNKNOWN_RUN} if _RUN_PATTERN.fullmatch(run)), others, time_s)


def measure_site(site: SiteLayout, project: str, runs: Collection[str], *, has_shared: bool) -> SiteUsage:
    """Measure what `clean_site` could delete for some of a project's runs, and with `has_shared`, for all of them.

    Running jobs keep nothing yet. An environment counts for each project that uses it.
    """
    own_runs = {*runs}
    logs = _group_by_run([site.logs_dir])
    paths_by_run = _list_run_paths(site, project)
    bytes_by_run = {}
    for run in own_runs & {*logs, *paths_by_run}:
        paths = [*paths_by_run.get(RunId(run), ()), *logs.get(RunId(run), ())]
        running = {path.name for path in paths if path.parent == site.attempts_dir and is_running(path)}
        view = site.get_run_dir(RunId(run), project)
        others = _measure_paths([path for path in paths if path != view and path.name not in running])
        bytes_by_run[run] = others.size_bytes + _measure_paths([view]).single_link_bytes  # Its links are to the store.
    shared = []
    if has_shared:
        shared = [path for path in _list_environments(site) if not own_runs.isdisjoint(list_uses(path))]
        store = open_store(site, project)
        shared += [site.code_dir / project, store.incoming_dir, *store.list_linked_copies()]
    disk_bytes = measure_disk(site.root)[0] if site.root.exists() else 0
    return SiteUsage(bytes_by_run, _measure_paths(shared).size_bytes, disk_bytes)


def _measure_paths(paths: Iterable[Path]) -> DiskUsage:
    usage = DiskUsage()
    for path in paths:
        measure_disk_usage(path.parent, path.name, usage, raise_if_cancelled)
    return usage


def clean_site(site: SiteLayout, plan: SiteCleanupPlan) -> SiteCleanupResult:
    """Delete the directories of runs, unused environments and code, and incomplete contents."""
    cleanup = _Cleanup(site, plan)
    for run, paths in _list_run_paths(site, plan.project).items():
        if run in plan.runs and not any(is_running(path) for path in paths if path.parent == site.attempts_dir):
            cleanup.clean_run(run, paths)
    cleanup.clean_records()
    for directory in _list_environments(site):
        cleanup.clean_environment(directory)
    for path in _list(site.code_dir / plan.project, _CODE_PATTERN):
        if path.name not in plan.code:
            cleanup.delete("unpacked code", [path], plan.spared_s)
    for path in _list(cleanup.store.incoming_dir):
        cleanup.delete("incomplete files", [path], plan.spared_s)
    for path in cleanup.store.list_linked_copies():
        cleanup.delete("second copies of stored files", [path], float("inf"))
    if not plan.is_dry_run:
        delete_stale_records(site, plan.decided_s)
        prune_index(site, plan.spared_s)
        for directory in (site.work_dir, site.failed_dir, site.attempts_dir, site.environments_dir):
            if empty_trash(directory, raise_if_cancelled):
                cleanup.result.errors.append(f"{directory}/.trash-* has a mount or another owner; remove it as root")
    return cleanup.result


class _Cleanup:
    def __init__(self, site: SiteLayout, plan: SiteCleanupPlan) -> None:
        self._site = site
        self._plan = plan
        self.store = open_store(site, plan.project)
        self.result = SiteCleanupResult({}, [])

    def delete(self, kind: str, paths: list[Path], before_s: float, remove: Callable[[], bool] | None = None) -> None:
        """Count and delete an item, unless it has changed since a time. `remove` replaces the plain deletion."""
        usage = _measure_paths(paths)
        try:
            if usage.changed_at_s < before_s and (self._plan.is_dry_run or (remove() if remove else _remove(paths))):
                self.result.sizes_bytes.setdefault(kind, []).append(usage.size_bytes)
        except OSError as error:
            self.result.errors.append(f"cannot delete {paths[0]}: {error.strerror or error}")

    def clean_run(self, run: RunId, paths: list[Path]) -> None:
        site = self._site
        plan = self._plan
        view = site.get_run_dir(run, plan.project)
        if plan.runs[run] == "finished":
            abandoned = [path for path in paths if path.parent == site.work_dir]
            if not view.is_symlink() and os.path.lexists(view / STAGING_DIR):
                abandoned.append(view / STAGING_DIR)
            if abandoned:
                self.delete("incomplete files", abandoned, plan.decided_s)
            failed = [path for path in paths if path.parent == site.failed_dir]
            if not view.is_symlink() and os.path.lexists(view / CHECKPOINTS_DIR):
                failed.append(view / CHECKPOINTS_DIR)
            if failed and run in plan.trimmed:
                self.delete("files of failed jobs", failed, plan.decided_s)
        elif view.is_symlink() or not view.is_dir():
            self.delete("run directories", paths, plan.decided_s)
        elif paths != [view] or [path.name for path in _list(view)] != [BACKUPS_DIR]:
            own = [*(path for path in paths if path != view), view / CHECKPOINTS_DIR, view / STAGING_DIR]
            self.delete("run directories", own, plan.decided_s, lambda: _remove(own) and self._remove_view(view))

    def clean_records(self) -> None:
        """Delete the full logs of the runs that are not kept, and the journals of deleted runs."""
        for run, paths in _group_by_run([self._site.logs_dir]).items():
            if self._plan.runs.get(run, "finished") != "finished" or run in self._plan.trimmed:
                self.delete("full logs", paths, float("inf"))
        for run, paths in _group_by_run([self._site.journals_dir]).items():
            if self._plan.runs.get(run) in ("deleted", "unknown"):  # A rerun needs it, however old the run is.
                self.delete("journals", paths, float("inf"))
        for run, paths in () if self._plan.is_dry_run else _group_by_run([self._site.sources_dir]).items():
            if run in self._plan.runs:  # The versions of its sources have mattered only while it ran.
                paths[0].unlink(missing_ok=True)

    def _remove_view(self, view: Path) -> bool:
        update_run_directory(view, Manifest(), self.store)  # This keeps the files that people have written there.
        with suppress(OSError):
            view.rmdir()
        return True

    def clean_environment(self, directory: Path) -> None:
        uses = list_uses(directory)
        ended = {run for run, at_s in uses.items() if _has_ended(run, at_s, self._plan)}
        if uses and ended == uses.keys():
            self.delete("environments", [directory], float("inf"), partial(_remove_environment, directory, uses))
        elif not self._plan.is_dry_run:
            with suppress(OSError):
                _remove(get_uses_dir(directory) / run for run in ended)
                if not uses:
                    record_use(directory, UNKNOWN_RUN)


def free_copies(site: SiteLayout, project: str, keys: Collection[str]) -> None:
    """Delete the store's copies of contents that are intact elsewhere, and their hard links in run directories."""
    store = open_store(site, project)
    for key in keys:
        raise_if_cancelled()
        store.free_copy(key)
    for view in _list(site.get_run_dir(UNKNOWN_RUN, project).parent, _RUN_PATTERN):
        if not view.is_symlink():
            refresh_run_directory(view, store)


def delete_stale_records(site: SiteLayout, now_s: float) -> None:
    """Delete the digests that have not been used for a long time, and the links to deleted downloads."""
    for path in _list(site.digests_dir):
        with suppress(OSError):
            if now_s - path.lstat().st_mtime > _UNUSED_DIGEST_S:
                path.unlink()
    for path in _list(site.input_cache_dir):
        if not path.exists():
            path.unlink(missing_ok=True)


def _has_ended(run: str, used_s: float, plan: SiteCleanupPlan) -> bool:
    if run == UNKNOWN_RUN:
        return used_s < plan.spared_s - _UNRECORDED_USE_S
    return plan.runs.get(RunId(run), "finished") != "finished" and used_s < plan.decided_s


def _remove_environment(directory: Path, uses: Mapping[str, float]) -> bool:
    """Remove an environment, unless it is needed again."""
    with lock_if_unused(directory, uses) as is_free:
        return is_free and release_image(directory) and _remove([directory, get_uses_dir(directory)])


def _remove(paths: Iterable[Path]) -> bool:
    for parent in {path.parent for path in paths if move_to_trash(path.parent, path.name)}:
        empty_trash(parent, raise_if_cancelled)
    return True


def _list_run_paths(site: SiteLayout, project: str) -> dict[RunId, list[Path]]:
    views_dir = site.get_run_dir(UNKNOWN_RUN, project).parent
    return _group_by_run([views_dir, site.failed_dir, site.attempts_dir, site.work_dir])


def _group_by_run(directories: Iterable[Path]) -> dict[RunId, list[Path]]:
    found: dict[RunId, list[Path]] = {}
    for directory in directories:
        for path in _list(directory):
            if match := _RUN_PATTERN.fullmatch(path.name):
                found.setdefault(RunId(match[1]), []).append(path)
    return found


def _list_environments(site: SiteLayout) -> Iterator[Path]:
    return _list(site.environments_dir, _ENVIRONMENT_PATTERN)


def _list(directory: Path, pattern: re.Pattern[str] | None = None) -> Iterator[Path]:
    """Yield the entries of a directory, if it exists. A job may have replaced it with a link, which is an error."""
    names = []
    with suppress(FileNotFoundError), open_directory(directory) as dir_fd:
        names = os.listdir(dir_fd)  # noqa: PTH208 - the argument is a descriptor
    return (directory / name for name in names if pattern is None or pattern.fullmatch(name))
