"""A large run that has ended goes on: thought through beside the ticks, and written in parts.

Until the last part is written, the run stays as it ended, and is paused, so that nothing of it begins. A scheduler that
takes over finds the intent, and thinks anew.

The next part of a large run is written: of a new one, or of one that had ended and goes on.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime

from warrener.core.run_states import FINAL, ending
from warrener.core.task_states import FINAL as FINAL_TASKS
from warrener.db.base import Changes, Transaction
from warrener.db.rows.commands import Intent, Wish
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import AttemptRow, TaskChange
from warrener.scheduling.alerts import Alert
from warrener_services.scheduler.config import Terms
from warrener_services.scheduler.handlers.commands import carry_out
from warrener_services.scheduler.handlers.submissions import write_new_tasks
from warrener_services.scheduler.lifecycle.expansion import PART_BYTES
from warrener_services.scheduler.lifecycle.pausing import end_pause
from warrener_services.scheduler.lifecycle.rerun import reopen_run
from warrener_services.scheduler.lifecycle.run_completion import close
from warrener_services.scheduler.state.large_runs import ReopenedPart
from warrener_services.scheduler.state.scheduler_state import Book
from warrener_services.scheduler.tick.tick import Tick

PART_TASKS = 2_000
"""How many tasks a part has, unless their sections are long. A tick writes it in some 100 ms."""


@dataclass(frozen=True, slots=True)
class Reopening:
    """The source of the parts by which a large run goes on; `epoch`: that of its shard."""

    intent: Intent
    shard: int
    epoch: int
    terms: Terms
    now: datetime

    def read(self, tx: Transaction) -> Iterator[ReopenedPart]:
        """Carry the intent out on a tick that nobody writes, and return what it changes."""
        tick = Tick(Book(epochs={self.shard: self.epoch}, paused={self.intent.run}), self.terms, tx, self.now)
        run = tick.runs.get(self.intent.run)
        if run is None:
            return iter(())
        run.paused_at = self.now
        carry_out(tick, run, self.intent)
        is_open = run.state not in FINAL
        run.parent = None  # whoever it works for is not of this tick
        close(tick)
        return _parts(tick.close(), run if is_open else None)


def _parts(changes: Changes, run: RunRow | None) -> Iterator[ReopenedPart]:
    """Cut the changes of a run.

    Whatever has ended, or has items, comes last: by these, a scheduler that has to think anew finds the same.
    """
    attempts: dict[int, list[AttemptRow]] = defaultdict(list)
    for attempt in changes.attempts:
        attempts[attempt.n].append(attempt)
    alerts: dict[str, list[tuple[Alert, datetime]]] = defaultdict(list)
    for alert in changes.alerts:
        alerts[alert[0].subject].append(alert)
    assert not changes.new_tasks, "a paused run begins no items"
    maps = {one.n for one in (*changes.maps, *changes.new_maps)}
    early = [change for change in changes.tasks if change.row.state not in FINAL_TASKS and change.row.n not in maps]
    rest = [change for change in changes.tasks if change.row.state in FINAL_TASKS or change.row.n in maps]
    for some in _cut(early):
        yield ReopenedPart(
            Changes(
                tasks=some,
                attempts=[one for change in some for one in attempts[change.row.n]],
                alerts=[one for change in some for one in alerts.pop(f"{change.row.run}/{change.row.name}", ())],
            )
        )
    last = Changes(
        tasks=rest, attempts=[one for change in rest for one in attempts[change.row.n]], maps=changes.maps,
        new_maps=changes.new_maps, new_items=changes.new_items, old_items=changes.old_items,
        alerts=[one for some in alerts.values() for one in some], wanted=changes.wanted,
        interventions=changes.interventions, pardoned=changes.pardoned, memos=changes.memos,
    )  # fmt: skip
    yield ReopenedPart(last, run, last=True)


def _cut(changes: Sequence[TaskChange]) -> Iterator[Sequence[TaskChange]]:
    begin = size = 0
    for end, change in enumerate(changes):
        if end - begin == PART_TASKS or size >= PART_BYTES:
            yield changes[begin:end]
            begin, size = end, 0
        size += len(change.row.section)
    if begin < len(changes):
        yield changes[begin:]


def write_reopened(tick: Tick, run: RunRow, part: ReopenedPart) -> bool:
    """Write a part of a run that goes on; return whether it was the last one."""
    tick.adopt(part.changes)
    if part.last:
        end_pause(tick, run)
    if part.run is not None:
        for name in ("unfinished", "failed", "cancelled", "closing", "on_failure", "outcome", "stale_outputs"):
            setattr(run, name, getattr(part.run, name))
        reopen_run(tick, run)
        for change in part.changes.tasks:  # nobody hears the tick that has ended them
            if change.row.state in FINAL_TASKS and change.row.state is not change.was:
                tick.out.task_event(change.row)
        if not run.unfinished:  # its tasks have ended again without any work
            tick.runs.move(run, ending(failed=run.failed, cancelled=run.cancelled, outcome=run.outcome))
        tick.changes.wanted.append(Wish(run.id, "release", tick.now))
    return part.last


def write_part(tick: Tick) -> None:
    """Write the next part of a large run, if there is one."""
    run_id, growth = next(((run, growth) for run, growth in tick.book.growths.items() if growth.parts), (None, None))
    if run_id is None or growth is None:
        return
    part, run = growth.parts.popleft(), tick.runs.get(run_id)
    if run is None:
        is_last = True
    elif isinstance(part, ReopenedPart):
        is_last = write_reopened(tick, run, part)
    else:
        is_last = write_new_tasks(tick, run, part)
    if is_last:
        del tick.book.growths[run_id]
        if growth.intent is not None:
            tick.changes.done.append(growth.intent.id)
    else:
        tick.runs.halfway.append("scheduler.half-written" if growth.intent is None else "scheduler.half-reopened")
    tick.book.look_by(tick.now)  # the next part may be there already
