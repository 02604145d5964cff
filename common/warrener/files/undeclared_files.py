"""Limits how long the files are kept that successful jobs have written without declaring them.

They lie where those of a failed job would, and a cleanup deletes them like those. They also go when their job has
succeeded again, and when the disk is short of space.

    <site>/failed/undeclared/<job>    a symbolic link to the directory with the files

This module also runs on the hosts of jobs. Its functions block, and raise no error.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from warrener.files.disk_space import get_usable_bytes
from warrener.fs.site_layout import SiteLayout
from warrener.fs.tree_removal import remove_tree
from warrener.model.ids import AttemptRef, is_run_id


def replace_undeclared(site: SiteLayout, job: str, ref: AttemptRef, *, has_files: bool) -> None:
    """Delete the files of a job's earlier run, and register those of an attempt. `job` is a file name."""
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
                _delete(site, link)
                if get_usable_bytes(site.root) > size_bytes:
                    return


def _get_index(site: SiteLayout) -> Path:
    return site.failed_dir / "undeclared"


def _delete(site: SiteLayout, link: Path) -> None:
    run, _, n = str(link.readlink()).removeprefix("../").partition("/")
    if is_run_id(run) and n.isdigit():
        remove_tree(f"{site.failed_dir.absolute()}/{run}/{n}")
    link.unlink()
