"""Drains and penalties: workers are told how many of their slots they may fill, and admins the reasons."""

from __future__ import annotations

from datetime import timedelta

from warrener.rules.alerts import Alert, AlertKind
from warrener.rules.fleet.penalties import Penalty
from warrener.states import State
from warrener_services.scheduler.acts.requeue import requeue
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
