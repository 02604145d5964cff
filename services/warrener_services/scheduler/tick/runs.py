"""Tracks the runs that one tick creates or changes."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from collections.abc import Set as AbstractSet
from datetime import datetime, timedelta

from warrener.model.ids import RunId, RunIdempotencyKey
from warrener.model.run_states import (
    COUNTS_AS_CANCELLED,
    FINAL_RUN_STATES,
    RunState,
    RunTransition,
    apply_run_transition,
    choose_final_transition,
)
from warrener.model.task_states import TaskState
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.changes import ChangeSet
from warrener_services.control_plane.db.rows.runs import RunRow, WorkflowDefinitionRow
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.runs.run_admission import build_definition_row
from warrener_services.scheduler.state.runs import ChunkedRunExpansion
from warrener_services.scheduler.state.scheduler_state import SchedulerState
from warrener_services.scheduler.tick.activity import TickActivity, get_run_start
from warrener_services.scheduler.tick.alerts import build_run_end_alerts, build_task_end_alerts
from warrener_services.scheduler.tick.outbox import TickOutbox


class TickRuns:
    """A tick's view of the runs, which overlays its uncommitted changes on the cache and the database."""

    def __init__(
        self,
        state: SchedulerState,
        tx: Transaction,
        now: datetime,
        outbox: TickOutbox,
        changes: ChangeSet,
        *,
        activity: TickActivity,
    ) -> None:
        self._activity = activity
        self._state = state
        self._tx = tx
        self._now = now
        self._outbox = outbox
        self._changes = changes
        self.new: dict[RunId, RunRow] = {}
        self.changed: dict[RunId, RunRow] = {}
        self.definitions: dict[str, WorkflowDefinitionRow] = {}
        self.large: list[RunId] = []
        """The runs to plan in the background."""
        self.crash_points: list[str] = []
        """The crash points to trigger after the commit, because this tick leaves work on a run for later ticks."""
        self.ended: list[RunRow] = []
        """The runs that released their admission slots in this tick."""
        self.schedules_to_refresh: set[str] = set()
        """The deployed workflows to evaluate again, because one of their runs awaits admission or freed a slot."""
        self.decided_keys: set[str] = set()
        """The `concurrency` keys for which this tick has already decided admission."""
        self.expanded: set[RunId] = set()
        """The runs that this tick has expanded, so that some or all of their tasks are not committed yet."""
        self._keys: dict[RunIdempotencyKey, RunRow | None] = {}
        """The run keys that were looked up, each with its run, or None if it has none."""
        self._loaded: dict[RunId, RunRow] = {}

    def __getitem__(self, run: RunId) -> RunRow:
        """Return a run that this tick has already added or fetched."""
        return self.new.get(run) or self.changed[run]

    # ── Reading runs ─────────────────────────────────────────────────────────────────────────────────────────

    def get_for_update(self, run: RunId) -> RunRow | None:
        """Return a run for modification, or None if it does not exist. The tick saves the run when it commits."""
        self.fetch({run})
        return self.new.get(run) or self.changed.get(run)

    def fetch(self, runs: AbstractSet[RunId]) -> None:
        """Fetch these runs for modification, from the cache if possible and otherwise from the database."""
        unknown = runs - self.new.keys() - self.changed.keys()
        recent = {run: self._state.runs.cached[run] for run in unknown if run in self._state.runs.cached}
        self.changed.update(recent)
        self.changed.update(self._tx.runs.load(unknown - recent.keys()))

    def get_current(self, loaded: RunRow) -> RunRow:
        """Return the in-memory version of a run that was just read from the database, if there is one."""
        return (
            self.new.get(loaded.id) or self.changed.get(loaded.id) or self._state.runs.cached.get(loaded.id) or loaded
        )

    def preload_keys(self, keys: Collection[RunIdempotencyKey]) -> None:
        """Look up the runs with these keys in one query, which is faster than one query per submission."""
        if keys:
            self._keys.update(dict.fromkeys(keys))
            self._keys.update(self._tx.runs.get_by_keys(keys))

    def find_by_key(self, key: RunIdempotencyKey) -> RunRow | None:
        """Return the run with this key, including a run created in this tick, or None."""
        if key not in self._keys:
            self.preload_keys([key])
        run = self._keys[key]
        return None if run is None else self.get_current(run)

    def read(self, run: RunId) -> RunRow:
        """Return a run that is known to exist. The caller must not change it."""
        found = self._find_in_memory(run) or self._loaded.get(run)
        if found is None:
            found = self._loaded[run] = self._tx.runs.load({run})[run]
        return found

    def _find_in_memory(self, run: RunId) -> RunRow | None:
        return self.changed.get(run) or self.new.get(run) or self._state.runs.cached.get(run)

    def read_many(self, runs: AbstractSet[RunId]) -> dict[RunId, RunRow]:
        """Return those of the runs that exist, for reading only. Most are served from memory."""
        found: dict[RunId, RunRow] = {}
        for run_id in runs:
            run = self._find_in_memory(run_id)
            if run is not None:
                found[run_id] = run
        unknown = runs - found.keys()
        return {**found, **self._tx.runs.load(unknown)} if unknown else found

    def get_start_deadline(self, row: TaskRow, ready_at: datetime) -> datetime | None:
        """Return a task's start deadline, or None if it has no start timeout or has already had a try."""
        policy = row.policy
        if policy.start_timeout_s is None or row.tries:
            return None
        begins_at = ready_at
        if policy.start_timeout_from != "ready":
            run = self.read_many({row.run})[row.run]
            begins_at = run.deadline_base_at or run.accepted_at
            begins_at = max(begins_at, run.accepted_at) if policy.start_timeout_from == "run" else begins_at
        return begins_at + timedelta(seconds=policy.start_timeout_s)

    # ── Creating and changing runs ───────────────────────────────────────────────────────────────────────────

    def get_definition(self, digest: str) -> str | None:
        """Return a definition's text from this tick's new definitions or from the database."""
        new = self.definitions.get(digest)
        return self._tx.runs.get_definition(digest) if new is None else new.definition

    def require_definition(self, digest: str) -> str:
        """Like `get_definition`, but raise `NotFoundError` if it is missing."""
        new = self.definitions.get(digest)
        return self._tx.runs.require_definition(digest) if new is None else new.definition

    def load_definition(self, digest: str, text: str) -> WorkflowDefinition:
        """Return the parsed form of a stored definition. Its plan is read from the database unless it is cached."""
        new = self.definitions.get(digest)
        return WorkflowDefinition.load_stored(text, lambda: self._tx.runs.get_plan(digest) if new is None else new.plan)

    def save_definition(self, definition: WorkflowDefinition) -> None:
        """Save a definition when this tick commits, unless it is known to be stored already."""
        if self._state.runs.mark_stored(definition.digest, self._now):
            self.definitions[definition.digest] = build_definition_row(definition)

    def add(self, run: RunRow) -> None:
        """Add a new run that has not been expanded yet."""
        self.new[run.id] = self._keys[run.run_key] = run

    def mark_dirty(self, run: RunRow) -> None:
        """Mark a run to be saved when this tick commits."""
        if run.id not in self.new:
            self.changed[run.id] = run

    def expand_in_chunks(self, run: RunRow) -> None:
        """Request that a run be planned in the background and written in chunks."""
        if run.id not in self._state.runs.expansions:
            self._state.runs.expansions[run.id] = ChunkedRunExpansion()
            self.large.append(run.id)

    def transition(self, run: RunRow, transition: RunTransition) -> None:
        """Change a run's state, and emit its event and notifications.

        Raises:
            IllegalTransitionError: If the run's state does not allow the transition. Nothing is changed in that case.
        """
        run.state = apply_run_transition(run.state, transition)
        run.finished_at = self._now if run.state in FINAL_RUN_STATES else None
        self.mark_dirty(run)
        if transition is RunTransition.EXPAND:
            self._activity.started_runs.append(run)
        if run.state in FINAL_RUN_STATES:
            run.paused_at = run.not_before = run.expires_at = run.waits_for = run.cancelled_by_operator = None
            self.announce_end(run)
        elif run.state is RunState.RUNNING:
            self._outbox.add_run_event(run)

    def announce_end(self, run: RunRow) -> None:
        """Release the admission slots of a run that has finished, and emit its event and notifications."""
        self._state.runs.forget(run.id)
        self.ended.append(run)
        self._activity.ended_runs.append((run, run.state, get_run_start(run)))
        if run.notify_to is not None or run.is_application:
            self._changes.alerts.extend((alert, self._now) for alert in build_run_end_alerts(run))
        self._outbox.add_run_event(run)

    def count_finished(self, finished: Sequence[TaskRow]) -> tuple[list[RunRow], list[RunRow]]:
        """Add finished tasks to the counts of their runs, raise their alerts, and finish the runs that are complete.

        Returns:
            The runs that appear to have only `finally` tasks left, and the runs that a failure should halt.
        """
        self.fetch({row.run for row in finished})
        counted: dict[RunId, RunRow] = {}
        for row in finished:
            counted[row.run] = self[row.run]
            self._count_task(row, counted[row.run])
        for run in counted.values():
            if run.unfinished == 0:
                self.transition(
                    run, choose_final_transition(failed=run.failed, cancelled=run.cancelled, outcome=run.outcome)
                )
        active = [run for run in counted.values() if run.unfinished]
        return (
            [run for run in active if run.unfinished <= (run.final_task_count or 0)],
            [run for run in active if run.failed and run.on_failure is not None and not run.halted],
        )

    def _count_task(self, row: TaskRow, run: RunRow) -> None:
        if row.state is not TaskState.SUCCEEDED or row.deadline_at < self._now:
            self._changes.alerts.extend((alert, self._now) for alert in build_task_end_alerts(row, run))
        run.unfinished -= 1
        run.failed += row.has_failed and not row.excused
        run.cancelled += row.state in COUNTS_AS_CANCELLED and row.wait_state.call is None  # Its driver decides.

    def finalize(self) -> None:
        """Add the runs to the tick's changes, and cache the runs for later ticks."""
        runs = self._changes.runs
        runs.definitions = list(self.definitions.values())
        runs.new = list(self.new.values())
        runs.updated = list(self.changed.values())
        self._state.runs.cache([*runs.new, *runs.updated], self._state.epochs)
