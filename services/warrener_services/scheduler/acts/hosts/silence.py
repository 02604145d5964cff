"""Workers that fall silent: their attempts become unreachable, and the admins are told.

A worker counts as silent only while the broker carries messages: the scheduler's own messages must come back. No alert
tells of a worker that said goodbye, that was drained, or whose host has failed or has only just come back.
"""

from __future__ import annotations

from datetime import timedelta
from itertools import islice

from warrener.messages.heartbeats import MISSED_AFTER
from warrener.rules.alerts import Alert, AlertKind
from warrener.runs import site_name
from warrener.states import Move, State
from warrener.store import Transaction
from warrener.store.alerts import AlertFilter
from warrener_services.scheduler.tick.tick import Tick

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
