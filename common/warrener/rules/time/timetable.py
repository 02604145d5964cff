"""The timetable of a schedule: its logical times, and those that its own rules leave out."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from enum import StrEnum

from warrener.rules.time.days import Direction
from warrener.rules.time.rhythms import JUST, Rhythm, nearest
from warrener.values.instants import EARLIEST, LATEST


class FireReason(StrEnum):
    """Why a fire is skipped; only one that is `caught_up` runs."""

    CALENDAR = "calendar"  # its day is excepted
    MISSING = "missing"  # the clocks jumped over its wall time
    MISSED = "missed"  # it is too late, by `misfire` or `catch_up`
    OVERLAP = "overlap"  # an earlier run goes on
    SUPERSEDED = "superseded"  # a later fire took its place
    QUEUE_FULL = "queue_full"
    EXISTS = "exists"  # its logical time has a run
    CHANGED = "changed"  # its schedule was changed or removed
    REFUSED = "refused"  # its parameters cannot be computed
    CAUGHT_UP = "caught_up"


NEVER_DUE = (FireReason.CALENDAR, FireReason.MISSING)
"""The reasons of skipped fires for which no run was ever expected."""


@dataclass(frozen=True, slots=True)
class Timetable:
    """The instants of some rhythms from `begins_at` on, and before `ends_at`.

    `left_out`: the rhythms as they would be without the rule that a reason names.
    """

    rhythms: Sequence[Rhythm]
    left_out: Mapping[FireReason, Sequence[Rhythm]] = field(default_factory=dict)
    begins_at: datetime = EARLIEST
    ends_at: datetime = LATEST

    def within(self, begins_at: datetime = EARLIEST, ends_at: datetime = LATEST) -> Timetable:
        """Return the same rhythms with other bounds."""
        return replace(self, begins_at=begins_at, ends_at=ends_at)

    def seek(self, moment: datetime, direction: Direction = Direction.LATER) -> datetime | None:
        """Return the nearest logical time before or after a moment."""
        return self._seek(self.rhythms, moment, direction)

    def times(self, moment: datetime, direction: Direction = Direction.LATER) -> Iterator[datetime]:
        """Yield the logical times before or after a moment, the nearest first."""
        while (found := self.seek(moment, direction)) is not None:
            yield (moment := found)

    def entry_after(self, moment: datetime) -> tuple[datetime | None, FireReason | None]:
        """Return the next instant that gets a row in the ledger, and the reason if it is left out."""
        first, why = self.seek(moment), None
        for reason, rhythms in self.left_out.items():
            found = self._seek(rhythms, moment, Direction.LATER)
            if found is not None and (first is None or found < first):
                first, why = found, reason
        return first, why

    def _seek(self, rhythms: Sequence[Rhythm], moment: datetime, direction: Direction) -> datetime | None:
        moment = min(max(moment, self.begins_at - JUST), self.ends_at)
        found = nearest((one.seek(moment, direction) for one in rhythms), direction)
        return found if found is not None and self.begins_at <= found < self.ends_at else None
