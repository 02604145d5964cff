"""One turn of a consumer: each entry gets a row that says what became of it.

The gatherings of a consumer within one turn: entries that wait for others, or for their time.
"""

from __future__ import annotations

import json
from collections import Counter, defaultdict, deque
from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta
from heapq import heappop, heappush

from warrener.core.errors import InvalidWorkflow, TaskFailed
from warrener.core.field_types import EARLIEST, LATEST
from warrener.core.ids import RunId
from warrener.core.json_utils import compact
from warrener.core.timezones import SECOND
from warrener.db.rows.events import ConsumerRow, EntryRow, GatheringRow, Uptake, UptakeRow
from warrener.events.consumer_actions import BEHIND, ConsumerEffects, ReadEntry, RunMaking, read_entry
from warrener.events.journal import Journal
from warrener.events.topics import name_in
from warrener.scheduling.alerts import Alert, AlertKind, one_line
from warrener.scheduling.partitions import grade
from warrener.workflow.spec.triggers import quorum_of

_AT_ONCE = 500


def offsets_of(row: GatheringRow | None) -> list[int]:
    """Return the offsets of the entries in a gathering."""
    return [] if row is None else json.loads(row.offsets)


class Gatherings:
    """Those that are due first are read at the beginning, and others by their keys."""

    def __init__(self, journal: Journal, consumer: str) -> None:
        self._rows, self._consumer = journal.rows.gatherings, consumer
        due = self._rows.due(journal.now, _AT_ONCE, consumer=consumer)
        self.known_until = due[-1].due_at if len(due) == _AT_ONCE else None
        """Set if further ones may be due from this moment on."""
        self._stored: dict[str, GatheringRow | None] = {row.key: row for row in due}
        self._known = dict(self._stored)
        self._due = sorted((row.due_at or LATEST, row.key) for row in due)

    def get(self, key: str) -> GatheringRow | None:
        if key not in self._known:
            self._known[key] = self._stored[key] = self._rows.one((self._consumer, key))
        return self._known[key]

    def hold(
        self,
        key: str,
        offsets: Sequence[int],
        at: datetime,
        due_at: datetime | None,
        size: int = 0,
        *,
        superseded: Sequence[Sequence[int]] = (),
    ) -> None:
        self._known[key] = GatheringRow(self._consumer, key, compact(offsets), size, at, due_at, compact(superseded))
        if due_at is not None:
            heappush(self._due, (due_at, key))

    def seal(self, offsets: Sequence[int], at: datetime) -> None:
        """Hold entries that go next, and that nothing joins."""
        self.hold(f"sealed:{offsets[0]:020}", offsets, at, EARLIEST)

    def remove(self, key: str) -> None:
        self._known[key] = None

    def first(self, by: datetime) -> GatheringRow | None:
        """Return the one that is due first, up to a moment."""
        while self._due and self._due[0][0] <= by:
            due_at, key = self._due[0]
            if (row := self._known[key]) is not None and row.due_at == due_at:
                return row
            heappop(self._due)
        return None

    def save(self) -> datetime | None:
        """Write those that have changed; return when the next one is due."""
        changed = {key: row for key, row in self._known.items() if row != self._stored.get(key)}
        self._rows.drop((self._consumer, key) for key, row in changed.items() if row is None)
        self._rows.put(*filter(None, changed.values()))
        return next((row.due_at for row in self._rows.due(LATEST, 1, consumer=self._consumer)), None)


AT_ONCE = 500
_QUORUM, _LATEST = "quorum:", "latest"
_MAX_FALLBACKS = 100
"""How many superseded announcements are remembered, in case the newer ones are retracted."""
_LONGEST_BATCH = 256 * 1024
_COST_A_BYTE = 400
"""A batch is read again within one turn, so an entry with costly expressions counts as a long one."""
_LONGEST_DETAIL = 500
_AN_ENTRY, _A_CHARACTER = 50_000, 50
_SOON = timedelta(seconds=0.1)


class Consumption:
    """One turn of a consumer."""

    def __init__(self, journal: Journal, row: ConsumerRow, making: RunMaking) -> None:
        self._journal, self._row, self._rule, self._offset = journal, row, json.loads(row.rule), row.offset
        self._effects = ConsumerEffects(journal, row, self._rule, making)
        self._held = Gatherings(journal, row.name)
        self._recent = defaultdict[str, deque[float]](
            deque, {name: deque(some) for name, some in json.loads(row.recent).items()}
        )
        self._read: dict[int, ReadEntry | None] = {}
        self._uptakes: dict[int, UptakeRow] = {}
        self._firsts: dict[str | None, UptakeRow] = {}
        """The last event of each key that was no double."""
        self._revived = 0
        """How many entries that an earlier turn counted as superseded get another outcome in this one."""
        self._blocked, self._again_at = "", journal.now

    def go_on(self) -> None:
        """Decide on the next entries, and on the gatherings that are due between them."""
        journal, (entries, are_all) = self._journal, self._next_entries()
        is_done = self._work_off(deque(entries), are_all=are_all)
        due_at = self._held.save()
        self._effects.save()
        journal.rows.uptakes.put(*self._uptakes.values())
        counts = Counter(json.loads(self._row.counts))
        counts.update(one.outcome for one in self._uptakes.values() if one.outcome not in (Uptake.HELD, Uptake.DEAD))
        if self._revived:
            counts[Uptake.SUPERSEDED] -= self._revived
        journal.rows.consumers.put(
            self._row._replace(
                offset=self._offset, due_at=due_at if is_done else self._again_at, blocked=self._blocked,
                last_run=next((run.id for run in reversed(self._effects.runs)), self._row.last_run),
                counts=compact(counts), recent=compact({name: [*some] for name, some in self._recent.items()}),
            )
        )  # fmt: skip
        if dead := next((one for one in self._uptakes.values() if one.outcome == Uptake.DEAD), None):
            journal.alert(dead_letters(self._row, f"could not take the event {dead.offset}: {dead.detail}"))

    def _work_off(self, entries: deque[EntryRow], *, are_all: bool) -> bool:
        """Go through entries and gatherings in the order of their times; return whether nothing is left."""
        journal, held = self._journal, self._held
        moment = EARLIEST
        while True:
            moment = min(entries[0].at, journal.now) if entries else journal.now if are_all else moment
            is_beyond = held.known_until is not None and moment >= held.known_until
            if (due := held.first(min(moment, held.known_until or moment))) is not None:
                if not self._release(due):
                    return False
            elif is_beyond or not (entries or are_all):
                return False
            elif entries:
                self._take(entries.popleft())
            else:
                return (latest := held.get(_LATEST)) is None or (self._release(latest) and not held.get(_LATEST))
            if journal.is_long:
                return False

    def _next_entries(self) -> tuple[Sequence[EntryRow], bool]:
        """Read replayed entries, or else those behind the offset; and tell whether these are all."""
        rows, name, most = self._journal.rows, self._row.name, 1 if self._row.blocked not in ("", BEHIND) else AT_ONCE
        if again := rows.uptakes.find(most // 10 + 1, consumer=name, outcome=Uptake.REPLAYED):
            entries, ends = rows.entries.among("offset", (one.offset for one in again)), [0]
            rows.uptakes.drop(
                (name, offset) for offset in {one.offset for one in again} - {one.offset for one in entries}
            )
        else:
            links = rows.links.among("name", [name], role="consumes")
            pages = [rows.page(one.topic, max(self._offset, one.since), most // len(links) + 1) for one in links]
            ends = [page[-1].offset for page, is_whole in pages if not is_whole]
            entries = sorted(one for page, _ in pages for one in page if one.offset <= min(ends, default=one.offset))
        read = self._read_all(entries, may_stop=True)
        if "expire" in self._rule:
            keys = {self._stored_key(one.key): one.key for one in self._read.values() if one is not None and one.key}
            self._firsts = {keys[one.key]: one for one in rows.uptakes.among("key", keys)}
        return entries[:read], not ends and read == len(entries)

    def _read_all(self, entries: Iterable[EntryRow], *, may_stop: bool = False) -> int:
        """Read entries, and return how many. Reading has a bound of its own, so that what is read is also taken."""
        journal, before, found = self._journal, self._journal.work, dict[int, ReadEntry | None]()
        for entry in entries:
            with journal.effort() as work:
                found[entry.offset] = read_entry(self._rule, entry, work)
            journal.work += _AN_ENTRY + _A_CHARACTER * (len(entry.body) + len(self._row.rule))
            if may_stop and journal.is_long:
                break
        if may_stop:
            journal.restart(before)
        announced = [one for one in found.values() if one is not None and one.version is not None]
        versions = journal.rows.versions.get(one.version for one in announced)
        for one in announced:
            if not grade(state := versions[one.version].state):
                found[one.entry.offset] = one._replace(outcome=Uptake.WITHDRAWN, detail=f"its version is {state}")
        self._read |= found
        return len(found)

    def _sound(self, offsets: Sequence[int]) -> list[ReadEntry]:
        """Return held entries; decide on those that cannot go on, as their version or the rule has changed."""
        entries = self._journal.rows.entries.get(one for one in offsets if one not in self._read)
        self._read_all(entries.values())
        found = []
        for offset in offsets:
            one = self._read.get(offset)
            if one is not None and one.outcome is None:
                found.append(one)
            elif one is not None:
                self._decide([one], one.outcome or Uptake.FILTERED, one.detail)
            else:
                self._uptakes[offset] = UptakeRow(self._row.name, offset, Uptake.FILTERED, self._journal.now)
        return found

    def _take(self, entry: EntryRow) -> None:
        is_replayed, self._offset = entry.offset <= self._offset, max(self._offset, entry.offset)
        for one in self._sound([entry.offset]) if is_replayed or self._read[entry.offset] else ():
            first = self._firsts.get(one.key)
            if first is not None and entry.at - first.at < self._rule["expire"] * SECOND:
                self._decide([one], Uptake.DOUBLE, f"of the event {first.offset}")
            elif not is_replayed and self._free_at("drop_above", entry.at) > entry.at:
                self._decide([one], Uptake.DROPPED, "more came than drop_above allows")
            else:
                if not is_replayed:
                    self._count("drop_above", entry.at)
                self._decide([one], Uptake.HELD)
                self._join(one) if len(self._rule.get("datasets", ())) > 1 else self._gather([one], entry.at)

    def _join(self, one: ReadEntry) -> None:
        """Hold an announcement until its key has enough of the trigger's data sets."""
        rule, key, at = self._rule, f"{_QUORUM}{one.key}", one.entry.at
        row = self._held.get(key)
        members = self._sound(offsets_of(row))
        replaced = [its for its in members if its.patterns == one.patterns]
        if not self._supersedes([one], replaced):
            return
        members = [*(its for its in members if its not in replaced), one]
        if _datasets_of(members) >= (len(rule["datasets"]) if "wait" in rule else quorum_of(rule)):
            self._held.remove(key)
            self._gather(members, at)
        else:
            at = at if row is None else row.at
            self._held.hold(key, _offsets(members), at, at + rule["wait"] * SECOND if "wait" in rule else None)

    def _gather(self, some: Sequence[ReadEntry], at: datetime) -> None:
        """Let entries that belong together go next, or hold them for later ones."""
        held, batch, debounce = self._held, self._rule.get("batch"), self._rule.get("debounce")
        if not (batch or debounce or self._rule.get("consume") == _LATEST):
            held.seal(_offsets(some), at)
            return
        key = f"group:{some[-1].group}" if batch or debounce else _LATEST
        row = held.get(key)
        first_at = at if row is None else row.at
        if not batch:
            before = self._sound(offsets_of(row))
            if not self._supersedes(some, before):
                return
            superseded = json.loads(row.superseded) if row is not None else []
            if before and "datasets" in self._rule:
                superseded = [*superseded, _offsets(before)][-_MAX_FALLBACKS:]
            ends = (at + debounce["wait"] * SECOND, first_at + debounce["max_wait"] * SECOND) if debounce else ()
            held.hold(key, _offsets(some), first_at, min(ends, default=None), superseded=superseded)
            return
        offsets, size = (
            offsets_of(row) + _offsets(some),
            (row.size if row else 0) + sum(max(len(one.entry.body), one.cost // _COST_A_BYTE) for one in some),
        )
        if len(offsets) >= batch["max"] or size >= _LONGEST_BATCH:
            held.remove(key)
            held.seal(offsets, at)
        else:
            held.hold(key, offsets, first_at, first_at + batch["wait"] * SECOND, size)

    def _release(self, row: GatheringRow) -> bool:
        """Let a gathering go on; return False if the consumer is blocked."""
        is_quorum = row.key.startswith(_QUORUM)
        if not is_quorum and self._is_blocked():
            return False
        self._held.remove(row.key)
        taken = self._sound(offsets_of(row))
        if is_quorum and _datasets_of(taken) < quorum_of(self._rule):
            self._decide(taken, Uptake.INCOMPLETE, f"only {_datasets_of(taken)} of its data sets came within the wait")
        elif is_quorum:
            self._gather(taken, row.due_at or row.at)
        elif taken := self._complete(taken) or self._fall_back(row):
            try:
                self._decide(taken, Uptake.TAKEN, run=self._effects.apply(taken))
                self._count("throttle", self._journal.now)
            except (TaskFailed, InvalidWorkflow) as error:
                self._decide(taken, Uptake.DEAD, str(error))
        return True

    def _fall_back(self, row: GatheringRow) -> list[ReadEntry]:
        """Return the newest superseded announcements that are still usable, in place of retracted or blocked ones."""
        for offsets in reversed(json.loads(row.superseded)):
            self._revived += sum(offset not in self._uptakes for offset in offsets)
            usable = self._sound(offsets)
            self._decide(usable, Uptake.HELD)
            if taken := self._complete(usable):
                return taken
        return []

    def _complete(self, some: list[ReadEntry]) -> list[ReadEntry]:
        """Return the entries whose keys still have enough data sets; after a retraction, the others wait again."""
        if len(self._rule.get("datasets", ())) <= 1:
            return some
        by_key = defaultdict(list)
        for one in some:
            by_key[one.key].append(one)
        short = {key for key, members in by_key.items() if _datasets_of(members) < quorum_of(self._rule)}
        for one in some:
            if one.key in short:
                self._join(one)
        return [one for one in some if one.key not in short]

    def _is_blocked(self) -> bool:
        now = self._journal.now
        if (free_at := self._free_at("throttle", now)) > now:
            self._blocked, self._again_at = "its throttle holds the next one back", free_at
        elif obstacle := self._effects.obstacle():
            self._blocked, self._again_at = obstacle, now + (_SOON if obstacle == BEHIND else SECOND)
        return bool(self._blocked)

    def _free_at(self, name: str, at: datetime) -> datetime:
        """Return when a rate allows one more, at this moment or later."""
        rate = self._rule.get(name)
        if rate is None or len(recent := self._recent[name]) < rate["max"]:
            return at
        left_s = recent[-rate["max"]] + rate["per"] - at.timestamp()
        return at + left_s * SECOND if 0 < left_s <= rate["per"] + 1 else at  # else the clock was set back

    def _count(self, name: str, at: datetime) -> None:
        if name in self._rule:
            self._recent[name].append(at.timestamp())
            if len(self._recent[name]) > self._rule[name]["max"]:
                self._recent[name].popleft()

    def _stored_key(self, key: str | None) -> str | None:
        """Return a key as one for all consumers, so that only one index can find it."""
        return key and f"{self._row.name} {key}"

    def _supersedes(self, some: Sequence[ReadEntry], held: Sequence[ReadEntry]) -> bool:
        """Let the newer entries supersede the older; return whether `some` are newer, as replayed ones may not be."""
        ours, theirs = max(_offsets(some)), max(_offsets(held), default=0)
        self._decide(held if ours > theirs else some, Uptake.SUPERSEDED, f"by {max(ours, theirs)}")
        return ours > theirs

    def _decide(self, some: Iterable[ReadEntry], outcome: Uptake, detail: str = "", run: RunId | None = None) -> None:
        counts = "expire" in self._rule and outcome in (Uptake.HELD, Uptake.TAKEN, Uptake.SUPERSEDED)
        for one in some:
            offset, key = one.entry.offset, one.key if counts else None
            row = UptakeRow(
                self._row.name,
                offset,
                outcome,
                one.entry.at,
                self._stored_key(key),
                one_line(detail, _LONGEST_DETAIL),
                run,
            )
            self._uptakes[offset] = row
            if key is not None and outcome is Uptake.HELD:
                self._firsts[key] = row
            elif key is None and one.key in self._firsts and self._firsts[one.key].offset == offset:
                del self._firsts[one.key]  # a dead letter has had no effect, so its next copy is no double


def dead_letters(row: ConsumerRow, says: str, *, over: bool = False) -> Alert:
    """Return the one alert for all dead letters of a consumer, or its end."""
    name = name_in(row.name)
    return Alert(
        AlertKind.DEAD_LETTER, row.name, f"The {row.sort} {name} {says}", over=over, owner=row.owner,
        project=row.project, look=f"warrener {row.sort}s history {name} --outcome dead --project {row.project}",
    )  # fmt: skip


def _offsets(some: Iterable[ReadEntry]) -> list[int]:
    return [one.entry.offset for one in some]


def _datasets_of(members: Iterable[ReadEntry]) -> int:
    return len({n for one in members for n in one.patterns})
