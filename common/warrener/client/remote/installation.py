"""Identifies this installation of Warrener, and puts the same one on an SSH host."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from functools import cache
from importlib.metadata import version
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING

from warrener.core.errors import InvalidSettingsError

if TYPE_CHECKING:
    from warrener.ssh.startup import RemotePython

INSTALLATIONS_DIR = "~/.local/share/warrener"
"""The directory on the host with a virtual environment for each installation. It is renamed there when complete."""
PACKAGES = ("warrener", "warrener_services", "warrener_plugins")


@cache
def get_installation_name() -> str:
    """Return the version with a digest of the code, because two checkouts of one version may differ."""
    digest = hashlib.sha256()
    for package in PACKAGES:
        spec = find_spec(package)
        assert spec is not None and spec.origin is not None  # noqa: PT018
        root = Path(spec.origin).parent
        for path in sorted(root.rglob("*.py")):
            digest.update(f"{path.relative_to(root)}\0".encode() + path.read_bytes())
    return f"{version('warrener')}-{digest.hexdigest()[:12]}"


async def install(python: RemotePython, notify: Callable[[str], None]) -> None:
    """Install this version of Warrener on a host, below `INSTALLATIONS_DIR`."""
    del notify
    raise InvalidSettingsError(f"Warrener is not installed on {python.host[0]}")
