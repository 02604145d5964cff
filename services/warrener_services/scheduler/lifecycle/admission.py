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
from warrener.core.run_states import FINAL_RUN_STATES, RunState, RunTransition
from warrener.db.rows.commands import REOPENING_ACTIONS, AuditEntry, NewRunCommand, RunCommand
from warrener.db.rows.runs import RunRow
from warrener.db.rows.schedules import ScheduleRow
from warrener.events.conditions.run_windows import get_time_key
from warrener.scheduling.graph import find_downstream
from warrener.scheduling.ordering import DEFAULT_PRIORITY
from warrener.workflow.planning.submission import format_concurrency_full, get_concurrency_rejection
from warrener.workflow.run_throttle import has_active_child_run
from warrener.workflow.spec.schedule import try_load_schedule
from warrener.workflow.spec.triggers import find_data_references
from warrener_services.scheduler.lifecycle.waits import list_run_ancestry
from warrener_services.scheduler.tick.tick import Tick

SUPERSEDED = "superseded"
_MAX_READ_PER_KEY = 1_100
"""How many runs of a key are read. This is more than the largest `concurrency.max`."""
_PAGE_SIZE = 100
"""How many waiting runs are checked at a time, for one origin and in one periodic check."""
_RECHECK_INTERVAL = timedelta(seconds=1)
_MAX_HOLDERS_CHECKED, _MAX_INNER_RUNS, _MAX_WAITS = 10, 50, 200
"""Bounds on the search for active runs that await a queued one."""

_by_arrival = attrgetter("accepted_at", "id")


# ── Entry points ─────────────────────────────────────────────────────────────────────────────────────────────────────


def check_admission(tick: Tick, run: RunRow) -> str | None:
    """Return why a submission is refused before its run is created, or None after counting it in the quota."""
    if run.when_full == "reject":
        new_with_key = sum(other.concurrency == run.concurrency for other in tick.runs.new.values())
        if message := get_concurrency_rejection(tick.tx, run, new_with_key):
            return message
    return check_quota(tick, run.owner)


def check_quota(tick: Tick, owner: str) -> str | None:
    """Return why an owner may not have another unfinished run, or None after counting that run."""
    max_queued = tick.state.scheduling.policy.get_quota(owner).max_queued
    return tick.state.open_runs.try_admit(tick.tx, owner, 1, max_queued, tick.now)


def is_admitted(tick: Tick, run: RunRow) -> bool:
    """Return whether an accepted run may be active. A run that was not checked yet is checked now."""
    if run.blocked is None:
        if run.concurrency is None and run.waits_for is None:
            return True
        tick.runs.mark_dirty(run)
        _run_admission_checks(tick, run)
    return run.blocked is False and run.state not in FINAL_RUN_STATES


def queue_restart(tick: Tick, run: RunRow) -> None:
    """Make an ended run wait for admission like a new one. Runs without any bound are left as they are."""
    if run.parent is not None:
        _inherit_bounds(tick, run)
    has_quota = run.parent is None and tick.state.scheduling.policy.get_quota(run.owner).max_queued is not None
    if has_quota or run.origin is not None or run.concurrency is not None:
        tick.runs.queue(run)
        run.waits_for, run.blocked = "quota", None


def handle_admit(tick: Tick, run: RunRow, _: RunCommand) -> bool:
    """Take the slot that the scheduler of the run's origin has given it, or return a slot that is no longer needed."""
    if run.waits_for == "origin":
        _check_key(tick, run)
    else:
        tick.runs.schedules_to_refresh.add(run.origin_schedule)
    return True


def admit_next(tick: Tick) -> None:
    """Admit waiting runs in place of those that ended in this tick."""
    for key in sorted({run.concurrency for run in tick.runs.ended if run.concurrency is not None}):
        _admit_by_key(tick, key)
    for run in tick.runs.ended:
        if run.blocked and run.state in FINAL_RUN_STATES:
            release_deferred_commands(tick, run)


def recheck_waiting(tick: Tick) -> None:
    """Check the next page of waiting runs again.

    No event tells a scheduler that a quota has room, or that an active run has begun to await a queued one.
    """
    state = tick.state
    if state.recheck_after is None or (state.rechecked_at and abs(tick.now - state.rechecked_at) < _RECHECK_INTERVAL):
        return
    page = tick.tx.runs.list_queued(state.epochs, state.recheck_after, _PAGE_SIZE)
    state.rechecked_at = tick.now
    state.recheck_after = page[-1].id if len(page) == _PAGE_SIZE else "" if page or state.recheck_after else None
    for run in map(tick.runs.get_current, page):
        if run.blocked and run.state not in FINAL_RUN_STATES and not state.is_quarantined(run.id, tick.now):
            tick.current_row = run.id
            _run_admission_checks(tick, run)
    tick.current_row = None


def cancel_waiting_run(tick: Tick, run: RunRow, reason: str) -> None:
    """Cancel a run that waits for admission."""
    if run.previous_state is None:
        tick.runs.transition(run, RunTransition.CONFIRM_CANCEL)
    else:
        withdraw_restart(tick, run)
    tick.changes.audit_entries.append(AuditEntry(run.id, "cancel", tick.now, reason=reason))


def withdraw_restart(tick: Tick, run: RunRow, before: int = 0) -> None:
    """Return a queued restart to its previous end, and refuse its deferred intents.

    Args:
        tick: The current tick.
        run: A run with a `previous_state`.
        before: Restart requests with a lower id than this are refused too, even if they are not deferred.
    """
    for command in tick.tx.commands.list_by_run(run.id):
        is_deferred = command.deferred or command.id in tick.deferred_commands
        if command.id not in tick.changes.done_commands and (
            is_deferred or (command.id < before and command.what in REOPENING_ACTIONS)
        ):
            tick.changes.done_commands.append(command.id)
            tick.state.quarantined_rows.pop((run.id, command.id), None)  # SQLite may give the next intent this id
            problem = "the run was cancelled while it waited to restart"
            tick.changes.audit_entries.append(
                AuditEntry(run.id, command.what, tick.now, command.who, command.reason, command.detail, problem)
            )
    tick.runs.unqueue(run)
    tick.runs.abandon_restart(run)


def release_deferred_commands(tick: Tick, run: RunRow) -> None:
    """Let the scheduler carry out the intents that were deferred until the admission of a run."""
    for command in tick.tx.commands.list_by_run(run.id):
        if command.deferred or command.id in tick.deferred_commands:
            tick.deferred_commands[command.id] = False
            tick.state.schedule_poll(tick.now)


def get_queue_priority(tick: Tick, run: RunRow) -> int:
    """Return the priority of a run among waiting runs: that of its submission, or else of its submission's class."""
    fields = tick.state.scheduling.policy.classes.get(run.task_class or "")
    class_priority = None if fields is None else fields.priority
    return next(priority for priority in (run.priority, class_priority, DEFAULT_PRIORITY) if priority is not None)


# ── The three checks ─────────────────────────────────────────────────────────────────────────────────────────────────


def _run_admission_checks(tick: Tick, run: RunRow) -> None:
    """Take a run through the checks that it has not passed yet."""
    if run.parent is not None and _shares_slots(tick, run):
        run.waits_for, run.blocked = None, False
        tick.runs.mark_dirty(run)
        tick.state.schedule_poll(tick.now)
    elif run.waits_for == "quota":
        if run.parent is None and check_quota(tick, run.owner) is not None:
            _block(tick, run)
        elif run.origin is None:
            _check_key(tick, run)
        else:
            run.waits_for = "origin"
            tick.runs.mark_dirty(run)
    elif run.waits_for is None and run.concurrency is not None and run.concurrency not in tick.runs.decided_keys:
        _admit_by_key(tick, run.concurrency)
    if run.waits_for == "origin":
        _check_origin(tick, run)


def _check_origin(tick: Tick, run: RunRow) -> None:
    name = run.origin_schedule
    _block(tick, run)
    if name in tick.runs.schedules_to_refresh:
        return
    if (row := tick.tx.schedules.load([name]).get(name)) is None:
        _check_key(tick, run)  # the run was restored from the archive of another installation
        return
    if tick.owns(row.shard):
        OriginSlots(tick, [name]).admit_waiting(row)
    tick.runs.schedules_to_refresh.add(name)


def _check_key(tick: Tick, run: RunRow) -> None:
    run.waits_for = run.blocked = None
    tick.runs.mark_dirty(run)
    tick.state.schedule_poll(tick.now)
    if run.concurrency is None:
        run.blocked = False
    elif run.concurrency not in tick.runs.decided_keys:  # otherwise the next tick decides for all such runs together
        _admit_by_key(tick, run.concurrency)


def _block(tick: Tick, run: RunRow) -> None:
    if not run.blocked:
        run.blocked, run.queue_priority = True, get_queue_priority(tick, run)
        tick.runs.mark_dirty(run)
        if _may_be_awaited(run):
            tick.state.recheck_after = tick.state.recheck_after or ""


def _choose_admitted(
    tick: Tick, holders: Collection[RunId], waiting: Iterable[RunRow], get_maximum: Callable[[RunRow], int | None]
) -> list[RunRow]:
    """Return the waiting runs that get a slot of one bound: by priority, and then in the order of their arrival.

    Args:
        tick: The current tick.
        holders: The runs that have a slot.
        waiting: The runs that want one.
        max_of: Returns how many slots there are for a run; None means no bound.
    """

    def rank(run: RunRow) -> tuple[int, datetime, str]:
        priority = (
            run.queue_priority if run.blocked and run.queue_priority is not None else get_queue_priority(tick, run)
        )
        return -priority, run.accepted_at, run.id

    queue, chosen = sorted(waiting, key=rank), list[RunRow]()
    for run in queue:
        if not _has_free_slot(len(holders) + len(chosen), get_maximum(run)):
            break
        chosen.append(run)
    if others := [run for run in queue[len(chosen) :] if _may_be_awaited(run)]:
        awaiters = _IdleHolders(tick, holders)
        for run in others if awaiters.idle else ():
            if (idle := awaiters.count(run)) and _has_free_slot(len(holders) + len(chosen) - idle, get_maximum(run)):
                chosen.append(run)
    return chosen


def _has_free_slot(active: int, max_active: int | None) -> bool:
    return max_active is None or active < max_active


class OriginSlots:
    """The slots of the schedules, backfills and triggers of some deployed workflows, as this tick leaves them.

    Only the scheduler that owns the shards of these workflows may use it.
    """

    def __init__(self, tick: Tick, names: Collection[str]) -> None:
        self._tick = tick
        self._holders = defaultdict[tuple[str, str], list[RunId]](list)
        self._waiting = defaultdict[str, dict[str, list[RunId]]](dict)
        stored = tick.tx.schedules.list_origin_slots(names)
        granted = {slot.run for slot in stored if slot.is_granted}
        granted |= {new_command.run for new_command in tick.changes.forwarded_commands if new_command.what == "admit"}
        origins = {slot.run: (slot.schedule, slot.origin) for slot in stored}
        waits_for = {slot.run: slot.waits_for for slot in stored}
        priorities = {slot.run: slot.queue_priority or 0 for slot in stored}
        wanted = set(names)
        for run in (*tick.runs.new.values(), *tick.runs.changed.values()):
            if run.origin is not None and (name := run.origin_schedule) in wanted:
                origins[run.id], waits_for[run.id] = (name, run.origin), run.waits_for
                priorities[run.id] = run.queue_priority or 0
                if run.is_finished and run.id not in granted:
                    del origins[run.id]
        for run_id, (name, origin) in sorted(origins.items(), key=lambda slot: (-priorities[slot[0]], slot[0])):
            if run_id in granted or waits_for[run_id] is None:
                self._holders[name, origin].append(run_id)
            elif waits_for[run_id] == "origin":
                self._waiting[name].setdefault(origin, []).append(run_id)

    def get_holders(self, schedule: str, origin: str) -> Sequence[RunId]:
        """Return the runs that have a slot of an origin."""
        return self._holders[schedule, origin]

    def has_capacity(self, schedule: str, origin: str, max_active: int | None, runs: int = 1) -> bool:
        """Return whether an origin may create this many runs. Runs that wait already go first."""
        taken = len(self._holders[schedule, origin]) + len(self._waiting[schedule].get(origin, ()))
        return _has_free_slot(taken + runs - 1, max_active)

    def assign_slot(self, run: RunRow) -> None:
        """Give a slot to a run."""
        assert run.origin is not None
        self._holders[run.origin_schedule, run.origin].append(run.id)

    def admit_waiting(self, row: ScheduleRow) -> None:
        """Give the free slots of a deployed workflow to the runs that wait for them."""
        tick = self._tick
        for origin, waiting in self._waiting[row.name].items():
            page = tick.runs.read_many({*waiting[:_PAGE_SIZE]}).values()
            for run in _choose_admitted(tick, self._holders[row.name, origin], page, partial(_get_origin_maximum, row)):
                waiting.remove(run.id)
                self.assign_slot(run)
                if tick.state.owns(run.shard):
                    _check_key(tick, tick.runs.get_current(run))
                else:
                    tick.changes.forwarded_commands.append(NewRunCommand(run.id, "admit", tick.now))
                    tick.outbox.wake(run.shard)


def _get_origin_maximum(row: ScheduleRow, run: RunRow) -> int | None:
    """Return the bound of a run's origin. A removed schedule has none, and a damaged one has the default of 1."""
    if run.origin_max is not None or row.deployed.rule is None:
        return run.origin_max
    schedule = try_load_schedule(row.deployed.rule)
    return 1 if schedule is None else schedule.max_active


def _admit_by_key(tick: Tick, key: str) -> None:
    """Admit runs with a `concurrency` key, and apply `when_full` to the new runs that do not fit."""
    tick.runs.decided_keys.add(key)
    runs = _list_runs_with_key(tick, key)
    holders = [run.id for run in runs if run.blocked is False]
    for run in _choose_admitted(
        tick, holders, (run for run in runs if run.blocked is not False), lambda other: other.most_runs
    ):
        run.blocked = False
        tick.runs.mark_dirty(run)
        tick.state.schedule_poll(tick.now)
    active, waiting = [run for run in runs if run.blocked is False], list[RunRow]()
    for run in (other for other in runs if other.blocked is not False):
        when_full = run.when_full if run.blocked is None and run.previous_state is None else None
        _block(tick, run)
        if when_full == "reject":  # it arrived at the same moment as another run, or was delayed or scheduled
            cancel_waiting_run(tick, run, f"rejected: {format_concurrency_full(run, active)}")
            continue
        if when_full in ("replace_waiting", "cancel_running"):
            waiting = _supersede(tick, run, active, waiting)
        waiting.append(run)


def _list_runs_with_key(tick: Tick, key: str) -> list[RunRow]:
    """Return the first runs that hold or want a key as this tick leaves them, the oldest first."""
    stored = tick.tx.runs.list_by_concurrency_key(key, _MAX_READ_PER_KEY + len(tick.runs.ended))
    known = {run.id: run for run in (*map(tick.runs.get_current, stored), *tick.runs.changed.values())}
    runs = (run for run in known.values() if run.concurrency == key and not run.is_finished)
    return sorted((run for run in runs if run.not_before is None and run.waits_for is None), key=_by_arrival)


def _supersede(tick: Tick, run: RunRow, active: Sequence[RunRow], waiting: Sequence[RunRow]) -> list[RunRow]:
    """Cancel the runs that a new run replaces, and return those that still wait."""

    def is_replaceable(other: RunRow) -> bool:
        return other.owner == run.owner and other.when_full is not None

    reason = f"{SUPERSEDED} by run {run.id}"
    replaced = [*filter(is_replaceable, waiting)]
    if run.when_full == "cancel_running":  # the newest runs stay
        too_many = len(active) + len(replaced) + 1 - (run.most_runs or 1)
        replaced = [*filter(is_replaceable, active), *replaced][: max(0, too_many)]
    for other in replaced:
        if other.blocked:
            cancel_waiting_run(tick, other, reason)
        elif other.state != RunState.CANCELLING and all(
            new_command[:2] != (other.id, "cancel") for new_command in tick.changes.forwarded_commands
        ):
            tick.changes.forwarded_commands.append(NewRunCommand(other.id, "cancel", tick.now, reason))
            tick.state.schedule_poll(tick.now)
    return [other for other in waiting if other.state not in FINAL_RUN_STATES]


# ── Inner runs ───────────────────────────────────────────────────────────────────────────────────────────────────────


def _inherit_bounds(tick: Tick, run: RunRow) -> None:
    """Give a restarting inner run the bounds of its outermost run, unless its workflow task waits for it."""
    if _is_awaited_by_task(tick, run):
        run.concurrency = run.most_runs = run.origin = run.origin_max = run.origin_workflow = None
        return
    root = list_run_ancestry(tick, run.id)[-1]
    run.concurrency, run.most_runs = root.concurrency, root.most_runs
    run.origin, run.origin_max = root.origin, root.origin_max
    run.origin_workflow = None if root.origin is None else root.workflow


def _shares_slots(tick: Tick, run: RunRow) -> bool:
    """Return whether a run around an inner run is active. The inner run may outlive it, so it keeps its own slots."""
    return any(other.state in (RunState.RUNNING, RunState.CANCELLING) for other in list_run_ancestry(tick, run.id)[1:])


def _is_awaited_by_task(tick: Tick, run: RunRow) -> bool:
    ref = run.parent_task
    row = None if ref is None else tick.get_changed(ref) or tick.tx.tasks.load([ref]).get(ref)
    return row is not None and has_active_child_run(row)


# ── Active runs that await a queued run ──────────────────────────────────────────────────────────────────────────────


def _may_be_awaited(run: RunRow) -> bool:
    """Return whether a run can be queued behind a run of a later logical time. `Runs.queued` selects the same runs."""
    return run.previous_state is not None or run.origin is not None


@dataclass(slots=True)
class _AwaitedSet:
    """What the open waits of one run ask for."""

    waiter: RunRow
    runs: set[str] = field(default_factory=set)
    times: set[tuple[str, str]] = field(default_factory=set)
    """Pairs of a workflow and a logical time."""
    datasets: set[str] = field(default_factory=set)


class _IdleHolders:
    """The oldest holders of a bound that do nothing but wait for other runs or for data sets."""

    def __init__(self, tick: Tick, holders: Collection[RunId]) -> None:
        self._tick = tick
        self._produced: dict[str, set[str]] = {}
        oldest = tick.runs.read_many({*sorted(holders)[:_MAX_HOLDERS_CHECKED]})
        found = (self._read_awaited(run) for _, run in sorted(oldest.items()) if run.state == RunState.RUNNING)
        self.idle = [other for other in found if other is not None]

    def count(self, run: RunRow) -> int:
        """Return how many holders await a run, directly or through one another."""
        outermost = run if run.parent is None else list_run_ancestry(self._tick, run.id)[-1]
        runs: dict[str, RunRow] = {run.id: outermost, **{other.waiter.id: other.waiter for other in self.idle}}
        found = find_downstream(
            {str(run.id)}, lambda name: [other.waiter.id for other in self.idle if self._awaits(other, runs[name])]
        )
        return len(found) - 1

    def _awaits(self, awaited: _AwaitedSet, run: RunRow) -> bool:
        if run.id in awaited.runs or (run.workflow, get_time_key(run.logical_time)) in awaited.times:
            return True
        # A run does not wait for the data of a later run of its own workflow.
        is_later = run.workflow == awaited.waiter.workflow and _get_logical_time(run) >= _get_logical_time(
            awaited.waiter
        )
        return (
            bool(awaited.datasets)
            and not is_later
            and not awaited.datasets.isdisjoint(self._get_produced_datasets(run))
        )

    def _get_produced_datasets(self, run: RunRow) -> set[str]:
        if run.digest not in self._produced:
            text = self._tick.runs.get_definition(run.digest)
            produced = find_data_references(json.loads(text), "produces") if text else ()
            self._produced[run.digest] = {other.dataset for other in produced}
        return self._produced[run.digest]

    def _read_awaited(self, run: RunRow) -> _AwaitedSet | None:
        """Return what a run and its inner runs wait for, or None if one of their tasks has other work."""
        tick, awaited, family = self._tick, _AwaitedSet(run), [run.id]
        for run_id in islice(family, _MAX_INNER_RUNS):
            for wait in tick.tx.events.waits.find(_MAX_WAITS, run=run_id, is_open=True):
                for condition, progress in zip(json.loads(wait.conditions), json.loads(wait.progress), strict=False):
                    if condition["sort"] == "dataset":
                        awaited.datasets.update(path.partition("/")[0] for path in condition["dataset"])
                    elif condition["sort"] == "workflow" and "met" not in progress:
                        members = progress.get("members") or {}
                        awaited.runs.update(members.get("runs", ()))
                        awaited.times.update((condition["workflow"], time) for time in members.get("times", ()))
            family.extend(tick.tx.runs.list_active_children(run_id))
        if not (awaited.runs or awaited.times or awaited.datasets):
            return None
        is_working = any(tick.list_changed_in_run(run_id) for run_id in family) or tick.tx.runs.is_any_working(family)
        return None if is_working else awaited


def _get_logical_time(run: RunRow) -> datetime:
    return run.logical_time or run.accepted_at
