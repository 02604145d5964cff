"""Claims: each attempt goes to the first worker that asks for it."""

from __future__ import annotations

from datetime import timedelta

from warrener.core.errors import Cause
from warrener.core.ids import shard_of
from warrener.core.run_states import site_name
from warrener.core.task_states import HELD, Move, State
from warrener.db.rows.tasks import TaskRow
from warrener.messages.dispatches import Grant, Refusal
from warrener.messages.heartbeats import RollCall
from warrener.messages.reports import Claim, Claims
from warrener.workflow.spec.policy import is_said, policy_of
from warrener_services.scheduler.config import LEASE_MARGIN
from warrener_services.scheduler.dispatch.candidates import lacks
from warrener_services.scheduler.dispatch.sites import bind, run_site_for, site_of, uses_folder
from warrener_services.scheduler.handlers.worker_failures import note_silence
from warrener_services.scheduler.lifecycle.start_timeout import expire_if_late
from warrener_services.scheduler.state.workers.models import KnownWorker
from warrener_services.scheduler.state.workers.pending_claims import PATIENCE
from warrener_services.scheduler.state.workers.site_directories import lasting
from warrener_services.scheduler.tick.tick import Tick

CLAIMED_SOON = timedelta(milliseconds=500)
"""How long a refused order may still be claimed, if the worker that took it cannot do the task."""


def on_claims(tick: Tick, message: Claims, *, heard: bool = False) -> None:
    """Grant each attempt to the first worker that claims it; refuse all others.

    `heard`: a heartbeat of the worker has come since.
    """
    foreign = [claim for claim in message.claims if not tick.owns(shard_of(claim.run))]
    if foreign:
        tick.out.forward(message, "claims", foreign)
        own = [claim for claim in message.claims if tick.book.owns(shard_of(claim.run))]
        message = message.model_copy(update={"claims": own})
    worker = tick.book.fleet.get(message.worker)
    if worker is not None and (heard or not _may_have_changed(tick, worker, message)):
        _answer(tick, worker, message)
    elif message.claims:
        tick.book.early.keep(message, tick.now)
        tick.book.look_by(tick.now + PATIENCE)


def _may_have_changed(tick: Tick, worker: KnownWorker, message: Claims) -> bool:
    """Tell whether a later life of a worker sent the claim, for a lane, site or folder that may be new.

    Only heartbeats name the folder where a run then works.
    """
    if message.boot <= worker.boot:
        return False
    rows = (tick.book.in_flight.get(claim.task) for claim in message.claims)
    return any(
        row is not None
        and (not _serves(worker, row, message) or (uses_folder(row) and worker.folder) or _is_choosy(row))
        for row in rows
    )


def _is_choosy(row: TaskRow) -> bool:
    return bool(policy_of(row.policy).requires)


def _serves(worker: KnownWorker, row: TaskRow, message: Claims) -> bool:
    return row.lane in worker.lanes and message.site == site_name(worker.site)


def _answer(tick: Tick, worker: KnownWorker, message: Claims) -> None:
    told = tick.out.tell(message.worker, message.boot)
    place = lasting(message.site, worker.folder if worker.boot == message.boot else "")
    for claim in message.claims:
        refusal = _refusal(tick, worker, message, claim)
        if refusal is not None:
            told.refusals.append(_refused(message, claim, refusal))
            continue
        row = tick.book.in_flight[claim.task]
        if row.state is State.ORDERED:
            _grant(tick, row, message)
            bind(tick, row, place)
        else:  # granted again: the worker counts the lease from this claim
            tick.book.leases[row.ref] = tick.now + tick.terms.lease_of(row) + LEASE_MARGIN
        token = tick.terms.keys.claims.token(claim.ref, message.worker, message.boot)
        there = run_site_for(tick, row, place)
        told.grants.append(
            Grant(run=claim.run, n=claim.n, attempt=claim.attempt, token=token, seq=message.seq, run_site=there)
        )


def settle_early(tick: Tick) -> None:
    """Refuse the claims of workers that stay silent; ask the others for a heartbeat, and names with several lives.

    A refused worker gives its order back, for a worker that schedulers have heard.
    """
    early = tick.book.early
    for message in early.take_late(tick.now):
        told = tick.out.tell(message.worker, message.boot)
        reason = f"no heartbeat of {message.worker} was heard"
        told.refusals += [_refused(message, claim, reason, back=True) for claim in message.claims]
        tick.book.ignore("a claim of a worker that is not heard")
    if names := [*early.to_ask(tick.now), *tick.book.fleet.doubles.to_ask(tick.now)]:
        tick.out.hint("rollcall", RollCall(describe=names))


def _refused(message: Claims, claim: Claim, reason: str, *, back: bool = False) -> Refusal:
    return Refusal(run=claim.run, n=claim.n, attempt=claim.attempt, reason=reason, seq=message.seq, back=back)


def _refusal(tick: Tick, worker: KnownWorker, message: Claims, claim: Claim) -> str | None:  # noqa: PLR0911 - a reason each
    """Return why this worker may not have the attempt; None if it may have it, or has it already."""
    row = tick.book.in_flight.get(claim.task)
    if row is None or row.attempt != claim.attempt:
        if claim.token is not None:
            note_silence(tick, claim.ref)  # a direct call is claimed soon, unless it blocks its worker
        return "superseded"
    if not _serves(worker, row, message):
        tick.book.ignore("a claim of a worker that serves another lane or site")
        return f"{worker.name} does not serve {row.lane} at site {message.site}"
    if row.state in HELD:
        mine = row.worker == message.worker and row.boot == message.boot
        return None if mine else "another worker holds it"
    if row.state is State.CANCELLING:
        if row.boot is None:
            tick.move(row, Move.CONFIRM_CANCEL, cause=Cause.CANCELLED)
        return "cancelled"
    if row.worker not in (None, message.worker):
        return "it was meant for another worker"
    if claim.token is None and expire_if_late(tick, row):  # a claim with a token is for a call that has started
        return "its grace is over"
    drain = tick.book.fleet.restraints.drain_of(worker)
    if claim.token is None and drain is not None:
        _place_soon(tick, row)
        return f"{message.worker} is drained by {drain.by}"
    if row.worker is not None and (lack := lacks(worker, row)) is not None:
        _place_soon(tick, row)
        return f"{message.worker} is {lack} by now"
    site = site_of(tick, row)
    if site not in (None, _place(worker, message)):
        _place_soon(tick, row)
        name = site_name(site)
        who = "it" if row.site == name else "its run"
        return f"{who} works at {'another folder that is called ' if name == message.site else ''}site {name}"
    return None


def may_be_taken(tick: Tick, row: TaskRow) -> bool:
    """Tell whether the worker that holds the order would get the task; if not, the task must be placed anew."""
    worker = tick.book.fleet.get(row.worker or "")
    if worker is None:
        return True
    drained = tick.book.fleet.restraints.drain_of(worker) is not None
    return not drained and site_of(tick, row) in (None, worker.site)


def _place(worker: KnownWorker | None, message: Claims) -> str:
    """Return where a worker works: its site, or one of several folders with the site's name."""
    return message.site if worker is None or worker.boot != message.boot else worker.site


def _place_soon(tick: Tick, row: TaskRow) -> None:
    """Place a refused task anew, unless another worker claims it at once.

    A worker that really had the order has dropped it. If somebody else spoke in the worker's name, the real claim comes
    meanwhile.
    """
    due_at = tick.now + CLAIMED_SOON
    tick.book.leases.pop(row.ref, None)
    if row.due_at is None or due_at < row.due_at:
        tick.note(row)
        row.due_at = due_at
        tick.book.look_by(due_at)


def _grant(tick: Tick, row: TaskRow, message: Claims) -> None:
    due_at = tick.now + tick.terms.lease_of(row) + LEASE_MARGIN
    tick.book.leases.pop(row.ref, None)  # the time that a new owner gave the order
    tick.book.fleet.claimed(message.worker)
    worker = tick.book.fleet.get(message.worker)
    outlives = worker is not None and worker.outlives
    if outlives != is_said(row.policy, "outlives"):
        tick.say(row, "outlives", outlives)
    tick.move(row, Move.GRANT, worker=message.worker, boot=message.boot, started_at=tick.now, due_at=due_at)
