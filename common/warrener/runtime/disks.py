"""Measures the disks that a process writes to."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import suppress
from functools import lru_cache
from pathlib import Path

import psutil

from warrener.messages.heartbeats import DiskReport
from warrener.model.alerts import to_single_line

_INTERVAL_S = 15.0
_MAX_TEXT_CHARS = 150
_CLUSTER_FILE_SYSTEMS = frozenset({"gpfs", "beegfs", "wekafs"})


async def watch_disks(directories: Sequence[Path], host: str) -> AsyncIterator[list[DiskReport]]:
    """Yield the result of `measure_disks` at once, and then periodically. No system call announces a full disk."""
    while True:
        yield await asyncio.to_thread(measure_disks, directories, host)
        await asyncio.sleep(_INTERVAL_S)


def measure_disks(directories: Iterable[Path], host: str) -> list[DiskReport]:
    """Return one report for each writable disk that holds one of the directories, which need not exist yet.

    A disk that cannot be measured is left out. This blocks.
    """
    reports: dict[int, DiskReport] = {}
    for directory in map(Path.absolute, directories):
        with suppress(OSError):
            existing = next(path for path in (directory, *directory.parents) if path.exists())
            device = existing.stat().st_dev
            usage = os.statvfs(existing)
            if device not in reports and not usage.f_flag & os.ST_RDONLY:
                reports[device] = DiskReport(
                    name=to_single_line(_get_disk_name(existing, device, host), _MAX_TEXT_CHARS),
                    path=to_single_line(str(directory), _MAX_TEXT_CHARS),
                    size_kib=usage.f_blocks * usage.f_frsize // 1024,
                    free_kib=usage.f_bavail * usage.f_frsize // 1024,
                    # Some file systems report the largest number, because they have no limit.
                    inodes=min(usage.f_files, DiskReport.MAX_COUNT),
                    free_inodes=min(usage.f_favail, DiskReport.MAX_COUNT),
                )
    return list(reports.values())


@lru_cache(maxsize=16)
def _get_disk_name(directory: Path, _device: int, host: str) -> str:
    """Return the name that all users of a directory's disk give it. `_device` keeps the cache current."""
    resolved = directory.resolve()
    mounts = [mount for mount in psutil.disk_partitions(all=True) if resolved.is_relative_to(mount.mountpoint)]
    if not mounts:
        return f"{resolved} on {host}"
    mount = max(reversed(mounts), key=lambda mount: len(mount.mountpoint))  # A later mount hides an earlier one.
    if ":/" in mount.device or mount.device.startswith("//") or mount.fstype in _CLUSTER_FILE_SYSTEMS:
        return mount.device  # It is the same disk on every host.
    # Containers and systemd mount one device in several places.
    return f"{mount.device if mount.device.startswith('/dev/') else mount.mountpoint} on {host}"
