"""Limits how long the files are kept that successful jobs have written without declaring them.

They lie where those of a failed job would, and a cleanup deletes them like those. They also go when a job with the same
command, variables and inputs has succeeded, and when the disk is short of space.

    <site>/failed/undeclared/<job>    a symbolic link to the directory with the files
    <site>/failed/evicted             the sizes of those that have gone for lack of space, until a job reports them

This module also runs on the hosts of jobs. Its functions block, and raise no error.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from warrener.files.disk_space import get_usable_bytes
from warrener.fs.safe_io import open_for_append, open_regular_file, write_all
from warrener.fs.site_layout import SiteLayout
from warrener.fs.tree_removal import remove_tree
from warrener.model.ids import AttemptRef, is_run_id


def replace_undeclared(site: SiteLayout, job: str, ref: AttemptRef, *, has_files: bool) -> None:
    """Delete the files of an equal job's earlier run, and register those of an attempt. `job` is a file name."""
    link = _get_index(site) / job
    target = f"../{ref.run}/{ref.n}"
    with suppress(OSError):
        if link.is_symlink() and str(link.readlink()) != target:
            _delete(site, link)
        if has_files:
            link.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            link.symlink_to(target)


def make_room(site: SiteLayout, size_bytes: int = 0) -> None:
    """Delete the oldest files until the site's disk can take some more bytes without using its reserve."""
    with suppress(OSError):
        if get_usable_bytes(_get_index(site)) <= size_bytes:
            for link in sorted(_get_index(site).iterdir(), key=lambda link: link.lstat().st_mtime_ns):
                _evict(site, link)
                if get_usable_bytes(site.root) > size_bytes:
                    return


def take_evicted_bytes(site: SiteLayout) -> int:
    """Return how much `make_room` has deleted at a site since the last call."""
    path = _get_evictions(site)
    with suppress(OSError, ValueError), open_regular_file(path) as file:
        Path(path).unlink()  # This fails if another job has been first.
        return sum(map(int, file.read().split()))
    return 0


def prune_index(site: SiteLayout, before_s: float) -> None:
    """Forget the files that a cleanup has deleted. An entry from after a Unix time may still be waiting for them."""
    with suppress(OSError):
        for link in _get_index(site).iterdir():
            if not link.exists() and link.lstat().st_mtime < before_s:
                link.unlink()


def _get_index(site: SiteLayout) -> Path:
    return site.failed_dir / "undeclared"


def _get_evictions(site: SiteLayout) -> str:
    return f"{site.root}/failed/evicted"


def _locate(site: SiteLayout, link: Path) -> str | None:
    run, _, n = str(link.readlink()).removeprefix("../").partition("/")
    return f"{site.failed_dir.absolute()}/{run}/{n}" if is_run_id(run) and n.isdigit() else None


def _evict(site: SiteLayout, link: Path) -> None:
    size_bytes = 0
    if directory := _locate(site, link):
        for parent, _, names in os.walk(directory):
            size_bytes += sum(os.lstat(f"{parent}/{name}").st_size for name in names)
    _delete(site, link)
    with suppress(OSError), open_for_append(_get_evictions(site)) as file:
        write_all(file, b"%d\n" % size_bytes)


def _delete(site: SiteLayout, link: Path) -> None:
    if directory := _locate(site, link):
        remove_tree(directory)
    link.unlink()
