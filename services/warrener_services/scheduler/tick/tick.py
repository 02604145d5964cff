"""One tick: all deliveries since the last one, in one transaction.

    deliveries ─▶ acts ─▶ moves ─▶ successors ─▶ runs ─▶ release ─▶ changes ─▶ commit ─▶ publish, then settle

A tick is the group commit of the scheduler: at idle it holds one message, under load as many as came while the last one
was being committed. A tick is synchronous, changes the book in place, only reads the store, and sends nothing. Its
changes are written in one go at its end, and its messages leave after that commit. If anything raises, nothing was
written, and the book is thrown away.
"""

from __future__ import annotations

import json
import math
from collections import defaultdict
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from typing import Any

from warrener.core.errors import Cause
from warrener.core.ids import AttemptRef, BootId, RunId, TaskRef, WorkerName
from warrener.core.json_utils import Json
from warrener.core.task_states import FINAL, IN_FLIGHT, Move, State, may, move
from warrener.db.base import Changes, Transaction
from warrener.db.rows.diagnostics import LogPiece, ParkedMessage
from warrener.db.rows.events import About, Memo
from warrener.db.rows.maps import MapRow
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import AttemptRow, Need, TaskChange, TaskRow, UsageRow
from warrener.events.topics import task_name
from warrener.scheduling.alerts import Alert
from warrener.scheduling.fleet.quarantine import Penalty
from warrener.scheduling.ordering import aged_level, level_of
from warrener.workflow.planning.map_items import read_part
from warrener.workflow.planning.plan import Plan
from warrener.workflow.planning.task_results import ends_of
from warrener.workflow.planning.unresolved_spec import Ends
from warrener.workflow.run_throttle import Throttle, is_going
from warrener.workflow.spec.policy import is_said, may_be_dispatched, policy_of
from warrener.workflow.templates.filters import Effort
from warrener_services.scheduler.config import Terms
from warrener_services.scheduler.state.maps import OpenMap
from warrener_services.scheduler.state.scheduler_state import Book
from warrener_services.scheduler.tick.alerts import message_parked, task_ended
from warrener_services.scheduler.tick.config_files import TickFiles
from warrener_services.scheduler.tick.cpu_budget import CpuBudget
from warrener_services.scheduler.tick.outbox import TOLD_MOVES, Outgoing
from warrener_services.scheduler.tick.runs import TickRuns
from warrener_services.scheduler.tick.scheduling_keys import first_profile

MOST_CHANGED = 5_000
"""A tick that has made or changed this many tasks postpones the rest, because every other run waits for it."""
MOST_PLANNING = 500_000_000
"""The same bound for the cost of planning, about half a second."""


@dataclass(slots=True)
class OutdatedAdditions:
    """The tasks of a run that run again and had added others, which are about to be removed."""

    adders: set[str] = field(default_factory=set)
    held_back: list[tuple[TaskRow, str | None, TaskRow]] = field(default_factory=list)
    """The ended needs that the added tasks were not told of, so that they do not start: (need, condition, task)."""


class Tick:
    """One unit of work over the book and a transaction."""

    def __init__(self, book: Book, terms: Terms, tx: Transaction, now: datetime) -> None:
        self.book, self.terms, self.tx, self.now = book, terms, tx, now
        self.out = Outgoing(terms, now, book.fleet.number_of)
        self.changes = Changes()
        """The changes that this tick leaves in the store; `close` completes them."""
        self.cpu = CpuBudget(book.cpu_usage, terms.cpu_clock, now, self.changes)
        self.runs = TickRuns(book, tx, now, self.out, self.changes)
        self.finished: list[TaskRow] = []
        self.ended: dict[TaskRef, TaskRow] = {}  # the same by their names
        self.followed = 0  # how many of them were carried on to their successors
        self._counted = 0  # how many of them are in the counts of their runs
        self.freed: set[RunId] = set()  # throttled runs in which fewer tasks go on than before
        self.held: dict[RunId, list[TaskRow]] = defaultdict(list)  # by throttles; the store does not know it yet
        self.retried: dict[TaskRef, AttemptRow] = {}
        """Attempts that failed in this tick, of tasks that are tried again."""
        self.doing: Hashable | None = None  # the row of the store that the tick works on
        self.printed: dict[tuple[TaskRef, int, str, int], LogPiece] = {}
        self.companies: dict[BootId, set[TaskRef]] = {}  # lives that are over, with the attempts that they held
        self.adrift: set[RunId] = set()  # runs that lost an attempt because its worker fell silent
        # The cost of planning, as `Work` counts it, and that of deciding templates, items, and runs within runs.
        self.planning = self.deciding = 0
        self._effort = Effort()
        self.penalties: dict[str, Penalty | None] = {}  # by host; None takes the penalty away
        self._new_maps: dict[TaskRef, MapRow] = {}
        self._maps: dict[TaskRef, MapRow] = {}
        self.bodies: dict[tuple[TaskRef, int], str] = {}  # of attempts whose templates were filled in, by their numbers
        self.usage: dict[AttemptRef, UsageRow] = {}
        """The new usage and progress of attempts; few attempts tell any."""
        self.deferred: dict[int, bool] = {}
        """The ids of intents that this tick defers until their run is admitted (True), or releases (False)."""
        self.expanded: set[RunId] = set()
        """Runs whose tasks, or some of them, the store does not have yet."""
        self.edges: dict[RunId, Mapping[int, Sequence[tuple[str | None, TaskRow]]]] = {}
        """The successors of each task, with their conditions, in runs that this tick revises."""
        self.outdated_additions: dict[RunId, OutdatedAdditions] = {}
        """The runs in which this tick has reopened a task that had added others."""
        self.opened: list[TaskRow] = []
        """Maps whose items can begin, with successors that may follow these."""
        self.later: set[TaskRef] = set()  # maps whose next items have to wait for the next tick
        self.behind: list[tuple[TaskRow, TaskRow]] = []
        """Ended items, each with one that was made behind it."""
        self.next_items: dict[TaskRef, list[TaskRow]] = defaultdict(list)
        """The items that this tick has made behind others that go on."""
        self._new_tasks: dict[TaskRef, TaskRow] = {}
        self._grown: set[RunId] = set()  # runs that got some of these besides tasks that they had before
        self._changed: dict[TaskRef, TaskChange] = {}
        self._answered_for: set[int] = set()
        self.unbegun: list[TaskRow] = []  # new items with data, which begin like other tasks
        self.files = TickFiles(book, tx)
        self.overdue: dict[TaskRef, tuple[TaskRow, str | None]] = {}  # ready after their grace, with the last need
        self.lifted: dict[TaskRef, int] = {}
        """The priorities of the orders that the floor has chosen: those of the tasks that they go before."""

    def fitted(self, plan: Plan, *, late: bool = False) -> Plan:
        """Return a plan with its classes, and as its targets take it; see `TickFiles.fitted`."""
        return self.files.fitted(plan, late=late, is_accepted=self.doing is not None)

    # ── tasks ────────────────────────────────────────────────────────────────────────────────────────────────

    def row(self, loaded: TaskRow) -> TaskRow:
        """Return the one object of a task in this tick, for a row just read from the store."""
        return self.recent(loaded.ref) or self.book.find(loaded.ref) or loaded

    def recent(self, ref: TaskRef) -> TaskRow | None:
        """Return a task as this tick left it, if this tick touched it."""
        change = self._changed.get(ref)
        return change.row if change is not None else self._new_tasks.get(ref)

    def touched(self, run: RunId) -> list[TaskRow]:
        """Return the tasks of a run that this tick has changed or made."""
        changed = [change.row for ref, change in self._changed.items() if ref.run == run]
        return changed + [row for row in self._new_tasks.values() if row.run == run]

    @property
    def made(self) -> Iterable[TaskRow]:
        return self._new_tasks.values()

    @property
    def changed(self) -> Iterable[TaskChange]:
        return self._changed.values()

    def note(self, row: TaskRow) -> None:
        """Remember the store's values of a task before its first change in this tick."""
        if row.ref not in self._new_tasks and row.ref not in self._changed:
            self._changed[row.ref] = TaskChange(row, row.state, row.attempt)

    def move(self, row: TaskRow, what: Move, **fields: Any) -> None:
        """Move a task and set the fields that change with it. Raises IllegalMove, and changes nothing."""
        after = move(row.state, what)
        throttle = self.throttle_of(row.run) if is_said(row.policy, "groups") else None
        was_going = throttle is not None and is_going(row)
        self.note(row)
        self.book.leave(row)
        if self.book.charges.open and after not in IN_FLIGHT:
            self.book.charges.end(
                self.book.lines, row, self.now - (fields.get("started_at") or row.started_at or self.now)
            )
        if fields.get("profile", row.profile) != row.profile and row.ref in self._changed:
            self._changed[row.ref].relined = True
        row.state = after
        for name, value in fields.items():
            setattr(row, name, value)
        if throttle is not None and (change := is_going(row) - was_going):
            throttle.count(row, change)
            if change < 0:
                self.freed.add(row.run)
            self._update_outer_throttles(row.run, throttle)
        if after in FINAL:
            row.due_at, row.finished_at = None, self.now
            if row.has_failed and is_said(row.policy, "allow_failure"):
                row.excused = True
            self.finished.append(row)
            self.ended[row.ref] = row
            if may_be_dispatched(row.policy):  # also if the row is damaged: it may lead others
                self.memo(About.LEFT, task_name(row.ref))
            self.book.deaths.pop(row.ref, None)
            self.book.silences.pop(row.ref, None)
        if after not in IN_FLIGHT:
            self.book.forget(row.ref)
        self.book.enter(row)
        self.book.look_by(row.due_at)
        if after in FINAL or what in TOLD_MOVES:
            self.out.task_event(row)

    def make_ready(self, row: TaskRow, what: Move) -> None:
        """Make a task ready: its needs are met, its retry time has come, or `requeue` sends it back."""
        if what is Move.NEEDS_MET and self.room_for(row) < 1:
            self.note(row)
            row.due_at = None  # it is held until another one ends
            self.held[row.run].append(row)
            return
        is_requeued = what is Move.PLACE_ANEW or (row.requeues and row.due_at)  # at once, or after its back-off
        if is_requeued and row.ready_at:
            ready_at, queued_at = row.ready_at, row.queued_at or row.ready_at
        else:
            ready_at, queued_at = self.now, self._queue_time(row)
        level = aged_level(row.priority, self.now - ready_at)
        self.move(
            row, what, ready_at=ready_at, queued_at=queued_at, level=level,
            due_at=self.runs.grace_ends_at(row, ready_at),
            worker=None, boot=None, ordered_at=None, started_at=None, profile=first_profile(self.book, row),
        )  # fmt: skip
        if is_requeued and row.ref in self._changed:
            self._changed[row.ref].relined = True  # a book that was read anew may have given it another profile
        if row.run in self.book.paused:
            self.move(row, Move.HOLD, due_at=None)
        elif row.due_at is not None and row.due_at < self.now:
            self.overdue[row.ref] = row, None

    def _queue_time(self, row: TaskRow) -> datetime:
        arrivals = self.book.lanes[row.lane].arrivals
        if '"within":"lifo"' in row.policy:  # not parsed: the policy of a damaged row is examined in its turn
            return arrivals.lifo_queue_time(self.now, self.book.scheduling.file.max_pass)
        return arrivals.queue_time(row.run, self.now)

    def amend(self, row: TaskRow, **fields: Any) -> None:
        """Set fields by which the book counts or orders a task, whose state stays."""
        self.note(row)
        self.book.leave(row)
        for name, value in fields.items():
            setattr(row, name, value)
        if row.ref in self._changed:
            self._changed[row.ref].relined = True
        self.book.enter(row)

    def room_for(self, row: TaskRow) -> float:
        """Return how many more tasks like this one may go on in their run."""
        if not is_said(row.policy, "groups"):
            return math.inf
        return min(self.throttle_of(row.run).room(row), self.shared_room(row.run))

    def shared_room(self, run: RunId) -> float:
        """Return how many more tasks a run may start under its own `max_parallel` and that of its enclosing runs.

        If an enclosing run is full, it remembers this run, so that it can offer it the next free slot.
        """
        throttle = self.throttle_of(run)
        room = throttle.bounds.get("", math.inf) - throttle.going[""]
        if throttle.parent is None:
            return room
        available = (throttle.going[""] == 0) + max(0, self.shared_room(throttle.parent))
        if available < 1 <= room:
            self.throttle_of(throttle.parent).borrowers[run] = None
        return min(room, available)

    def _update_outer_throttles(self, run: RunId, throttle: Throttle) -> None:
        while throttle.parent is not None:
            outer = self.throttle_of(throttle.parent)
            if outer.lend(run, throttle) < 0:
                self.freed.add(throttle.parent)
            else:
                outer.borrowers[run] = None  # a map there may have more items than it found slots
            run, throttle = throttle.parent, outer

    def throttle_of(self, run: RunId) -> Throttle:
        """Return the throttle of a run; when it is first asked for, the tasks that go on are counted."""
        throttle = self.book.throttles.get(run)
        if throttle is None:
            row = self.runs.get(run)
            bounds = {} if row is None or row.groups is None else json.loads(row.groups)
            throttle = self.book.throttles[run] = Throttle.of(bounds, self.tasks_of(run))
            if row is not None and "" in bounds:
                self._link_throttle(row, throttle)
        return throttle

    def _link_throttle(self, run: RunRow, throttle: Throttle) -> None:
        """Connect a throttle that was just counted with those of its parent run and its inner runs."""
        parent = None if run.parent is None else self.runs.named({run.parent}).get(run.parent)
        if parent is not None and parent.finished_at is None and "" in json.loads(parent.groups or "{}"):
            throttle.parent = parent.id
        new = [one.id for one in self.runs.new.values() if one.parent == run.id]
        stored = () if run.id in self.runs.new else self.tx.runs.children_of(run.id)
        for name, inner in sorted(self.runs.named({*stored, *new}).items()):
            if inner.finished_at is None and inner.groups is not None:
                self.throttle_of(name).parent = run.id if "" in json.loads(inner.groups) else None
                throttle.lend(name, self.throttle_of(name))
                throttle.borrowers[name] = None

    def retry(
        self, row: TaskRow, delay: timedelta, cause: Cause, message: str, exit_code: int | None,
        *, worker: WorkerName | None,
    ) -> None:  # fmt: skip
        """Try a failed attempt again after a delay."""
        self.end_attempt(row, Move.RETRY, cause, message, exit_code, worker=worker)
        self.retried[row.ref] = self.changes.attempts[-1]
        self.move(
            row, Move.RETRY, due_at=self.now + delay, tries=row.tries + 1, worker=None, boot=None,
            ordered_at=None, started_at=None, cause=cause, message=message, exit_code=exit_code,
        )  # fmt: skip

    def start_over(self, row: TaskRow) -> None:
        """Make the next attempt of a task start from nothing: no checkpoint, inner run or progress is handed to it."""
        if row.can_resume:
            self.note(row)
            row.first_attempt = row.attempt + 1

    def end_attempt(
        self, row: TaskRow, what: Move, cause: str | None, message: str, exit_code: int | None = None,
        *, worker: WorkerName | None = None,
    ) -> None:  # fmt: skip
        """Keep the attempt of a task that goes on."""
        if what is not Move.PLACE_ANEW:
            row.requeues = 0
        self.changes.attempts.append(
            AttemptRow(
                row.run, row.n, row.attempt, what, worker or row.worker, row.ordered_at, row.started_at, self.now,
                cause, message, exit_code,
            )
        )  # fmt: skip

    @property
    def has_changes(self) -> bool:
        """Whether any task or run was added or changed, or fetched for a change."""
        return bool(self._changed or self._new_tasks or self.runs.new or self.runs.changed or self.usage)

    def rewrite(self, row: TaskRow, section: str, *, templated: bool) -> None:
        """Replace the section of a task: its templates were filled in, or are open again."""
        row.section, row.templated = section, templated
        self.note(row)
        if (change := self._changed.get(row.ref)) is not None:
            change.rewritten = True

    def say(self, row: TaskRow, word: str, value: bool = True) -> None:  # noqa: FBT001, FBT002 - it is the word's
        """Let the policy of a task say one thing more, or no more."""
        row.policy = policy_of(row.policy).model_copy(update={word: value}).model_dump_json(exclude_defaults=True)
        self.rewrite(row, row.section, templated=row.templated)

    def adopt(self, changes: Changes) -> None:
        """Make changes of ended runs that were thought through beside the ticks those of this one."""
        for change in changes.tasks:
            self._changed[change.row.ref] = change
            self.book.look_by(change.row.due_at)
        for one in changes.new_maps:
            self.keep_map(one, is_new=True)
        for one in changes.maps:
            self.keep_map(one)
        for one in (*changes.new_maps, *changes.maps):
            if one.is_open:
                self.book.maps.add(OpenMap(one))
        for name in ("new_items", "old_items", "attempts", "alerts", "wanted", "interventions", "pardoned", "memos"):
            getattr(self.changes, name).extend(getattr(changes, name))

    def open_tasks(self, run: RunRow, stored: Sequence[TaskRow], limit: int) -> list[TaskRow]:
        """Return tasks of a run that can be cancelled: up to `limit` of the store, and those about to start."""
        rows = {row.ref: row for row in map(self.row, stored)}
        if run.tasks > limit:
            known = (*self.book.in_flight.values(), *self.book.ready.values())
            rows |= {row.ref: row for row in known if row.run == run.id}
        if not stored or run.id in self._grown:
            rows |= {row.ref: row for row in self._new_tasks.values() if row.run == run.id}
        return [row for row in rows.values() if may(row.state, Move.CANCEL)]

    def tasks_of(self, run: RunId) -> list[TaskRow]:
        """Return every task of a run, those of this tick included."""
        stored = [self.row(loaded) for loaded in self.tx.tasks.of_run(run)]
        return stored or [row for row in self._new_tasks.values() if row.run == run]

    # ── runs ─────────────────────────────────────────────────────────────────────────────────────────────────

    def expand(self, run: RunRow, tasks: Iterable[TaskRow], needs: Iterable[Need]) -> None:
        """Give a run its tasks, all or more of them.

        Tasks without needs are ready at once. If something about them is still to be decided, that happens when the
        store has them and their successors.
        """
        self.runs.touch(run)
        self.expanded.add(run.id)
        self.changes.needs.extend(needs)
        for row in tasks:
            self._new_tasks[row.ref] = row
            if not row.unmet and (row.templated or policy_of(row.policy).waits):
                row.due_at = self.now
                self.book.look_by(self.now)
            elif not row.unmet:
                row.level = level_of(row.priority)
                self.make_ready(row, Move.NEEDS_MET)

    def insert(self, row: TaskRow) -> None:
        """Add a task to a run that has its others already."""
        self._new_tasks[row.ref] = row
        self._grown.add(row.run)

    def keep_map(self, row: MapRow, *, is_new: bool = False) -> None:
        """Save a map with this tick."""
        if is_new:
            self._new_maps[row.ref] = row
            self._maps.pop(row.ref, None)
        elif row.ref not in self._new_maps:
            self._maps[row.ref] = row

    def recent_map(self, ref: TaskRef) -> MapRow | None:
        """Return a map as this tick left it, if this tick has changed it."""
        return self._new_maps.get(ref) or self._maps.get(ref)

    def items_around(self, ref: TaskRef, position: int) -> tuple[int, list[Json]]:
        """Return the stored part of a map's list that contains a position, and the position of its first item."""
        new = [part for part in self.changes.new_items if (part.run, part.n) == ref and part.first <= position]
        part = new[-1] if new else self.tx.maps.items(ref, position)
        assert part is not None, "an item is made from its list"
        return part.first, read_part(part.items)

    def ends_of(self, run: RunId, packed: Mapping[str, Any]) -> Ends:
        """Return the ends that a packed section asks for, as this tick left them. Raises TaskFailed(TEMPLATE)."""
        return ends_of(self.tx, run, packed, self.ended, self._maps | self._new_maps, work=self.effort())

    def reserved(self, run: RunId) -> Iterator[int]:
        """Yield numbers that this tick has given to tasks of a run, and the last ones that its maps have reserved."""
        yield from (row.first + (row.size or row.made) - 1 for row in self._new_maps.values() if row.run == run)
        if run in self.edges or run in self.expanded:
            yield from (ref.n for ref in self._new_tasks if ref.run == run)

    @property
    def full(self) -> bool:
        """Whether further runs and intents have to wait for the next tick."""
        return len(self._new_tasks) + len(self._changed) >= MOST_CHANGED or self.planning >= MOST_PLANNING

    @property
    def is_long(self) -> bool:
        """Whether tasks with something left open have to wait for the next tick.

        Their cost is bounded by itself: however many runs are submitted, some of these tasks begin in each tick.
        """
        return self.deciding + self._effort.done >= MOST_PLANNING

    def effort(self) -> Effort:
        """Return the bound for deciding what one task left open; its cost counts in this tick."""
        self.deciding += self._effort.done
        self._effort = Effort()
        return self._effort

    def close_runs(self) -> tuple[list[RunRow], list[RunRow]]:
        """Count the ended tasks into their runs, and alert the runs that ended badly.

        Return the runs whose closing tasks may begin, and those that a failure should halt.
        """
        new, self._counted = self.finished[self._counted :], len(self.finished)
        self.runs.fetch({row.run for row in new})
        for row in new:
            if row.state is not State.SUCCEEDED or row.deadline_at < self.now:
                self.changes.alerts.extend((alert, self.now) for alert in task_ended(row, self.runs[row.run]))
        return self.runs.count(new)

    def is_counted(self, row: TaskRow) -> bool:
        """Tell whether the end of a task is in the counts of its run."""
        return not any(row is one for one in self.finished[self._counted :])

    # ── admins ───────────────────────────────────────────────────────────────────────────────────────────────

    def alert(self, alert: Alert) -> None:
        """Alert the admins when this tick is committed; an open alert is only counted once more."""
        self.changes.alerts.append((alert, self.now))

    def memo(self, about: About, subject: str, body: str = "") -> None:
        """Tell the dispatcher when this tick is committed."""
        self.changes.memos.append(Memo(0, about, subject, body, self.now))

    def tell_faults(self) -> None:
        """Alert the rows that were left aside since the last tick, and those that the store could not read."""
        self.changes.alerts.extend((alert, self.now) for alert in self.book.faults)
        self.book.faults.clear()

    def park(self, message: ParkedMessage) -> None:
        """Park a message that no program can handle."""
        self.changes.parked.append(message)
        self.book.has_parked = True
        self.alert(message_parked(message))

    # ── shards ───────────────────────────────────────────────────────────────────────────────────────────────

    def owns(self, shard: int) -> bool:
        """Tell whether this scheduler owns a shard.

        If it does, the commit checks the shard's epoch: a scheduler that was paused cannot answer from an old book.
        """
        if not self.book.owns(shard):
            return False
        self._answered_for.add(shard)
        return True

    def rely_on_all_shards(self) -> None:
        """Let the commit check the epochs of all our shards: what this tick does is right only while we own them."""
        self._answered_for.update(self.book.epochs)

    # ── the end ──────────────────────────────────────────────────────────────────────────────────────────────

    def close(self, sent: Sequence[str] = ()) -> Changes:
        """Complete `changes` and `out`; `sent`: messages that the broker has confirmed."""
        self.book.remember(self.runs.new.values())
        self.book.remember(self.runs.changed.values())
        self.out.close(self.runs.named(self.out.told_runs))
        return replace(
            self.changes,
            epochs=self._epochs(),
            definitions=list(self.runs.definitions.values()),
            new_runs=list(self.runs.new.values()),
            new_tasks=list(self._new_tasks.values()),
            new_maps=list(self._new_maps.values()),
            maps=list(self._maps.values()),
            runs=list(self.runs.changed.values()),
            tasks=list(self._changed.values()),
            posted=self.out.posted,
            sent=sent,
            deferred=[one for one in self.deferred.items() if one[0] not in self.changes.done],
            logs=list(self.printed.values()),
            usage=list(self.usage.values()),
            strays=self.book.first_strays(self.changes.strays),
            penalties=[one for _, one in sorted(self.penalties.items()) if one is not None],
            cleared=[host for host, one in sorted(self.penalties.items()) if one is None],
        )

    def _epochs(self) -> dict[int, int]:
        """Return the epochs of the shards that this tick writes to, or answers for."""
        touched = set(self._answered_for)
        touched.update(row.shard for row in self._new_tasks.values())
        touched.update(change.row.shard for change in self._changed.values())
        touched.update(run.shard for run in self.runs.changed.values())
        epochs = {shard: self.book.epochs[shard] for shard in touched if shard in self.book.epochs}
        assert len(epochs) == len(touched), "a tick touches owned shards only"
        return epochs
