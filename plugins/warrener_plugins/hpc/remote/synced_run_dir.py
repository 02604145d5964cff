"""The host's side of a synchronized run directory, which tells a purge from the deletions that jobs make.

A file that disappears while no job is running has been purged. To detect that without the worker, which may be
disconnected for days, the helper and the runners keep these lists of NUL-terminated paths in `<root>/replaced/<run>/`:

    manifest        the entries that the run directory should have; only the helper writes it
    <attempt>.job   empty while the job runs; afterwards `.` and the entries of the manifest that were missing by then

No locks are needed, because each list has one writer. While a job runs, a purge is detected only if it also removes
`PURGE_MARKER`. After any purge, that marker stays missing, and no job starts, until the worker has resent the files.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from warrener.fs.job_files import open_parent
from warrener.fs.safe_io import open_directory, open_for_append, write_atomically
from warrener.fs.shared_files import PURGE_MARKER, apply_changes, is_shared_name, list_versions
from warrener.fs.site_layout import SiteLayout
from warrener.targets.runner import find_missing, is_purged, read_paths

_MAX_CACHED_LISTINGS = 32


class SyncedRunDirectory:
    """A run directory on this host, under the target's `root`. All methods block, and may raise `OSError`."""

    def __init__(self, root: Path, run_dir: Path) -> None:
        self._site, self._run_dir = SiteLayout("remote", root), run_dir
        is_private = run_dir.is_relative_to(self._site.work_dir)  # One attempt's copy has its lists beside it.
        self._manifest = (run_dir.parent if is_private else self._site.replaced_dir / run_dir.name) / "manifest"

    def list_versions(self, *, is_complete: bool) -> dict[str, str]:
        """Return the version of each entry, and update the manifest. See `list_run_files` of the target."""
        directory, marker = self._manifest.parent, self._run_dir / PURGE_MARKER
        ended = [
            path
            for path in directory.glob("*.job")
            if read_paths(str(path)) or not (self._site.attempts_dir / path.stem).exists()
        ]
        versions = list_versions(self._run_dir)
        if is_complete:
            with suppress(OSError), open_parent(self._run_dir, PURGE_MARKER, create=True) as dir_fd:
                os.close(open_for_append(PURGE_MARKER, dir_fd=dir_fd))
        elif not (marker.exists() and self._manifest.exists()) or is_purged(str(self._run_dir), str(directory)):
            marker.unlink(missing_ok=True)
            return versions
        values = {name for name in read_paths(str(self._manifest)) if not is_shared_name(name)}
        with suppress(OSError):  # A full disk must not fail the listing. The old lists stay valid.
            self._update_manifest({*versions, PURGE_MARKER} | (values - find_missing(str(self._run_dir), values)))
            for path in ended:
                path.unlink(missing_ok=True)
        return versions | {PURGE_MARKER: "present"}

    def apply_changes(self, directory: Path, changes: Mapping[str, str]) -> dict[str, str]:
        """Call `warrener.fs.shared_files.apply_changes`, and update the manifest if there is one."""
        if unchanged := read_paths(str(self._manifest)) - changes.keys():
            self._write_manifest(unchanged)
        versions = apply_changes(directory, self._run_dir, changes)
        if unchanged:
            self._update_manifest(unchanged | {*filter(changes.get, changes)})
        return versions

    def _update_manifest(self, names: set[str]) -> None:
        added = names - read_paths(str(self._manifest)) - {PURGE_MARKER}
        self._write_manifest(names)
        # A job that has just ended could not report the deletion of an entry that was not in the manifest yet.
        if deleted := find_missing(str(self._run_dir), added):
            self._write_manifest(names - deleted)

    def _write_manifest(self, names: set[str]) -> None:
        self._manifest.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with open_directory(self._manifest.parent) as dir_fd:
            write_atomically(dir_fd, self._manifest.name, os.fsencode("".join(f"{name}\0" for name in names)))


class ListingCache:
    """The latest listings of some run directories. Both hosts keep them, so that only differences are sent."""

    def __init__(self) -> None:
        self._listings: dict[str, tuple[str, dict[str, str]]] = {}

    def get(self, run_dir: str) -> tuple[str, dict[str, str]]:
        """Return the ID and the versions of a directory's latest listing. Both are empty if there is none."""
        return self._listings.get(run_dir, ("", {}))

    def put(self, run_dir: str, listing_id: str, versions: dict[str, str]) -> None:
        """Store a listing, and evict the oldest one if there are too many."""
        self._listings.pop(run_dir, None)
        self._listings[run_dir] = listing_id, versions
        if len(self._listings) > _MAX_CACHED_LISTINGS:
            del self._listings[next(iter(self._listings))]
