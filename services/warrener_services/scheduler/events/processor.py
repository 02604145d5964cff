"""The main loop of the event processor, and the handler for its inbox.

The inbox, the waits and each consumer are processed in separate passes, so that none of them can starve the others.

Scheduler ticks write the inbox items. The items of one run are handled in order, because each run has a single writer.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime, timedelta
from functools import partial
from random import Random

import structlog

from warrener.core.cpu_limit import LONG_S, CpuClock, stopped_cpu_clock
from warrener.core.errors import UnavailableError, describe_error
from warrener.messages.sensors import SensorResult
from warrener.model.alerts import Alert, AlertKind
from warrener.model.task_states import DeferredWaitType
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.rows.events import (
    EventProcessorInboxRow,
    EventProcessorInboxType,
    TaskWaitRow,
    TaskWaitTopicRow,
    TaskWakeReason,
)
from warrener_services.control_plane.events.datasets import DatasetAnnouncement, announce
from warrener_services.control_plane.events.journal import (
    TIME_SLICE_S,
    EventJournal,
    append_subscription_events,
    delete_expired_entries,
    delete_expired_results,
    open_write_log,
)
from warrener_services.control_plane.events.target_circuits import close_circuit, grant_probe, record_failure
from warrener_services.control_plane.events.topics import EVENT_WAIT_TYPES
from warrener_services.control_plane.events.wait_conditions import (
    CallbackCondition,
    CallbackWaitState,
    ExternalJob,
    ExternalJobCancellation,
    RunWindowCondition,
    RunWindowWaitState,
    load_conditions,
    with_progress,
)
from warrener_services.scheduler.events.conditions.base import SensorCache, SensorRequest, WaitConditionResult
from warrener_services.scheduler.events.conditions.events import EXPECTED_TOPIC_PREFIX
from warrener_services.scheduler.events.conditions.sensors import SENSOR_TOPIC
from warrener_services.scheduler.events.consumer import EventConsumer
from warrener_services.scheduler.events.consumer_actions import RunCreationContext
from warrener_services.scheduler.events.wait_changes import WaitChangeSet
from warrener_services.scheduler.events.wait_checks import check_waits, end_wait

_TASK_ITEM_TYPES = (EventProcessorInboxType.STOP, EventProcessorInboxType.TASK_ENDED)


class EventInboxHandler:
    """Handles a batch of the requests that scheduler ticks have left in the event processor's inbox table."""

    def __init__(self, journal: EventJournal, items: Sequence[EventProcessorInboxRow]) -> None:
        self._journal = journal
        self._items = items
        tasks = {item.subject for item in items if item.type in _TASK_ITEM_TYPES}
        names = [f"{task}/{wait_type}" for task in tasks for wait_type in EVENT_WAIT_TYPES]
        names += [item.subject for item in items if item.type == EventProcessorInboxType.WAIT]
        self._waits = WaitChangeSet(journal, journal.rows.waits.get(names).values())
        self._started: set[str] = set()
        self._expected_partitions: dict[str, list[TaskWaitTopicRow]] = {}
        self._announcements: dict[str, list[DatasetAnnouncement]] = defaultdict(list)

    def handle_all(self) -> bool:
        """Handle and delete as many inbox items as the pass's budget allows. Return whether all were handled."""
        journal = self._journal
        rows = self._journal.rows
        handled: list[EventProcessorInboxRow] = []
        for item in self._items:
            self._handle_item(item)
            handled.append(item)
            if journal.is_over_budget:
                break
        self._flush_announcements()
        old = {*rows.interests.list_where_in("wait", self._expected_partitions)}
        new = {interest for interests in self._expected_partitions.values() for interest in interests}
        rows.interests.delete(old - new)
        rows.interests.put(*sorted(new - old), keep_existing=True)
        journal.changed_keys.update(
            (interest.topic.removeprefix(EXPECTED_TOPIC_PREFIX), interest.key) for interest in old ^ new
        )
        self._waits.share(self._started)
        self._waits.save()
        rows.inbox_items.delete(item.id for item in handled)
        return len(handled) == len(self._items)

    def _handle_item(self, item: EventProcessorInboxRow) -> None:
        journal = self._journal
        subject = item.subject
        match EventProcessorInboxType(item.type):
            case EventProcessorInboxType.WAIT:
                self._start_wait(item)
            case EventProcessorInboxType.STOP:
                self._cancel_external_job(self._waits.current.get(f"{subject}/{DeferredWaitType.CALLBACK}"))
            case EventProcessorInboxType.TASK_ENDED:
                self._end_task_waits(subject)
            case EventProcessorInboxType.PROMISE:
                self._expected_partitions[subject] = [
                    TaskWaitTopicRow(EXPECTED_TOPIC_PREFIX + name, key, subject) for name, key in json.loads(item.body)
                ]
            case EventProcessorInboxType.PRODUCED:
                self._announcements[subject] += [DatasetAnnouncement(**fields) for fields in json.loads(item.body)]
            case EventProcessorInboxType.RUNS:
                journal.changed_keys.update(map(tuple, json.loads(item.body)))
            case EventProcessorInboxType.EVENTS:
                # Subscribers must see the data before they see the end of the task that produced it.
                self._flush_announcements()
                append_subscription_events(journal, subject, item.body.split("\n"))
            case EventProcessorInboxType.DOWN:
                record_failure(journal, subject, item.body)
            case EventProcessorInboxType.UP:
                close_circuit(journal, subject)
            case EventProcessorInboxType.PROBE:
                grant_probe(journal, journal.rows.circuits.get_one(subject), int(item.body))

    def _flush_announcements(self) -> None:
        while self._announcements:
            announce(self._journal, *self._announcements.popitem())

    def _start_wait(self, item: EventProcessorInboxRow) -> None:
        """Register a task's new wait for conditions, as requested by an inbox item.

        If a rerun repeats an identical wait for other runs, it keeps waiting for the same runs as before.
        """
        fields = json.loads(item.body)
        fields["at"] = datetime.fromisoformat(fields["at"]) if "at" in fields else item.at
        wait = TaskWaitRow(item.subject, due_at=self._journal.now, **fields)
        if wait.name.endswith(DeferredWaitType.AWAITS):
            self._waits.unshare(wait.name)
            self._started.add(wait.name)
        old = self._waits.current.get(item.subject)
        if old is not None and old.conditions == wait.conditions and old.has_progress:
            conditions = load_conditions(old)
            for condition in conditions:
                if isinstance(condition, RunWindowCondition):
                    condition.progress = RunWindowWaitState(members=condition.progress.members)
                else:
                    condition.reset_progress()
            wait = with_progress(wait, conditions)
        self._waits.current[wait.name] = wait

    def _cancel_external_job(self, wait: TaskWaitRow | None) -> bool:
        """Request the cancellation of a wait's external job. Return whether there is such a job."""
        if wait is None or not wait.is_open:
            return False
        match load_conditions(wait):
            case [CallbackCondition(job=ExternalJob()) as condition]:
                now = self._journal.now
                condition.progress = CallbackWaitState(cancellation=ExternalJobCancellation("was cancelled", now))
                self._waits.current[wait.name] = with_progress(wait, [condition])._replace(due_at=now)
                return True
        return False

    def _end_task_waits(self, task: str) -> None:
        self._expected_partitions[task] = []
        name = f"{task}/{DeferredWaitType.AWAITS}"
        if self._waits.is_open(name):
            self._waits.unshare(name)
        for wait_type in EVENT_WAIT_TYPES:
            wait = self._waits.current.get(f"{task}/{wait_type}")
            if wait is not None and wait.is_open and not self._cancel_external_job(wait):
                self._waits.close(wait._replace(message=f"stopped waiting for {wait.message or 'the first check'}"))


log = structlog.get_logger(__name__)

_BATCH_SIZES = {"inbox_items": 500, "waits": 300, "consumers": 1, "results": 200, "entries": 100}
_ERROR_DELAY = _SENSOR_RESULT_TTL = timedelta(minutes=1)
_BUSY_RUN_PENALTY = timedelta(seconds=5)
_MAX_EXCLUDED = 200
_RETRY_PAUSED_AFTER = timedelta(seconds=0.05)
_INBOX_BATCH_DELAY = timedelta(seconds=0.5)
_MAINTENANCE_STEPS = {
    "results": delete_expired_results,
    "entries": delete_expired_entries,
}


class EventProcessor:
    """Processes the event journal: inbox items, waiting tasks, triggers, event sources and expiry.

    Each transaction, called a *pass*, does a bounded amount of work. Several processors may run concurrently, but one
    is sufficient.
    """

    def __init__(
        self, store: Store, now: Callable[[], datetime], shards: int, rng: Random,
        cpu_clock: CpuClock = stopped_cpu_clock, *, default_target: str | None = None,
    ) -> None:  # fmt: skip
        self._cpu_clock = cpu_clock
        self._store = store
        self._now = now
        self._run_factory = RunCreationContext(shards, rng, default_target)
        self.sensors = SensorCache()
        self.shards_to_wake: set[int] = set()
        """The shards whose leaders should be woken."""
        self._batch_sizes = dict(_BATCH_SIZES)
        self._is_behind = False
        self._postponed_until: dict[str, datetime] = {}
        self._busy_waits: dict[tuple[str, str], datetime] = {}
        """The owners and runs whose waits recently used up a pass, each with the time until which others go first."""
        self._consumer_usage: dict[str, tuple[float, datetime]] = {}
        """The CPU seconds that each owner's consumers have used recently, and when that record expires."""
        self._paused_owners: dict[str, datetime] = {}
        """The owners who are paused because their waits or consumers caused a long pass, with the end of the pause."""
        self._may_overtake = False
        """Whether the next consumer may be chosen out of order. This happens in at most every second pass."""
        self._last_consumer: str | None = None

    async def step(self) -> datetime | None:
        """Run one transaction for each kind of work that is due, and return when more work will be due.

        Raises:
            UnavailableError: If the database is unavailable.
        """
        due_times = await self._store.read(lambda tx: tx.events.get_next_due_times())
        now = self._now()
        # A time that is further in the future means that the clock was set back.
        self._postponed_until = {
            table: until for table, until in self._postponed_until.items() if until <= now + _ERROR_DELAY
        }
        due_times = {
            table: max(due_at, self._postponed_until.get(table, due_at)) for table, due_at in due_times.items()
        }
        for table in (table for table, due_at in due_times.items() if due_at <= now):
            try:
                await self._run_transaction(partial(self._process_table, table))
                self._batch_sizes[table] = min(2 * self._batch_sizes[table], _BATCH_SIZES[table])
            except UnavailableError:
                self._batch_sizes[table] = self._batch_sizes[table] // 4 or 1  # The pass may have taken too long.
                raise
            except Exception as error:  # noqa: BLE001 - one corrupt row must not stop the others
                await self._isolate_failure(table, error)
        if "inbox_items" in due_times and due_times["inbox_items"] <= now:
            due_times = await self._store.read(lambda tx: tx.events.get_next_due_times())
            # Batch the inbox, because nearly every tick writes to it. Urgent items wake the processor.
            if not self._is_behind:
                due_times["inbox_items"] = now + _INBOX_BATCH_DELAY
        return min(due_times.values(), default=None)

    async def handle_sensor_results(self, results: Mapping[str, tuple[SensorRequest, SensorResult]]) -> None:
        """Record sensor results from workers. They are keyed by the names of their checks."""

        def record(journal: EventJournal) -> None:
            recent = {
                name: result
                for name, result in self.sensors.results.items()
                if abs(journal.now - result[0]) < _SENSOR_RESULT_TTL
            }
            self.sensors.results = recent | {name: (journal.now, result) for name, (_, result) in results.items()}
            journal.changed_keys.update((SENSOR_TOPIC, name) for name in results)
            for request, result in results.values():
                if request.circuit and result.state == "down":
                    record_failure(journal, request.circuit, result.message)
            for circuit in {
                request.circuit for request, result in results.values() if result.state not in ("down", "rejected")
            }:
                if circuit:
                    close_circuit(journal, circuit)

        await self._run_transaction(record)

    async def _run_transaction(self, func: Callable[[EventJournal], None]) -> None:
        def transaction(tx: Transaction) -> set[int]:
            with open_write_log(tx, self._now(), self._cpu_clock) as journal:
                func(journal)
            return journal.shards_to_wake

        self.shards_to_wake.update(await self._store.transact(transaction))

    def _process_table(self, table: str, journal: EventJournal) -> None:
        rows = journal.rows
        limit = self._batch_sizes[table]
        match table:
            case "inbox_items":
                items, is_last_page = rows.list_inbox_items(limit)
                self._is_behind = True
                self._is_behind = not (EventInboxHandler(journal, items).handle_all() and is_last_page)
            case "waits":
                self._check_due_waits(journal, limit)
            case "consumers":
                self._run_consumer(journal)
            case _:
                _MAINTENANCE_STEPS[table](journal, limit)

    def _run_consumer(self, journal: EventJournal) -> None:
        """Process the events of the next trigger or event source that is due.

        Consumers whose owners have recently used little CPU time may go ahead of the others.
        """
        now = journal.now
        consumers = journal.rows.consumers
        usage = self._consumer_usage = {owner: item for owner, item in self._consumer_usage.items() if now < item[1]}
        busy = [owner for owner, (used_s, _) in usage.items() if used_s >= TIME_SLICE_S]
        paused = self._list_paused_owners(now)
        self._last_consumer = None
        quiet = (
            consumers.list_due(now, 1, ("owner", [*busy[-_MAX_EXCLUDED:], *paused]))
            if busy and self._may_overtake
            else []
        )
        self._may_overtake = not quiet
        due = quiet or consumers.list_due(now, 1, ("owner", paused) if paused else None)
        if paused and not due:
            self._postponed_until["consumers"] = now + _RETRY_PAUSED_AFTER
        for row in due:
            started_s = self._cpu_clock()
            self._last_consumer = row.name
            EventConsumer(journal, row, self._run_factory).process()
            used_s = self._cpu_clock() - started_s
            before_s, until = usage.get(row.owner, (0.0, now + _BUSY_RUN_PENALTY))
            usage[row.owner] = before_s + used_s, until
            self._pause_if_long(row.owner, now, used_s)

    def _check_due_waits(self, journal: EventJournal, limit: int) -> None:
        """Check the conditions of the due waits. Owners and runs that recently used much CPU time come last."""
        busy = self._busy_waits = {key: until for key, until in self._busy_waits.items() if journal.now < until}
        may_reorder = limit > 1  # With a limit of 1, `_isolate_failure` needs the first row.
        paused = self._list_paused_owners(journal.now) if may_reorder else []
        due = journal.rows.waits.list_due(journal.now, limit, ("owner", paused) if paused else None)
        if busy and may_reorder:
            for column in ("owner", "run"):
                excluded = [value for busy_column, value in busy if busy_column == column][-_MAX_EXCLUDED:]
                due += journal.rows.waits.list_due(journal.now, limit, (column, excluded))
            due = [*{wait.name: wait for wait in due if wait.owner not in paused}.values()]
        if paused and not due:
            self._postponed_until["waits"] = journal.now + _RETRY_PAUSED_AFTER
        started_s = self._cpu_clock()
        for column, value in check_waits(journal, due, self.sensors, deprioritized=busy):
            busy[column, value] = journal.now + _BUSY_RUN_PENALTY
            if column == "owner":
                self._pause_if_long(value, journal.now, self._cpu_clock() - started_s)

    def _list_paused_owners(self, now: datetime) -> list[str]:
        self._paused_owners = {
            owner: until for owner, until in self._paused_owners.items() if now < until <= now + _ERROR_DELAY
        }
        return [*self._paused_owners]

    def _pause_if_long(self, owner: str, started_at: datetime, used_s: float) -> None:
        """Suspend an owner's event processing for a while if it has just taken very long.

        Other owners' runs need several transactions, and then wait for at most one long one.
        """
        if used_s >= LONG_S:
            now = self._now()  # On a busy host, the pass took much longer than its CPU time.
            self._paused_owners[owner] = now + (now - started_at)

    async def _isolate_failure(self, table: str, error: Exception) -> None:
        """Find the row that made a transaction fail: shrink the batch size, and at size 1 set that row aside."""
        if self._batch_sizes[table] > 1:
            self._batch_sizes[table] = self._batch_sizes[table] // 4 or 1
            return
        log.error("event processor failed on a row, setting it aside", table=table, exc_info=error)
        # This stays in effect if even setting the row aside fails.
        self._postponed_until[table] = self._now() + _ERROR_DELAY
        await self._run_transaction(partial(_set_aside_first_row, table, describe_error(error), self._last_consumer))
        if table not in _MAINTENANCE_STEPS:
            del self._postponed_until[table]


def _set_aside_first_row(table: str, error_text: str, last_consumer: str | None, journal: EventJournal) -> None:
    """Set aside the inbox item, wait or consumer that the event processor failed on, and alert the administrators."""
    rows = journal.rows
    message = f"the event processor could not process it: {error_text}"
    name = table
    excerpt = ""
    for item in rows.list_inbox_items(1)[0] if table == "inbox_items" else ():
        rows.inbox_items.delete([item.id])
        name = f"the inbox item {item.type} {item.subject}"
        excerpt = item.body
    for wait in rows.waits.list_due(journal.now, 1) if table == "waits" else ():
        rows.interests.delete_where(wait=wait.name)
        waits = WaitChangeSet(journal, ())
        name = f"the wait {wait.name}"
        end_wait(journal, waits, wait._replace(progress="[]"), WaitConditionResult(TaskWakeReason.REJECTED, message))
        waits.save()
    for consumer in rows.consumers.get([last_consumer]).values() if table == "consumers" and last_consumer else ():
        rows.consumers.put(consumer._replace(due_at=journal.now + _ERROR_DELAY, blocked=message, is_stalled=True))
        name = consumer.name
    journal.add_alert(Alert(AlertKind.PROCESSING_ERROR, name, f"{name}: {message}", excerpt=excerpt))
