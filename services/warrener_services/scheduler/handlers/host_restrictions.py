"""Drains and penalties: workers are told how many of their slots they may fill, and admins the reasons.

Strikes against hosts: the reasons for a strike, and the successes that take strikes away.

`warrener.scheduling.fleet.quarantine` has the rules.

A host gets a strike for

- a worker that died while it held something: once for all that die together, and once for each task that may have
  killed one;
- a failure that the worker itself puts down to the host: a full disk, no more processes;
- an environment that could not be built, or files that could not be staged, if another host lately did such work, and
  no other host failed at the same task.

The result of a user's command or function never brings a strike.
"""

from __future__ import annotations

from collections.abc import Collection
from datetime import timedelta

import structlog

from warrener.core.errors import Cause
from warrener.core.ids import TaskRef
from warrener.core.task_states import State
from warrener.db.rows.tasks import TaskRow
from warrener.messages.reports import Report
from warrener.scheduling.alerts import Alert, AlertKind
from warrener.scheduling.fleet.quarantine import Penalty, clear, strike
from warrener_services.scheduler.lifecycle.requeue import requeue
from warrener_services.scheduler.tick.tick import Tick

LOOK_EVERY = timedelta(seconds=1)
_TELL_AGAIN = timedelta(seconds=2)


def look_at_restraints(tick: Tick) -> None:
    """Read drains and penalties if it is time, and tell each worker that obeys another limit."""
    fleet = tick.book.fleet
    restraints = fleet.restraints
    if not restraints.doubted and restraints.looked_at is not None and tick.now - restraints.looked_at < LOOK_EVERY:
        return
    restraints.looked_at, restraints.doubted = tick.now, False
    restraints.take_in(tick.tx.restraints.drains(), tick.now)
    restraints.penalties = _with_own(tick, {one.host: one for one in tick.tx.restraints.penalties()})
    for penalty in [one for one in restraints.penalties.values() if one.lapsed(tick.now)]:
        clear_penalty(tick, penalty.host)
    _tell_crowd(tick)
    for name, twins in fleet.doubles.over(tick.now):
        if twins.told:
            told = f"one worker is called {name} again"
            tick.alert(Alert(AlertKind.WORKERS_TROUBLE, name, told, over=True))
    closed = fleet.restrain(tick.now)
    if closed:
        _recall(tick, closed)
    _tell(tick)


def _tell_crowd(tick: Tick) -> None:
    """Tell the admins when the fleet has no room for more workers, and when it has room again."""
    fleet = tick.book.fleet
    turned_away, fleet.turned_away = fleet.turned_away, 0
    if bool(turned_away) == fleet.crowded or (fleet.crowded and len(fleet) >= fleet.most):
        return
    fleet.crowded = bool(turned_away)
    told = (
        f"more than {fleet.most:,} workers speak; new ones get no work" if turned_away else "there is room for workers"
    )
    cause = "a fleet larger than WARRENER_WORKERS_MOST, or a stranger who writes to the broker"
    tick.alert(
        Alert(AlertKind.WORKERS_TROUBLE, "workers", told, cause=cause, look="warrener workers", over=not turned_away)
    )


def _recall(tick: Tick, workers: set[str]) -> None:
    """Place anew the orders of a worker that takes no more work, as far as they are unclaimed."""
    for row in list(tick.book.in_flight.values()):
        if row.state is State.ORDERED and row.worker in workers:
            requeue(tick, row)


def _tell(tick: Tick) -> None:
    restraints = tick.book.fleet.restraints
    disobedient = {worker.name: worker for worker in tick.book.fleet if worker.limit.slots != worker.obeys}
    restraints.told = {name: told for name, told in restraints.told.items() if name in disobedient}
    for name, worker in disobedient.items():
        wanted, (slots, at) = worker.limit, restraints.told.get(name, (-1, tick.now))
        if slots != wanted.slots or tick.now - at >= _TELL_AGAIN:
            tick.out.tell(name, worker.boot).limit = wanted
            restraints.told[name] = wanted.slots, tick.now


def penalise(tick: Tick, penalty: Penalty) -> None:
    """Keep the penalty of a host."""
    restraints = tick.book.fleet.restraints
    tick.penalties[penalty.host] = restraints.penalties[penalty.host] = penalty
    if penalty.quarantined(tick.now):
        tick.alert(
            Alert(
                AlertKind.HOST_SET_ASIDE, penalty.host,
                f"host {penalty.host} gets no work until {penalty.until:%H:%M:%S} UTC, then one task as a test",
                site=tick.book.fleet.site_of(penalty.host), cause=penalty.reason, look="warrener workers",
            )
        )  # fmt: skip
    restraints.doubted = True
    tick.book.look_by(tick.now)


def clear_penalty(tick: Tick, host: str) -> None:
    """Take the penalty of a host away."""
    restraints = tick.book.fleet.restraints
    known = restraints.penalties.pop(host, None)
    if known is not None and known.quarantines:
        tick.alert(Alert(AlertKind.HOST_SET_ASIDE, host, f"host {host} gets work as before", over=True))
    tick.book.troubles.forget(host)
    tick.penalties[host] = None
    restraints.doubted = True


def _with_own(tick: Tick, stored: dict[str, Penalty]) -> dict[str, Penalty]:
    """Return the penalties that the store will have after this tick."""
    known = {**stored, **tick.penalties}
    return {host: penalty for host, penalty in known.items() if penalty is not None}


log = structlog.get_logger(__name__)

_COMPARED = frozenset({Cause.ENV, Cause.STAGE})


def worker_died(tick: Tick, worker: str, boot: str, tasks: Collection[TaskRef]) -> None:
    """Give a host a strike for a worker's life that ended while it held these tasks.

    A strike in this tick, or after that life was last heard, is for the same trouble: for another worker of a host that
    has lost its power, or by another scheduler, which has noticed the death in its own shards.
    """
    known = tick.book.fleet.get(worker)
    if known is None or not tick.book.troubles.is_new_life(boot):
        return
    penalty = tick.book.fleet.restraints.penalties.get(known.host)
    if penalty is None or (penalty.at <= known.last_heard(boot) and penalty.at < tick.now):
        _strike(tick, known.host, tasks, f"its worker {worker} died")


def note_failure(tick: Tick, row: TaskRow, worker: str, report: Report) -> None:
    """Give a strike for a failed attempt if its host is to blame."""
    known = tick.book.fleet.get(worker)
    if known is None or report.cause is None:
        return
    own = report.cause in _COMPARED and tick.book.troubles.is_own(row, known.host, tick.now)
    if report.blames_host or own:
        _strike(tick, known.host, {row.ref}, report.message.partition("\n")[0] or str(report.cause))


def note_success(tick: Tick, row: TaskRow, worker: str) -> None:
    """Take the strikes of a host away after a task succeeded there."""
    penalties = tick.book.fleet.restraints.penalties
    if not penalties and row.kind not in _COMPARED:
        return
    known = tick.book.fleet.get(worker)
    if known is None:
        return
    if row.kind in _COMPARED:
        tick.book.troubles.went_well(row.kind, known.host, tick.now)
    penalty = penalties.get(known.host)
    if penalty is not None and clear(penalty, tick.now) is None:
        clear_penalty(tick, known.host)


def _strike(tick: Tick, host: str, tasks: Collection[TaskRef], reason: str) -> None:
    if not tick.book.troubles.is_new(host, tasks):
        return
    known = tick.book.fleet.restraints.penalties.get(host)
    penalty = strike(known, host, reason, tick.now)
    if penalty != known:
        log.warning("a strike against a host", host=host, strikes=penalty.strikes, reason=penalty.reason)
        penalise(tick, penalty)
