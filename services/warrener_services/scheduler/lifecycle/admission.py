"""Admission: the one place that decides whether a run may be active.

Every run passes the same three checks in this order, whether it is new or restarts after its end:

1. **The owner's quota** (`max_queued`). A new run is checked before it is created, because it counts as soon as it
   exists: a submission is refused, and a schedule, backfill or trigger creates its run later. A restart waits.
2. **The bound of its origin:** the `overlap` of its schedule, the `parallel` of its backfill, or one run for a trigger
   with `consume: latest`. Only the scheduler that owns the shard of the deployed workflow gives out these slots. It
   creates scheduled runs when a slot is free. For a waiting run in another scheduler's shard it writes an `admit`
   intent, and counts the slot as taken from that commit on.
3. **Its `concurrency` key.** All runs with one key are in one shard, so the owner of that shard decides.

Each bound thus has one deciding scheduler at a time, and the epoch of its shard fences the decision. The order of the
checks is fixed, so two runs never hold each other's slots.

A run that waits is `accepted` and `blocked`. A restart that waits keeps its ended tasks and remembers its previous end;
the request stays in the store as a deferred intent, and is carried out after admission.

An inner run normally works under the slots of its outermost run. If someone restarts it on its own, it inherits the
bounds of that run.

There is one exception. An active run that does nothing but await a queued run does not count against that run, because
neither of them could ever finish otherwise.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from functools import partial
from itertools import islice
from operator import attrgetter

from warrener.core.ids import RunId
from warrener.core.run_states import FINAL, RunMove, RunState
from warrener.db.rows.commands import REOPENING, Intent, Intervention, Wish
from warrener.db.rows.runs import RunRow
from warrener.db.rows.schedules import ScheduleRow
from warrener.events.conditions.run_windows import time_key
from warrener.scheduling.graph import all_behind
from warrener.scheduling.ordering import DEFAULT_PRIORITY
from warrener.workflow.planning.submission import fullness, rejection
from warrener.workflow.run_throttle import works_within
from warrener.workflow.spec.schedule import readable_schedule
from warrener.workflow.spec.triggers import mentions
from warrener_services.scheduler.lifecycle.waits import runs_around
from warrener_services.scheduler.tick.tick import Tick

SUPERSEDED = "superseded"
_MAX_READ_PER_KEY = 1_100
"""How many runs of a key are read. This is more than the largest `concurrency.max`."""
_PAGE = 100
"""How many waiting runs are checked at a time, for one origin and in one periodic check."""
_RECHECK_INTERVAL = timedelta(seconds=1)
_MAX_HOLDERS_CHECKED, _MAX_INNER_RUNS, _MAX_WAITS = 10, 50, 200
"""Bounds on the search for active runs that await a queued one."""

_by_arrival = attrgetter("accepted_at", "id")


# ── Entry points ─────────────────────────────────────────────────────────────────────────────────────────────────────


def refusal(tick: Tick, run: RunRow) -> str | None:
    """Return why a submission is refused before its run is created, or None after counting it in the quota."""
    if run.when_full == "reject":
        beside = sum(one.concurrency == run.concurrency for one in tick.runs.new.values())
        if says := rejection(tick.tx, run, beside):
            return says
    return quota_refusal(tick, run.owner)


def quota_refusal(tick: Tick, owner: str) -> str | None:
    """Return why an owner may not have another unfinished run, or None after counting that run."""
    max_queued = tick.book.scheduling.file.quota(owner).max_queued
    return tick.book.open_runs.let_in(tick.tx, owner, 1, max_queued, tick.now)


def is_admitted(tick: Tick, run: RunRow) -> bool:
    """Return whether an accepted run may be active. A run that was not checked yet is checked now."""
    if run.blocked is None:
        if run.concurrency is None and run.waits_for is None:
            return True
        tick.runs.touch(run)
        _check(tick, run)
    return run.blocked is False and run.state not in FINAL


def queue_restart(tick: Tick, run: RunRow) -> None:
    """Make an ended run wait for admission like a new one. Runs without any bound are left as they are."""
    if run.parent is not None:
        _inherit_bounds(tick, run)
    has_quota = run.parent is None and tick.book.scheduling.file.quota(run.owner).max_queued is not None
    if has_quota or run.origin is not None or run.concurrency is not None:
        tick.runs.queue(run)
        run.waits_for, run.blocked = "quota", None


def on_admit(tick: Tick, run: RunRow, _: Intent) -> bool:
    """Take the slot that the scheduler of the run's origin has given it, or return a slot that is no longer needed."""
    if run.waits_for == "origin":
        _check_key(tick, run)
    else:
        tick.runs.stirred.add(run.origin_schedule)
    return True


def admit_next(tick: Tick) -> None:
    """Admit waiting runs in place of those that ended in this tick."""
    for key in sorted({run.concurrency for run in tick.runs.ended if run.concurrency is not None}):
        _decide_key(tick, key)
    for run in tick.runs.ended:
        if run.blocked and run.state in FINAL:
            release_intents(tick, run)


def recheck_waiting(tick: Tick) -> None:
    """Check the next page of waiting runs again.

    No event tells a scheduler that a quota has room, or that an active run has begun to await a queued one.
    """
    book = tick.book
    if book.recheck_after is None or (book.rechecked_at and abs(tick.now - book.rechecked_at) < _RECHECK_INTERVAL):
        return
    page = tick.tx.runs.queued(book.epochs, book.recheck_after, _PAGE)
    book.rechecked_at = tick.now
    book.recheck_after = page[-1].id if len(page) == _PAGE else "" if page or book.recheck_after else None
    for run in map(tick.runs.fresh, page):
        if run.blocked and run.state not in FINAL and not book.is_aside(run.id, tick.now):
            tick.doing = run.id
            _check(tick, run)
    tick.doing = None


def drop(tick: Tick, run: RunRow, reason: str) -> None:
    """Cancel a run that waits for admission."""
    if run.previous_state is None:
        tick.runs.move(run, RunMove.CONFIRM_CANCEL)
    else:
        withdraw_restart(tick, run)
    tick.changes.interventions.append(Intervention(run.id, "cancel", tick.now, reason=reason))


def withdraw_restart(tick: Tick, run: RunRow, before: int = 0) -> None:
    """Return a queued restart to its previous end, and refuse its deferred intents.

    Args:
        tick: The current tick.
        run: A run with a `previous_state`.
        before: Restart requests with a lower id than this are refused too, even if they are not deferred.
    """
    for intent in tick.tx.intents.of_run(run.id):
        is_deferred = intent.deferred or intent.id in tick.deferred
        if intent.id not in tick.changes.done and (is_deferred or (intent.id < before and intent.what in REOPENING)):
            tick.changes.done.append(intent.id)
            tick.book.aside.pop((run.id, intent.id), None)  # SQLite may give the next intent this id
            problem = "the run was cancelled while it waited to restart"
            tick.changes.interventions.append(
                Intervention(run.id, intent.what, tick.now, intent.who, intent.reason, intent.detail, problem)
            )
    tick.runs.unqueue(run)
    tick.runs.stay_ended(run)


def release_intents(tick: Tick, run: RunRow) -> None:
    """Let the scheduler carry out the intents that were deferred until the admission of a run."""
    for intent in tick.tx.intents.of_run(run.id):
        if intent.deferred or intent.id in tick.deferred:
            tick.deferred[intent.id] = False
            tick.book.look_by(tick.now)


def queue_priority(tick: Tick, run: RunRow) -> int:
    """Return the priority of a run among waiting runs: that of its submission, or else of its submission's class."""
    fields = tick.book.scheduling.file.classes.get(run.task_class or "")
    of_class = None if fields is None else fields.priority
    return next(one for one in (run.priority, of_class, DEFAULT_PRIORITY) if one is not None)


# ── The three checks ─────────────────────────────────────────────────────────────────────────────────────────────────


def _check(tick: Tick, run: RunRow) -> None:
    """Take a run through the checks that it has not passed yet."""
    if run.parent is not None and _shares_slots(tick, run):
        run.waits_for, run.blocked = None, False
        tick.runs.touch(run)
        tick.book.look_by(tick.now)
    elif run.waits_for == "quota":
        if run.parent is None and quota_refusal(tick, run.owner) is not None:
            _block(tick, run)
        elif run.origin is None:
            _check_key(tick, run)
        else:
            run.waits_for = "origin"
            tick.runs.touch(run)
    elif run.waits_for is None and run.concurrency is not None and run.concurrency not in tick.runs.contended:
        _decide_key(tick, run.concurrency)
    if run.waits_for == "origin":
        _check_origin(tick, run)


def _check_origin(tick: Tick, run: RunRow) -> None:
    name = run.origin_schedule
    _block(tick, run)
    if name in tick.runs.stirred:
        return
    if (row := tick.tx.schedules.load([name]).get(name)) is None:
        _check_key(tick, run)  # the run was restored from the archive of another installation
        return
    if tick.owns(row.shard):
        OriginSlots(tick, [name]).admit_waiting(row)
    tick.runs.stirred.add(name)


def _check_key(tick: Tick, run: RunRow) -> None:
    run.waits_for = run.blocked = None
    tick.runs.touch(run)
    tick.book.look_by(tick.now)
    if run.concurrency is None:
        run.blocked = False
    elif run.concurrency not in tick.runs.contended:  # otherwise the next tick decides for all such runs together
        _decide_key(tick, run.concurrency)


def _block(tick: Tick, run: RunRow) -> None:
    if not run.blocked:
        run.blocked, run.queue_priority = True, queue_priority(tick, run)
        tick.runs.touch(run)
        if _may_be_awaited(run):
            tick.book.recheck_after = tick.book.recheck_after or ""


def _choose(
    tick: Tick, holders: Collection[RunId], waiting: Iterable[RunRow], max_of: Callable[[RunRow], int | None]
) -> list[RunRow]:
    """Return the waiting runs that get a slot of one bound: by priority, and then in the order of their arrival.

    Args:
        tick: The current tick.
        holders: The runs that have a slot.
        waiting: The runs that want one.
        max_of: Returns how many slots there are for a run; None means no bound.
    """

    def rank(run: RunRow) -> tuple[int, datetime, str]:
        priority = run.queue_priority if run.blocked and run.queue_priority is not None else queue_priority(tick, run)
        return -priority, run.accepted_at, run.id

    queue, chosen = sorted(waiting, key=rank), list[RunRow]()
    for run in queue:
        if not _fits(len(holders) + len(chosen), max_of(run)):
            break
        chosen.append(run)
    if others := [run for run in queue[len(chosen) :] if _may_be_awaited(run)]:
        awaiters = _Awaiters(tick, holders)
        for run in others if awaiters.idle else ():
            if (idle := awaiters.count(run)) and _fits(len(holders) + len(chosen) - idle, max_of(run)):
                chosen.append(run)
    return chosen


def _fits(active: int, max_active: int | None) -> bool:
    return max_active is None or active < max_active


class OriginSlots:
    """The slots of the schedules, backfills and triggers of some deployed workflows, as this tick leaves them.

    Only the scheduler that owns the shards of these workflows may use it.
    """

    def __init__(self, tick: Tick, names: Collection[str]) -> None:
        self._tick = tick
        self._holders = defaultdict[tuple[str, str], list[RunId]](list)
        self._waiting = defaultdict[str, dict[str, list[RunId]]](dict)
        stored = tick.tx.schedules.slots(names)
        granted = {one.run for one in stored if one.is_granted}
        granted |= {wish.run for wish in tick.changes.wanted if wish.what == "admit"}
        origins = {one.run: (one.schedule, one.origin) for one in stored}
        waits_for = {one.run: one.waits_for for one in stored}
        priorities = {one.run: one.queue_priority or 0 for one in stored}
        wanted = set(names)
        for run in (*tick.runs.new.values(), *tick.runs.changed.values()):
            if run.origin is not None and (name := run.origin_schedule) in wanted:
                origins[run.id], waits_for[run.id] = (name, run.origin), run.waits_for
                priorities[run.id] = run.queue_priority or 0
                if run.is_over and run.id not in granted:
                    del origins[run.id]
        for run_id, (name, origin) in sorted(origins.items(), key=lambda one: (-priorities[one[0]], one[0])):
            if run_id in granted or waits_for[run_id] is None:
                self._holders[name, origin].append(run_id)
            elif waits_for[run_id] == "origin":
                self._waiting[name].setdefault(origin, []).append(run_id)

    def holders(self, schedule: str, origin: str) -> Sequence[RunId]:
        """Return the runs that have a slot of an origin."""
        return self._holders[schedule, origin]

    def has_room(self, schedule: str, origin: str, max_active: int | None, runs: int = 1) -> bool:
        """Return whether an origin may create this many runs. Runs that wait already go first."""
        taken = len(self._holders[schedule, origin]) + len(self._waiting[schedule].get(origin, ()))
        return _fits(taken + runs - 1, max_active)

    def take(self, run: RunRow) -> None:
        """Give a slot to a run."""
        assert run.origin is not None
        self._holders[run.origin_schedule, run.origin].append(run.id)

    def admit_waiting(self, row: ScheduleRow) -> None:
        """Give the free slots of a deployed workflow to the runs that wait for them."""
        tick = self._tick
        for origin, waiting in self._waiting[row.name].items():
            page = tick.runs.named({*waiting[:_PAGE]}).values()
            for run in _choose(tick, self._holders[row.name, origin], page, partial(_origin_max, row)):
                waiting.remove(run.id)
                self.take(run)
                if tick.book.owns(run.shard):
                    _check_key(tick, tick.runs.fresh(run))
                else:
                    tick.changes.wanted.append(Wish(run.id, "admit", tick.now))
                    tick.out.wake(run.shard)


def _origin_max(row: ScheduleRow, run: RunRow) -> int | None:
    """Return the bound of a run's origin. A removed schedule has none, and a damaged one has the default of 1."""
    if run.origin_max is not None or row.deployed.rule is None:
        return run.origin_max
    schedule = readable_schedule(row.deployed.rule)
    return 1 if schedule is None else schedule.max_active


def _decide_key(tick: Tick, key: str) -> None:
    """Admit runs with a `concurrency` key, and apply `when_full` to the new runs that do not fit."""
    tick.runs.contended.add(key)
    runs = _runs_with_key(tick, key)
    holders = [run.id for run in runs if run.blocked is False]
    for run in _choose(tick, holders, (run for run in runs if run.blocked is not False), lambda one: one.most_runs):
        run.blocked = False
        tick.runs.touch(run)
        tick.book.look_by(tick.now)
    active, waiting = [run for run in runs if run.blocked is False], list[RunRow]()
    for run in (one for one in runs if one.blocked is not False):
        when_full = run.when_full if run.blocked is None and run.previous_state is None else None
        _block(tick, run)
        if when_full == "reject":  # it arrived at the same moment as another run, or was delayed or scheduled
            drop(tick, run, f"rejected: {fullness(run, active)}")
            continue
        if when_full in ("replace_waiting", "cancel_running"):
            waiting = _supersede(tick, run, active, waiting)
        waiting.append(run)


def _runs_with_key(tick: Tick, key: str) -> list[RunRow]:
    """Return the first runs that hold or want a key as this tick leaves them, the oldest first."""
    stored = tick.tx.runs.concurrent(key, _MAX_READ_PER_KEY + len(tick.runs.ended))
    known = {run.id: run for run in (*map(tick.runs.fresh, stored), *tick.runs.changed.values())}
    runs = (run for run in known.values() if run.concurrency == key and not run.is_over)
    return sorted((run for run in runs if run.not_before is None and run.waits_for is None), key=_by_arrival)


def _supersede(tick: Tick, run: RunRow, active: Sequence[RunRow], waiting: Sequence[RunRow]) -> list[RunRow]:
    """Cancel the runs that a new run replaces, and return those that still wait."""

    def is_replaceable(one: RunRow) -> bool:
        return one.owner == run.owner and one.when_full is not None

    reason = f"{SUPERSEDED} by run {run.id}"
    replaced = [*filter(is_replaceable, waiting)]
    if run.when_full == "cancel_running":  # the newest runs stay
        too_many = len(active) + len(replaced) + 1 - (run.most_runs or 1)
        replaced = [*filter(is_replaceable, active), *replaced][: max(0, too_many)]
    for one in replaced:
        if one.blocked:
            drop(tick, one, reason)
        elif one.state != RunState.CANCELLING and all(wish[:2] != (one.id, "cancel") for wish in tick.changes.wanted):
            tick.changes.wanted.append(Wish(one.id, "cancel", tick.now, reason))
            tick.book.look_by(tick.now)
    return [one for one in waiting if one.state not in FINAL]


# ── Inner runs ───────────────────────────────────────────────────────────────────────────────────────────────────────


def _inherit_bounds(tick: Tick, run: RunRow) -> None:
    """Give a restarting inner run the bounds of its outermost run, unless its workflow task waits for it."""
    if _is_awaited_by_task(tick, run):
        run.concurrency = run.most_runs = run.origin = run.origin_max = run.origin_workflow = None
        return
    root = runs_around(tick, run.id)[-1]
    run.concurrency, run.most_runs = root.concurrency, root.most_runs
    run.origin, run.origin_max = root.origin, root.origin_max
    run.origin_workflow = None if root.origin is None else root.workflow


def _shares_slots(tick: Tick, run: RunRow) -> bool:
    """Return whether a run around an inner run is active. The inner run may outlive it, so it keeps its own slots."""
    return any(one.state in (RunState.RUNNING, RunState.CANCELLING) for one in runs_around(tick, run.id)[1:])


def _is_awaited_by_task(tick: Tick, run: RunRow) -> bool:
    ref = run.works_for
    row = None if ref is None else tick.recent(ref) or tick.tx.tasks.load([ref]).get(ref)
    return row is not None and works_within(row)


# ── Active runs that await a queued run ──────────────────────────────────────────────────────────────────────────────


def _may_be_awaited(run: RunRow) -> bool:
    """Return whether a run can be queued behind a run of a later logical time. `Runs.queued` selects the same runs."""
    return run.previous_state is not None or run.origin is not None


@dataclass(slots=True)
class _Awaited:
    """What the open waits of one run ask for."""

    by: RunRow
    runs: set[str] = field(default_factory=set)
    times: set[tuple[str, str]] = field(default_factory=set)
    """Pairs of a workflow and a logical time."""
    datasets: set[str] = field(default_factory=set)


class _Awaiters:
    """The oldest holders of a bound that do nothing but wait for other runs or for data sets."""

    def __init__(self, tick: Tick, holders: Collection[RunId]) -> None:
        self._tick = tick
        self._produced: dict[str, set[str]] = {}
        oldest = tick.runs.named({*sorted(holders)[:_MAX_HOLDERS_CHECKED]})
        found = (self._read(run) for _, run in sorted(oldest.items()) if run.state == RunState.RUNNING)
        self.idle = [one for one in found if one is not None]

    def count(self, run: RunRow) -> int:
        """Return how many holders await a run, directly or through one another."""
        outermost = run if run.parent is None else runs_around(self._tick, run.id)[-1]
        runs: dict[str, RunRow] = {run.id: outermost, **{one.by.id: one.by for one in self.idle}}
        found = all_behind(
            {str(run.id)}, lambda name: [one.by.id for one in self.idle if self._awaits(one, runs[name])]
        )
        return len(found) - 1

    def _awaits(self, awaited: _Awaited, run: RunRow) -> bool:
        if run.id in awaited.runs or (run.workflow, time_key(run.logical_time)) in awaited.times:
            return True
        # A run does not wait for the data of a later run of its own workflow.
        is_later = run.workflow == awaited.by.workflow and _time_of(run) >= _time_of(awaited.by)
        return bool(awaited.datasets) and not is_later and not awaited.datasets.isdisjoint(self._datasets_of(run))

    def _datasets_of(self, run: RunRow) -> set[str]:
        if run.digest not in self._produced:
            text = self._tick.runs.definition(run.digest)
            produced = mentions(json.loads(text), "produces") if text else ()
            self._produced[run.digest] = {one.dataset for one in produced}
        return self._produced[run.digest]

    def _read(self, run: RunRow) -> _Awaited | None:
        """Return what a run and its inner runs wait for, or None if one of their tasks has other work."""
        tick, awaited, family = self._tick, _Awaited(run), [run.id]
        for one in islice(family, _MAX_INNER_RUNS):
            for wait in tick.tx.dispatch.waits.find(_MAX_WAITS, run=one, is_open=True):
                for asked, progress in zip(json.loads(wait.conditions), json.loads(wait.progress), strict=False):
                    if asked["sort"] == "dataset":
                        awaited.datasets.update(path.partition("/")[0] for path in asked["dataset"])
                    elif asked["sort"] == "workflow" and "met" not in progress:
                        members = progress.get("members") or {}
                        awaited.runs.update(members.get("runs", ()))
                        awaited.times.update((asked["workflow"], time) for time in members.get("times", ()))
            family.extend(tick.tx.runs.children_of(one))
        if not (awaited.runs or awaited.times or awaited.datasets):
            return None
        is_working = any(tick.touched(one) for one in family) or tick.tx.runs.is_any_working(family)
        return None if is_working else awaited


def _time_of(run: RunRow) -> datetime:
    return run.logical_time or run.accepted_at
