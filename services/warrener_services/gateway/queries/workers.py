"""The states of workers: by their own words, and by the drains and penalties in the store."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import asdict
from datetime import datetime

from warrener.api.admin import DrainView, WorkerView
from warrener.core.kinds import Kind
from warrener.core.task_queues import of_kind
from warrener.db.base import Transaction
from warrener.db.rows.host_restrictions import Drain, names_of_worker
from warrener.scheduling.fleet.quarantine import QUARANTINE_FROM, Penalty, slots_left
from warrener_services.gateway.explain.formatting import clock

PAUSED = "its target was paused"
PLANNED = "a drain from"
_DRAINED = {"worker": "drained", "host": "its host was drained", "target": PAUSED, "site": "its site was paused"}


def standing(workers: Sequence[WorkerView], tx: Transaction, now: datetime) -> list[WorkerView]:
    """Return the workers with the states by drains and penalties, and a note with the reason."""
    drains: dict[tuple[str, str], Drain] = {(drain.what, drain.name): drain for drain in tx.restraints.drains()}
    penalties = {one.host: one for one in tx.restraints.penalties() if not one.lapsed(now)}
    return [_judged(worker, drains, penalties, now) for worker in workers]


def drain_view(drain: Drain) -> DrainView:
    """Show a drain."""
    return DrainView(**asdict(drain))


def open_drains(tx: Transaction, now: datetime) -> list[Drain]:
    """Read the drains and pauses that hold, or are still to come."""
    return [one for one in tx.restraints.drains() if one.holds(now) or one.is_planned(now)]


def names_of(worker: WorkerView) -> list[tuple[str, str]]:
    """Return the names by which a worker can be drained."""
    return names_of_worker(worker.name, worker.host, worker.site, of_kind(Kind(worker.kind), worker.apps))


def _judged(
    worker: WorkerView, drains: Mapping[tuple[str, str], Drain], penalties: Mapping[str, Penalty], now: datetime
) -> WorkerView:
    its = [drains[one] for one in names_of(worker) if one in drains]
    drain = next((one for one in its if one.holds(now)), None)
    if drain is not None:
        ended = worker.limit == 0 and not worker.attempts
        state = ("drained" if ended else "draining") if worker.state in ("up", "draining") else worker.state
        whole = _DRAINED[drain.what]
        why = f": {drain.reason}" if drain.reason else ""
        return worker.model_copy(update={"state": state, "note": f"{whole} by {drain.by}{_until(drain, now)}{why}"})
    penalty = penalties.get(worker.host)
    if penalty is not None and worker.state == "up":
        return _penalised(worker, penalty, now)
    for one in its:
        if one.begins_at is not None and one.is_planned(now):
            return worker.model_copy(update={"note": f"{PLANNED} {clock(one.begins_at, now)}{_until(one, now)}"})
    if worker.withheld:
        kept = "1 slot" if worker.withheld == 1 else f"{worker.withheld} slots"
        return worker.model_copy(update={"note": f"{kept} kept empty for the load of its host (WARRENER_HONOUR_LOAD)"})
    return worker


def _penalised(worker: WorkerView, penalty: Penalty, now: datetime) -> WorkerView:
    left = slots_left(penalty, worker.slots, now, alone=worker.limit != 0)
    if left is None:
        return worker
    if penalty.quarantined(now):
        until = f"quarantined until {penalty.until:%H:%M:%S} UTC"
        how = until if left == 0 else f"{until}, but alone with its work: one task at a time"
        state = "quarantined" if left == 0 else worker.state
        return worker.model_copy(update={"state": state, "note": f"{how}: {penalty.reason}"})
    what = "one task at a time, as a test" if penalty.strikes >= QUARANTINE_FROM else f"{left} of {worker.slots} slots"
    return worker.model_copy(update={"note": f"{what}, after trouble: {penalty.reason}"})


def _until(drain: Drain, now: datetime) -> str:
    return "" if drain.ends_at is None else f" until {clock(drain.ends_at, now)}"
