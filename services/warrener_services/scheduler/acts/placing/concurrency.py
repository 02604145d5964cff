"""The `concurrency` of runs: which of those with one key go on. All of them have one shard.

A blocked run stays accepted, has no tasks, and counts for nothing else. The end of another run with its key wakes it.
"""

from __future__ import annotations

from collections.abc import Sequence
from operator import attrgetter

from warrener.runs import FINAL, RunMove, RunState
from warrener.store.intents import Intervention, Wish
from warrener.store.runs import RunRow
from warrener.workflows.scheduling_file.door import fullness
from warrener_services.scheduler.tick.tick import Tick

_AT_ONCE = 1_100
"""How many runs of a key are read: more than may go on."""
SUPERSEDED = "superseded"


def is_admitted(tick: Tick, run: RunRow) -> bool:
    """Tell whether an accepted run may get its tasks."""
    if run.concurrency is not None and run.blocked is None and run.concurrency not in tick.runs.contended:
        _admit(tick, run.concurrency)
    now = tick.runs.fresh(run)
    return run.concurrency is None or (now.blocked is False and now.state not in FINAL)


def admit_next(tick: Tick) -> None:
    """Let blocked runs go on in place of those that this tick has ended."""
    for key in sorted({run.concurrency for run in tick.runs.ended if run.concurrency is not None}):
        _admit(tick, key)


def in_the_way(tick: Tick, run: RunRow) -> str | None:
    """Say why an ended run cannot go on again; None if its key has room."""
    if run.concurrency is None or run.state not in FINAL or not run.tasks or run.reopens:
        return None
    going = [one for one in _runs(tick, run.concurrency) if one.blocked is False]
    return f"{fullness(run, going)}; ask again after that" if len(going) >= (run.most_runs or 1) else None


def _runs(tick: Tick, key: str) -> list[RunRow]:
    """Return the first unfinished runs of a key as this tick leaves them, the oldest first."""
    stored = tick.tx.runs.concurrent(key, _AT_ONCE + len(tick.runs.ended))
    known = {run.id: run for run in (*map(tick.runs.fresh, stored), *tick.runs.changed.values())}
    runs = (run for run in known.values() if run.concurrency == key and run.state not in FINAL and not run.not_before)
    return sorted(runs, key=attrgetter("accepted_at", "id"))


def _admit(tick: Tick, key: str) -> None:
    tick.runs.contended.add(key)
    runs = _runs(tick, key)
    going, waiting = [run for run in runs if run.blocked is False], list[RunRow]()
    for run in (one for one in runs if one.blocked is not False):
        is_new, has_room = run.blocked is None, not waiting and len(going) < (run.most_runs or 1)
        if has_room or is_new:
            run.blocked = not has_room
            tick.runs.touch(run)
        if has_room:
            going.append(run)
            tick.book.look_by(tick.now)
        elif is_new and run.when_full == "reject":  # it came in at the same moment as another
            drop(tick, run, f"rejected: {fullness(run, going)}")
        else:
            if is_new and run.when_full != "queue":
                waiting = _supersede(tick, run, going, waiting)
            waiting.append(run)


def _supersede(tick: Tick, run: RunRow, going: Sequence[RunRow], waiting: Sequence[RunRow]) -> list[RunRow]:
    """Cancel the runs of its owner that a new run replaces; return those that wait on."""
    reason = f"{SUPERSEDED} by run {run.id}"
    replaced = [one for one in waiting if one.owner == run.owner]
    if run.when_full == "cancel_running":  # the newest ones stay
        too_many = len(going) + len(replaced) + 1 - (run.most_runs or 1)
        replaced = [*(one for one in going if one.owner == run.owner), *replaced][: max(0, too_many)]
    for one in replaced:
        if one.blocked:
            drop(tick, one, reason)
        elif one.state != RunState.CANCELLING and all(wish[:2] != (one.id, "cancel") for wish in tick.changes.wanted):
            tick.changes.wanted.append(Wish(one.id, "cancel", tick.now, reason))
            tick.book.look_by(tick.now)
    return [one for one in waiting if one.state not in FINAL]


def drop(tick: Tick, run: RunRow, reason: str) -> None:
    """Cancel a run that has no tasks."""
    tick.runs.move(run, RunMove.CONFIRM_CANCEL)
    tick.changes.interventions.append(Intervention(run.id, "cancel", tick.now, reason=reason))
