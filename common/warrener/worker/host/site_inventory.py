"""The free room of a site's disk, and the environments and staged files that it has: workers announce both.

The id of a site's folder: workers with the same id share its files, whatever the name of the site.
"""

from __future__ import annotations

import asyncio
import os
import re
import secrets
import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from heapq import nlargest
from itertools import islice
from pathlib import Path
from typing import NamedTuple

import structlog

from warrener.core.kinds import Kind
from warrener.fs.safe_io import entered, read_regular
from warrener.fs.site import ID_FILE, Site
from warrener.messages.heartbeats import MOST_CACHED
from warrener.scheduling.placement.resources import KEY_LENGTH, MIB

_EVERY_S = 5.0
_LOOKED_AT = 5_000
_ENVIRONMENT_MS = 30_000
_BYTES_A_MS = 50_000
"""The assumed time of a build, and the assumed rate of a transfer."""
_HOUR_MS = 3_600_000
_KEY = re.compile(f"[0-9a-f]{{{KEY_LENGTH},64}}")


class AtSite(NamedTuple):
    """The free mebibytes of a site, and the costs of what it has cached, in milliseconds by key."""

    free_mib: int | None
    cached: dict[str, int]


async def watch_site(site: Site, kind: Kind, tell: Callable[[AtSite], None]) -> None:
    """Tell every few seconds what a site has for a kind of tasks, until cancelled."""
    while True:
        with suppress(OSError):
            tell(await asyncio.to_thread(at_site, site, kind))
        await asyncio.sleep(_EVERY_S)


def at_site(site: Site, kind: Kind) -> AtSite:
    """Look at a site; of very much that is cached, the largest and the newest count. Raises OSError."""
    found: list[tuple[int, float, str]] = []
    if kind is Kind.ENV:
        found = [(_ENVIRONMENT_MS, about.st_mtime, key) for key, about in _entries(site.recipes)]
    elif kind is Kind.STAGE:
        found = [(about.st_size // _BYTES_A_MS, about.st_mtime, key) for key, about in _entries(site.inputs)]
    cached = {key: min(cost, _HOUR_MS) for cost, _, key in nlargest(MOST_CACHED, found) if cost}
    return AtSite(disk_mib(site.root)[1], cached)


def disk_mib(folder: Path) -> tuple[int, int]:
    """Return the size of the file system on which a folder is or will be, and its free room. Raises OSError."""
    usage = shutil.disk_usage(next(one for one in (folder, *folder.absolute().parents) if one.exists()))
    return usage.total // MIB, usage.free // MIB


def note_environment(site: Site, key: str, path: Path) -> None:
    """Note that a site has the environment of a recipe, until it is removed. This is a hint, and may fail."""
    with suppress(OSError):
        site.recipes.mkdir(exist_ok=True)
        with entered(site.recipes) as folder:
            os.symlink(path, key, dir_fd=folder)


def _entries(path: Path) -> Iterator[tuple[str, os.stat_result]]:
    """Yield the keys in a folder, and remove links to what is gone."""
    with suppress(OSError), entered(path) as folder, os.scandir(folder) as entries:
        for entry in islice(entries, _LOOKED_AT):
            if _KEY.fullmatch(entry.name):
                try:
                    yield entry.name[:KEY_LENGTH], entry.stat()
                except OSError:
                    if entry.is_symlink():
                        os.unlink(entry.name, dir_fd=folder)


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
