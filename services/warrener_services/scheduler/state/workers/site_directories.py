"""The folders behind the name of a site: hosts that share no files must not share a run either."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime, timedelta

from warrener.scheduling.alerts import Alert, AlertKind

_RETENTION = timedelta(minutes=10)
_MAX_DIRECTORIES = 100
"""How many folders of a site are told apart. Each further folder is a place of its own, and never the site."""
_MAX_SITES = 5_000
"""How many sites are remembered: those with the latest heartbeats."""
_MAX_LISTED_HOSTS = 3
_SUFFIX_LENGTH = 4


def build_stable_location(site: str, directory: str) -> str:
    """Return the lasting name of a run's place: its folder, whatever other folders get the site's name later."""
    return f"{site}~{directory[-_SUFFIX_LENGTH:]}" if directory else site


@dataclass(slots=True)
class SiteDirectoryTracker:
    """The folders of each site by their ids, with the time and host of each one's last heartbeat."""

    _seen: dict[str, dict[str, tuple[datetime, str]]] = field(default_factory=dict)
    _alerted: set[str] = field(default_factory=set)

    def record(self, site: str, directory: str, host: str, now: datetime) -> bool:
        """Take in a worker's folder; return whether workers of this site have changed their places."""
        if not directory:
            return False
        known = self._seen.pop(site, {})
        directories = self._seen[site] = {
            directory_id: entry for directory_id, entry in known.items() if now - entry[0] < _RETENTION
        }
        if directory in directories or len(directories) < _MAX_DIRECTORIES:
            directories[directory] = now, host
        while len(self._seen) > _MAX_SITES:
            del self._seen[next(iter(self._seen))]
        return min(directories) != min(known, default=directory)

    def get_location(self, site: str, directory: str) -> str:
        """Return the place of a worker: the oldest folder is the site, each other one a place of its own."""
        return (
            site
            if not directory or directory == min(self._seen.get(site, (directory,)))
            else build_stable_location(site, directory)
        )

    def resolve_location(self, location: str) -> str:
        """Return the present name of a run's place: while its folder is the oldest one, that is the site."""
        site, _, suffix = location.partition("~")
        return site if suffix and min(self._seen.get(site, ("",))).endswith(suffix) else location

    def get_directory_suffix(self, location: str) -> str:
        """Return the end of the id of a place's folder; empty if it is not known."""
        return location.partition("~")[2] or min(self._seen.get(location, ("",)))[-_SUFFIX_LENGTH:]

    def take_alert(self, site: str) -> Alert | None:
        """Return an alert, once, when a site turns out to be several folders, or is one again."""
        directories = self._seen.get(site, {})
        if (len(directories) > 1) == (site in self._alerted):
            return None
        if site in self._alerted:
            self._alerted.discard(site)
            return Alert(AlertKind.SITE_SPLIT, site, f"site {site} is one folder again", resolved=True)
        self._alerted.add(site)
        hosts = [directories[directory_id][1] for directory_id in sorted(directories)]
        others = ", ".join(hosts[1 : _MAX_LISTED_HOSTS + 1]) + (
            " and others" if len(hosts) > _MAX_LISTED_HOSTS + 1 else ""
        )
        return Alert(
            AlertKind.SITE_SPLIT, site,
            f"site {site} is several folders: {others} and {hosts[0]} do not share their files, so each run stays with"
            " one of them; give hosts that share no folder a WARRENER_SITE of their own", site=site,
            suggested_command="warrener workers",
        )  # fmt: skip
