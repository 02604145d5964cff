"""Removes the runs that are no longer needed from storage, by the same rules as from a site's directory."""

from __future__ import annotations

import hashlib
import sys
from collections.abc import AsyncIterator, Coroutine, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any, TypeVar, cast

from warrener.config.settings import Settings
from warrener.core.errors import TaskFailedError
from warrener.core.ids import RunId
from warrener.fs.cleanup_policy import (
    Cleaner,
    CleanupCandidate,
    CleanupResult,
    CoroutineRunner,
    RunStatusLookup,
    SelectedRemoval,
    SiteCleanupPolicy,
)
from warrener.fs.job_files import open_parent
from warrener.fs.safe_io import read_regular_file, write_atomically
from warrener.fs.site_layout import SiteLayout
from warrener.maintenance.site_cleanup import apply_unknown_run_delay, fetch_run_statuses
from warrener.storage.base import Storage, create_storage

T = TypeVar("T")
_MAX_RECORD_BYTES = 128 * 1024 * 1024


@asynccontextmanager
async def open_storage_cleaner(
    settings: Settings, get_statuses: RunStatusLookup, wait: CoroutineRunner, *, collect: bool = True
) -> AsyncIterator[Cleaner]:
    """Yield the cleaner of the `storage`. With `collect`, the unreferenced blobs are deleted afterwards."""
    # An administrator may clean up for several installations from one directory.
    name = hashlib.sha256(f"{settings.storage} {settings.gateway_url}".encode()).hexdigest()[:16]
    record = SiteLayout(settings.site, settings.site_dir).remote_runs_dir / name
    async with create_storage(settings.storage) as storage:
        yield StorageCleaner(storage, get_statuses, wait, record)
        if collect:
            await storage.collect()


class StorageCleaner:
    """The `Cleaner` for storage. Storage is never full, so only the limits on age and total size apply.

    Installations may share the storage, so a run that is missing from the database may be another's. It is kept unless
    an earlier scan has recognized it. The file `record` lists those runs.
    """

    def __init__(self, storage: Storage, get_statuses: RunStatusLookup, wait: CoroutineRunner, record: Path) -> None:
        self._record = record
        self._storage, self._get_statuses, self._run_coroutine = storage, get_statuses, wait
        self._known_runs: set[RunId] = set()
        self.has_only_unknown_runs = False

    def get_free_bytes(self) -> int:
        return sys.maxsize

    def get_disk_bytes(self) -> int:
        return sys.maxsize

    def scan(self, retention: SiteCleanupPolicy) -> Sequence[CleanupCandidate]:  # noqa: ARG002 - one listing has all
        runs = self._wait(self._storage.list_runs())
        statuses = fetch_run_statuses(self._get_statuses, runs)
        self._known_runs, self.has_only_unknown_runs = {*statuses}, bool(runs) and not statuses
        if not statuses:
            return []
        own_runs = set[str](statuses)
        with suppress(OSError, ValueError):
            own_runs.update(read_regular_file(self._record, _MAX_RECORD_BYTES).decode().split())
        with suppress(OSError), open_parent(self._record.parent, self._record.name, create=True) as dir_fd:
            write_atomically(dir_fd, self._record.name, "\n".join(own_runs.intersection(runs)).encode())
        candidates = []
        for run, usage in runs.items():
            if (status := statuses.get(run)) is None:
                if not (run in own_runs and usage.has_objects):
                    continue
                idle_s = apply_unknown_run_delay(usage.idle_s)
            else:
                idle_s = None if status.finished_ago_s is None else min(status.finished_ago_s, usage.idle_s)
            candidates.append(CleanupCandidate("run", run, usage.size_bytes, idle_s, bool(status and status.retriable)))
        return candidates

    def remove(self, removals: Sequence[SelectedRemoval]) -> CleanupResult:
        result = CleanupResult()
        for removal in removals:
            run = RunId(removal.candidate.name)
            if (status := self._get_statuses([run]).get(run)) is None:
                is_needed = run in self._known_runs
            else:  # It may have been rerun since the scan.
                is_needed = status.finished_ago_s is None or status.finished_ago_s < (removal.candidate.idle_s or 0.0)
            if not is_needed:
                self._wait(self._storage.delete_run(run))
                result.removed.append(removal)
        return result

    def _wait(self, request: Coroutine[Any, Any, T]) -> T:
        try:
            return cast("T", self._run_coroutine(request))
        except TaskFailedError as error:
            raise OSError(str(error)) from error
