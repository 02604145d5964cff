"""The version of a site directory's layout and records, which keeps an older Warrener away from a newer one's files.

It covers the stores, the manifests, the journals and the spools. A change that an earlier release would misread must
raise `SITE_FORMAT`, and go on reading the earlier formats. A directory without the file is from version 0.2 or 0.3.
This module also runs on SSH hosts.
"""

from __future__ import annotations

from pathlib import Path

from warrener.core.errors import InvalidSettingsError
from warrener.fs.safe_io import open_directory, read_regular_file, write_atomically

SITE_FORMAT = 3
FORMAT_FILE = "format"


def check_site_format(root: Path) -> bool:
    """Return whether a site directory is marked with this version's format. This blocks on disk I/O.

    Raises:
        InvalidSettingsError: If it has a newer or an unknown format.
    """
    try:
        text = read_regular_file(root / FORMAT_FILE, 100).decode(errors="replace").strip()
    except OSError:  # Whoever needs the directory reports why it cannot be used.
        return False
    if not text.isdecimal() or int(text) > SITE_FORMAT:
        raise InvalidSettingsError(
            f"{root / FORMAT_FILE} says that the directory has the format {text[:20]!r}, and this version of Warrener "
            f"reads up to {SITE_FORMAT}. Nothing was changed. Install the version that has last used the directory."
        )
    return int(text) == SITE_FORMAT


def mark_site_format(root: Path) -> None:
    """Record that this version writes to a site directory. Raise what `check_site_format` raises, or `OSError`."""
    if not check_site_format(root):
        root.mkdir(mode=0o700, parents=True, exist_ok=True)
        with open_directory(root.resolve()) as directory:
            write_atomically(directory, FORMAT_FILE, b"%d\n" % SITE_FORMAT, mode=0o644, sync=True)
