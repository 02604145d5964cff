"""The steps of the dispatcher. Memos, waits and each consumer have turns of their own, so none starves another.

The memos of ticks. Those of one run are heeded in their order, because a run has one writer.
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
from warrener.core.json_utils import dump_json
from warrener.db.base import Store, Transaction
from warrener.db.rows.events import InboxItemRow, InboxItemType, WaitInterestRow, WaitRow, WakeReason
from warrener.events.circuits import close_circuit, grant_probe, record_failure
from warrener.events.conditions.base import ConditionResult, SensorCache, SensorRequest
from warrener.events.conditions.events import EXPECTED_TOPIC_PREFIX
from warrener.events.conditions.sensors import SENSOR_TOPIC, build_cancel_progress
from warrener.events.consumer import EventConsumer
from warrener.events.consumer_actions import RunFactoryState
from warrener.events.datasets import Announcement, alert_stale_datasets, announce
from warrener.events.journal import (
    TIME_SLICE_S,
    EventJournal,
    append_subscription_events,
    delete_expired_entries,
    delete_expired_results,
    open_journal,
)
from warrener.events.result_cache import finish_leader, release_leader
from warrener.events.topics import CACHE_WAIT, DEFERRED_WAIT, WAIT_TYPES
from warrener.events.wait_changes import WaitChangeSet
from warrener.events.waits import check_waits, end_wait
from warrener.messages.sensors import SensorResult
from warrener.scheduling.alerts import Alert, AlertKind

_TASK_ITEM_TYPES = (InboxItemType.STOP, InboxItemType.TASK_ENDED, InboxItemType.RESULT_COMPUTED, InboxItemType.RELEASED)


class InboxHandler:
    """One turn at the memos."""

    def __init__(self, journal: EventJournal, items: Sequence[InboxItemRow]) -> None:
        self._journal, self._items = journal, items
        tasks = {item.subject for item in items if item.about in _TASK_ITEM_TYPES}
        names = [f"{task}/{wait_type}" for task in tasks for wait_type in WAIT_TYPES]
        names += [item.subject for item in items if item.about == InboxItemType.WAIT]
        self._waits = WaitChangeSet(journal, journal.rows.waits.get(names).values())
        self._expected_partitions: dict[str, list[WaitInterestRow]] = {}
        self._announcements: dict[str, list[Announcement]] = defaultdict(list)

    def handle_all(self) -> bool:
        """Handle and remove as many memos as fit into the turn; return whether those were all."""
        journal, rows = self._journal, self._journal.rows
        handled: list[InboxItemRow] = []
        for item in self._items:
            self._handle_item(item)
            handled.append(item)
            if journal.is_over_budget:
                break
        self._flush_announcements()
        old, new = (
            {*rows.interests.list_where_in("wait", self._expected_partitions)},
            {interest for interests in self._expected_partitions.values() for interest in interests},
        )
        rows.interests.delete(old - new)
        rows.interests.put(*sorted(new - old), keep_existing=True)
        journal.changed_keys.update(
            (interest.topic.removeprefix(EXPECTED_TOPIC_PREFIX), interest.key) for interest in old ^ new
        )
        self._waits.save()
        rows.inbox_items.delete(item.id for item in handled)
        return len(handled) == len(self._items)

    def _handle_item(self, item: InboxItemRow) -> None:
        journal, subject = self._journal, item.subject
        match InboxItemType(item.about):
            case InboxItemType.WAIT:
                self._start_wait(item)
            case InboxItemType.STOP:
                self._cancel_external_job(self._waits.current.get(f"{subject}/{DEFERRED_WAIT}"))
            case InboxItemType.TASK_ENDED | InboxItemType.RESULT_COMPUTED:
                self._end_task_waits(
                    subject, **(json.loads(item.body) if item.about == InboxItemType.RESULT_COMPUTED else {})
                )
            case InboxItemType.RELEASED if wait := self._waits.current.get(f"{subject}/{CACHE_WAIT}"):
                self._waits.current[wait.name] = release_leader(journal, wait)
            case InboxItemType.PROMISE:
                self._expected_partitions[subject] = [
                    WaitInterestRow(EXPECTED_TOPIC_PREFIX + name, key, subject) for name, key in json.loads(item.body)
                ]
            case InboxItemType.PRODUCED:
                self._announcements[subject] += [Announcement(**fields) for fields in json.loads(item.body)]
            case InboxItemType.RUNS:
                journal.changed_keys.update(map(tuple, json.loads(item.body)))
            case InboxItemType.EVENTS:
                self._flush_announcements()  # watchers hear of data before the end of the task that made it
                append_subscription_events(journal, subject, item.body.split("\n"))
            case InboxItemType.DOWN:
                record_failure(journal, subject, item.body)
            case InboxItemType.UP:
                close_circuit(journal, subject)
            case InboxItemType.PROBE:
                grant_probe(journal, journal.rows.circuits.get_one(subject), int(item.body))

    def _flush_announcements(self) -> None:
        while self._announcements:
            announce(self._journal, *self._announcements.popitem())

    def _start_wait(self, item: InboxItemRow) -> None:
        """Begin a wait. One that a rerun repeats keeps the members of its windows."""
        fields = json.loads(item.body)
        fields |= {
            "at": datetime.fromisoformat(fields["at"]) if "at" in fields else item.at,
            "conditions": dump_json(fields["conditions"]),
            "deadline_at": datetime.fromisoformat(fields["deadline_at"]),
        }
        wait, old = (
            WaitRow(item.subject, due_at=self._journal.now, **fields),
            self._waits.current.get(item.subject),
        )
        if old is not None and old.conditions == wait.conditions:
            wait = wait._replace(
                progress=dump_json([{"members": progress.get("members")} for progress in json.loads(old.progress)])
            )
        self._waits.current[wait.name] = wait

    def _cancel_external_job(self, wait: WaitRow | None) -> bool:
        """Have the job of a framework killed; return whether there is one."""
        if wait is None or not wait.is_open or "id" not in json.loads(wait.conditions)[0]:
            return False
        now = self._journal.now
        self._waits.current[wait.name] = wait._replace(
            progress=dump_json([build_cancel_progress("was cancelled", now)]), due_at=now
        )
        return True

    def _end_task_waits(self, task: str, output: str | None = None, attempt: int = 0) -> None:
        self._expected_partitions[task] = []
        for wait_type in WAIT_TYPES:
            wait = self._waits.current.get(f"{task}/{wait_type}")
            if wait is not None and wait.is_open and not self._cancel_external_job(wait):
                self._waits.close(wait._replace(says=f"it stopped waiting for {wait.says or 'its first look'}"))
            elif wait is not None and wait_type == CACHE_WAIT:
                finish_leader(self._journal, wait, output, attempt)


log = structlog.get_logger(__name__)

_BATCH_SIZES = {"inbox_items": 500, "waits": 300, "consumers": 1, "datasets": 100, "results": 200, "entries": 100}
_QUARANTINE_DURATION = _SENSOR_RESULT_TTL = timedelta(minutes=1)
_BUSY_RUN_PENALTY, _MAX_EXCLUDED = timedelta(seconds=5), 200
_RETRY_PAUSED_AFTER = timedelta(seconds=0.05)
_INBOX_BATCH_DELAY = timedelta(seconds=0.5)
_MAINTENANCE_STEPS = {
    "datasets": alert_stale_datasets,
    "results": delete_expired_results,
    "entries": delete_expired_entries,
}


class EventProcessor:
    """Takes turns at the journal. Several may run at a time; one is enough."""

    def __init__(
        self, store: Store, now: Callable[[], datetime], shards: int, rng: Random,
        cpu_clock: CpuClock = stopped_cpu_clock,
    ) -> None:  # fmt: skip
        self._cpu_clock = cpu_clock
        self._store, self._now, self._run_factory = store, now, RunFactoryState(shards, rng)
        self.sensors = SensorCache()
        self.shards_to_wake: set[int] = set()
        """The shards whose owners should be woken."""
        self._batch_sizes, self._is_behind = dict(_BATCH_SIZES), False
        self._quarantined_until: dict[str, datetime] = {}
        self._busy_waits: dict[tuple[str, str], datetime] = {}
        """The owners and runs whose waits have recently filled a turn, with the time until which others go first."""
        self._consumer_usage: dict[str, tuple[float, datetime]] = {}
        """The CPU seconds that each owner's consumers have recently used, and when that is forgotten."""
        self._paused_owners: dict[str, datetime] = {}
        """The owners whose waits or consumers have had a long turn, with the end of their pause."""
        self._may_overtake = False
        """Whether the next consumer may be chosen out of order. That happens in every second turn at most."""
        self._last_consumer: str | None = None

    async def step(self) -> datetime | None:
        """Take one turn at each table with work; return when the next step is due. Raises StoreUnavailable."""
        due_times, now = await self._store.read(lambda tx: tx.events.get_next_due_times()), self._now()
        # A time that is further ahead means that the clock was set back.
        self._quarantined_until = {
            table: until for table, until in self._quarantined_until.items() if until <= now + _QUARANTINE_DURATION
        }
        due_times = {
            table: max(due_at, self._quarantined_until.get(table, due_at)) for table, due_at in due_times.items()
        }
        for table in (table for table, due_at in due_times.items() if due_at <= now):
            try:
                await self._run_transaction(partial(self._process_table, table))
                self._batch_sizes[table] = min(2 * self._batch_sizes[table], _BATCH_SIZES[table])
            except UnavailableError:
                self._batch_sizes[table] = self._batch_sizes[table] // 4 or 1  # the turn may have been too long
                raise
            except Exception as error:  # noqa: BLE001 - a damaged row must not stop the others
                await self._isolate_failure(table, error)
        if "inbox_items" in due_times and due_times["inbox_items"] <= now:
            due_times = await self._store.read(lambda tx: tx.events.get_next_due_times())
            if not self._is_behind:  # nearly every tick writes a memo, and an urgent one calls
                due_times["inbox_items"] = now + _INBOX_BATCH_DELAY
        return min(due_times.values(), default=None)

    async def handle_sensor_results(self, results: Mapping[str, tuple[SensorRequest, SensorResult]]) -> None:
        """Take in the sightings of workers, by the names of their looks."""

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
                    record_failure(journal, request.circuit, result.says)
            for circuit in {
                request.circuit for request, result in results.values() if result.state not in ("down", "refused")
            }:
                if circuit:
                    close_circuit(journal, circuit)

        await self._run_transaction(record)

    async def _run_transaction(self, func: Callable[[EventJournal], None]) -> None:
        def transaction(tx: Transaction) -> set[int]:
            with open_journal(tx, self._now(), self._cpu_clock) as journal:
                func(journal)
            return journal.shards_to_wake

        self.shards_to_wake.update(await self._store.transact(transaction))

    def _process_table(self, table: str, journal: EventJournal) -> None:
        rows, limit = journal.rows, self._batch_sizes[table]
        match table:
            case "inbox_items":
                items, is_last_page = rows.list_inbox_items(limit)
                self._is_behind = True
                self._is_behind = not (InboxHandler(journal, items).handle_all() and is_last_page)
            case "waits":
                self._check_due_waits(journal, limit)
            case "consumers":
                self._run_consumer(journal)
            case _:
                _MAINTENANCE_STEPS[table](journal, limit)

    def _run_consumer(self, journal: EventJournal) -> None:
        """Give one consumer a turn. The consumers of quiet owners can overtake those of busy owners."""
        now, consumers = journal.now, journal.rows.consumers
        usage = self._consumer_usage = {owner: one for owner, one in self._consumer_usage.items() if now < one[1]}
        busy = [owner for owner, (used_s, _) in usage.items() if used_s >= TIME_SLICE_S]
        self._last_consumer, paused = None, self._paused(now)
        quiet = (
            consumers.list_due(now, 1, ("owner", [*busy[-_MAX_EXCLUDED:], *paused]))
            if busy and self._may_overtake
            else []
        )
        self._may_overtake = not quiet
        due = quiet or consumers.list_due(now, 1, ("owner", paused) if paused else None)
        if paused and not due:
            self._quarantined_until["consumers"] = now + _RETRY_PAUSED_AFTER
        for row in due:
            self._last_consumer, started_s = row.name, self._cpu_clock()
            EventConsumer(journal, row, self._run_factory).process()
            used_s = self._cpu_clock() - started_s
            before_s, until = usage.get(row.owner, (0.0, now + _BUSY_RUN_PENALTY))
            usage[row.owner] = before_s + used_s, until
            self._pause_if_long(row.owner, now, used_s)

    def _check_due_waits(self, journal: EventJournal, limit: int) -> None:
        """Check the waits that are due. Those of owners and runs that have recently filled a turn come last."""
        busy = self._busy_waits = {key: until for key, until in self._busy_waits.items() if journal.now < until}
        may_reorder = limit > 1  # with a limit of 1, `_narrow` is looking for the first row
        paused = self._paused(journal.now) if may_reorder else []
        due = journal.rows.waits.list_due(journal.now, limit, ("owner", paused) if paused else None)
        if busy and may_reorder:
            for column in ("owner", "root"):
                excluded = [value for its, value in busy if its == column][-_MAX_EXCLUDED:]
                due += journal.rows.waits.list_due(journal.now, limit, (column, excluded))
            due = [*{wait.name: wait for wait in due if wait.owner not in paused}.values()]
        if paused and not due:
            self._quarantined_until["waits"] = journal.now + _RETRY_PAUSED_AFTER
        started_s = self._cpu_clock()
        for column, value in check_waits(journal, due, self.sensors, deprioritized=busy):
            busy[column, value] = journal.now + _BUSY_RUN_PENALTY
            if column == "owner":
                self._pause_if_long(value, journal.now, self._cpu_clock() - started_s)

    def _paused(self, now: datetime) -> list[str]:
        self._paused_owners = {
            owner: until for owner, until in self._paused_owners.items() if now < until <= now + _QUARANTINE_DURATION
        }
        return [*self._paused_owners]

    def _pause_if_long(self, owner: str, started_at: datetime, used_s: float) -> None:
        """Pause an owner after a long turn. Other runs need several turns, and so wait for one long turn at most."""
        if used_s >= LONG_S:
            self._paused_owners[owner] = started_at + timedelta(seconds=2 * used_s)

    async def _isolate_failure(self, table: str, error: Exception) -> None:
        """Take fewer rows after a turn that has raised, until one is to blame."""
        if self._batch_sizes[table] > 1:
            self._batch_sizes[table] = self._batch_sizes[table] // 4 or 1
            return
        log.error("the dispatcher cannot work with a row", table=table, exc_info=error)
        self._quarantined_until[table] = self._now() + _QUARANTINE_DURATION  # it holds if not even this can be done
        await self._run_transaction(partial(_quarantine_first_row, table, describe_error(error), self._last_consumer))
        if table not in _MAINTENANCE_STEPS:
            del self._quarantined_until[table]


def _quarantine_first_row(table: str, error_text: str, last_consumer: str | None, journal: EventJournal) -> None:
    """Get the first row of a table, or the consumer that had the last turn, out of the way, and tell the admins."""
    rows, message, name, excerpt = journal.rows, f"the dispatcher cannot work with it: {error_text}", table, ""
    for item in rows.list_inbox_items(1)[0] if table == "inbox_items" else ():
        rows.inbox_items.delete([item.id])
        name, excerpt = f"the memo {item.about} {item.subject}", item.body
    for wait in rows.waits.list_due(journal.now, 1) if table == "waits" else ():
        rows.interests.delete_where(wait=wait.name)
        waits, name = WaitChangeSet(journal, ()), f"the wait {wait.name}"
        end_wait(journal, waits, wait._replace(progress="[]"), ConditionResult(WakeReason.REFUSED, message))
        waits.save()
    for consumer in rows.consumers.get([last_consumer]).values() if table == "consumers" and last_consumer else ():
        rows.consumers.put(consumer._replace(due_at=journal.now + _QUARANTINE_DURATION, blocked=message))
        name = consumer.name
    journal.add_alert(Alert(AlertKind.ROW_QUARANTINED, name, f"{name}: {message}", excerpt=excerpt))
