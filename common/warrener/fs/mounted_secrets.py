"""Recognizes the secrets that a container engine mounts, whose permissions the user cannot choose."""

from __future__ import annotations

from pathlib import Path

MOUNTED_SECRETS_DIR = Path("/run/secrets")
"""The directory in which container engines mount secrets.

Its files are world-readable (0444), which is acceptable because a container has no other users.
"""


def is_mounted_secret(path: Path) -> bool:
    """Return whether a file is a secret mounted by a container engine."""
    return path.absolute().is_relative_to(MOUNTED_SECRETS_DIR)
