"""The RPC server that cleans up a site on an SSH host. `cleanup` is its client.

The server cannot look up which runs have finished, so each request includes their statuses. A run that the request does
not mention is assumed to be still running.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import asdict
from pathlib import Path
from typing import Any, NamedTuple

from warrener.core.ids import RunId
from warrener.environments.lifecycle import UNKNOWN_RUN
from warrener.fs.cleanup_policy import CleanupCandidate, SelectedRemoval, SiteCleanupPolicy
from warrener.fs.site_layout import SiteLayout
from warrener.maintenance.site_cleanup import LocalSiteCleaner, list_environments, list_run_entries
from warrener_plugins.hpc.remote.rpc_server import serve_rpc

RunStatusMap = Mapping[RunId, tuple[float | None, bool] | None]
"""For each run, the seconds since it finished and whether it can be retried, or `None` if it is not in the database."""


class _RunRetentionStatus(NamedTuple):
    finished_ago_s: float | None = None
    retriable: bool = False


def main(options: dict[str, Any]) -> None:
    """Serve requests on standard input and output. `options["root"]` is the site's root directory."""
    serve_rpc(_SiteCleanupRpcHandler(SiteLayout("remote", Path(options["root"]))))


class _SiteCleanupRpcHandler:
    """The server's RPC methods. Requests arrive one at a time, so the methods may block on disk I/O."""

    def __init__(self, site: SiteLayout) -> None:
        self._site, self._cleaner = site, LocalSiteCleaner(site, self._get_statuses)
        self._statuses: RunStatusMap = {}

    async def get_free_bytes(self) -> int:
        return self._cleaner.get_free_bytes()

    async def get_disk_bytes(self) -> int:
        return self._cleaner.get_disk_bytes()

    async def list_runs(self) -> Any:
        return [*{*list_run_entries(self._site), *await self.list_environment_users()}]

    async def list_environment_users(self) -> Any:
        return [*{run for environment in list_environments(self._site) for run in environment.uses} - {UNKNOWN_RUN}]

    async def scan(self, retention: dict[str, Any], statuses: RunStatusMap) -> Any:
        self._statuses = statuses
        return [asdict(found) for found in self._cleaner.scan(SiteCleanupPolicy(**retention))]

    async def remove(self, removals: list[Any], statuses: RunStatusMap) -> Any:
        self._statuses = statuses
        return asdict(
            self._cleaner.remove(
                [SelectedRemoval(CleanupCandidate(**removal["candidate"]), removal["reason"]) for removal in removals]
            )
        )

    def _get_statuses(self, runs: Collection[RunId]) -> Mapping[RunId, _RunRetentionStatus]:
        return {
            run: _RunRetentionStatus(*status)
            for run in runs
            if run != UNKNOWN_RUN and (status := self._statuses.get(run, _RunRetentionStatus())) is not None
        }
