"""The room that runs and environments take at this host's site, and the time that they stay."""

from __future__ import annotations

import time
from pathlib import Path

from warrener.files.removal import Measured, measure
from warrener.housekeeping.cleaning import Stopped
from warrener.settings import Settings
from warrener.values.sizes import size_text

from .findings import Finding, unused, well

_MEASURED_FOR_S = 2.0


async def look(settings: Settings) -> list[Finding]:
    """Look at the folders that grow."""
    root = settings.site_folder
    if not root.is_dir():
        return [unused("site's use", f"no worker has been at {root} yet")]
    taken = f"{_taken(root, 'runs', 'run')}, {_taken(root, 'envs', 'environment')}"
    return [well("site's use", f"{taken}; {_kept(settings)}")]


def _taken(root: Path, folder: str, what: str) -> str:
    """Measure a folder, for two seconds at most."""
    until_s, taken = time.monotonic() + _MEASURED_FOR_S, Measured()

    def step() -> None:
        if time.monotonic() > until_s:
            raise Stopped

    try:
        number = sum(not path.name.startswith(".") for path in (root / folder).iterdir())
        measure(root, folder, taken, step)
    except FileNotFoundError:
        number = 0
    except Stopped:
        return f"more than {size_text(taken.size_bytes)} in {number:,} {what}s"
    return f"{size_text(taken.size_bytes)} in {number:,} {what}{'s' * (number != 1)}"


def _kept(settings: Settings) -> str:
    when = settings.keep_folders or "30 days, once the disk is nearly full"
    return f"unneeded folders go after {when} (WARRENER_KEEP_FOLDERS, unless `warrener config list` has it)"
