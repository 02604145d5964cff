"""The folders behind the name of a site: hosts that share no files must not share a run either."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime, timedelta

from warrener.scheduling.alerts import Alert, AlertKind

_KEPT = timedelta(minutes=10)
_MOST_FOLDERS = 100
"""How many folders of a site are told apart. Each further folder is a place of its own, and never the site."""
_MOST_SITES = 5_000
"""How many sites are remembered: those with the latest heartbeats."""
_SHOWN = 3
_END = 4


def lasting(site: str, folder: str) -> str:
    """Return the lasting name of a run's place: its folder, whatever other folders get the site's name later."""
    return f"{site}~{folder[-_END:]}" if folder else site


@dataclass(slots=True)
class SiteFolders:
    """The folders of each site by their ids, with the time and host of each one's last heartbeat."""

    _seen: dict[str, dict[str, tuple[datetime, str]]] = field(default_factory=dict)
    _told: set[str] = field(default_factory=set)

    def hear(self, site: str, folder: str, host: str, now: datetime) -> bool:
        """Take in a worker's folder; return whether workers of this site have changed their places."""
        if not folder:
            return False
        known = self._seen.pop(site, {})
        folders = self._seen[site] = {one: told for one, told in known.items() if now - told[0] < _KEPT}
        if folder in folders or len(folders) < _MOST_FOLDERS:
            folders[folder] = now, host
        while len(self._seen) > _MOST_SITES:
            del self._seen[next(iter(self._seen))]
        return min(folders) != min(known, default=folder)

    def place(self, site: str, folder: str) -> str:
        """Return the place of a worker: the oldest folder is the site, each other one a place of its own."""
        return site if not folder or folder == min(self._seen.get(site, (folder,))) else lasting(site, folder)

    def called(self, place: str) -> str:
        """Return the present name of a run's place: while its folder is the oldest one, that is the site."""
        site, _, end = place.partition("~")
        return site if end and min(self._seen.get(site, ("",))).endswith(end) else place

    def end_of(self, place: str) -> str:
        """Return the end of the id of a place's folder; empty if it is not known."""
        return place.partition("~")[2] or min(self._seen.get(place, ("",)))[-_END:]

    def news(self, site: str) -> Alert | None:
        """Return an alert, once, when a site turns out to be several folders, or is one again."""
        folders = self._seen.get(site, {})
        if (len(folders) > 1) == (site in self._told):
            return None
        if site in self._told:
            self._told.discard(site)
            return Alert(AlertKind.SITE_TORN, site, f"site {site} is one folder again", over=True)
        self._told.add(site)
        hosts = [folders[one][1] for one in sorted(folders)]
        others = ", ".join(hosts[1 : _SHOWN + 1]) + (" and others" if len(hosts) > _SHOWN + 1 else "")
        return Alert(
            AlertKind.SITE_TORN, site,
            f"site {site} is several folders: {others} and {hosts[0]} do not share their files, so each run stays with"
            " one of them; give hosts that share no folder a WARRENER_SITE of their own", site=site,
            look="warrener workers",
        )  # fmt: skip
