"""The gateway stores the intent of a person, and waits a moment for what its scheduler makes of it.

Only the scheduler can tell whether the tasks of a run allow an intent. Each intent has a ticket in its detail, which
its intervention keeps: so two people who want the same at the same moment get each their own answer.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from functools import partial

from warrener.api.runs import Intended, Intervened, InterventionAsked, RunView
from warrener.core.errors import Conflict, Unavailable
from warrener.core.ids import RunId, new_token
from warrener.core.json_utils import Json, compact
from warrener.db.base import Changes, Transaction
from warrener.db.rows.commands import TICKET, What, Wish
from warrener.db.rows.runs import RunRow
from warrener.runtime.crash_points import crash_point, register
from warrener_services.gateway.context import Gateway
from warrener_services.gateway.queries.runs import find_run, goes_on, run_view

PATIENCE_S = 5.0
"""How long the gateway waits for the scheduler. Clients wait 30 s for the gateway."""
_FIRST_PAUSE_S, _LONGEST_PAUSE_S = 0.02, 0.25
"""The time between two looks. A refusal causes no event that could wake the gateway."""

register({"gateway.intended": "an intent is committed, with its definition; neither scheduler nor caller was told"})


async def intend(
    gateway: Gateway, what: What, asked: InterventionAsked, detail: Mapping[str, Json],
    prepare: Callable[[Transaction], RunRow],
) -> Intervened:  # fmt: skip
    """Store an intent, and return its run once it is carried out or the time is over. Raises Conflict if it is refused.

    `prepare` finds and checks the run, in the transaction that stores the intent.
    """
    ticket = new_token(gateway.rng)
    who = f"token (claims to be {asked.name!r})" if asked.name else "token"
    wish = (gateway.clock.now(), asked.reason or None, compact({**detail, TICKET: ticket}), who)

    def write(tx: Transaction) -> tuple[RunRow, RunView, bool]:
        run = prepare(tx)
        tx.write(Changes(wanted=[Wish(run.id, what, *wish)]))
        return run, _view(tx, run), any(one.shard == run.shard and one.owner for one in tx.shards.all())

    run, view, has_scheduler = await gateway.write(write)
    crash_point("gateway.intended")
    gateway.wake({run.shard})
    outcome = (await await_outcomes(gateway, [run.id], ticket, has_scheduler=has_scheduler))[run.id]
    if outcome.problem:
        raise Conflict(outcome.problem)
    with suppress(Unavailable):  # the intent is stored: a client that was told to repeat would store another
        if has_scheduler:
            view = await gateway.read(lambda tx: _view(tx, find_run(tx, run.id)))
    return Intervened(**dict(view), ticket=ticket, pending=outcome.pending)


async def await_outcomes(
    gateway: Gateway, runs: Collection[RunId], ticket: str, *, has_scheduler: bool
) -> dict[RunId, Intended]:
    """Wait up to `PATIENCE_S` until the schedulers have carried out, queued or refused the intents with a ticket.

    Args:
        gateway: The gateway that stored the intents.
        runs: The runs that have an intent with this ticket.
        ticket: The ticket in the detail of the intents.
        has_scheduler: Whether a scheduler owns one of these runs. If none does, this returns at once.

    Returns:
        The outcome for each run. It has a `problem` if the intent was refused, and `pending` if it is still stored.
    """
    clock = asyncio.get_running_loop().time
    until, pause_s = clock() + PATIENCE_S, _FIRST_PAUSE_S
    outcomes: dict[RunId, Intended] = {}
    while has_scheduler and (left := {*runs} - outcomes.keys()) and clock() < until and not gateway.watch.closed:
        await asyncio.sleep(pause_s)
        pause_s = min(2 * pause_s, _LONGEST_PAUSE_S)
        with suppress(Unavailable):  # the intent is stored: a client that was told to repeat would store another
            outcomes |= await gateway.read(partial(_outcomes, left, ticket))
    cause = "its scheduler needs more time" if has_scheduler else "the run has no scheduler now"
    for run in {*runs} - outcomes.keys():
        pending = (
            f"The request is stored, but not carried out yet: {cause}. It may still be refused;"
            f" `warrener status {run}` will show what came of it."
        )
        outcomes[run] = Intended(run=run, pending=pending)
    return outcomes


def _outcomes(runs: set[RunId], ticket: str, tx: Transaction) -> dict[RunId, Intended]:
    """Return the outcomes that are known by now."""
    intents, interventions = tx.intents.with_ticket(runs, ticket)
    outcomes = {run: Intended(run=run) for run in runs - {one.run for one in intents}}
    for run in tx.runs.load([one.run for one in intents if one.deferred]).values():
        if run.blocked:
            pending = (
                f"Run {run.id} is queued, and restarts as soon as its concurrency bounds have room;"
                f" `warrener why {run.id}` says what it waits for."
            )
            outcomes[run.id] = Intended(run=run.id, pending=pending)
    for one in interventions:
        if one.problem:
            outcomes[one.run] = Intended(run=one.run, problem=f"run {one.run} stays as it is: {one.problem}")
    return outcomes


def _view(tx: Transaction, run: RunRow) -> RunView:
    return run_view(run, goes_on=goes_on(tx, run))
