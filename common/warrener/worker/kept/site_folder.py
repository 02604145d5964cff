"""The id of a site's folder: workers with the same id share its files, whatever the name of the site."""

from __future__ import annotations

import os
import secrets
import time
from pathlib import Path

import structlog

from warrener.files.regular import read_regular
from warrener.files.site import ID_FILE

log = structlog.get_logger("warrener.worker")


def site_folder_id(root: Path) -> str:
    """Return the id in a site's folder; an id is made if there is none.

    Empty if that fails. An older folder has a smaller id.
    """
    path = root / ID_FILE
    try:
        if not path.exists():
            _make(path)
        found = read_regular(path, 100).decode("ascii").strip()
    except (OSError, ValueError) as error:
        log.warning("the id of the site's folder cannot be read", file=str(path), error=str(error))
        return ""
    return found if found.isalnum() and len(found) <= 32 else ""  # noqa: PLR2004 - what a heartbeat carries


def _make(path: Path) -> None:
    """Write a new id, unless another host is quicker: only one host can make the link, also on NFS."""
    path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    draft = path.with_name(f".{ID_FILE}.{secrets.token_hex(4)}")
    try:
        draft.write_text(f"{int(time.time() * 1000):012x}{secrets.token_hex(4)}\n", encoding="ascii")
        os.link(draft, path)
    except FileExistsError:
        pass
    finally:
        draft.unlink(missing_ok=True)
