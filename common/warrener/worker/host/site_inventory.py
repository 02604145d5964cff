"""Information about a site that workers advertise: its free disk space, its cache contents, and its directory ID.

Workers with the same site directory ID share a file system, regardless of what they call their site.
"""

from __future__ import annotations

import asyncio
import hashlib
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

from warrener.fs.safe_io import open_directory, read_regular_file
from warrener.fs.site_layout import SITE_ID_FILE, SiteLayout
from warrener.messages.heartbeats import MAX_CACHED_ENTRIES
from warrener.model.resources import CACHE_KEY_LENGTH, MIB
from warrener.model.task_kinds import TaskKind

_SCAN_INTERVAL_S = 10.0
"""The result is sent with the heartbeats, which are no more frequent on an idle worker."""
_MAX_SCANNED_ENTRIES = 5_000
_ENVIRONMENT_BUILD_MS = 30_000
_TRANSFER_BYTES_PER_MS = 50_000
"""Assumed values for the time of an environment build and for the transfer rate, used to estimate costs."""
_HOUR_MS = 3_600_000
_KEY = re.compile(f"[0-9a-f]{{{CACHE_KEY_LENGTH},64}}")


class SiteInventory(NamedTuple):
    """A site's free disk space in MiB, and its cached environments or files with the milliseconds to recreate each."""

    free_mib: int | None
    cached: dict[str, int]


async def watch_site(site: SiteLayout, kind: TaskKind, on_update: Callable[[SiteInventory], None]) -> None:
    """Pass the site's free disk space and cache contents to `on_update` every few seconds, until cancelled.

    `kind` selects the cache: environments for `env` workers, and input files for `stage` workers.
    """
    while True:
        with suppress(OSError):
            on_update(await asyncio.to_thread(scan_site, site, kind))
        await asyncio.sleep(_SCAN_INTERVAL_S)


def scan_site(site: SiteLayout, kind: TaskKind) -> SiteInventory:
    """Return a site's free disk space, and its cached environments (for `env` tasks) or input files (for `stage`).

    If too much is cached, only the costliest and newest entries are included.

    Raises:
        OSError: If the disk usage cannot be read.
    """
    found: list[tuple[int, float, str]] = []
    if kind is TaskKind.ENV:
        found = [(_ENVIRONMENT_BUILD_MS, stat.st_mtime, key) for key, stat in _iter_cache_entries(site.env_links_dir)]
    elif kind is TaskKind.STAGE:
        found = [
            (stat.st_size // _TRANSFER_BYTES_PER_MS, stat.st_mtime, key)
            for key, stat in _iter_cache_entries(site.input_cache_dir)
        ]
    cached = {key: min(cost, _HOUR_MS) for cost, _, key in nlargest(MAX_CACHED_ENTRIES, found) if cost}
    return SiteInventory(get_disk_usage_mib(site.root)[1], cached)


def get_disk_usage_mib(directory: Path) -> tuple[int, int]:
    """Return the total and the free size in MiB of a directory's file system. The directory need not exist yet.

    Raises:
        OSError: If the disk usage cannot be read.
    """
    usage = shutil.disk_usage(
        next(candidate for candidate in (directory, *directory.absolute().parents) if candidate.exists())
    )
    return usage.total // MIB, usage.free // MIB


def register_environment(site: SiteLayout, key: str, path: Path) -> None:
    """Record that the site has built the environment with this key, so that workers can advertise it to schedulers.

    This is only a hint, so errors are ignored.
    """
    with suppress(OSError):
        site.env_links_dir.mkdir(exist_ok=True)
        with open_directory(site.env_links_dir) as directory:
            os.symlink(path, key, dir_fd=directory)


def _iter_cache_entries(path: Path) -> Iterator[tuple[str, os.stat_result]]:
    """Yield the keys in a cache directory, and remove dangling symlinks."""
    with suppress(OSError), open_directory(path) as directory, os.scandir(directory) as entries:
        for entry in islice(entries, _MAX_SCANNED_ENTRIES):
            if _KEY.fullmatch(entry.name.partition(".")[0]):
                try:
                    yield entry.name[:CACHE_KEY_LENGTH], entry.stat()
                except OSError:
                    if entry.is_symlink():
                        os.unlink(entry.name, dir_fd=directory)


log = structlog.get_logger("warrener.worker")


def get_site_dir_id(root: Path) -> str:
    """Return the ID of a site directory, creating it if necessary, or an empty string on failure.

    An older directory has a smaller ID.
    """
    path = root / SITE_ID_FILE
    try:
        if not path.exists():
            _create_site_dir_id(path)
        found = read_regular_file(path, 100).decode("ascii").strip()
    except (OSError, ValueError) as error:
        log.warning("cannot read the site directory ID", file=str(path), error=str(error))
        return ""
    return found if found.isalnum() and len(found) <= 32 else ""  # noqa: PLR2004 - the maximum length in a heartbeat


def get_run_location_id(site: SiteLayout) -> str:
    """Return the ID that is equal for the workers that can serve the same runs: that of their storage or directory."""
    if site.storage:  # It sorts before every directory, so a host that lacks the setting is reported as the exception.
        return "0" * 12 + hashlib.sha256(site.storage.encode()).hexdigest()[:8]
    return get_site_dir_id(site.root)


def get_site_fingerprint(root: Path) -> str:
    """Return a short ID of a site directory that is the same on all hosts that share it, and differs for a copy."""
    return hashlib.sha256(os.fsencode(f"{get_site_dir_id(root)} {root.resolve()}")).hexdigest()[:8]


def _create_site_dir_id(path: Path) -> None:
    """Write a new ID unless another host does so first. Only one host can create the hard link, even on NFS."""
    path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    temp_path = path.with_name(f".{SITE_ID_FILE}.{secrets.token_hex(4)}")
    try:
        temp_path.write_text(f"{int(time.time() * 1000):012x}{secrets.token_hex(4)}\n", encoding="ascii")
        os.link(temp_path, path)
    except FileExistsError:
        pass
    finally:
        temp_path.unlink(missing_ok=True)
