"""Detects when hosts use the same site name but different directories, so that they never share a run.

Each directory is a separate *location*. The location of a site's oldest directory is the site name itself. Any other
location is named `site~suffix`, where the suffix is the end of the directory's ID.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime, timedelta

from cachetools import FIFOCache

from warrener.scheduling.alerts import Alert, AlertKind

_RETENTION = timedelta(minutes=10)
_MAX_DIRECTORIES = 100
"""The maximum number of directories tracked per site. Any further one is a separate location, never the site itself."""
_MAX_SITES = 5_000
"""The maximum number of sites tracked. Those with the oldest heartbeats are dropped."""
_MAX_LISTED_HOSTS = 3
_SUFFIX_LENGTH = 4


def build_stable_location(site: str, directory: str) -> str:
    """Return a location name that keeps referring to this directory, even if others later use the same site name."""
    return f"{site}~{directory[-_SUFFIX_LENGTH:]}" if directory else site


@dataclass(slots=True)
class SiteDirectoryTracker:
    """The directories of each site by ID, each with the time and host of its latest heartbeat."""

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

    def get_location(self, site: str, directory: str) -> str:
        """Return a worker's location: the site name for the site's oldest directory, and a suffixed name otherwise."""
        return (
            site
            if not directory or directory == min(self._seen.get(site, (directory,)))
            else build_stable_location(site, directory)
        )

    def resolve_location(self, location: str) -> str:
        """Return the current name of a stable location, which is the site name while its directory is the oldest."""
        site, _, suffix = location.partition("~")
        return site if suffix and min(self._seen.get(site, ("",))).endswith(suffix) else location

    def get_directory_suffix(self, location: str) -> str:
        """Return the suffix of the ID of a location's directory, or an empty string if it is unknown."""
        return location.partition("~")[2] or min(self._seen.get(location, ("",)))[-_SUFFIX_LENGTH:]

    def take_alert(self, site: str) -> Alert | None:
        """Return an alert, once per change, when a site turns out to have several directories or has only one again."""
        directories = self._seen.get(site, {})
        if (len(directories) > 1) == (site in self._alerted):
            return None
        if site in self._alerted:
            self._alerted.discard(site)
            return Alert(
                AlertKind.SITE_SPLIT, site, f"all hosts of site {site} share one directory again", resolved=True
            )
        self._alerted.add(site)
        hosts = [directories[directory_id][1] for directory_id in sorted(directories)]
        others = ", ".join(hosts[1 : _MAX_LISTED_HOSTS + 1]) + (
            " and others" if len(hosts) > _MAX_LISTED_HOSTS + 1 else ""
        )
        return Alert(
            AlertKind.SITE_SPLIT,
            site,
            f"site {site} has several separate directories: {others} and {hosts[0]} do not share their files, "
            "so each run is bound to one of them; set a different WARRENER_SITE on hosts that do not share a directory",
            site=site,
            suggested_command="warrener workers",
        )
