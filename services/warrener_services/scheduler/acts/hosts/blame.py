"""Strikes against hosts: the reasons for a strike, and the successes that take strikes away.

`warrener.rules.fleet.penalties` has the rules.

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

import structlog

from warrener.errors import Cause
from warrener.ids import TaskRef
from warrener.messages.reports import Report
from warrener.rules.fleet.penalties import clear, strike
from warrener.store.tasks import TaskRow
from warrener_services.scheduler.tick.tick import Tick

from .restraints import clear_penalty, penalise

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
