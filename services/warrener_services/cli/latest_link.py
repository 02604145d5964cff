"""The link `latest` in a state directory, which leads to the directory of the newest run.

A command creates it when it shows that run's summary. The local server removes it when it is outdated, so that old
files are never mistaken for new results. The server creates no run directory by itself, because new hard links disturb
programs such as `tar` in the jobs that are reading those files.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from warrener.core.ids import get_creation_key

LATEST_LINK = "latest"


def set_link(state_dir: Path, directory: str | None) -> str | None:
    """Link to a run's directory if it has one and that is possible, and return the path to show for the directory."""
    link = state_dir / LATEST_LINK
    new = state_dir / f".{LATEST_LINK}-{os.getpid()}"
    with suppress(OSError):
        link.unlink(missing_ok=True)
        if directory:
            new.symlink_to(os.path.relpath(Path(directory).resolve(), state_dir.resolve()))
            return str(new.replace(link))
    return directory


def remove_outdated_link(state_dir: Path, run: str) -> None:
    """Remove the link if it shows an older run than this one."""
    link = state_dir / LATEST_LINK
    with suppress(OSError):
        if get_creation_key(link.readlink().name) < get_creation_key(run):
            link.unlink()
