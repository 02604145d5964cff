"""The charges of fair shares: those of this scheduler, and those of the others as the store told them."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from warrener.core.ids import TaskRef
from warrener.core.task_queues import Lane
from warrener.db.rows.limits import Charge
from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.ordering import decay
from warrener_services.scheduler.state.ready_queues import Lines
from warrener_services.scheduler.state.run_times import SHORTEST_S

_NOTHING_S = 1e-3


@dataclass(slots=True)
class OwnCharges:
    """The charges as a scheduler knows them. `open`: the attempts that were charged ahead, with key and seconds."""

    weights: Mapping[str, float] = field(default_factory=dict)
    half_life_s: float = math.inf
    open: dict[TaskRef, tuple[str, float]] = field(default_factory=dict)
    unsaved: dict[tuple[Lane, str], float] = field(default_factory=lambda: defaultdict(float))
    known: dict[tuple[Lane, str, str], Charge] = field(default_factory=dict)
    saved_at: datetime | None = None
    faded_at: datetime | None = None

    def start(self, lines: Lines, row: TaskRow, key: str, expected_s: float) -> None:
        """Charge the start of an attempt, for one half-life at most."""
        ledger, seconds = lines.lanes[row.lane].ledger, max(min(expected_s, self.half_life_s), SHORTEST_S)
        ledger.start(key, seconds * row.weight, self.weights)
        self.unsaved[row.lane, key] += seconds * row.weight
        self.open[row.ref] = key, seconds

    def end(self, lines: Lines, row: TaskRow, ran: timedelta) -> None:
        """Correct the charge of an attempt by its real run time."""
        key, charged_s = self.open.pop(row.ref, ("", 0.0))
        if not key:
            return
        lines.lanes[row.lane].ledger.end(key, charged_s * row.weight)
        if slot_s := (max(ran.total_seconds(), SHORTEST_S) - charged_s) * row.weight:
            slot_s *= decay(ran.total_seconds(), self.half_life_s) if slot_s < 0 else 1  # no more than is left of it
            self.unsaved[row.lane, key] += slot_s
            self._charge(lines, row.lane, key, slot_s)

    def to_save(self, scheduler: str, now: datetime) -> list[Charge]:
        """Return the rows of this scheduler that have changed."""
        rows = [
            Charge(lane, key, scheduler, max(0.0, slot_s + self._left_s((lane, key, scheduler), now)), now)
            for (lane, key), slot_s in sorted(self.unsaved.items())
        ]
        self.known.update((row[:3], row) for row in rows)
        self.unsaved.clear()
        return rows

    def take_in(self, lines: Lines, rows: Iterable[Charge]) -> None:
        """Charge what other schedulers have charged since their rows were last read."""
        for row in rows:
            if slot_s := row.slot_s - self._left_s(row[:3], row.at):
                self._charge(lines, row.lane, row.key, slot_s)
            self.known[row[:3]] = row

    def fade(self, lines: Lines, now: datetime) -> None:
        """Let all charges decay."""
        part, self.faded_at = decay((now - (self.faded_at or now)).total_seconds(), self.half_life_s), now
        for lane in lines.lanes.values():
            lane.ledger.fade(part, lane.keys)
        self.known = {key: row for key, row in self.known.items() if self._left_s(key, now) > _NOTHING_S}
        lines.sort_anew(lines.shared_by)

    def _left_s(self, key: tuple[Lane, str, str], at: datetime) -> float:
        row = self.known.get(key)
        return 0.0 if row is None else row.slot_s * decay((at - row.at).total_seconds(), self.half_life_s)

    def _charge(self, lines: Lines, lane: Lane, key: str, slot_s: float) -> None:
        lines.lanes[lane].ledger.charge(key, slot_s, self.weights)
        for band in lines.lanes[lane].bands.values() if slot_s < 0 else ():
            band.retag(key)
