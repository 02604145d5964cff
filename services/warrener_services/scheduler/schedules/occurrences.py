"""The fires of one tick. Each is written with its run and its schedule's cursor, under the epoch of their shard."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from datetime import datetime, timedelta

from warrener.core.errors import InvalidWorkflow
from warrener.core.field_types import storable
from warrener.core.ids import new_run_id
from warrener.core.timezones import stamp
from warrener.db.rows.runs import RunRow
from warrener.db.rows.schedules import (
    BACKFILL_CLASS,
    CLOCK,
    BackfillRow,
    DeployedRow,
    FireRow,
    FireState,
    ScheduleRow,
    home_shard,
)
from warrener.messages.submissions import RunRequest
from warrener.scheduling.timetables.schedule import FireReason, Schedule
from warrener.workflow.planning.definition import Definition
from warrener.workflow.planning.submission import Planner
from warrener.workflow.spec.schedule import params_at
from warrener.workflow.templates.filters import Effort
from warrener_services.scheduler.dispatch.estimates import read_run_times
from warrener_services.scheduler.handlers.submissions import take_in
from warrener_services.scheduler.lifecycle.admission import OriginSlots, quota_refusal
from warrener_services.scheduler.tick.tick import MOST_PLANNING, Tick

AT_ONCE = 100
"""The most fires of one schedule or backfill in a tick; then others have their turn."""
LOOK_AGAIN = timedelta(minutes=1)
"""The end of a run stirs the schedule that waits for it. Nothing tells it of room in a quota."""
_MOST_FIRES = 1_000
_LONGEST_DETAIL = 500


class FireLedger:
    """The fires that a tick decides for some schedules."""

    def __init__(self, tick: Tick, rows: Collection[ScheduleRow]) -> None:
        self.tick, self._planned = tick, tick.planning
        self.fires: dict[tuple[str, datetime, str], FireRow] = {}
        self._unread = {
            row.deployed.digest: row.deployed.workflow for row in rows if row.deployed.digest and _may_fire(row, tick)
        }
        self._texts: dict[str, str] = {}
        self._last_started: str | None = None
        self.slots = OriginSlots(tick, [row.name for row in rows])

    @property
    def is_full(self) -> bool:
        """Whether further fires have to wait for the next tick. Submissions do not count: they cannot starve fires."""
        return len(self.fires) >= _MOST_FIRES or self.tick.planning - self._planned >= MOST_PLANNING

    def must_wait(self, deployed: DeployedRow) -> bool:
        """Return whether a schedule has to leave its next run to a later tick; it may always start one."""
        return self.is_full or (self._last_started == deployed.schedule and not self.tick.cpu.allows(deployed))

    def with_runs(self, schedule: str, times: Sequence[datetime]) -> set[datetime]:
        """Return those of some logical times that have a run."""
        return self.tick.tx.fires.with_runs(schedule, times) | self._started(schedule).intersection(times)

    def with_failures(self, schedule: str, times: Sequence[datetime]) -> set[datetime]:
        """Return those of some logical times whose runs have all ended, the last one failed or cancelled."""
        return self.tick.tx.fires.with_failures(schedule, times) - self._started(schedule)

    def has_quota(self, owner: str) -> bool:
        """Tell whether an owner may have one more run, and count it."""
        return quota_refusal(self.tick, owner) is None

    def keep(self, fire: FireRow) -> FireRow:
        """Write a fire with this tick."""
        self.fires[fire.schedule, fire.logical_time, fire.origin] = fire
        return fire

    def skip(self, fire: FireRow, reason: FireReason, detail: str | None = None) -> FireRow:
        """Decide that a fire gets no run."""
        return self.keep(fire._replace(state=FireState.SKIPPED, reason=reason, detail=detail, at=self.tick.now))

    def start(
        self, fire: FireRow, deployed: DeployedRow, schedule: Schedule, backfill: BackfillRow | None = None
    ) -> FireRow:
        """Give a fire its run; it is skipped as `refused` if none can be made."""
        text, self._last_started = self._text(deployed), deployed.schedule
        try:
            run = self._run(fire, deployed, schedule, Definition.accepted(text), backfill)
        except InvalidWorkflow as error:
            return self.skip(fire, FireReason.REFUSED, storable(error.problems[0][:_LONGEST_DETAIL]))
        take_in(self.tick, run, text)
        self.slots.take(run)
        return self.keep(fire._replace(state=FireState.STARTED, run=run.id, version=deployed.version, at=self.tick.now))

    def _started(self, schedule: str) -> set[datetime]:
        return {fire.logical_time for fire in self.fires.values() if fire.schedule == schedule and fire.run}

    def _run(
        self,
        fire: FireRow,
        deployed: DeployedRow,
        schedule: Schedule,
        definition: Definition,
        backfill: BackfillRow | None,
    ) -> RunRow:
        tick, terms, planner, work = self.tick, self.tick.terms, Planner(definition, len(self.tick.runs.new)), Effort()
        try:
            params = params_at(schedule, fire.logical_time, work)
            task_class = None if backfill is None else backfill.task_class or BACKFILL_CLASS
            request = RunRequest(key="fire", params=params, logical_time=fire.logical_time, task_class=task_class)
            run = planner.run(
                deployed.owner, request, now=tick.now, shards=terms.shards, rng=terms.rng, project=deployed.project
            )
        finally:
            tick.planning += work.done + planner.done
        if run.concurrency is None:
            run.shard = home_shard(fire.schedule, terms.shards)
            run.id = new_run_id(tick.now, run.shard, terms.rng)
        run.key = f"{run.workflow}@{stamp(fire.logical_time)}/{run.id}"  # with its id, nobody can have taken it
        run.origin = fire.origin
        if backfill is not None:
            run.origin_max, run.when_full = backfill.parallel, None
            run.retry_class = None if backfill.task_class else ""
        run.counts_from = fire.logical_time if fire.origin == CLOCK and fire.reason is None else None
        return run

    def _text(self, deployed: DeployedRow) -> str:
        """Return a definition; the short ones of all schedules that may fire are read together, like run times."""
        assert deployed.digest is not None
        if self._unread:
            read_run_times(self.tick, self._unread.values())
            self._texts, self._unread = self.tick.tx.runs.short_definitions(self._unread), {}
        if deployed.digest not in self._texts:
            text = self.tick.runs.definition(deployed.digest)
            assert text is not None, "its definition is gone"
            self._texts[deployed.digest] = text
        return self._texts[deployed.digest]


def _may_fire(row: ScheduleRow, tick: Tick) -> bool:
    return bool(row.waiting) or (row.due_at is not None and row.due_at <= tick.now)
