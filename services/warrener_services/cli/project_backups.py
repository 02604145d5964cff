"""Deletes the files that runs have moved to a project's `.warrener/backups`. Nothing else ever does."""

from __future__ import annotations

import time
from pathlib import Path

from warrener.api.run_files import CleanupView, FreedSpaceView
from warrener.config.state_directory import STATE_DIR_NAME, find_project_state
from warrener.fs.tree_removal import DiskUsage, measure_disk_usage, remove_tree


def clean_backups(*, older_than_s: float | None, dry_run: bool) -> CleanupView:
    """Delete the backups of the current directory, or else of its project, except those of the last `older_than_s`."""
    own = Path.cwd() / STATE_DIR_NAME
    directory = (own if own.is_dir() else find_project_state() or own) / "backups"
    freed = list[DiskUsage]()
    errors = list[str]()
    for backup in sorted(path for path in directory.glob("*") if path.is_dir() and not path.is_symlink()):
        usage = DiskUsage()
        measure_disk_usage(directory, backup.name, usage, lambda: None)
        if older_than_s is not None and time.time() - backup.lstat().st_mtime < older_than_s:
            continue
        try:
            if not dry_run:
                remove_tree(str(backup.resolve()))
            freed.append(usage)
        except OSError as error:
            errors.append(f"cannot delete {backup}: {error.strerror}")
    size_bytes = sum(usage.size_bytes for usage in freed)
    items = [FreedSpaceView(place=str(directory), kind="backups", count=len(freed), size_bytes=size_bytes)]
    return CleanupView(kept_runs=0, cache_entries=0, items=items if freed else [], warnings=[], errors=errors)
