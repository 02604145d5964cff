"""Admission control, the only place that decides whether a run may become active.

Every run passes the same three checks in this order, also a linked run:

1. **Quotas** of the owner and project. A new run is checked before it is created, because it counts as soon as it
  exists. If the quota is full, a submission is refused, and a schedule or trigger creates its run later.
2. **The limit of the run's origin:** the `overlap` of its schedule, or one run for a
  trigger with `consume: latest`. Only the leader of the deployed workflow's shard assigns these slots. It creates
  scheduled runs when a slot is free. For a waiting run in another scheduler's shard, it writes an `admit` command, and
  counts the slot as taken from that commit on.
3. **The run's `concurrency` key.** All runs with the same key are in one shard, so that shard's leader decides.
  A backfill limits its runs with such a key too.

Each limit is therefore enforced by one scheduler at a time, and the shard's epoch fences its decisions. Because the
order of the checks is fixed, two runs cannot deadlock on each other's slots.

A waiting run is `accepted` and `blocked`.

There is one exception to the limits. An active run that is only waiting for a queued run does not count against that
queued run, because neither could ever finish otherwise.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from functools import partial
from operator import attrgetter

from warrener.model.ids import RunId, get_creation_key
from warrener.model.run_states import FINAL_RUN_STATES, RunState, RunTransition
from warrener.scheduling.critical_paths import find_downstream
from warrener.scheduling.limits import check_limit_uses
from warrener.scheduling.ordering import DEFAULT_PRIORITY
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.spec.schedule import try_load_schedule
from warrener.workflows.spec.triggers import find_data_references
from warrener_services.control_plane.db.rows.run_commands import RunAuditEntry, RunCommand
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.schedules import RunOrigin, ScheduleRow
from warrener_services.control_plane.events.wait_conditions import (
    DatasetCondition,
    RunWindowCondition,
    RunWindowMembers,
    load_conditions,
)
from warrener_services.control_plane.runs.run_admission import format_concurrency_full, get_concurrency_rejection
from warrener_services.scheduler.events.conditions.run_windows import get_time_key
from warrener_services.scheduler.tick.tick import Tick

SUPERSEDED = "superseded"
_MAX_READ_PER_KEY = 1_100
"""The maximum number of runs read for one concurrency key. It exceeds the largest allowed `concurrency.max`."""
_FIRST_READ_PER_KEY = 8
_PAGE_SIZE = 100
"""The number of waiting runs checked at a time, both per origin and per periodic check."""
_MAX_HOLDERS_CHECKED = 10
_MAX_WAITS = 200
"""Limits on the search for active runs that are waiting for a queued run."""

_by_arrival = attrgetter("accepted_at", "id")


# ── Entry points ─────────────────────────────────────────────────────────────────────────────────────────────────────


def check_admission(tick: Tick, run: RunRow) -> str | None:
    """Return why a submitted run must be refused, or count it against its quotas and return None."""
    if run.when_full == "reject":
        new_with_key = sum(other.concurrency == run.concurrency for other in tick.runs.new.values())
        if message := get_concurrency_rejection(tick.tx, run, new_with_key):
            return message
    return check_quota(tick, run.owner, run.project)


def check_quota(tick: Tick, owner: str, project: str) -> str | None:
    """Return why an owner may not have another unfinished run in a project, or count one more run and return None."""
    rejection = tick.state.runs.quotas.try_admit(tick.tx, tick.state.scheduling, owner, {project: 1}, tick.now)
    return rejection.message if rejection else None


def is_admitted(tick: Tick, run: RunRow) -> bool:
    """Return whether an accepted run may become active, running the admission checks if that has not happened yet."""
    if run.blocked is None:
        if run.concurrency is None and run.waits_for is None:
            return True
        tick.runs.mark_dirty(run)
        _run_admission_checks(tick, run)
    return run.blocked is False and run.state not in FINAL_RUN_STATES


def handle_admit(tick: Tick, run: RunRow, _: RunCommand) -> bool:
    """Handle an `admit` command, which tells a waiting run that its schedule or trigger has room for it.

    If the run no longer needs the slot, the schedule is refreshed so that another run can get it.
    """
    if run.waits_for == "origin":
        _check_key(tick, run)
    else:
        tick.runs.schedules_to_refresh.add(run.origin_schedule)
    return True


def admit_next(tick: Tick) -> None:
    """Admit the runs that were waiting for the `concurrency` keys of the runs that finished in this tick."""
    for key in sorted({run.concurrency for run in tick.runs.ended if run.concurrency is not None}):
        _admit_by_key(tick, key)


def recheck_waiting(tick: Tick) -> None:
    """Repeat the admission checks for the next page of waiting runs.

    Polling is needed because no event signals that an active run has started to wait for a queued one.
    """
    state = tick.state
    page = state.runs.read_next_waiting(tick.tx, state.epochs, _PAGE_SIZE, tick.now)
    for run in map(tick.runs.get_current, page):
        if run.blocked and run.state not in FINAL_RUN_STATES:
            _run_admission_checks(tick, run)


def cancel_waiting_run(tick: Tick, run: RunRow, reason: str) -> None:
    """Cancel a run that is waiting for admission."""
    tick.runs.transition(run, RunTransition.CONFIRM_CANCEL)
    tick.changes.commands.audit_entries.append(RunAuditEntry(run.id, "cancel", tick.now, reason=reason))


def cancel_superseded_runs(tick: Tick, runs: Iterable[RunRow], by: str) -> None:
    """Request the cancellation of admitted runs that a newer run or occurrence replaces. `by` names the newer one."""
    requested = {command.run for command in tick.changes.commands.new if command.action == "cancel"}
    for run in runs:
        # A second cancellation would also stop the run's `finally` tasks.
        if run.state != RunState.CANCELLING and run.id not in requested:
            tick.add_command(run.id, "cancel", f"{SUPERSEDED} {by}")


def get_queue_priority(tick: Tick, run: RunRow) -> int:
    """Return a run's priority in the admission queue: its own priority, else that of its class, else the default."""
    fields = tick.state.scheduling.policy.classes.get(run.task_class or "")
    class_priority = None if fields is None else fields.priority
    wanted = next(priority for priority in (run.priority, class_priority, DEFAULT_PRIORITY) if priority is not None)
    return min(wanted, tick.config_files.get_user_max_priority(run.owner, run.project))


# ── The three checks ─────────────────────────────────────────────────────────────────────────────────────────────────


def _run_admission_checks(tick: Tick, run: RunRow) -> None:
    """Run the admission checks that a run has not passed yet."""
    if run.waits_for is None and run.concurrency is not None and run.concurrency not in tick.runs.decided_keys:
        _admit_by_key(tick, run.concurrency)
    if run.waits_for == "origin":
        _check_origin(tick, run)


def _check_origin(tick: Tick, run: RunRow) -> None:
    name = run.origin_schedule
    _block(tick, run)
    if name in tick.runs.schedules_to_refresh:
        return
    if (row := tick.tx.schedules.load([name]).get(name)) is None:
        # The run's schedule does not exist, so only its concurrency key can delay it.
        _check_key(tick, run)
        return
    if tick.owns(row.shard):
        RunSlotsByOrigin(tick, [name]).admit_waiting(row)
    tick.runs.schedules_to_refresh.add(name)


def _check_key(tick: Tick, run: RunRow) -> None:
    run.waits_for = run.blocked = None
    tick.runs.mark_dirty(run)
    tick.state.schedule_poll(tick.now)
    if run.concurrency is None:
        run.blocked = False
    # Otherwise the next tick decides for all runs with this key together.
    elif run.concurrency not in tick.runs.decided_keys:
        _admit_by_key(tick, run.concurrency)


def _block(tick: Tick, run: RunRow) -> None:
    if not run.blocked:
        run.queue_priority = get_queue_priority(tick, run)
        run.blocked = True
        tick.runs.mark_dirty(run)
        if _may_be_awaited(run):
            tick.state.runs.request_recheck()


def _choose_admitted(
    tick: Tick, holders: Collection[RunId], waiting: Iterable[RunRow], get_maximum: Callable[[RunRow], int | None]
) -> list[RunRow]:
    """Return the waiting runs that get a slot under one limit, by priority and then in order of arrival.

    Args:
        tick: The current tick.
        holders: The runs that already have a slot.
        waiting: The runs that need a slot.
        get_maximum: Returns the number of slots that applies to a run, or None if there is no limit.
    """

    def rank(run: RunRow) -> tuple[int, datetime, str]:
        priority = (
            run.queue_priority if run.blocked and run.queue_priority is not None else get_queue_priority(tick, run)
        )
        return -priority, run.accepted_at, run.id

    queue = sorted(waiting, key=rank)
    chosen = list[RunRow]()
    for run in queue:
        if not _has_free_slot(len(holders) + len(chosen), get_maximum(run)):
            break
        chosen.append(run)
    if others := [run for run in queue[len(chosen) :] if _may_be_awaited(run)]:
        awaiters = _AwaitingRunFinder(tick, holders)
        for run in others if awaiters.idle else ():
            if (idle := awaiters.count(run)) and _has_free_slot(len(holders) + len(chosen) - idle, get_maximum(run)):
                chosen.append(run)
    return chosen


def _has_free_slot(active: int, max_active: int | None) -> bool:
    return max_active is None or active < max_active


class RunSlotsByOrigin:
    """Counts the active runs of each schedule and trigger (a run's *origin*), and admits waiting runs.

    It covers some deployed workflows during one tick. Only the scheduler that leads their shards may use it.
    """

    def __init__(self, tick: Tick, names: Collection[str]) -> None:
        self._tick = tick
        self._holders = defaultdict[tuple[str, RunOrigin], list[RunId]](list)
        self._waiting = defaultdict[str, dict[RunOrigin, list[RunId]]](dict)
        stored = tick.tx.schedules.list_origin_slots(names)
        granted = {slot.run for slot in stored if slot.is_granted}
        granted |= {new_command.run for new_command in tick.changes.commands.new if new_command.action == "admit"}
        origins = {slot.run: (slot.schedule, slot.origin) for slot in stored}
        waits_for = {slot.run: slot.waits_for for slot in stored}
        priorities = {slot.run: slot.queue_priority or 0 for slot in stored}
        requested = set(names)
        for run in (*tick.runs.new.values(), *tick.runs.changed.values()):
            if run.origin is not None and (name := run.origin_schedule) in requested:
                origins[run.id] = (name, run.origin)
                waits_for[run.id] = run.waits_for
                priorities[run.id] = run.queue_priority or 0
                if run.is_finished and run.id not in granted:
                    del origins[run.id]
        for run_id, (name, origin) in sorted(
            origins.items(), key=lambda slot: (-priorities[slot[0]], get_creation_key(slot[0]))
        ):
            if run_id in granted or waits_for[run_id] is None:
                self._holders[name, origin].append(run_id)
            elif waits_for[run_id] == "origin":
                self._waiting[name].setdefault(origin, []).append(run_id)

    def get_holders(self, schedule: str, origin: RunOrigin) -> Sequence[RunId]:
        """Return the active runs that count against the run limit of a schedule or trigger."""
        return self._holders[schedule, origin]

    def has_capacity(self, schedule: str, origin: RunOrigin, max_active: int | None, runs: int = 1) -> bool:
        """Return whether a schedule or trigger may create this many new runs. Waiting runs go first."""
        taken = len(self._holders[schedule, origin]) + len(self._waiting[schedule].get(origin, ()))
        return _has_free_slot(taken + runs - 1, max_active)

    def assign_slot(self, run: RunRow) -> None:
        """Count a run against the run limit of the schedule or trigger that started it."""
        assert run.origin is not None
        self._holders[run.origin_schedule, run.origin].append(run.id)

    def admit_waiting(self, row: ScheduleRow) -> None:
        """Admit as many of a deployed workflow's waiting runs as its schedule and trigger have room for."""
        tick = self._tick
        for origin, waiting in self._waiting[row.name].items():
            page = tick.runs.read_many({*waiting[:_PAGE_SIZE]}).values()
            for run in _choose_admitted(tick, self._holders[row.name, origin], page, partial(_get_origin_maximum, row)):
                waiting.remove(run.id)
                self.assign_slot(run)
                if tick.state.owns(run.shard):
                    _check_key(tick, tick.runs.get_current(run))
                else:
                    tick.add_command(run.id, "admit")


def _get_origin_maximum(row: ScheduleRow, run: RunRow) -> int | None:
    """Return how many active runs the schedule or trigger that started a run may have, or None for no limit.

    A removed schedule has no limit, and a corrupt one has a limit of 1.
    """
    if run.origin_max is not None or row.deployed.rule is None:
        return run.origin_max
    schedule = try_load_schedule(row.deployed.rule)
    return 1 if schedule is None else schedule.max_active


def _admit_by_key(tick: Tick, key: str) -> None:
    """Admit the runs with a `concurrency` key, and apply `when_full` to the new runs that do not fit."""
    tick.runs.decided_keys.add(key)
    runs = _list_runs_with_key(tick, key, _FIRST_READ_PER_KEY)
    if len(runs) >= _FIRST_READ_PER_KEY and not _is_head_of_queue_enough(tick, runs):
        runs = _list_runs_with_key(tick, key, _MAX_READ_PER_KEY)
    holders = [run.id for run in runs if run.blocked is False]
    for run in _choose_admitted(
        tick, holders, (run for run in runs if run.blocked is not False), lambda other: other.max_runs
    ):
        run.blocked = False
        tick.runs.mark_dirty(run)
        tick.state.schedule_poll(tick.now)
    active = [run for run in runs if run.blocked is False]
    waiting = list[RunRow]()
    for run in (other for other in runs if other.blocked is not False):
        when_full = run.when_full if run.blocked is None else None
        _block(tick, run)
        # The run passed the check at submission because it raced with another run, or was delayed or scheduled.
        if when_full == "reject":
            cancel_waiting_run(tick, run, f"rejected: {format_concurrency_full(run, active)}")
            continue
        if when_full in ("replace_waiting", "cancel_running"):
            waiting = _supersede(tick, run, active, waiting)
        waiting.append(run)


def _is_head_of_queue_enough(tick: Tick, runs: Sequence[RunRow]) -> bool:
    """Return whether the first runs with a key decide who is admitted, so that a long backfill need not be read.

    A new run may replace any waiting one, and a holder that only waits may await any of them.
    """
    holders = [run.id for run in runs if run.blocked is False]
    if len(holders) >= _FIRST_READ_PER_KEY or any(run.blocked is None for run in runs):
        return False
    has_few_slots = all(run.max_runs is not None and run.max_runs <= _FIRST_READ_PER_KEY for run in runs)
    return has_few_slots and not _AwaitingRunFinder(tick, holders).idle


def _list_runs_with_key(tick: Tick, key: str, limit: int) -> list[RunRow]:
    """Return the oldest runs that hold or need a concurrency key, in order, including this tick's changes."""
    stored = tick.tx.runs.list_by_concurrency_key(key, limit + len(tick.runs.ended))
    known = {run.id: run for run in (*map(tick.runs.get_current, stored), *tick.runs.changed.values())}
    runs = (run for run in known.values() if run.concurrency == key and not run.is_finished)
    return sorted((run for run in runs if run.not_before is None and run.waits_for is None), key=_by_arrival)


def _supersede(tick: Tick, run: RunRow, active: Sequence[RunRow], waiting: Sequence[RunRow]) -> list[RunRow]:
    """Cancel the runs that a new run replaces, and return the runs that are still waiting."""

    def is_replaceable(other: RunRow) -> bool:
        return other.owner == run.owner and other.when_full is not None

    replaced = [*filter(is_replaceable, waiting)]
    if run.when_full == "cancel_running":  # Keep the newest runs.
        too_many = len(active) + len(replaced) + 1 - (run.max_runs or 1)
        replaced = [*filter(is_replaceable, active), *replaced][: max(0, too_many)]
    cancel_superseded_runs(tick, [other for other in replaced if not other.blocked], f"by run {run.id}")
    for other in replaced:
        if other.blocked:
            cancel_waiting_run(tick, other, f"{SUPERSEDED} by run {run.id}")
    return [other for other in waiting if other.state not in FINAL_RUN_STATES]


# ── Active runs that await a queued run ──────────────────────────────────────────────────────────────────────────────


def _may_be_awaited(run: RunRow) -> bool:
    """Return whether an active run might be waiting for this queued run.

    That is possible for a linked run, and for a run of a schedule, backfill or trigger, because it can be queued
    behind a run with a later logical time. The database query `runs.list_queued` selects the same runs.
    """
    return run.first_run is not None or run.origin is not None or bool(run.is_backfill)


@dataclass(slots=True)
class _AwaitedRunsAndDatasets:
    """The runs and data sets that the open waits of one run refer to."""

    waiter: RunRow
    runs: set[str] = field(default_factory=set)
    times: set[tuple[str, str]] = field(default_factory=set)
    """The awaited runs that are identified by workflow name and logical time."""
    datasets: set[str] = field(default_factory=set)


class _AwaitingRunFinder:
    """Finds the active runs that count against a run limit but are only waiting for other runs or for data sets.

    Only the oldest active runs are examined.
    """

    def __init__(self, tick: Tick, holders: Collection[RunId]) -> None:
        self._tick = tick
        self._produced: dict[str, set[str]] = {}
        oldest = tick.runs.read_many({*sorted(holders, key=get_creation_key)[:_MAX_HOLDERS_CHECKED]})
        found = (
            self._read_awaited(run) for run in sorted(oldest.values(), key=_by_arrival) if run.state == RunState.RUNNING
        )
        self.idle = [other for other in found if other is not None]

    def count(self, run: RunRow) -> int:
        """Return how many of the idle active runs are waiting for a queued run, directly or through each other."""
        runs: dict[str, RunRow] = {run.id: run, **{other.waiter.id: other.waiter for other in self.idle}}
        found = find_downstream(
            {str(run.id)}, lambda name: [other.waiter.id for other in self.idle if self._awaits(other, runs[name])]
        )
        return len(found) - 1

    def _awaits(self, awaited: _AwaitedRunsAndDatasets, run: RunRow) -> bool:
        if run.id in awaited.runs or (run.workflow, get_time_key(run.logical_time)) in awaited.times:
            return True
        # A run never waits for data from a later run of its own workflow.
        is_later = run.workflow == awaited.waiter.workflow and run.nominal_time >= awaited.waiter.nominal_time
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

    def _read_awaited(self, run: RunRow) -> _AwaitedRunsAndDatasets | None:
        """Return what a run is waiting for, or None if any of its tasks has other work."""
        tick = self._tick
        awaited = _AwaitedRunsAndDatasets(run)
        for wait in tick.tx.events.waits.find(_MAX_WAITS, run=run.id, is_open=True):
            for condition in load_conditions(wait) if wait.has_progress else ():
                if isinstance(condition, DatasetCondition):
                    awaited.datasets.update(path.partition("/")[0] for path in condition.paths)
                elif isinstance(condition, RunWindowCondition) and condition.progress.met is None:
                    members = condition.progress.members or RunWindowMembers()
                    awaited.runs.update(members.runs)
                    awaited.times.update((condition.workflow, time) for time in members.times)
        if not (awaited.runs or awaited.times or awaited.datasets):
            return None
        is_working = tick.tasks.list_changed_in_run(run.id) or tick.tx.runs.is_working(run.id)
        return None if is_working else awaited


def check_limits(tick: Tick, definition: WorkflowDefinition) -> list[str]:
    """Return an error for each limit in a definition that is undefined or too small, according to the database."""
    uses = definition.limits
    if not uses or not check_limit_uses(uses, tick.state.limits.maximums):
        return []
    tick.state.limits.refresh(tick.tx)
    return check_limit_uses(uses, tick.tx.limits.get_maximums())
