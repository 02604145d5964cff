"""Processes journal entries for one consumer, which is a workflow trigger or an event source.

Each entry gets a delivery row that records its outcome. Entries that are waiting for other entries, or for a deadline,
are held in pending batches.
"""

from __future__ import annotations

import json
from collections import Counter, deque
from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta
from heapq import heappop, heappush

from warrener.core.errors import InvalidWorkflowError, TaskFailedError
from warrener.formats.json_utils import dump_json
from warrener.formats.timezones import MAX_DATETIME, MIN_DATETIME, SECOND
from warrener.model.alerts import to_single_line
from warrener.model.event_outcomes import EventDeliveryOutcome
from warrener.model.ids import RunId
from warrener.workflows.spec.triggers import get_quorum
from warrener_services.control_plane.db.rows.events import (
    EventConsumerRow,
    EventDeliveryRow,
    EventJournalEntryRow,
    PendingEventBatchRow,
)
from warrener_services.control_plane.events.journal import EventJournal, build_dead_letter_alert
from warrener_services.scheduler.events.consumer_actions import (
    EventConsumerActions,
    EventConsumerBlockReason,
    ParsedEventJournalEntry,
    RunCreationContext,
    parse_entry,
)

_DUE_BATCH_LIMIT = 500


def get_batch_offsets(row: PendingEventBatchRow | None) -> list[int]:
    """Return the offsets of the entries in a pending batch."""
    return [] if row is None else json.loads(row.offsets)


class PendingEventBatches:
    """The batches of events that one trigger or event source has collected but not yet acted on.

    The batches that are due are loaded up front, and the others on demand by key.
    """

    def __init__(self, journal: EventJournal, consumer: str) -> None:
        self._rows = journal.rows.pending_batches
        self._consumer = consumer
        due = self._rows.list_due(journal.now, _DUE_BATCH_LIMIT, consumer=consumer)
        self.loaded_until = due[-1].due_at if len(due) == _DUE_BATCH_LIMIT else None
        """If not None, more batches may be due from this time on than were loaded."""
        self._stored: dict[str, PendingEventBatchRow | None] = {row.key: row for row in due}
        self._current = dict(self._stored)
        self._due = sorted((row.due_at or MAX_DATETIME, row.key) for row in due)

    def get(self, key: str) -> PendingEventBatchRow | None:
        if key not in self._current:
            self._current[key] = self._stored[key] = self._rows.get_one((self._consumer, key))
        return self._current[key]

    def hold(
        self, key: str, offsets: Sequence[int], at: datetime, due_at: datetime | None, *, is_quorum: bool = False
    ) -> None:
        self._current[key] = PendingEventBatchRow(self._consumer, key, dump_json(offsets), at, due_at, is_quorum)
        if due_at is not None:
            heappush(self._due, (due_at, key))

    def seal(self, offsets: Sequence[int], at: datetime) -> None:
        """Store events as a complete batch, which is due immediately and accepts no more events."""
        self.hold(f"sealed:{offsets[0]:020}", offsets, at, MIN_DATETIME)

    def remove(self, key: str) -> None:
        self._current[key] = None

    def get_first_due(self, until: datetime) -> PendingEventBatchRow | None:
        """Return the batch that is due first, if it is due by `until`."""
        while self._due and self._due[0][0] <= until:
            due_at, key = self._due[0]
            if (row := self._current[key]) is not None and row.due_at == due_at:
                return row
            heappop(self._due)
        return None

    def save(self) -> datetime | None:
        """Write the batches that have changed, and return when the next batch is due."""
        changed = {key: row for key, row in self._current.items() if row != self._stored.get(key)}
        self._rows.delete((self._consumer, key) for key, row in changed.items() if row is None)
        self._rows.put(*filter(None, changed.values()))
        return next((row.due_at for row in self._rows.list_due(MAX_DATETIME, 1, consumer=self._consumer)), None)


ENTRY_BATCH_SIZE = 500
_LATEST_KEY = "latest"
_MAX_DETAIL_LENGTH = 500
_SHORT_RETRY_DELAY = timedelta(seconds=0.1)


class EventConsumer:
    """Processes the new journal entries of one workflow trigger or event source, within one transaction."""

    def __init__(self, journal: EventJournal, row: EventConsumerRow, run_factory: RunCreationContext) -> None:
        self._journal = journal
        self._row = row
        self._rule = json.loads(row.rule)
        self._offset = row.offset
        self._actions = EventConsumerActions(journal, row, self._rule, run_factory)
        self._pending_batches = PendingEventBatches(journal, row.name)
        self._parsed: dict[int, ParsedEventJournalEntry | None] = {}
        self._deliveries: dict[int, EventDeliveryRow] = {}
        self._originals: dict[str | None, EventDeliveryRow] = {}
        """The latest event for each key that was not a duplicate."""
        self._blocked: EventConsumerBlockReason | None = None
        self._retry_at = journal.now

    def process(self) -> None:
        """Process the next journal entries, and the pending batches that fall due between them."""
        journal = self._journal
        (entries, is_last_page) = self._read_next_entries()
        is_done = self._drain(deque(entries), is_last_page=is_last_page)
        due_at = self._pending_batches.save()
        self._actions.save()
        journal.rows.deliveries.put(*self._deliveries.values())
        counts = Counter(json.loads(self._row.counts))
        counts.update(
            delivery.outcome
            for delivery in self._deliveries.values()
            if delivery.outcome not in (EventDeliveryOutcome.HELD, EventDeliveryOutcome.DEAD)
        )
        journal.rows.consumers.put(
            self._row._replace(
                offset=self._offset,
                due_at=due_at if is_done else self._retry_at,
                blocked=self._blocked.message if self._blocked else "",
                is_stalled=self._blocked is not None and not self._blocked.is_brief,
                last_run=next((run.id for run in reversed(self._actions.runs)), self._row.last_run),
                counts=dump_json(counts),
            )
        )
        if dead := next(
            (delivery for delivery in self._deliveries.values() if delivery.outcome == EventDeliveryOutcome.DEAD), None
        ):
            journal.add_alert(
                build_dead_letter_alert(self._row, f"could not process the event {dead.offset}: {dead.detail}")
            )

    def _drain(self, entries: deque[EventJournalEntryRow], *, is_last_page: bool) -> bool:
        """Process new journal entries and due event batches in chronological order.

        Return whether nothing is left to do.
        """
        journal = self._journal
        batches = self._pending_batches
        timestamp = MIN_DATETIME
        while True:
            timestamp = min(entries[0].at, journal.now) if entries else journal.now if is_last_page else timestamp
            is_after_loaded = batches.loaded_until is not None and timestamp >= batches.loaded_until
            if (due := batches.get_first_due(min(timestamp, batches.loaded_until or timestamp))) is not None:
                if not self._flush_batch(due):
                    return False
            elif is_after_loaded or not (entries or is_last_page):
                return False
            elif entries:
                self._handle_entry(entries.popleft())
            else:
                latest = batches.get(_LATEST_KEY)
                return latest is None or (self._flush_batch(latest) and not batches.get(_LATEST_KEY))
            if journal.is_over_budget:
                return False

    def _read_next_entries(self) -> tuple[Sequence[EventJournalEntryRow], bool]:
        """Return the next journal entries for this consumer to process, and whether they are the last ones.

        Entries that are marked for replay come before those after the consumer's offset.
        """
        rows = self._journal.rows
        name = self._row.name
        limit = 1 if self._row.is_stalled else ENTRY_BATCH_SIZE
        if replayed := rows.deliveries.find(limit // 10 + 1, consumer=name, outcome=EventDeliveryOutcome.REPLAYED):
            entries = rows.entries.list_where_in("offset", (item.offset for item in replayed))
            page_ends = [0]
            rows.deliveries.delete(
                (name, offset) for offset in {item.offset for item in replayed} - {item.offset for item in entries}
            )
        else:
            links = rows.links.list_where_in("name", [name], role="consumes")
            pages = [
                rows.list_entries(item.topic, max(self._offset, item.since), limit // len(links) + 1) for item in links
            ]
            page_ends = [page[-1].offset for page, is_complete in pages if not is_complete]
            entries = sorted(
                item for page, _ in pages for item in page if item.offset <= min(page_ends, default=item.offset)
            )
        parsed_count = self._parse_entries(entries, may_stop=True)
        if "expire" in self._rule:
            keys = {
                self._get_storage_key(item.key): item.key
                for item in self._parsed.values()
                if item is not None and item.key
            }
            self._originals = {keys[item.key]: item for item in rows.deliveries.list_where_in("key", keys)}
        return entries[:parsed_count], not page_ends and parsed_count == len(entries)

    def _parse_entries(self, entries: Iterable[EventJournalEntryRow], *, may_stop: bool = False) -> int:
        """Parse journal entries according to the consumer's rule, cache the results, and return how many were parsed.

        With `may_stop`, parsing stops when it has used up a budget of its own, which leaves time to process those
        entries.
        """
        journal = self._journal
        found: dict[int, ParsedEventJournalEntry | None] = {}
        for entry in entries:
            with journal.limit_cpu():
                found[entry.offset] = parse_entry(journal, self._rule, entry)
            if may_stop and journal.is_over_budget:
                break
        if may_stop:
            journal.reset_budget()
        self._parsed |= found
        return len(found)

    def _load_valid_entries(self, offsets: Sequence[int]) -> list[ParsedEventJournalEntry]:
        """Return the parsed journal entries at these offsets, except those that the consumer should no longer act on.

        An outcome is recorded for each entry that is left out, for example because the consumer's rule has changed.
        """
        entries = self._journal.rows.entries.get(item for item in offsets if item not in self._parsed)
        self._parse_entries(entries.values())
        found = []
        for offset in offsets:
            item = self._parsed.get(offset)
            if item is not None and item.outcome is None:
                found.append(item)
            elif item is not None:
                self._record_outcome([item], item.outcome or EventDeliveryOutcome.FILTERED, item.detail)
            else:
                self._deliveries[offset] = EventDeliveryRow(
                    self._row.name, offset, EventDeliveryOutcome.FILTERED, self._journal.now
                )
        return found

    def _handle_entry(self, entry: EventJournalEntryRow) -> None:
        is_replayed = entry.offset <= self._offset
        self._offset = max(self._offset, entry.offset)
        for parsed in self._load_valid_entries([entry.offset]) if is_replayed or self._parsed[entry.offset] else ():
            first = self._originals.get(parsed.key)
            if first is not None and entry.at - first.at < self._rule["expire"] * SECOND:
                self._record_outcome([parsed], EventDeliveryOutcome.DUPLICATE, f"of the event {first.offset}")
                continue
            self._record_outcome([parsed], EventDeliveryOutcome.HELD)
            if len(self._rule.get("datasets", ())) > 1:
                self._add_to_quorum(parsed)
            else:
                self._add_to_batch([parsed], entry.at)

    def _add_to_quorum(self, parsed: ParsedEventJournalEntry) -> None:
        """Collect a data set announcement for a trigger that needs several data sets for the same key.

        Once enough of them have been announced, the announcements are passed on together to `_add_to_batch`.
        """
        rule = self._rule
        key = f"quorum:{parsed.key}"
        at = parsed.entry.at
        row = self._pending_batches.get(key)
        members = self._load_valid_entries(get_batch_offsets(row))
        replaced = [member for member in members if member.patterns == parsed.patterns]
        if not self._supersede_older([parsed], replaced):
            return
        members = [*(member for member in members if member not in replaced), parsed]
        if _count_datasets(members) >= (len(rule["datasets"]) if "wait" in rule else get_quorum(rule)):
            self._pending_batches.remove(key)
            self._add_to_batch(members, at)
        else:
            at = at if row is None else row.at
            self._pending_batches.hold(
                key, _list_offsets(members), at, at + rule["wait"] * SECOND if "wait" in rule else None, is_quorum=True
            )

    def _add_to_batch(self, group: Sequence[ParsedEventJournalEntry], at: datetime) -> None:
        """Store events as a batch that is due now. With `consume: latest`, they replace the batch that is waiting."""
        batches = self._pending_batches
        if self._rule.get("consume") != _LATEST_KEY:
            batches.seal(_list_offsets(group), at)
            return
        previous = self._load_valid_entries(get_batch_offsets(batches.get(_LATEST_KEY)))
        if self._supersede_older(group, previous):
            batches.hold(_LATEST_KEY, _list_offsets(group), at, None)

    def _flush_batch(self, row: PendingEventBatchRow) -> bool:
        """Run the consumer's action, such as starting a run, on a batch of events that is due, and delete the batch.

        If the batch was collecting announcements of several data sets, they are instead passed on to `_add_to_batch`,
        or dropped if too few have arrived.

        Returns:
            False if the batch must wait, because a quota or an earlier run blocks the consumer.
        """
        if not row.is_quorum and self._is_blocked():
            return False
        self._pending_batches.remove(row.key)
        entries = self._load_valid_entries(get_batch_offsets(row))
        if row.is_quorum and _count_datasets(entries) < get_quorum(self._rule):
            self._record_outcome(
                entries,
                EventDeliveryOutcome.INCOMPLETE,
                f"only {_count_datasets(entries)} of the data sets arrived before `wait` expired",
            )
        elif row.is_quorum:
            self._add_to_batch(entries, row.due_at or row.at)
        elif "datasets" in self._rule and _count_datasets(entries) < get_quorum(self._rule):
            # A changed rule has removed some of the announcements, so the others wait for those data sets again.
            for parsed in entries:
                self._add_to_quorum(parsed)
        elif entries:
            try:
                self._record_outcome(entries, EventDeliveryOutcome.TAKEN, run=self._actions.apply(entries))
            except (TaskFailedError, InvalidWorkflowError) as error:
                self._record_outcome(entries, EventDeliveryOutcome.DEAD, str(error))
        return True

    def _is_blocked(self) -> bool:
        if block_reason := self._actions.get_block_reason():
            self._blocked = block_reason
            self._retry_at = self._journal.now + (_SHORT_RETRY_DELAY if block_reason.is_brief else SECOND)
        return self._blocked is not None

    def _get_storage_key(self, key: str | None) -> str | None:
        """Prefix a deduplication key with the consumer's name, so that it is unique and one index can find it."""
        return key and f"{self._row.name} {key}"

    def _supersede_older(
        self, group: Sequence[ParsedEventJournalEntry], held: Sequence[ParsedEventJournalEntry]
    ) -> bool:
        """Mark the older of two groups of events as superseded, and return whether `group` is newer than `held`.

        `held` is the group that is already in a pending batch. It can be the newer one if `group` is being replayed.
        """
        new_offset = max(_list_offsets(group))
        held_offset = max(_list_offsets(held), default=0)
        self._record_outcome(
            held if new_offset > held_offset else group,
            EventDeliveryOutcome.SUPERSEDED,
            f"by {max(new_offset, held_offset)}",
        )
        return new_offset > held_offset

    def _record_outcome(
        self,
        group: Iterable[ParsedEventJournalEntry],
        outcome: EventDeliveryOutcome,
        detail: str = "",
        run: RunId | None = None,
    ) -> None:
        is_deduplicated = "expire" in self._rule and outcome in (
            EventDeliveryOutcome.HELD,
            EventDeliveryOutcome.TAKEN,
            EventDeliveryOutcome.SUPERSEDED,
        )
        for parsed in group:
            offset = parsed.entry.offset
            key = parsed.key if is_deduplicated else None
            row = EventDeliveryRow(
                self._row.name,
                offset,
                outcome,
                parsed.entry.at,
                self._get_storage_key(key),
                to_single_line(detail, _MAX_DETAIL_LENGTH),
                run,
            )
            self._deliveries[offset] = row
            if key is not None and outcome is EventDeliveryOutcome.HELD:
                self._originals[key] = row
            elif key is None and parsed.key in self._originals and self._originals[parsed.key].offset == offset:
                # A dead letter has had no effect, so the next copy of the event is not a duplicate.
                del self._originals[parsed.key]


def _list_offsets(group: Iterable[ParsedEventJournalEntry]) -> list[int]:
    return [parsed.entry.offset for parsed in group]


def _count_datasets(members: Iterable[ParsedEventJournalEntry]) -> int:
    return len({n for parsed in members for n in parsed.patterns})
