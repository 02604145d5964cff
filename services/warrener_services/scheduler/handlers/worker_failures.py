"""Poison: a task that workers die of is not given to one worker after another for ever.

A *death* is the end of a worker's life while it held an attempt: its lease ran out in silence while other workers were
heard, or the worker came back as another life without having said that it leaves. Other tasks on the same worker may be
innocent, so blame comes in three steps:

1. From its first death on, a task travels alone, to one worker, and is claimed. So its place is known.
2. With two deaths it is a *suspect*, and no host gets two suspects at a time. So an innocent suspect is parted from the
   culprit, and succeeds.
3. With three deaths of three lives it is *poison* and has failed, unless another suspect was lost with it on that host,
   or several workers of that host were lost at a time together with other work: then the host may be to blame.

A call has a trial first: its next attempt has a process of its own. If that process dies, the call is poison. A worker
that is killed meanwhile, by a person or with its host, proves nothing; ten deaths are enough without proof. So three
restarts within one long call do not end it, also where there is one worker.

A life that sends another heartbeat was not dead, and its deaths are forgotten. So a broker that is away, a frozen
worker and a cut cable kill nobody. A retry by a person begins the count anew.

A function that holds Python's interpreter for longer than its lease makes its worker fall silent, and be heard again.
Such a worker looks like one on a frozen host, so the call is not blamed: after some silences the call has a process of
its own, and the worker can answer. There it succeeds, or fails by its time-out.

Workers that fall silent: their attempts become unreachable, and the admins are told.

A worker counts as silent only while the broker carries messages: the scheduler's own messages must come back. No alert
tells of a worker that said goodbye, that was drained, or whose host has failed or has only just come back.
"""

from __future__ import annotations

from collections.abc import Collection
from datetime import timedelta
from itertools import islice

from warrener.core.errors import Cause
from warrener.core.ids import AttemptRef, BootId, TaskRef, WorkerName
from warrener.core.kinds import Kind
from warrener.core.run_states import site_name
from warrener.core.task_states import HELD, Move, State
from warrener.db.base import Transaction
from warrener.db.rows.alerts import AlertFilter
from warrener.db.rows.host_restrictions import Death
from warrener.db.rows.tasks import TaskRow
from warrener.messages.heartbeats import MISSED_AFTER
from warrener.scheduling.alerts import Alert, AlertKind
from warrener.scheduling.fleet.quarantine import SUSPECT
from warrener_services.scheduler.handlers.host_restrictions import worker_died
from warrener_services.scheduler.tick.tick import Tick

POISON = 3
"""How many deaths make a task poison."""
ENOUGH = 10
"""With this many deaths a call is poison without a trial."""
SILENCES = 5
"""After this many attempts with silent workers, a call has a process of its own."""

_OTHERS_HEARD = timedelta(seconds=20)
_SILENCE = 0.6
"""The part of a lease for which a dead worker has been silent; a living one beats every third of the lease."""


def is_dead(tick: Tick, row: TaskRow) -> bool:
    """Tell whether the life that held an attempt is over, and not merely out of our reach, as far as can be known."""
    worker = tick.book.fleet.get(row.worker or "")
    if worker is not None and worker.boot != row.boot:
        return True
    silent = tick.terms.lease_of(row) * _SILENCE
    if worker is not None and tick.now - worker.seen_at < silent:
        return False
    heard_at = tick.book.fleet.heard_at
    return heard_at is not None and tick.now - heard_at < min(silent, _OTHERS_HEARD)


def note_death(tick: Tick, row: TaskRow) -> bool:
    """Note that the holder of an attempt died; return whether the task is poison by that, and has ended."""
    assert row.worker is not None
    assert row.boot is not None
    company = _company(tick, row)
    worker_died(tick, row.worker, row.boot, company)
    deaths = _add(tick, row, row.worker, row.boot)
    if len({one.boot for one in deaths}) < POISON or _others_may_be_to_blame(tick, row, company):
        return False
    if len({one.boot for one in deaths}) < ENOUGH and _can_be_tried(tick, row):
        return False
    condemn(tick, row)
    return True


def condemn(tick: Tick, row: TaskRow, proof: str = "") -> None:
    """End a task that several lives died of."""
    deaths = tick.book.deaths.get(row.ref, ())
    names = ", ".join(dict.fromkeys(one.worker for one in deaths))
    told = f"workers died {len(deaths)} times while they did this ({names}); it is not tried again by itself"
    tick.move(row, Move.FAIL, cause=Cause.POISON, message=f"{told}; alone, {proof}" if proof else told)


def note_silence(tick: Tick, ref: AttemptRef) -> None:
    """Note that a worker fell silent with an attempt of an unfinished task, or reports it too late.

    Each attempt counts once, because any program that may claim can repeat such a report.
    """
    row = tick.book.find(ref.task)
    if row is not None and 0 < ref.attempt <= row.attempt:
        tick.book.silences[ref.task].add(ref.attempt)


def is_apart(tick: Tick, row: TaskRow) -> bool:
    """Tell whether a call must run in a process of its own, because workers fell silent or died with it."""
    deaths, silences = tick.book.deaths, tick.book.silences
    if row.kind != Kind.CALL or not (deaths or silences):
        return False
    return len(silences.get(row.ref, ())) >= SILENCES or is_on_trial(tick, row)


def is_on_trial(tick: Tick, row: TaskRow) -> bool:
    """Tell whether a call is on trial: so many workers died of it that its next process decides."""
    return row.kind == Kind.CALL and len({one.boot for one in tick.book.deaths.get(row.ref, ())}) >= POISON


def _can_be_tried(tick: Tick, row: TaskRow) -> bool:
    return row.kind == Kind.CALL and any(row.lane in worker.lanes and worker.isolates for worker in tick.book.fleet)


def note_direct_death(tick: Tick, row: TaskRow, worker: WorkerName, boot: BootId, company: Collection[TaskRef]) -> None:
    """Note that a life died with a direct call in hand.

    A repeated note counts once. From now on the call is claimed.
    """
    if all(death.boot != boot for death in tick.book.deaths.get(row.ref, ())):
        _add(tick, row, worker, boot)
        worker_died(tick, worker, boot, company)


def _add(tick: Tick, row: TaskRow, worker: WorkerName, boot: BootId) -> list[Death]:
    death = Death(row.run, row.n, row.attempt, row.shard, worker, boot, tick.now)
    deaths = tick.book.deaths.setdefault(row.ref, [])
    deaths.append(death)
    tick.book.dead.add(death.boot)
    tick.changes.deaths.append(death)
    return deaths


def hosts_of_suspects(tick: Tick) -> set[str]:
    """Return the hosts that have a suspect now."""
    book = tick.book
    found = set()
    for ref, deaths in book.deaths.items():
        row = book.in_flight.get(ref)
        if row is not None and row.worker is not None and len(deaths) >= SUSPECT:
            worker = book.fleet.get(row.worker)
            found.add(worker.host if worker else row.worker)
    return found


def heard_again(tick: Tick, boot: BootId) -> None:
    """Forget the deaths of a life that was heard again."""
    book = tick.book
    book.dead.discard(boot)
    dead = [ref for ref, deaths in book.deaths.items() if any(one.boot == boot for one in deaths)]
    for ref in dead:
        left = [one for one in book.deaths[ref] if one.boot != boot]
        if left:
            book.deaths[ref] = left
        else:
            del book.deaths[ref]
    if dead:
        tick.changes.returned.append(boot)


def _company(tick: Tick, row: TaskRow) -> set[TaskRef]:
    """Return our other attempts that the same life held."""
    assert row.boot is not None
    company = tick.companies.get(row.boot)
    if company is None:  # once a tick: a life may have held thousands
        held = {other.ref for other in tick.book.in_flight.values() if other.boot == row.boot}
        died = {ref for ref, some in tick.book.deaths.items() if any(one.boot == row.boot for one in some)}
        company = tick.companies[row.boot] = held | died
    return company


def _beside(tick: Tick, row: TaskRow) -> set[TaskRef]:
    """Return the attempts on workers of the same host that have been silent for as long."""
    worker = tick.book.fleet.get(row.worker or "")
    if worker is None:
        return set()
    since = tick.now - tick.terms.lease_of(row) * _SILENCE
    silent = {
        other.name
        for other in tick.book.fleet
        if other.host == worker.host and other.name != worker.name and other.seen_at <= since
    }
    return {other.ref for other in tick.book.in_flight.values() if other.state in HELD and other.worker in silent}


def _others_may_be_to_blame(tick: Tick, row: TaskRow, company: set[TaskRef]) -> bool:
    before = (tick.book.deaths.get(ref, ()) for ref in company if ref != row.ref)
    return any(sum(one.boot != row.boot for one in deaths) >= SUSPECT for deaths in before) or bool(_beside(tick, row))


_BEATS = timedelta(seconds=10)
"""The longest time between two heartbeats of a worker."""
_LOST_A_LOOK = 500
"""How many attempts become unreachable at a look. More would delay submissions."""
_MOST_TOLD = 1_000


def told_of(tx: Transaction) -> set[str]:
    """Return the workers that the admins know to be lost."""
    told = tx.alerts.list(AlertFilter(kinds=[AlertKind.WORKER_LOST], limit=_MOST_TOLD))
    return {row.alert.subject for row in told if row.over_at is None}


def notice_silence(tick: Tick) -> None:
    """Find the workers that have fallen silent, and those that are back."""
    book, fleet = tick.book, tick.book.fleet
    for name in [name for name in book.missing if fleet.is_heard(name, tick.now)]:
        book.missing.remove(name)
        tick.alert(Alert(AlertKind.WORKER_LOST, name, f"Worker {name} is back.", over=True))
    if not book.peers.carried(tick.now, MISSED_AFTER):
        return
    silent = {name for name in book.used if _is_silent(tick, name)}
    _lose(tick, silent)
    news = (silent | {worker.name for worker in fleet if _is_silent(tick, worker.name)}) - book.missing
    for name in sorted(news - fleet.lost() if news else news):
        _tell(tick, name)


def _is_silent(tick: Tick, name: str) -> bool:
    """Tell whether a worker has missed a heartbeat while the broker still carried our own messages."""
    worker = tick.book.fleet.get(name)
    heard_at = tick.book.fleet.left_at(name) if worker is None else worker.seen_at
    if heard_at is None:
        return True
    return tick.now - heard_at >= MISSED_AFTER and tick.book.peers.has_echoed_since(heard_at + _BEATS)


def _lose(tick: Tick, silent: set[str]) -> None:
    """Mark the attempts of silent workers as unreachable; the next heartbeat makes them running again."""
    if not silent:
        return
    held = (row for row in tick.book.in_flight.values() if row.state is State.RUNNING and row.worker in silent)
    some = list(islice(held, _LOST_A_LOOK))
    for row in some:
        tick.move(row, Move.LOSE)
    if len(some) == _LOST_A_LOOK:
        tick.book.look_by(tick.now)


def _tell(tick: Tick, name: str) -> None:
    worker = tick.book.fleet.get(name)
    host, site = ("", "") if worker is None else (worker.host, worker.site)
    drained = {("worker", name), ("host", host), ("site", site_name(site))} & tick.book.fleet.restraints.drains.keys()
    if tick.book.fleet.left_at(name) is not None or drained:
        return
    if worker is not None and tick.book.fleet.is_returning(worker, tick.now):
        return
    tick.book.missing.add(name)
    where = f" on {host}" if host else ""
    goes_on = worker is not None and worker.outlives
    from_what = "the broker, or from its jobs" if goes_on else "the broker"
    then = "its jobs go on at their target" if goes_on else "its attempts are placed anew when their leases run out"
    text = f"Worker {name}{where} has not been heard of for {MISSED_AFTER.total_seconds():.0f} s"
    tick.alert(
        Alert(
            AlertKind.WORKER_LOST, name, f"{text}; {then}.", site=site,
            cause=f"Its process was killed or hangs, or its host is cut off from {from_what}.", look="warrener workers",
        )
    )  # fmt: skip
