"""Collects the schedule occurrences of one tick, and creates their runs.

An occurrence, its run and its schedule's cursor are written in one transaction, fenced by the shard's epoch.
"""

from __future__ import annotations

from collections.abc import Collection
from datetime import datetime, timedelta

from warrener.core.cpu_limit import MAX_LONG_STEP_S
from warrener.core.errors import InvalidWorkflowError
from warrener.formats.field_types import sanitize_for_storage
from warrener.formats.timezones import format_timestamp
from warrener.messages.submissions import RunSubmission
from warrener.model.ids import qualify_workflow
from warrener.scheduling.timetables.schedule import OccurrenceSkipReason, Schedule
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.spec.schedule import render_schedule_params
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.schedules import (
    SCHEDULE_ORIGIN,
    ScheduleOccurrenceRow,
    ScheduleOccurrenceState,
    ScheduleRow,
    WorkflowDeploymentRow,
    get_schedule_shard,
)
from warrener_services.control_plane.runs.run_admission import SubmissionPlanner, get_owner_rejection
from warrener_services.scheduler.handlers.submissions import accept_generated_run
from warrener_services.scheduler.lifecycle.admission import RunSlotsByOrigin
from warrener_services.scheduler.tick.tick import Tick

MAX_PER_SCHEDULE = 100
"""The maximum number of occurrences of one schedule per tick, so that it cannot starve the others."""
RECHECK_INTERVAL = timedelta(minutes=1)
"""How often a blocked schedule is checked. A finished run triggers a check, but nothing signals that a quota has room.
"""
_MAX_OCCURRENCES = 1_000
_MAX_DETAIL_LENGTH = 500


class ScheduleOccurrenceBatch:
    """The occurrences that one tick records for a set of schedules."""

    def __init__(self, tick: Tick, rows: Collection[ScheduleRow]) -> None:
        self.tick = tick
        self.occurrences: dict[tuple[str, datetime, str], ScheduleOccurrenceRow] = {}
        self._unread = {
            row.deployed.digest: qualify_workflow(row.deployed.project, row.deployed.workflow)
            for row in rows
            if row.deployed.digest and _may_be_due(row, tick)
        }
        self._definitions: dict[str, tuple[str, str | None]] = {}
        self._next_entries: dict[tuple[str | None, datetime], tuple[datetime | None, OccurrenceSkipReason | None]] = {}
        self._owner_rejections: dict[tuple[str, str], str | None] = {}
        self._last_started: str | None = None
        self.slots = RunSlotsByOrigin(tick, [row.name for row in rows])

    @property
    def is_full(self) -> bool:
        """Whether further occurrences must wait for the next tick."""
        return len(self.occurrences) >= _MAX_OCCURRENCES

    def must_wait(self, deployed: WorkflowDeploymentRow) -> bool:
        """Return whether a schedule's next run must wait for a later tick. The CPU budget always allows one run."""
        return self.is_full or (self._last_started == deployed.schedule and not self.tick.cpu.allows(deployed))

    def get_next_entry(
        self, row: ScheduleRow, schedule: Schedule
    ) -> tuple[datetime | None, OccurrenceSkipReason | None]:
        """Return the timetable's entry after a schedule's cursor. Schedules that are due together often share it."""
        if (key := (row.deployed.rule, row.cursor)) not in self._next_entries:
            self._next_entries[key] = schedule.timetable.get_next_entry(row.cursor)
        return self._next_entries[key]

    def save(self, occurrence: ScheduleOccurrenceRow) -> ScheduleOccurrenceRow:
        """Save an occurrence when this tick commits."""
        self.occurrences[occurrence.schedule, occurrence.logical_time, occurrence.origin] = occurrence
        return occurrence

    def skip(
        self, occurrence: ScheduleOccurrenceRow, reason: OccurrenceSkipReason, detail: str | None = None
    ) -> ScheduleOccurrenceRow:
        """Record that an occurrence is skipped and gets no run."""
        return self.save(
            occurrence._replace(state=ScheduleOccurrenceState.SKIPPED, reason=reason, detail=detail, at=self.tick.now)
        )

    def start(
        self, occurrence: ScheduleOccurrenceRow, deployed: WorkflowDeploymentRow, schedule: Schedule
    ) -> ScheduleOccurrenceRow:
        """Create the run of an occurrence. If that fails, the occurrence is skipped with the reason `rejected`."""
        assert deployed.digest is not None
        text, plan = self._get_definition(deployed.digest)
        self._last_started = deployed.schedule
        if (key := (deployed.owner, deployed.project)) not in self._owner_rejections:
            self._owner_rejections[key] = get_owner_rejection(self.tick.tx, *key)
        if rejection := self._owner_rejections[key]:
            return self.skip(occurrence, OccurrenceSkipReason.REJECTED, rejection)
        try:
            with self.tick.cpu.step(deployed, MAX_LONG_STEP_S):
                definition = WorkflowDefinition.load_stored(text, lambda: plan).with_digest(deployed.digest)
            with self.tick.cpu.step(deployed):
                run = self._build_run(occurrence, deployed, schedule, definition)
        except InvalidWorkflowError as error:
            return self.skip(
                occurrence, OccurrenceSkipReason.REJECTED, sanitize_for_storage(error.problems[0][:_MAX_DETAIL_LENGTH])
            )
        with self.tick.cpu.step(deployed):
            accept_generated_run(self.tick, run, text)
        self.slots.assign_slot(run)
        return self.save(
            occurrence._replace(
                state=ScheduleOccurrenceState.STARTED, run=run.id, version=deployed.version, at=self.tick.now
            )
        )

    def _build_run(
        self,
        occurrence: ScheduleOccurrenceRow,
        deployed: WorkflowDeploymentRow,
        schedule: Schedule,
        definition: WorkflowDefinition,
    ) -> RunRow:
        tick = self.tick
        config = self.tick.config
        planner = SubmissionPlanner(definition, len(self.tick.runs.new))
        params = render_schedule_params(schedule, occurrence.logical_time)
        request = RunSubmission(key="occurrence", params=params, logical_time=occurrence.logical_time)
        run = planner.create_run(
            deployed.owner,
            request,
            now=tick.now,
            shards=config.shards,
            rng=config.rng,
            project=deployed.project,
            shard=get_schedule_shard(occurrence.schedule, config.shards),
        )
        # Including the run's ID guarantees that no other run has this key.
        run.key = f"{run.workflow}@{format_timestamp(occurrence.logical_time)}/{run.id}"
        run.target = config.default_target
        run.origin = SCHEDULE_ORIGIN
        run.deadline_base_at = occurrence.logical_time if occurrence.reason is None else None
        return run

    def _get_definition(self, digest: str) -> tuple[str, str | None]:
        """Return a deployed workflow's definition and its stored plan.

        The first call loads the short definitions and the run times of all schedules that may be due, to save queries.
        """
        if self._unread:
            self.tick.state.history.preload(self.tick.tx, self._unread.values())
            self._definitions = self.tick.tx.runs.get_short_definitions(self._unread)
            self._unread = {}
        if digest not in self._definitions:
            self._definitions[digest] = self.tick.runs.require_definition(digest), self.tick.tx.runs.get_plan(digest)
        return self._definitions[digest]


def _may_be_due(row: ScheduleRow, tick: Tick) -> bool:
    return bool(row.waiting) or (row.due_at is not None and row.due_at <= tick.now)
