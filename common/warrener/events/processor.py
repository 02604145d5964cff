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
from warrener.core.errors import Unavailable, in_short
from warrener.core.json_utils import compact
from warrener.db.base import Store, Transaction
from warrener.db.rows.events import About, InterestRow, Memo, WaitRow, WakeReason
from warrener.events.circuits import close_circuit, count_fault, grant_probe
from warrener.events.conditions.base import Lookout, WaitFinding, WantedLook
from warrener.events.conditions.events import PROMISED
from warrener.events.conditions.sensors import LOOK, ending
from warrener.events.consumer import Consumption
from warrener.events.consumer_actions import RunMaking
from warrener.events.datasets import Announcement, announce, tell_stale
from warrener.events.journal import SHARE_S, Journal, drop_old_entries, drop_old_results, keep_events, turn_at
from warrener.events.result_cache import end_lead, release_lead
from warrener.events.topics import ANSWER, CACHE, WAIT_SORTS
from warrener.events.wait_changes import ChangedWaits
from warrener.events.waits import end_wait, look_at_waits
from warrener.messages.sensors import Sighting
from warrener.scheduling.alerts import Alert, AlertKind

_OF_TASKS = (About.STOP, About.LEFT, About.MADE, About.RELEASED)


class MemoReading:
    """One turn at the memos."""

    def __init__(self, journal: Journal, memos: Sequence[Memo]) -> None:
        self._journal, self._memos = journal, memos
        tasks = {memo.subject for memo in memos if memo.about in _OF_TASKS}
        names = [f"{task}/{sort}" for task in tasks for sort in WAIT_SORTS]
        names += [memo.subject for memo in memos if memo.about == About.WAIT]
        self._waits = ChangedWaits(journal, journal.rows.waits.get(names).values())
        self._promises: dict[str, list[InterestRow]] = {}
        self._products: dict[str, list[Announcement]] = defaultdict(list)

    def heed(self) -> bool:
        """Handle and remove as many memos as fit into the turn; return whether those were all."""
        journal, rows = self._journal, self._journal.rows
        handled: list[Memo] = []
        for memo in self._memos:
            self._heed(memo)
            handled.append(memo)
            if journal.is_long:
                break
        self._announce()
        old, new = (
            {*rows.interests.among("wait", self._promises)},
            {one for some in self._promises.values() for one in some},
        )
        rows.interests.drop(old - new)
        rows.interests.put(*sorted(new - old), keep=True)
        journal.news.update((one.topic.removeprefix(PROMISED), one.key) for one in old ^ new)
        self._waits.save()
        rows.memos.drop(memo.id for memo in handled)
        return len(handled) == len(self._memos)

    def _heed(self, memo: Memo) -> None:
        journal, subject = self._journal, memo.subject
        match About(memo.about):
            case About.WAIT:
                self._begin(memo)
            case About.STOP:
                self._stop(self._waits.now.get(f"{subject}/{ANSWER}"))
            case About.LEFT | About.MADE:
                self._leave(subject, **(json.loads(memo.body) if memo.about == About.MADE else {}))
            case About.RELEASED if wait := self._waits.now.get(f"{subject}/{CACHE}"):
                self._waits.now[wait.name] = release_lead(journal, wait)
            case About.PROMISE:
                self._promises[subject] = [
                    InterestRow(PROMISED + name, key, subject) for name, key in json.loads(memo.body)
                ]
            case About.PRODUCED:
                self._products[subject] += [Announcement(**fields) for fields in json.loads(memo.body)]
            case About.RUNS:
                journal.news.update(map(tuple, json.loads(memo.body)))
            case About.EVENTS:
                self._announce()  # watchers hear of data before the end of the task that made it
                keep_events(journal, subject, memo.body.split("\n"))
            case About.DOWN:
                count_fault(journal, subject, memo.body)
            case About.UP:
                close_circuit(journal, subject)
            case About.PROBE:
                grant_probe(journal, journal.rows.circuits.one(subject), int(memo.body))

    def _announce(self) -> None:
        while self._products:
            announce(self._journal, *self._products.popitem())

    def _begin(self, memo: Memo) -> None:
        """Begin a wait. One that a rerun repeats keeps the members of its windows."""
        fields = json.loads(memo.body)
        fields |= {
            "at": datetime.fromisoformat(fields["at"]) if "at" in fields else memo.at,
            "conditions": compact(fields["conditions"]),
            "deadline_at": datetime.fromisoformat(fields["deadline_at"]),
        }
        wait, old = (
            WaitRow(memo.subject, due_at=self._journal.now, **fields),
            self._waits.now.get(memo.subject),
        )
        if old is not None and old.conditions == wait.conditions:
            wait = wait._replace(
                progress=compact([{"members": one.get("members")} for one in json.loads(old.progress)])
            )
        self._waits.now[wait.name] = wait

    def _stop(self, wait: WaitRow | None) -> bool:
        """Have the job of a framework killed; return whether there is one."""
        if wait is None or not wait.is_open or "id" not in json.loads(wait.conditions)[0]:
            return False
        now = self._journal.now
        self._waits.now[wait.name] = wait._replace(progress=compact([ending("was cancelled", now)]), due_at=now)
        return True

    def _leave(self, task: str, output: str | None = None, attempt: int = 0) -> None:
        self._promises[task] = []
        for sort in WAIT_SORTS:
            wait = self._waits.now.get(f"{task}/{sort}")
            if wait is not None and wait.is_open and not self._stop(wait):
                self._waits.close(wait._replace(says=f"it stopped waiting for {wait.says or 'its first look'}"))
            elif wait is not None and sort == CACHE:
                end_lead(self._journal, wait, output, attempt)


log = structlog.get_logger(__name__)

_AT_ONCE = {"memos": 500, "waits": 300, "consumers": 1, "datasets": 100, "results": 200, "entries": 100}
_ASIDE = _SEEN_FOR = timedelta(minutes=1)
_BUSY_FOR, _MAX_EXCLUDED = timedelta(seconds=5), 200
_RETRY_PAUSED_AFTER = timedelta(seconds=0.05)
_GATHER = timedelta(seconds=0.5)
_UPKEEP = {"datasets": tell_stale, "results": drop_old_results, "entries": drop_old_entries}


class Dispatcher:
    """Takes turns at the journal. Several may run at a time; one is enough."""

    def __init__(
        self, store: Store, now: Callable[[], datetime], shards: int, rng: Random,
        cpu_clock: CpuClock = stopped_cpu_clock,
    ) -> None:  # fmt: skip
        self._cpu_clock = cpu_clock
        self._store, self._now, self._making = store, now, RunMaking(shards, rng)
        self.lookout = Lookout()
        self.shards: set[int] = set()
        """The shards whose owners should be woken."""
        self._limits, self._is_behind = dict(_AT_ONCE), False
        self._aside: dict[str, datetime] = {}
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
        agenda, now = await self._store.read(lambda tx: tx.dispatch.agenda()), self._now()
        # A time that is further ahead means that the clock was set back.
        self._aside = {table: until for table, until in self._aside.items() if until <= now + _ASIDE}
        agenda = {table: max(due_at, self._aside.get(table, due_at)) for table, due_at in agenda.items()}
        for table in (table for table, due_at in agenda.items() if due_at <= now):
            try:
                await self._turn(partial(self._work, table))
                self._limits[table] = min(2 * self._limits[table], _AT_ONCE[table])
            except Unavailable:
                self._limits[table] = self._limits[table] // 4 or 1  # the turn may have been too long
                raise
            except Exception as error:  # noqa: BLE001 - a damaged row must not stop the others
                await self._narrow(table, error)
        if "memos" in agenda and agenda["memos"] <= now:
            agenda = await self._store.read(lambda tx: tx.dispatch.agenda())
            if not self._is_behind:  # nearly every tick writes a memo, and an urgent one calls
                agenda["memos"] = now + _GATHER
        return min(agenda.values(), default=None)

    async def hear(self, seen: Mapping[str, tuple[WantedLook, Sighting]]) -> None:
        """Take in the sightings of workers, by the names of their looks."""

        def keep(journal: Journal) -> None:
            recent = {name: one for name, one in self.lookout.seen.items() if abs(journal.now - one[0]) < _SEEN_FOR}
            self.lookout.seen = recent | {name: (journal.now, one) for name, (_, one) in seen.items()}
            journal.news.update((LOOK, name) for name in seen)
            for wanted, one in seen.values():
                if wanted.circuit and one.state == "down":
                    count_fault(journal, wanted.circuit, one.says)
            for circuit in {wanted.circuit for wanted, one in seen.values() if one.state not in ("down", "refused")}:
                if circuit:
                    close_circuit(journal, circuit)

        await self._turn(keep)

    async def _turn(self, work: Callable[[Journal], None]) -> None:
        def within(tx: Transaction) -> set[int]:
            with turn_at(tx, self._now(), self._cpu_clock) as journal:
                work(journal)
            return journal.shards

        self.shards.update(await self._store.transact(within))

    def _work(self, table: str, journal: Journal) -> None:
        rows, limit = journal.rows, self._limits[table]
        match table:
            case "memos":
                memos, are_all = rows.first_memos(limit)
                self._is_behind = True
                self._is_behind = not (MemoReading(journal, memos).heed() and are_all)
            case "waits":
                self._look_at_waits(journal, limit)
            case "consumers":
                self._run_consumer(journal)
            case _:
                _UPKEEP[table](journal, limit)

    def _run_consumer(self, journal: Journal) -> None:
        """Give one consumer a turn. The consumers of quiet owners can overtake those of busy owners."""
        now, consumers = journal.now, journal.rows.consumers
        usage = self._consumer_usage = {owner: one for owner, one in self._consumer_usage.items() if now < one[1]}
        busy = [owner for owner, (used_s, _) in usage.items() if used_s >= SHARE_S]
        self._last_consumer, paused = None, self._paused(now)
        quiet = (
            consumers.due(now, 1, ("owner", [*busy[-_MAX_EXCLUDED:], *paused])) if busy and self._may_overtake else []
        )
        self._may_overtake = not quiet
        due = quiet or consumers.due(now, 1, ("owner", paused) if paused else None)
        if paused and not due:
            self._aside["consumers"] = now + _RETRY_PAUSED_AFTER
        for row in due:
            self._last_consumer, started_s = row.name, self._cpu_clock()
            Consumption(journal, row, self._making).go_on()
            used_s = self._cpu_clock() - started_s
            before_s, until = usage.get(row.owner, (0.0, now + _BUSY_FOR))
            usage[row.owner] = before_s + used_s, until
            self._pause_if_long(row.owner, now, used_s)

    def _look_at_waits(self, journal: Journal, limit: int) -> None:
        """Check the waits that are due. Those of owners and runs that have recently filled a turn come last."""
        busy = self._busy_waits = {key: until for key, until in self._busy_waits.items() if journal.now < until}
        may_reorder = limit > 1  # with a limit of 1, `_narrow` is looking for the first row
        paused = self._paused(journal.now) if may_reorder else []
        due = journal.rows.waits.due(journal.now, limit, ("owner", paused) if paused else None)
        if busy and may_reorder:
            for column in ("owner", "root"):
                excluded = [value for its, value in busy if its == column][-_MAX_EXCLUDED:]
                due += journal.rows.waits.due(journal.now, limit, (column, excluded))
            due = [*{wait.name: wait for wait in due if wait.owner not in paused}.values()]
        if paused and not due:
            self._aside["waits"] = journal.now + _RETRY_PAUSED_AFTER
        started_s = self._cpu_clock()
        for column, value in look_at_waits(journal, due, self.lookout, last=busy):
            busy[column, value] = journal.now + _BUSY_FOR
            if column == "owner":
                self._pause_if_long(value, journal.now, self._cpu_clock() - started_s)

    def _paused(self, now: datetime) -> list[str]:
        self._paused_owners = {
            owner: until for owner, until in self._paused_owners.items() if now < until <= now + _ASIDE
        }
        return [*self._paused_owners]

    def _pause_if_long(self, owner: str, started_at: datetime, used_s: float) -> None:
        """Pause an owner after a long turn. Other runs need several turns, and so wait for one long turn at most."""
        if used_s >= LONG_S:
            self._paused_owners[owner] = started_at + timedelta(seconds=2 * used_s)

    async def _narrow(self, table: str, error: Exception) -> None:
        """Take fewer rows after a turn that has raised, until one is to blame."""
        if self._limits[table] > 1:
            self._limits[table] = self._limits[table] // 4 or 1
            return
        log.error("the dispatcher cannot work with a row", table=table, exc_info=error)
        self._aside[table] = self._now() + _ASIDE  # it holds if not even this can be done
        await self._turn(partial(_set_aside, table, in_short(error), self._last_consumer))
        if table not in _UPKEEP:
            del self._aside[table]


def _set_aside(table: str, fault: str, last_consumer: str | None, journal: Journal) -> None:
    """Get the first row of a table, or the consumer that had the last turn, out of the way, and tell the admins."""
    rows, says, name, kept = journal.rows, f"the dispatcher cannot work with it: {fault}", table, ""
    for memo in rows.first_memos(1)[0] if table == "memos" else ():
        rows.memos.drop([memo.id])
        name, kept = f"the memo {memo.about} {memo.subject}", memo.body
    for wait in rows.waits.due(journal.now, 1) if table == "waits" else ():
        rows.interests.drop_all(wait=wait.name)
        waits, name = ChangedWaits(journal, ()), f"the wait {wait.name}"
        end_wait(journal, waits, wait._replace(progress="[]"), WaitFinding(WakeReason.REFUSED, says))
        waits.save()
    for consumer in rows.consumers.get([last_consumer]).values() if table == "consumers" and last_consumer else ():
        rows.consumers.put(consumer._replace(due_at=journal.now + _ASIDE, blocked=says))
        name = consumer.name
    journal.alert(Alert(AlertKind.ROW_ASIDE, name, f"{name}: {says}", excerpt=kept))
