"""The fires of one schedule. Each logical time gets its row as the cursor passes it: started, waiting, or skipped."""

from __future__ import annotations

from datetime import datetime
from functools import partial
from zoneinfo import ZoneInfo

from warrener.core.run_states import RunState
from warrener.core.timezones import stamp, zone_of
from warrener.db.rows.commands import Wish
from warrener.db.rows.schedules import CLOCK, DeployedRow, FireRow, ScheduleRow, new_fire
from warrener.scheduling.alerts import Alert, AlertKind
from warrener.scheduling.timetables.schedule import JUST, MOST_WAITING, FireReason, Schedule
from warrener.workflow.spec.schedule import readable_schedule
from warrener_services.scheduler.lifecycle.admission import SUPERSEDED
from warrener_services.scheduler.schedules.occurrences import AT_ONCE, LOOK_AGAIN, FireLedger


class Firing:
    """One look at a schedule."""

    def __init__(self, ledger: FireLedger, row: ScheduleRow, schedule: Schedule) -> None:
        self._ledger, self._row, self._schedule = ledger, row, schedule
        self._tick, self._now = ledger.tick, ledger.tick.now
        self._going = ledger.slots.holders(row.name, CLOCK)
        self._stored = row.waiting
        """How many waiting fires were not read yet; they are older than those of `_waiting`."""
        self._waiting: list[FireRow] = []
        self._newest_first = schedule.order == "newest_first"

    def go_on(self) -> datetime | None:
        """Decide the fires that are due; return when to look again."""
        row = self._row
        if row.cursor < row.deployed.since:
            self._follow_change()
        if row.paused_at is not None:
            row.next_at, row.waiting = self._schedule.timetable.seek(row.cursor), self._queued
            return None
        due_at = self._advance()
        again_at = None if self._expects_newer(due_at) else self._start_waiting()
        row.waiting = self._queued
        if self._schedule.holds_back(row.waiting):
            due_at = self._alert_if_held_too_long()
        return min(filter(None, (due_at, again_at)), default=None)

    def _alert_if_held_too_long(self) -> datetime | None:
        """Alert if `max_waiting` has held the next fire for longer than `late`; otherwise return when it will have."""
        late_at = self._next_is_late_at()
        if late_at is not None and late_at <= self._now:
            self._trouble("falls behind: `max_waiting` has held back its next fire for longer than `late`")
            return None
        return late_at

    def _next_is_late_at(self) -> datetime | None:
        """Return the first moment at which the next fire, which has no row yet, is later than `late`."""
        logical, schedule = self._schedule.timetable.seek(self._row.cursor), self._schedule
        return None if logical is None else schedule.due_at(self._row.name, logical) + schedule.late + JUST

    def _keeps_up(self) -> bool:
        if self._schedule.max_waiting is None:
            return 2 * self._queued < MOST_WAITING
        late_at = self._next_is_late_at()
        return late_at is None or self._now < late_at

    @property
    def _queued(self) -> int:
        return self._stored + len(self._waiting)

    def _expects_newer(self, due_at: datetime | None) -> bool:
        """Tell whether the next tick will queue fires that go before the waiting ones."""
        has_room = self._queued < (self._schedule.max_waiting or MOST_WAITING)
        return self._newest_first and due_at == self._now and has_room

    def _follow_change(self) -> None:
        """Leap to the change of the timetable. A fire of the old one that is still in time is kept."""
        row, schedule = self._row, self._schedule
        if (logical := _overtaken(row)) is not None:
            is_in_time = schedule.lateness(row.name, logical, self._now) is None
            former = _former_schedule(self._ledger, row)
            if former and is_in_time and row.paused_at is None and not schedule.holds_back(self._queued):
                self._join(self._fire(logical))
                row.next_at = former.timetable.seek(logical)
            _skip_overtaken(self._ledger, row, schedule.zone)
        row.cursor = row.deployed.since

    def _advance(self) -> datetime | None:
        """Move the cursor over the logical times that are due; return when the next one is."""
        row, schedule, left = self._row, self._schedule, AT_ONCE
        while True:
            logical, left_out = schedule.timetable.entry_after(row.cursor)
            row.next_at = None if left_out else logical
            if logical is None:
                return None
            due_at = logical if left_out else schedule.due_at(row.name, logical)
            if due_at > self._now or not left or schedule.holds_back(self._queued):
                return max(due_at, self._now)
            reason = left_out or schedule.lateness(row.name, logical, self._now)
            if reason is None:
                self._join(self._fire(logical))
            elif reason is FireReason.CAUGHT_UP:
                self._join(self._fire(logical)._replace(reason=reason))
            else:
                self._ledger.skip(self._fire(logical), reason)
            row.cursor, left = logical, left - 1

    def _join(self, fire: FireRow) -> None:
        """Let a fire wait for its turn, as far as `overlap` allows."""
        overlap, ahead = self._schedule.overlap, self._queued
        keeps_all = fire.reason is FireReason.CAUGHT_UP and self._schedule.misfire == "all"
        if overlap == "skip" and (self._going or ahead) and not keeps_all:
            blocker = f"run {self._going[0]} goes on" if self._going else "an earlier fire has its turn"
            self._ledger.skip(fire, FireReason.OVERLAP, blocker)
        elif overlap in ("replace_waiting", "cancel_running") and not keeps_all:
            self._supersede(fire)
        elif ahead >= MOST_WAITING:
            self._ledger.skip(fire, FireReason.QUEUE_FULL)
            self._trouble(f"loses fires: {MOST_WAITING:,} of them wait for their turn, and later ones are skipped")
        else:
            self._waiting.append(self._ledger.keep(fire))

    def _supersede(self, fire: FireRow) -> None:
        by = f"by the fire of {stamp(fire.logical_time)}"
        for old in (*self._read(MOST_WAITING), *self._waiting):
            self._ledger.skip(old, FireReason.SUPERSEDED, by)
        self._stored, self._waiting = 0, [self._ledger.keep(fire)]
        if self._schedule.overlap == "cancel_running":
            self._cancel_going(f"{SUPERSEDED} {by}")

    def _cancel_going(self, reason: str) -> None:
        tick = self._tick
        asked = {wish.run for wish in tick.changes.wanted if wish.what == "cancel"}
        for name, run in sorted(tick.runs.named({*self._going} - asked).items()):
            if run.state != RunState.CANCELLING:  # a second cancel would end its closing tasks
                tick.changes.wanted.append(Wish(name, "cancel", self._now, reason))
                tick.book.look_by(self._now)

    def _start_waiting(self) -> datetime | None:
        """Start the fires whose turn it is; return when to look at the others."""
        has_room = partial(self._ledger.slots.has_room, self._row.name, CLOCK, self._schedule.max_active)
        stored = self._read(AT_ONCE if has_room(runs=2) else 1) if has_room() else []
        while self._stored or self._waiting:
            if not has_room():
                return self._now + LOOK_AGAIN
            is_stored = not self._waiting if self._newest_first else self._stored > 0
            if (is_stored and not stored) or self._ledger.must_wait(self._row.deployed):
                return self._now
            if not self._ledger.has_quota(self._row.deployed.owner):
                return self._now + LOOK_AGAIN
            self._stored -= is_stored
            self._start(stored.pop(0) if is_stored else self._waiting.pop(-1 if self._newest_first else 0))
        return None

    def _read(self, most: int) -> list[FireRow]:
        fires = self._tick.tx.fires
        found = [*fires.waiting(self._row.name, most, newest_first=self._newest_first)] if self._stored else []
        self._stored = len(found) if len(found) < most else max(self._stored, most)
        return found

    def _start(self, fire: FireRow) -> None:
        row, logical = self._row, fire.logical_time
        if row.filled_to is not None and logical <= row.filled_to and self._ledger.with_runs(row.name, [logical]):
            self._ledger.skip(fire, FireReason.EXISTS, "a backfill has run it")
        elif (decided := self._ledger.start(fire, row.deployed, self._schedule)).run is None:
            self._trouble(f"loses fires: {decided.detail or ''}")
        elif row.is_troubled and self._keeps_up():
            row.is_troubled = False
            self._tick.alert(_alert(row.deployed, "keeps up again", over=True))

    def _fire(self, logical: datetime) -> FireRow:
        return new_fire(self._row.deployed, logical, CLOCK, self._schedule.zone, self._now)

    def _trouble(self, says: str) -> None:
        if not self._row.is_troubled:
            self._row.is_troubled = True
            self._tick.alert(_alert(self._row.deployed, says))


def wind_up(ledger: FireLedger, row: ScheduleRow) -> None:
    """Skip the waiting fires of a workflow that has no schedule any more."""
    for fire in ledger.tick.tx.fires.waiting(row.name, MOST_WAITING) if row.waiting else ():
        ledger.skip(fire, FireReason.CHANGED, "its schedule was removed")
    if _overtaken(row):
        former = _former_schedule(ledger, row)
        _skip_overtaken(ledger, row, former.zone if former else zone_of("UTC"))
    if row.is_troubled:
        ledger.tick.alert(_alert(row.deployed, "was removed", over=True))
    row.waiting, row.next_at, row.is_troubled = 0, None, False


def _overtaken(row: ScheduleRow) -> datetime | None:
    """Return the first logical time of the former timetable that had no fire yet when the times were changed."""
    return row.next_at if row.next_at is not None and row.cursor < row.next_at <= row.deployed.since else None


def _skip_overtaken(ledger: FireLedger, row: ScheduleRow, zone: ZoneInfo) -> None:
    """Leave one row for all such times."""
    if (logical := _overtaken(row)) is not None:
        fire = new_fire(row.deployed, logical, CLOCK, zone, ledger.tick.now)
        ledger.skip(fire, FireReason.CHANGED, f"like all later ones until {stamp(row.deployed.since)}")
        row.cursor = logical


def _former_schedule(ledger: FireLedger, row: ScheduleRow) -> Schedule | None:
    """Return the schedule that held at the cursor; None if it is damaged."""
    return readable_schedule(ledger.tick.tx.schedules.rule_at(row.name, row.cursor))


def _alert(deployed: DeployedRow, says: str, *, over: bool = False) -> Alert:
    return Alert(
        AlertKind.SCHEDULE_TROUBLE, deployed.schedule, f"The schedule of {deployed.workflow} {says}.", over=over,
        owner=deployed.owner, project=deployed.project,
        look=f"warrener schedules history {deployed.workflow} --project {deployed.project}",
    )  # fmt: skip
