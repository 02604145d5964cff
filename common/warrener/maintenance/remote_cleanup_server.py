"""The program that cleans a site on a host behind SSH; `far_cleaning.py` is its other end.

It cannot ask which runs are over, so each question brings that along. A run of which it was not told goes on.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import asdict
from pathlib import Path
from typing import Any, NamedTuple

from warrener.core.ids import RunId
from warrener.fs.site import SiteLayout
from warrener.maintenance.site_cleanup import CleanupCandidate, Removal, RetentionPolicy, SiteCleaner, list_run_entries
from warrener.targets.remote.rpc_server import serve_rpc

RunStatusMap = Mapping[RunId, tuple[float | None, bool] | None]
"""For each run, since when it is over, and whether it may be retried; None if the store does not know it."""


class _RunStatus(NamedTuple):
    over_s: float | None = None
    retriable: bool = False


def main(options: dict[str, Any]) -> None:
    """Serve on the standard streams. `said` tells the folder."""
    serve_rpc(_CleanupServer(SiteLayout("there", Path(options["root"]))))


class _CleanupServer:
    """The questions that are answered. They come one by one, so each may wait for the disk."""

    def __init__(self, site: SiteLayout) -> None:
        self._site, self._cleaner = site, SiteCleaner(site, self._get_statuses)
        self._statuses: RunStatusMap = {}

    async def get_free_bytes(self) -> int:
        return self._cleaner.get_free_bytes()

    async def get_disk_bytes(self) -> int:
        return self._cleaner.get_disk_bytes()

    async def list_runs(self) -> Any:
        return list(list_run_entries(self._site))

    async def scan(self, retention: dict[str, Any], statuses: RunStatusMap) -> Any:
        self._statuses = statuses
        return [asdict(found) for found in self._cleaner.scan(RetentionPolicy(**retention))]

    async def remove(self, removals: list[Any], statuses: RunStatusMap) -> Any:
        self._statuses = statuses
        return asdict(
            self._cleaner.remove(
                [Removal(CleanupCandidate(**removal["candidate"]), removal["reason"]) for removal in removals]
            )
        )

    def _get_statuses(self, runs: Collection[RunId]) -> Mapping[RunId, _RunStatus]:
        return {
            run: _RunStatus(*status) for run in runs if (status := self._statuses.get(run, _RunStatus())) is not None
        }
