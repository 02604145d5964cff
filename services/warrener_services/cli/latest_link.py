"""The link `latest` in a state directory, which leads to the directory of the newest run.

A command creates it when it shows that run's summary. The local server removes it when it is outdated, so that old
files are never mistaken for new results. The server creates no run directory by itself.
"""

from __future__ import annotations

import os
import stat
from contextlib import suppress
from pathlib import Path

from warrener.config.state_directory import STATE_DIR_NAME
from warrener.core.system.files import get_new_file_group
from warrener.core.system.process_settings import get_umask
from warrener.fs.permissions import set_group
from warrener.fs.site_layout import SiteLayout
from warrener.model.ids import get_creation_key

LATEST_LINK = "latest"


def set_link(state_dir: Path, directory: str | None) -> str | None:
    """Link to a run's directory if it has one and that is possible, and return the path to show for the directory."""
    link = state_dir / LATEST_LINK
    new = state_dir / f".{LATEST_LINK}-{os.getpid()}"
    with suppress(OSError):
        link.unlink(missing_ok=True)
        if directory:
            new.symlink_to(os.path.relpath(Path(directory).resolve(), state_dir.resolve()))
            new.replace(link)
            with suppress(OSError):  # The link is useful to its owner anyway.
                share_run_directories(state_dir, Path(directory))
            return str(link)
    return directory


def share_run_directories(state_dir: Path, run_dir: Path) -> None:
    """Let those whom this command's umask allows to read reach the run directories in a project's state directory.

    Each run directory has the mode that its own run gave it. Everything else is made private first, and nobody gets
    write access, because the server executes and unpickles what it finds here. Raises `OSError`.
    """
    access = 0o055 & ~get_umask()
    if not access or state_dir.name != STATE_DIR_NAME:
        return
    state_dir = state_dir.resolve()
    run_dir = run_dir.resolve()
    site = SiteLayout("", state_dir / "site")
    if run_dir.parent != site.runs_dir:  # The user has chosen the site's directory, and manages its permissions.
        return
    for directory in site.list_private_dirs():  # Otherwise they might later be created with the umask.
        directory.mkdir(mode=0o700, exist_ok=True)
    opened = (site.runs_dir, site.root, state_dir)
    others = [*state_dir.iterdir(), *site.root.iterdir()]
    was_shared = bool(state_dir.stat().st_mode & 0o077)
    if not was_shared:  # Nothing has relied on the modes of the earlier run directories.
        others += site.runs_dir.iterdir()
    ignore_file = state_dir / ".gitignore"  # A colleague's Git reads it.
    for path in {*others} - {*opened, run_dir, ignore_file}:
        with suppress(FileNotFoundError):
            if not path.is_symlink() and (mode := path.stat().st_mode) & 0o077:
                path.chmod(mode & ~0o077)
    with suppress(FileNotFoundError):
        ignore_file.chmod(0o644)
    group = get_new_file_group(state_dir.parent.stat(), os.getegid())
    for directory in opened:
        set_group(str(directory), group)
        mode = stat.S_IMODE(directory.stat().st_mode)
        kept = mode & ~0o022 if was_shared else mode & ~0o077
        directory.chmod(kept | access)


def remove_outdated_link(state_dir: Path, run: str) -> None:
    """Remove the link if it shows an older run than this one."""
    link = state_dir / LATEST_LINK
    with suppress(OSError):
        if get_creation_key(link.readlink().name) < get_creation_key(run):
            link.unlink()
