"""Cleans up a site on an SSH host. `cleanup_server` does the work there, with the code for local sites."""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import asdict
from typing import Any, TypeVar

from pydantic import TypeAdapter

from warrener.core.ids import RunId, is_run_id
from warrener.fs.cleanup_policy import (
    CleanupCandidate,
    CleanupResult,
    CoroutineRunner,
    RunStatusLookup,
    SelectedRemoval,
    SiteCleanupPolicy,
)
from warrener.fs.safe_io import open_parent, read_regular_file, write_atomically
from warrener.fs.site_layout import SiteLayout
from warrener.maintenance.site_cleanup import REMOVAL_BATCH_SIZE, fetch_run_statuses, list_run_entries
from warrener_plugins.hpc.remote import cleanup_server
from warrener_plugins.hpc.remote.rpc_channel import RemoteHelperRpcChannel, translate_protocol_errors

T = TypeVar("T")
_MAX_RECORD_BYTES = 128 * 1024 * 1024


class RemoteSiteCleaner:
    """The `Cleaner` for a site on an SSH host. The channel must lead to `cleanup_server`.

    Several projects may share the remote directory, so a run that is missing from the database may be another's. It
    counts as still running, unless `local_site` has files of it or an earlier scan has recognized it. `url` identifies
    the remote directory in the record of those scans.
    """

    def __init__(
        self,
        channel: RemoteHelperRpcChannel,
        get_statuses: RunStatusLookup,
        wait: CoroutineRunner,
        local_site: SiteLayout,
        url: str,
    ) -> None:
        self._channel, self._get_statuses, self._wait, self._local_site = channel, get_statuses, wait, local_site
        self._record = local_site.remote_runs_dir / hashlib.sha256(url.encode()).hexdigest()[:16]
        self._own_runs: set[str] = set()
        self.has_only_unknown_runs = False

    def get_free_bytes(self) -> int:
        return self._call(int, "get_free_bytes")

    def get_disk_bytes(self) -> int:
        return self._call(int, "get_disk_bytes")

    def scan(self, retention: SiteCleanupPolicy) -> Sequence[CleanupCandidate]:
        runs = self._call(list[str], "list_runs")
        with suppress(OSError, ValueError):
            self._own_runs.update(list_run_entries(self._local_site))
            self._own_runs.update(read_regular_file(self._record, _MAX_RECORD_BYTES).decode().split())
        statuses = self._fetch_statuses(runs)
        with suppress(OSError), open_parent(self._record.parent, self._record.name, create=True) as dir_fd:
            write_atomically(dir_fd, self._record.name, "\n".join(statuses).encode())
        self.has_only_unknown_runs = bool(runs) and not any(statuses.values())
        return (
            []
            if self.has_only_unknown_runs
            else self._call(list[CleanupCandidate], "scan", retention=asdict(retention), statuses=statuses)
        )

    def remove(self, removals: Sequence[SelectedRemoval]) -> CleanupResult:
        result = CleanupResult()
        for first in range(0, max(1, len(removals)), REMOVAL_BATCH_SIZE):
            batch = removals[first : first + REMOVAL_BATCH_SIZE]
            names = [removal.candidate.name for removal in batch]
            if any(removal.candidate.kind == "environment" for removal in batch):
                names += self._call(list[str], "list_environment_users")
            statuses = self._fetch_statuses(names)  # A run may have been retried since the scan.
            batch_result = self._call(CleanupResult, "remove", removals=list(map(asdict, batch)), statuses=statuses)
            result.removed += [removal for removal in batch if removal in batch_result.removed]
            result.errors = list(dict.fromkeys(result.errors + batch_result.errors))
        return result

    def _fetch_statuses(self, names: Collection[str]) -> cleanup_server.RunStatusMap:
        runs = [RunId(name) for name in names if is_run_id(name)]
        known = {
            run: (status.finished_ago_s, status.retriable)
            for run, status in fetch_run_statuses(self._get_statuses, runs).items()
        }
        return {run: known.get(run) for run in runs if run in known or run in self._own_runs}

    def _call(self, result_type: type[T], method: str, **arguments: Any) -> T:
        response = self._wait(self._channel.call(method, **arguments))
        with translate_protocol_errors():
            return TypeAdapter(result_type).validate_python(response)
