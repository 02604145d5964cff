"""Keeps a project's `.warrener` out of its Git repository, whether a server or a delivery has created it."""

from __future__ import annotations

import os
from contextlib import suppress

# A plain `*` would also hide the files in the jobs' directories from programs that search them.
_CONTENT = b"# Warrener keeps this project's runs and cache here.\n/*\n"


def create_ignore_file(path: str, *, dir_fd: int | None = None) -> None:
    """Create a `.gitignore` at a path, unless anything is there already."""
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
    with suppress(FileExistsError), os.fdopen(os.open(path, flags, 0o666, dir_fd=dir_fd), "wb") as file:
        file.write(_CONTENT)
