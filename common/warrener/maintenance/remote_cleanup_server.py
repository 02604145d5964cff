"""The program that cleans a site on a host behind SSH; `far_cleaning.py` is its other end.

It cannot ask which runs are over, so each question brings that along. A run of which it was not told goes on.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import asdict
from pathlib import Path
from typing import Any, NamedTuple

from warrener.core.ids import RunId
from warrener.fs.site import Site
from warrener.maintenance.site_cleanup import Cleaning, FoundFolders, Going, Retention, left_by_runs
from warrener.targets.remote.rpc_server import answer_by

ToldEnds = Mapping[RunId, tuple[float | None, bool] | None]
"""For each run, since when it is over, and whether it may be retried; None if the store does not know it."""


class _End(NamedTuple):
    over_s: float | None = None
    retriable: bool = False


def main(said: dict[str, Any]) -> None:
    """Serve on the standard streams. `said` tells the folder."""
    answer_by(_Cleaner(Site("there", Path(said["root"]))))


class _Cleaner:
    """The questions that are answered. They come one by one, so each may wait for the disk."""

    def __init__(self, site: Site) -> None:
        self._site, self._cleaning = site, Cleaning(site, self._ends)
        self._told: ToldEnds = {}

    async def free_bytes(self) -> int:
        return self._cleaning.free_bytes()

    async def disk_bytes(self) -> int:
        return self._cleaning.disk_bytes()

    async def runs(self) -> Any:
        return list(left_by_runs(self._site))

    async def look(self, keeping: dict[str, Any], ends: ToldEnds) -> Any:
        self._told = ends
        return [asdict(found) for found in self._cleaning.look(Retention(**keeping))]

    async def remove(self, going: list[Any], ends: ToldEnds) -> Any:
        self._told = ends
        return asdict(self._cleaning.remove([Going(FoundFolders(**one["found"]), one["why"]) for one in going]))

    def _ends(self, runs: Collection[RunId]) -> Mapping[RunId, _End]:
        return {run: _End(*end) for run in runs if (end := self._told.get(run, _End())) is not None}
