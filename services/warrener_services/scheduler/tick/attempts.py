"""Collects what one tick learns and decides about attempts."""

from __future__ import annotations

import json
from contextlib import suppress
from dataclasses import dataclass, field

from warrener.formats.json_utils import Json
from warrener.messages.files import TaskFiles
from warrener.model.ids import AttemptRef, RunId, TaskRef
from warrener.model.task_kinds import MAX_OUTPUT_BYTES
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.changes import AttemptChanges
from warrener_services.control_plane.db.rows.logs_and_messages import LogChunkRow
from warrener_services.control_plane.db.rows.tasks import (
    AttemptUsageRow,
    EndedAttemptRow,
    PilotRow,
    ResourceSuggestionRow,
)
from warrener_services.scheduler.state.crashes import PoolInstance

MAX_PILOTS = 1_000
"""The maximum number of pilots that are stored per run, because a worker could invent any number of them."""


@dataclass(slots=True)
class TickAttempts:
    """The facts about attempts that later steps of a tick need, and that the database does not have yet."""

    retried: dict[TaskRef, EndedAttemptRow] = field(default_factory=dict)
    """The attempts that failed in this tick and will be retried."""
    exceptions: dict[TaskRef, tuple[Json, TaskFiles | None]] = field(default_factory=dict)
    """The exceptions with which functions have failed in this tick, each with the files of its stored values."""
    usage: dict[AttemptRef, AttemptUsageRow] = field(default_factory=dict)
    """The new resource usage and progress of attempts. Few attempts report any."""
    suggestions: set[ResourceSuggestionRow] = field(default_factory=set)
    """The requests that would have sufficed for the jobs that succeeded in this tick."""
    suggested_memory: dict[tuple[str, str, str], int | None] = field(default_factory=dict)
    """The stored suggestions in bytes that this tick has read, by project, workflow and task."""
    missing_uploads: set[tuple[str, str]] = field(default_factory=set)
    """The uploads that dispatches name but the database lacks, by project and digest."""
    rendered_specs: dict[tuple[TaskRef, int], str] = field(default_factory=dict)
    """The specs rendered in this tick, by task and attempt number."""
    boosted_priorities: dict[TaskRef, int] = field(default_factory=dict)
    """The raised message priority of each task that was dispatched out of order to keep its priority from starving."""
    of_dead_workers: dict[PoolInstance, set[TaskRef]] = field(default_factory=dict)
    """The tasks that each crashed worker instance held."""
    runs_with_losses: set[RunId] = field(default_factory=set)
    """The runs that lost an attempt because its worker went silent."""
    _log_chunks: dict[tuple[TaskRef, int, str, int], LogChunkRow] = field(default_factory=dict)
    _known_pilots: dict[RunId, dict[tuple[str, ...], PilotRow]] = field(default_factory=dict)
    _changed_pilots: dict[tuple[str, ...], PilotRow] = field(default_factory=dict)

    def keep_exception(self, ref: TaskRef, exception: Json, files: TaskFiles | None) -> None:
        """Remember the encoded exception of a function, in case this attempt is its last."""
        self.exceptions.pop(ref, None)
        with suppress(ValueError):  # It has a number that JSON cannot represent.
            if isinstance(exception, dict) and len(json.dumps(exception, allow_nan=False)) <= MAX_OUTPUT_BYTES:
                self.exceptions[ref] = exception, files

    def list_exception_classes(self, ref: TaskRef) -> list[str]:
        """Return the names of the class of a task's exception and of its bases, or nothing if it has raised none."""
        classes = self.exceptions[ref][0].get("classes") if ref in self.exceptions else None
        return [*map(str, classes)] if isinstance(classes, list) else []

    def save_pilot(self, tx: Transaction, pilot: PilotRow) -> None:
        """Save a pilot's report if it is the newest. Each of the pilot's tasks brings one, in any order."""
        if (known := self._known_pilots.get(pilot.run)) is None:
            known = self._known_pilots[pilot.run] = {row.key: row for row in tx.tasks.list_pilots(pilot.run)}
        old = known.get(pilot.key)
        if (pilot.elapsed_s, pilot.tasks) > (old.elapsed_s, old.tasks) if old else len(known) < MAX_PILOTS:
            known[pilot.key] = self._changed_pilots[pilot.key] = pilot

    def save_log_chunk(self, chunk: LogChunkRow) -> None:
        """Save a log chunk. If several start at the same offset, keep the longest.

        A restarted worker may split the same output into different chunks.
        """
        key = (TaskRef(chunk.run, chunk.n), chunk.attempt, chunk.stream, chunk.start)
        known = self._log_chunks.get(key)
        if known is None or len(known.text) < len(chunk.text):
            self._log_chunks[key] = chunk

    def finalize(self, changes: AttemptChanges) -> None:
        changes.logs = list(self._log_chunks.values())
        changes.usage = list(self.usage.values())
        changes.pilots = list(self._changed_pilots.values())
        changes.suggestions = sorted(self.suggestions)  # All schedulers must lock rows in the same order.
