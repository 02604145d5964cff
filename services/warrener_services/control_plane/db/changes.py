"""`ChangeSet`, the database changes that are written atomically, with one part for each feature.

`change_writer.py` has a section for each part, which describes the statements that write it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime

from warrener.broker.base import Message
from warrener.model.alerts import Alert
from warrener.model.ids import InstanceId, RunId, TaskRef, WorkerName
from warrener_services.control_plane.db.rows.drivers import DriverProcessRow, HistoryEntryRow, WorkflowStateRow
from warrener_services.control_plane.db.rows.events import EventProcessorInboxRow, TaskWakeupRow
from warrener_services.control_plane.db.rows.limits import FairShareUsageRow, RetainedLimitUnitsRow
from warrener_services.control_plane.db.rows.logs_and_messages import DeadLetterRow, LogChunkRow, StaleReportRow
from warrener_services.control_plane.db.rows.map_tasks import MapItemChunkRow, MapTaskRow
from warrener_services.control_plane.db.rows.results import ResultCacheEntryRow, ResultUse
from warrener_services.control_plane.db.rows.run_commands import NewRunCommand, RunAuditEntry
from warrener_services.control_plane.db.rows.run_graphs import TaskGroupingRow
from warrener_services.control_plane.db.rows.runs import RunRow, RunTagOrNoteRow, WorkflowDefinitionRow
from warrener_services.control_plane.db.rows.schedules import ScheduleOccurrenceRow, ScheduleRow
from warrener_services.control_plane.db.rows.tasks import (
    AttemptUsageRow,
    ConditionalTaskUpdate,
    DependencyEdge,
    EndedAttemptRow,
    PilotRow,
    ResourceSuggestionRow,
    TaskRow,
)
from warrener_services.control_plane.db.rows.workers import WorkerCrashRow
from warrener_services.control_plane.rules.quarantine import HostQuarantine


@dataclass(slots=True)
class RunChanges:
    """Changes to runs and their workflow definitions."""

    definitions: Sequence[WorkflowDefinitionRow] = ()
    new: Sequence[RunRow] = ()
    updated: Sequence[RunRow] = ()
    annotations: list[RunTagOrNoteRow] = field(default_factory=list)  # Tags and notes of new runs.
    continued: Sequence[tuple[RunId, RunId]] = ()  # Finished runs, each with its new `latest_run`.


@dataclass(slots=True)
class TaskChanges:
    """Changes to tasks and their dependencies."""

    new: Sequence[TaskRow] = ()
    updated: Sequence[ConditionalTaskUpdate] = ()
    new_needs: list[DependencyEdge] = field(default_factory=list)
    groupings: Sequence[TaskGroupingRow] = ()  # Only for large runs.


@dataclass(slots=True)
class MapTaskChanges:
    """Changes to maps (tasks with `for_each`) and to the stored chunks of their item lists."""

    new: Sequence[MapTaskRow] = ()  # New or restarted maps.
    updated: Sequence[MapTaskRow] = ()  # Updates their counts and whether they are open.
    new_items: list[MapItemChunkRow] = field(default_factory=list)  # Replaces existing chunks.
    removed_items: list[tuple[RunId, int, int]] = field(default_factory=list)  # Chunks that a new item list lacks.


@dataclass(slots=True)
class ResultCacheChanges:
    """Changes to the result cache. No key is in more than one of the lists."""

    leases: Sequence[ResultCacheEntryRow] = ()  # If another scheduler has just taken a lease, that one stays.
    saved: Sequence[ResultCacheEntryRow] = ()  # Replaces an existing entry.
    used: Sequence[ResultUse] = ()
    deleted: Sequence[tuple[str, str]] = ()  # Each key with the ticket that its entry must still have.


@dataclass(slots=True)
class DriverChanges:
    """Changes to the histories and processes of runs, and to the state of workflows."""

    entries: list[HistoryEntryRow] = field(default_factory=list)
    ended: list[RunId] = field(default_factory=list)  # The runs whose history is deleted.
    processes: Sequence[DriverProcessRow] = ()  # Replaces the earlier process of a run.
    ended_processes: Sequence[RunId] = ()
    new_states: list[WorkflowStateRow] = field(default_factory=list)  # An existing row stays as it is.
    claimed_states: list[tuple[str, str, RunId, RunId]] = field(default_factory=list)  # The key, old and new holder.
    saved_states: list[WorkflowStateRow] = field(default_factory=list)  # Only the holder's value is saved.


@dataclass(slots=True)
class AttemptChanges:
    """Additions to the history of attempts."""

    ended: list[EndedAttemptRow] = field(default_factory=list)
    usage: Sequence[AttemptUsageRow] = ()  # Replaces an attempt's earlier usage.
    pilots: Sequence[PilotRow] = ()  # Replaces a pilot's earlier report.
    suggestions: Sequence[ResourceSuggestionRow] = ()
    logs: Sequence[LogChunkRow] = ()
    stale_reports: list[StaleReportRow] = field(default_factory=list)


@dataclass(slots=True)
class BrokerMessageChanges:
    """Changes to the stored broker messages: unsent ones (outbox), handled IDs (inbox), and dead letters."""

    outgoing: Sequence[tuple[int, Message]] = ()  # Messages to add to the outbox, each with its shard.
    sent_ids: Sequence[str] = ()  # Confirmed messages to remove from the outbox.
    handled: list[tuple[str, datetime]] = field(default_factory=list)  # Message IDs to add to the inbox.
    dead_letters: list[DeadLetterRow] = field(default_factory=list)


@dataclass(slots=True)
class RunCommandChanges:
    """Changes to the queue of run commands, and the results of executed commands."""

    new: list[NewRunCommand] = field(default_factory=list)
    done: list[int] = field(default_factory=list)  # IDs of commands that were executed.
    audit_entries: list[RunAuditEntry] = field(default_factory=list)


@dataclass(slots=True)
class WorkerFailureChanges:
    """Changes to the records of worker crashes and host failures."""

    crashes: list[WorkerCrashRow] = field(default_factory=list)
    revived: list[tuple[WorkerName, InstanceId]] = field(default_factory=list)
    """Worker instances that were presumed dead but have responded again. Their crash records are deleted."""
    progressed: list[TaskRef] = field(default_factory=list)
    """Drivers that have completed a turn. Their crash records are deleted."""
    quarantines: Sequence[HostQuarantine] = ()  # New or updated host quarantines.
    cleared_quarantines: Sequence[str] = ()  # Hosts whose quarantine record is deleted.


@dataclass(slots=True)
class LimitUsageChanges:
    """Changes to the recorded usage of concurrency limits and of fair shares."""

    retained: list[RetainedLimitUnitsRow] = field(default_factory=list)
    released: list[tuple[RunId, int, str]] = field(default_factory=list)  # None of them is also in `retained`.
    share_usage: Sequence[FairShareUsageRow] = ()


@dataclass(slots=True)
class ScheduleChanges:
    """Changes to schedules and their occurrences."""

    updated: list[ScheduleRow] = field(default_factory=list)  # Updates their progress.
    occurrences: list[ScheduleOccurrenceRow] = field(default_factory=list)  # New rows, or updates of waiting ones.
    refreshes: Sequence[tuple[int, str]] = ()  # Schedules that their leaders must reload, with shards.
    done_refreshes: list[int] = field(default_factory=list)  # IDs of processed refreshes.


@dataclass(slots=True)
class EventProcessorQueueChanges:
    """Changes to the queues between the event processor and the shard leaders."""

    inbox_items: list[EventProcessorInboxRow] = field(default_factory=list)
    wakeups: list[TaskWakeupRow] = field(default_factory=list)
    done_wakeups: list[int] = field(default_factory=list)  # IDs of processed wakeups.
    remaining_wakeups: list[TaskWakeupRow] = field(default_factory=list)  # Wakeups that now have fewer tasks.


@dataclass(slots=True)
class ChangeSet:
    """The database changes produced by one unit of work, such as a scheduler tick. They are written atomically.

    `epochs` must contain the epoch of every shard that is written to, except by inserting runs. The write fails unless
    these epochs are still current at the commit.
    """

    epochs: Mapping[int, int] = field(default_factory=dict)
    notified_shard: int | None = None
    """The shard whose scheduler the commit itself tells of a new run. See `Store.listen`."""
    runs: RunChanges = field(default_factory=RunChanges)
    tasks: TaskChanges = field(default_factory=TaskChanges)
    maps: MapTaskChanges = field(default_factory=MapTaskChanges)
    results: ResultCacheChanges = field(default_factory=ResultCacheChanges)
    drivers: DriverChanges = field(default_factory=DriverChanges)
    attempts: AttemptChanges = field(default_factory=AttemptChanges)
    messages: BrokerMessageChanges = field(default_factory=BrokerMessageChanges)
    commands: RunCommandChanges = field(default_factory=RunCommandChanges)
    workers: WorkerFailureChanges = field(default_factory=WorkerFailureChanges)
    limits: LimitUsageChanges = field(default_factory=LimitUsageChanges)
    schedules: ScheduleChanges = field(default_factory=ScheduleChanges)
    events: EventProcessorQueueChanges = field(default_factory=EventProcessorQueueChanges)
    alerts: list[tuple[Alert, datetime]] = field(default_factory=list)  # Raised or resolved, with the time.
