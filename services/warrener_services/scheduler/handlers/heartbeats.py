"""Heartbeats and gossip: the living workers, their attempts, and those of their earlier lives."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import timedelta

from warrener.core.errors import Cause
from warrener.core.ids import NO_ATTEMPT, shard_of
from warrener.core.task_queues import Lane, app_of
from warrener.core.task_states import HELD, Move, State
from warrener.messages.base import AttemptPart
from warrener.messages.control import Members
from warrener.messages.dispatches import NameTaken, Stop
from warrener.messages.heartbeats import EndedLife, Heartbeat, Held, RollCall
from warrener.messages.signing import same_token
from warrener.messages.topology import orders
from warrener.scheduling.alerts import Alert, AlertKind
from warrener.workflow.spec.policy import policy_of
from warrener_services.scheduler.config import LEASE_MARGIN
from warrener_services.scheduler.dispatch.circuits import note_reach
from warrener_services.scheduler.handlers.claims import on_claims
from warrener_services.scheduler.handlers.telemetry import note_progress
from warrener_services.scheduler.handlers.tokens import holds, proves_life, was_granted
from warrener_services.scheduler.handlers.worker_failures import heard_again, note_death, note_direct_death
from warrener_services.scheduler.lifecycle.requeue import requeue
from warrener_services.scheduler.state.workers.models import Twins
from warrener_services.scheduler.tick.tick import Tick


def on_heartbeat(tick: Tick, beat: Heartbeat) -> None:
    """Know the worker, extend the leases that it proves to hold, and name the attempts that it must stop."""
    tick.book.peers.note_delivery(tick.now)
    _hear(tick, beat)
    extended: list[AttemptPart] = []
    for held in beat.attempts:
        if not tick.owns(shard_of(held.run)):
            continue
        row = tick.book.in_flight.get(held.task)
        if row is None or row.attempt != held.attempt or not holds(tick, row, beat, held.token):
            _disown(tick, beat, held)
            continue
        lease = tick.now + tick.terms.lease_of(row) + LEASE_MARGIN
        if row.state is State.UNREACHABLE:
            tick.move(row, Move.FIND, due_at=row.due_at or lease, message=None)
        if row.state is State.CANCELLING:
            tick.out.stop(row, "cancelled")
        tick.book.leases[row.ref] = lease
        if held.progress is not None:
            note_progress(tick, row, held.progress)
            note_reach(tick, row, held.progress)
        extended.append(AttemptPart(run=held.run, n=held.n, attempt=held.attempt))
    if extended:
        tick.out.extend(beat.worker, beat.boot, beat.seq, extended)
    if tick.book.fleet.doubles and (twins := tick.book.fleet.doubles.get(beat.worker)) is not None:
        _part(tick, beat, twins, proved=bool(extended))
    if beat.ended:
        _end_lives(tick, beat)


def _part(tick: Tick, beat: Heartbeat, twins: Twins, *, proved: bool) -> None:
    """Tell the admins of two workers with one name, and tell the later worker to end."""
    if proved:
        twins.prove(beat.boot)
    if not twins.are_two:
        return
    if not twins.told:
        twins.told = True
        hosts = " and ".join(twins.hosts[boot] for boot in sorted(twins.hosts))
        tick.alert(
            Alert(
                AlertKind.WORKERS_TROUBLE, beat.worker, f"two workers are called {beat.worker}: on {hosts}",
                site=beat.site, cause="a copied state folder, or a container that was started twice",
                look=f"warrener workers {beat.worker}",
            )
        )  # fmt: skip
    if beat.boot in twins.superfluous:
        taken = NameTaken(
            to=beat.worker,
            kid=tick.terms.keys.signer.kid,
            worker=beat.worker,
            boot=beat.boot,
            host=twins.hosts[twins.first],
        )
        tick.out.hint("rollcall", taken, signed=True)


def _disown(tick: Tick, beat: Heartbeat, held: Held) -> None:
    """Stop an attempt that its worker was granted once and no longer holds. The worker must prove the grant."""
    keys = tick.terms.keys
    if was_granted((keys.claims, *keys.past), held, beat.worker, held.boot or beat.boot):
        tick.out.tell(beat.worker, beat.boot).stops.append(_not_yours(held))
    else:
        tick.book.ignore("a heartbeat without proof")


def _hear(tick: Tick, beat: Heartbeat) -> None:
    """Take in the words of a worker about itself and its lanes."""
    fleet = tick.book.fleet
    known = fleet.hear(beat, tick.now)
    if beat.unproved:
        tick.out.tell(beat.worker, beat.boot).proof = tick.terms.keys.claims.token(NO_ATTEMPT, beat.worker, beat.boot)
    if beat.folder and (alert := fleet.folders.news(beat.site)) is not None:
        tick.alert(alert)
    if fleet.restraints.doubted:
        tick.book.look_by(tick.now)
    if beat.boot in tick.book.dead:
        heard_again(tick, beat.boot)
    if not known:
        return
    if tick.book.early:
        for message in tick.book.early.take(beat.worker):
            on_claims(tick, message, heard=True)
    for lost in beat.lost:
        if fleet.serves(beat.worker, Lane(lost.lane)):
            tick.book.lost.hear(orders(lost.lane).name, tick.now - timedelta(seconds=lost.ago_s), tick.now)
        else:
            tick.book.ignore("the loss of a lane that its worker does not serve")


def ask_for_attributes(tick: Tick) -> None:
    """Ask the workers for their attributes that have named an unknown digest."""
    if names := tick.book.fleet.to_describe(tick.now):
        tick.out.hint("rollcall", RollCall(describe=names))


def _end_lives(tick: Tick, beat: Heartbeat) -> None:
    """Place the attempts of a worker's earlier lives anew at once. Each life needs a proof."""
    over = {life.boot: life for life in beat.ended if proves_life(tick, beat, life)}
    direct = [life for life in beat.ended if life.boot not in over and tick.owns(shard_of(life.run))]
    if direct:
        _end_direct(tick, beat, direct)
    if not over:
        return
    listed = {held.task for held in beat.attempts}
    is_harmless = beat.outlives or beat.state == "leaving"  # no worker dies of a job that runs elsewhere
    for row in list(tick.book.in_flight.values()):
        if row.worker != beat.worker or row.boot not in over or row.ref in listed:
            continue
        if row.state is State.CANCELLING:
            tick.move(row, Move.CONFIRM_CANCEL, cause=Cause.CANCELLED)
        elif row.state not in HELD or policy_of(row.policy).on_lost != "retry":
            continue
        elif is_harmless or over[row.boot].planned or not note_death(tick, row):
            requeue(tick, row)


def _end_direct(tick: Tick, beat: Heartbeat, lives: Sequence[EndedLife]) -> None:
    """Note the deaths of lives that had direct calls in hand.

    Direct calls have no grant, so the token of the order is the proof.
    """
    stored = tick.tx.tasks.load([life.task for life in lives])
    for life in lives:
        row = tick.row(stored[life.task]) if life.task in stored else None
        if row is None or row.attempt != life.attempt or row.state not in (State.ORDERED, State.READY, *HELD):
            continue
        if same_token(life.token, tick.terms.keys.claims.direct_token(life.ref, app_of(row.lane) or "")):
            company = {other.task for other in lives if other.boot == life.boot}
            note_direct_death(tick, row, beat.worker, life.boot, company)


def on_members(tick: Tick, message: Members) -> None:
    """Mark the attempts of a failed host as unreachable. Their leases run on, and the host may come back."""
    if tick.book.fleet.gossip(message, tick.now) and (lost := tick.book.fleet.lost()):
        for row in list(tick.book.in_flight.values()):
            if row.state is State.RUNNING and row.worker in lost:
                tick.move(row, Move.LOSE)


def _not_yours(held: AttemptPart) -> Stop:
    return Stop(run=held.run, n=held.n, attempt=held.attempt, reason="not yours")
