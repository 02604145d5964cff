"""The sites of our runs: when each was last heard, and the round through the runs at lost ones."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from warrener.ids import RunId
from warrener.kinds import SITE_BOUND

from .fleet import FORGOTTEN, Fleet


@dataclass(slots=True)
class SiteWatch:
    """The silence of sites. It counts from the moment when this scheduler began to watch a site."""

    round: deque[RunId] = field(default_factory=deque)
    """The runs at lost sites that this round has still to look at."""
    failing: set[RunId] = field(default_factory=set)
    """The runs of which this round has failed tasks: their next tasks fail without a wait of their own."""
    rests_until: datetime | None = None
    _heard_at: dict[str, datetime] = field(default_factory=dict)
    _watched_at: datetime | None = None

    def silent(self, places: Iterable[str], fleet: Fleet, now: datetime, length: timedelta) -> set[str]:
        """Watch these places; return those where no worker with files was heard for so long, drained ones included."""
        if self._watched_at is not None and now - self._watched_at >= FORGOTTEN:
            self._heard_at.clear()  # workers may have come and gone meanwhile
        workers = sorted((worker.seen_at, worker.site) for worker in fleet if worker.kind in SITE_BOUND)
        latest = {site: at for at, site in workers}
        known = {place: self._heard_at.get(place, now) for place in set(places)}
        self._heard_at = {place: max(at, latest.get(fleet.folders.called(place), at)) for place, at in known.items()}
        self._watched_at = now
        return {place for place, at in self._heard_at.items() if now - at >= length}
