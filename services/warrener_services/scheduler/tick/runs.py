"""The runs of one tick: new ones, and changed ones."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from collections.abc import Set as AbstractSet
from datetime import datetime, timedelta

from warrener.core.ids import RunId, RunKey
from warrener.core.run_states import COUNTS_AS_CANCELLED, FINAL, HALTED, RunMove, RunState, ending, move_run
from warrener.core.task_states import State
from warrener.db.base import Changes, Transaction
from warrener.db.rows.commands import Intent
from warrener.db.rows.runs import DefinitionRow, RunRow
from warrener.db.rows.tasks import TaskRow
from warrener.workflow.planning.definition import Definition
from warrener.workflow.planning.submission import definition_row
from warrener.workflow.spec.policy import is_said, policy_of
from warrener_services.scheduler.state.large_runs import Growth
from warrener_services.scheduler.state.scheduler_state import DEFINED_FOR, MAX_DEFINED, Book
from warrener_services.scheduler.tick.alerts import run_ended
from warrener_services.scheduler.tick.outbox import Outgoing

_ANEW = (RunMove.REOPEN, RunMove.REPLAN, RunMove.QUEUE)
_ENDING = {
    RunState.SUCCEEDED: RunMove.SUCCEED,
    RunState.FAILED: RunMove.FAIL,
    RunState.CANCELLED: RunMove.CONFIRM_CANCEL,
}
_TOLD = FINAL | {RunState.RUNNING}
"""The states of a run that cause an event."""


class TickRuns:
    """Runs by their ids, each as this tick leaves it."""

    def __init__(self, book: Book, tx: Transaction, now: datetime, out: Outgoing, changes: Changes) -> None:
        self._book, self._tx, self._now, self._out, self._changes = book, tx, now, out, changes
        self.new: dict[RunId, RunRow] = {}
        self.changed: dict[RunId, RunRow] = {}
        self.definitions: dict[str, DefinitionRow] = {}
        self.large: list[RunId] = []
        """Runs to be planned beside the ticks."""
        self.halfway: list[str] = []
        """The crash points behind the commit of this tick: it leaves work on a run to later ticks."""
        self.ended_children: list[RunRow] = []
        """Runs that worked for a task of another run, which does not know of their end yet."""
        self._released: dict[RunId, RunRow] = {}
        """Runs whose `rerun_pending` was cleared since the last count."""
        self.ended: list[RunRow] = []
        """Runs that have given up their admission slots in this tick. They may have restarted since."""
        self.stirred: set[str] = set()
        """Deployed workflows with a run that asks for a slot of its origin, or returns one."""
        self.contended: set[str] = set()
        """The keys of `concurrency` whose runs this tick has decided on."""
        self._keys: dict[RunKey, RunRow | None] = {}
        """The keys that were looked up, with their runs."""

    def __getitem__(self, run: RunId) -> RunRow:
        """Return a run that this tick has added or fetched."""
        return self.new.get(run) or self.changed[run]

    # ── finding them ─────────────────────────────────────────────────────────────────────────────────────────

    def get(self, run: RunId) -> RunRow | None:
        """Return a run to change; the tick saves its changes."""
        self.fetch({run})
        return self.new.get(run) or self.changed.get(run)

    def fetch(self, runs: AbstractSet[RunId]) -> None:
        """Make these runs known to this tick: from the book, else from the store."""
        unknown = runs - self.new.keys() - self.changed.keys()
        recent = {run: self._book.runs[run] for run in unknown if run in self._book.runs}
        self.changed.update(recent)
        self.changed.update(self._tx.runs.load(unknown - recent.keys()))

    def fresh(self, loaded: RunRow) -> RunRow:
        """Return a run as this tick left it, for a row just read from the store."""
        return self.new.get(loaded.id) or self.changed.get(loaded.id) or self._book.runs.get(loaded.id) or loaded

    def look_up(self, names: Collection[RunKey]) -> None:
        """Look up which of these keys have a run already: for all submissions of a tick at once, as that is quicker."""
        if names:
            self._keys.update(dict.fromkeys(names))
            self._keys.update(self._tx.runs.known(names))

    def known(self, name: RunKey) -> RunRow | None:
        """Return the run of a key, perhaps a run of this tick."""
        if name not in self._keys:
            self.look_up([name])
        run = self._keys[name]
        return None if run is None else self.fresh(run)

    def named(self, runs: AbstractSet[RunId]) -> dict[RunId, RunRow]:
        """Return these runs for reading, as far as they exist; most are in memory."""
        found: dict[RunId, RunRow] = {}
        for name in runs:
            run = self.changed.get(name) or self.new.get(name) or self._book.runs.get(name)
            if run is not None:
                found[name] = run
        unknown = runs - found.keys()
        return {**found, **self._tx.runs.load(unknown)} if unknown else found

    def grace_ends_at(self, row: TaskRow, ready_at: datetime) -> datetime | None:
        """Return when the grace of a task ends; None without one, and after a try."""
        policy = policy_of(row.policy)
        if policy.grace_s is None or row.tries:
            return None
        begins_at = ready_at
        if policy.grace_from != "ready":
            run = self.named({row.run})[row.run]
            while policy.grace_from == "logical" and run.parent is not None:
                if (outer := self.named({run.parent}).get(run.parent)) is None:
                    break
                run = outer  # an inner run has the logical time of its outermost run
            begins_at = run.counts_from or run.accepted_at
            begins_at = max(begins_at, run.accepted_at) if policy.grace_from == "run" else begins_at
        return begins_at + timedelta(seconds=policy.grace_s)

    # ── making and changing them ─────────────────────────────────────────────────────────────────────────────

    def definition(self, digest: str) -> str | None:
        """Return a definition of the store, or one that this tick keeps."""
        new = self.definitions.get(digest)
        return self._tx.runs.definition(digest) if new is None else new.definition

    def define(self, definition: Definition) -> None:
        """Keep the definition of a new run, unless the store is known to have it."""
        book = self._book
        if (
            len(book.defined) >= MAX_DEFINED
            or book.defined_since is None
            or not timedelta() <= self._now - book.defined_since < DEFINED_FOR
        ):
            book.defined.clear()  # the store is asked to keep them once more, which changes nothing
            book.defined_since = self._now
        if definition.digest not in book.defined:
            self.definitions[definition.digest] = definition_row(definition, self._now)
            book.defined.add(definition.digest)

    def add(self, run: RunRow) -> None:
        """Insert a run that is not expanded yet."""
        self.new[run.id] = self._keys[run.name] = run

    def touch(self, run: RunRow) -> None:
        """Save a run with this tick."""
        if run.id not in self.new:
            self.changed[run.id] = run

    def grow(self, run: RunRow, intent: Intent | None = None) -> None:
        """Have a run planned beside the ticks, which write it in parts; or what a person wants of it."""
        if run.id not in self._book.growths:
            self._book.growths[run.id] = Growth(intent)
            self.large.append(run.id)

    def move(self, run: RunRow, what: RunMove) -> None:
        """Move a run, and tell of it. Raises IllegalMove, and changes nothing."""
        run.state = move_run(run.state, what)
        run.finished_at = self._now if run.state in FINAL else None
        self.touch(run)
        if what in _ANEW:
            run.counts_from = self._now
        if run.state in FINAL:
            run.paused_at = run.not_before = run.expires_at = run.waits_for = run.cancelled_by_operator = None
            self._book.paused.discard(run.id)
            self._book.sites.pop(run.id, None)
            self._book.throttles.pop(run.id, None)
            self._book.bookmarks.forget(run.id)
            self._book.anchors.pop(run.id, None)
            self.ended.append(run)
            if run.notify is not None:
                self._changes.alerts.extend((alert, self._now) for alert in run_ended(run, run.notify))
            if run.parent is not None:
                self.ended_children.append(run)
        if run.state in _TOLD:
            self._out.run_event(run)

    def queue(self, run: RunRow) -> None:
        """Make an ended run `accepted` again, and remember its end."""
        run.previous_state, run.previous_finished_at = run.state, run.finished_at
        self.move(run, RunMove.QUEUE)

    def unqueue(self, run: RunRow) -> None:
        """Undo `queue`. The caller must reopen the run in this tick, or call `stay_ended`."""
        assert run.previous_state is not None
        run.state = move_run(run.state, _ENDING[run.previous_state])
        run.finished_at = run.previous_finished_at or self._now
        run.previous_state = run.previous_finished_at = run.waits_for = None
        self.touch(run)

    def stay_ended(self, run: RunRow) -> None:
        """Give up the restart of a run, and wake those who wait for it. Its owner gets no second notification."""
        run.paused_at = None
        self._book.paused.discard(run.id)
        self.ended.append(run)
        self._out.run_event(run)
        if run.parent is not None:  # its task may have begun to wait for it meanwhile
            self.ended_children.append(run)

    def set_rerun_pending(self, run: RunRow, *, is_pending: bool) -> None:
        """Keep a run from ending while tasks stop for a rerun, or let the next count decide about its end."""
        if run.rerun_pending and not is_pending:
            self._released[run.id] = run
        run.rerun_pending = is_pending or None
        self.touch(run)

    def count(self, finished: Iterable[TaskRow]) -> tuple[list[RunRow], list[RunRow]]:
        """Count ended tasks into their runs, and end the runs that are complete.

        Return those that seem to have only their closing tasks left, and those that a failure should halt.
        """
        counted, self._released = self._released, {}
        for row in finished:
            run = counted[row.run] = self[row.run]
            run.unfinished -= 1
            run.failed += row.has_failed and not row.excused
            if is_said(row.policy, "decides") and row.state is not State.SKIPPED:
                run.outcome = RunState.SUCCEEDED if row.state is State.SUCCEEDED else RunState.FAILED
            run.cancelled += row.state in COUNTS_AS_CANCELLED
        for run in [*counted.values()]:
            if run.rerun_pending:
                self._book.look_by(self._now)  # the last task that the rerun waits for may have stopped
                del counted[run.id]
            elif run.unfinished == 0:
                self.move(run, ending(failed=run.failed, cancelled=run.cancelled, outcome=run.outcome))
        going = [run for run in counted.values() if run.unfinished]
        return (
            [run for run in going if run.unfinished <= (run.closing or 0)],
            [
                run
                for run in going
                if run.failed and run.on_failure is not None and not run.on_failure.startswith(HALTED)
            ],
        )
