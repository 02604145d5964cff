"""Detects when hosts use the same site name but different directories, so that they never share a run.

Each directory is a separate `SiteLocation`. A run is pinned to a *stable* location, which names its directory. Workers
and tasks are matched by their *current* location, which omits the directory if it is the site's oldest. A task that
names only a site therefore runs in that directory.

Each worker pool has its own sites, so current locations can be compared only within a pool. A stable location is valid
in every pool, which lets a run continue after the workers of its directory have moved to another pool.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime, timedelta

from cachetools import FIFOCache

from warrener.model.alerts import Alert, AlertKind
from warrener.model.pools import DEFAULT_POOL, qualify_name
from warrener.model.site_location import SiteLocation

_RETENTION = timedelta(minutes=10)
_MAX_DIRECTORIES = 100
"""The maximum number of directories tracked per site. Any further one is a separate location, never the site itself."""
_MAX_SITES = 5_000
"""The maximum number of sites tracked. Those with the oldest heartbeats are dropped."""
_MAX_LISTED_HOSTS = 3
_SUFFIX_LENGTH = 4


def build_stable_location(site: str, directory_id: str) -> SiteLocation:
    """Return a location that keeps referring to this directory, even if others later use the same site name."""
    return SiteLocation(site, directory_id[-_SUFFIX_LENGTH:])


@dataclass(slots=True)
class SiteDirectoryTracker:
    """The directories of each of one pool's sites by ID, each with the time and host of its latest heartbeat."""

    pool: str = DEFAULT_POOL
    _seen: FIFOCache[str, dict[str, tuple[datetime, str]]] = field(default_factory=lambda: FIFOCache(_MAX_SITES))
    _alerted: set[str] = field(default_factory=set)

    def record(self, site: str, directory: str, host: str, now: datetime) -> bool:
        """Record a worker's directory, and return whether the locations of the site's workers have changed."""
        if not directory:
            return False
        known = self._seen.get(site, {})
        directories = self._seen[site] = {
            directory_id: entry for directory_id, entry in known.items() if now - entry[0] < _RETENTION
        }
        if directory in directories or len(directories) < _MAX_DIRECTORIES:
            directories[directory] = now, host
        return min(directories) != min(known, default=directory)

    def get_location(self, site: str, directory_id: str) -> SiteLocation:
        """Return the location by which a worker is matched to tasks: its site, and its directory if not the oldest."""
        is_oldest = directory_id == min(self._seen.get(site, (directory_id,)))
        return SiteLocation(site) if is_oldest else build_stable_location(site, directory_id)

    def resolve_location(self, location: SiteLocation) -> SiteLocation:
        """Convert the location that a run is pinned to into the form by which workers are matched to tasks.

        That form omits the directory if it is the site's oldest.
        """
        is_oldest = self._get_oldest_id(location.site).endswith(location.directory)
        return SiteLocation(location.site) if is_oldest else location

    def get_stable_location(self, location: SiteLocation) -> SiteLocation:
        """Convert a location into the form that a run is pinned to, which always names the directory.

        The directory stays empty only if no worker has reported any.
        """
        return build_stable_location(location.site, location.directory or self._get_oldest_id(location.site))

    def _get_oldest_id(self, site: str) -> str:
        return min(self._seen.get(site, ("",)))

    def take_alert(self, site: str, *, trusts_silence: bool) -> Alert | None:
        """Return an alert, once per change, when a site turns out to have several directories or has only one again.

        Without `trusts_silence`, the workers of the other directories may only be unheard, so the alert stays open.
        """
        directories = self._seen.get(site, {})
        if (len(directories) > 1) == (site in self._alerted):
            return None
        if site in self._alerted:
            if not trusts_silence:
                return None
            self._alerted.discard(site)
            return Alert(
                AlertKind.SITE_SPLIT,
                qualify_name(self.pool, site),
                f"all hosts of site {site} share one directory again",
                resolved=True,
            )
        self._alerted.add(site)
        hosts = [directories[directory_id][1] for directory_id in sorted(directories)]
        others = ", ".join(hosts[1 : _MAX_LISTED_HOSTS + 1]) + (
            " and others" if len(hosts) > _MAX_LISTED_HOSTS + 1 else ""
        )
        return Alert(
            AlertKind.SITE_SPLIT,
            qualify_name(self.pool, site),
            f"site {site} has several separate directories: {others} and {hosts[0]} do not share their files, "
            "so each run is bound to one of them; set a different WARRENER_SITE on hosts that do not share a directory",
            site=site,
            suggested_command="warrener workers",
        )
