"""Raises an alert for each disk that is nearly full.

Workers report their disks in heartbeats, and the schedulers judge them. The other services judge their own, and write
the alerts to the database. The subject of an alert is the disk, so all its users share one incident.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from shlex import quote

from cachetools import LRUCache

from warrener.core.errors import StoreRejectedError, StoreUnavailableError
from warrener.formats.sizes import format_binary_size
from warrener.messages.heartbeats import DiskReport
from warrener.model.alerts import MAX_SUBJECT_LENGTH, Alert, AlertKind, to_single_line
from warrener.model.pools import DEFAULT_POOL, qualify_name
from warrener.runtime.disks import watch_disks
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.changes import ChangeSet

_LOW_FRACTION = 0.1
_LOW_BYTES = 5 * 1024**3
_LOW_INODES = 10_000
"""A disk is nearly full if less than `_LOW_FRACTION` of it is free, and also less than these amounts."""
_RECOVERY_FACTOR = 1.5
"""How many times the threshold must be free to resolve the alert, so that a disk at the threshold does not flap."""
_MAX_TRACKED = 50_000


def _has_less_free(disk: DiskReport, factor: float) -> bool:
    """Return whether the free space or the free inodes are below `factor` times their threshold."""
    low_kib = min(_LOW_FRACTION * disk.size_kib, _LOW_BYTES / 1024)
    low_inodes = min(_LOW_FRACTION * disk.inodes, _LOW_INODES)
    return disk.free_kib < factor * low_kib or disk.free_inodes < factor * low_inodes


class DiskAlertTracker:
    """Turns disk reports into alerts and resolutions.

    Only a change in one reporter's own reports counts. Several workers measure a shared disk at different times, so an
    older report of one must not undo the newer report of another.
    """

    def __init__(self, open_subjects: Iterable[str] = ()) -> None:
        """Create a tracker. `open_subjects` are the subjects of the unresolved alerts in the database."""
        self._open = set(open_subjects)
        self._is_low: LRUCache[tuple[str, str], bool] = LRUCache(_MAX_TRACKED)

    @classmethod
    def load(cls, tx: Transaction) -> DiskAlertTracker:
        """Create a tracker that can also resolve the alerts of earlier processes."""
        return cls(row.alert.subject for row in tx.alerts.list_unresolved(AlertKind.DISK_LOW, _MAX_TRACKED))

    def record(
        self,
        disk: DiskReport,
        *,
        reporter: str,
        host: str,
        pool: str = DEFAULT_POOL,
        site: str = "",
        may_store: Callable[[], bool] = lambda: True,
    ) -> Alert | None:
        """Record a report, and return the alert or the resolution that it causes, if any.

        If `may_store` returns false for an alert, the report is ignored, and the next one causes the alert again.
        """
        is_low = _has_less_free(disk, 1)
        if not is_low and _has_less_free(disk, _RECOVERY_FACTOR):
            return None
        subject = to_single_line(qualify_name(pool, disk.name), MAX_SUBJECT_LENGTH)  # No pool can speak for another.
        # A reporter's first report can raise the alert, and can resolve one that another reporter has raised.
        was_low = self._is_low.get((reporter, subject), not is_low and subject in self._open)
        if is_low != was_low and not may_store():
            return None
        self._is_low[reporter, subject] = is_low
        if is_low == was_low:
            return None
        if is_low:
            self._open.add(subject)
        else:
            self._open.discard(subject)
        return Alert(
            AlertKind.DISK_LOW,
            subject,
            f"{disk.path} on {host} has {_format_free_space(disk)}.",
            site=site,
            cause="Files are filling the disk, and tasks fail or wait once it is full. Delete old runs with "
            "`warrener clean`, remove other files, or enlarge the disk.",
            suggested_command=f"df -h {quote(disk.path)}",
            resolved=not is_low,
        )


def _format_free_space(disk: DiskReport) -> str:
    space = f"{format_binary_size(disk.free_kib * 1024)} of {format_binary_size(disk.size_kib * 1024)} free"
    has_few_inodes = disk.free_inodes < min(_LOW_FRACTION * disk.inodes, _LOW_INODES)
    return f"{space}, and room for only {disk.free_inodes:,} more files" if has_few_inodes else space


async def report_service_disks(store: Store, directory: Path, host: str) -> None:
    """Raise and resolve the alerts about the disk of a service with database access, until cancelled."""
    tracker: DiskAlertTracker | None = None
    async for disks in watch_disks([directory], host):
        try:
            if tracker is None:
                tracker = await store.read(DiskAlertTracker.load)
            alerts = [tracker.record(disk, reporter="service", host=host) for disk in disks]
            if any(alerts):
                await _write_alerts(store, [alert for alert in alerts if alert is not None])
        except (StoreUnavailableError, StoreRejectedError):
            tracker = None  # It has recorded an alert that may not have been stored.


async def _write_alerts(store: Store, alerts: Sequence[Alert]) -> None:
    now = await store.now()
    await store.transact(lambda tx: tx.write(ChangeSet(alerts=[(alert, now) for alert in alerts])))
