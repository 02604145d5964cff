"""The gateway stores the intent of a person, and waits a moment for what its scheduler makes of it.

Only the scheduler can tell whether the tasks of a run allow an intent. Each intent has a ticket in its detail, which
its intervention keeps: so two people who want the same at the same moment get each their own answer.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress

from warrener.client.views.interventions import InterventionAsked
from warrener.client.views.runs import Intervened, RunView
from warrener.errors import Conflict, Unavailable
from warrener.ids import RunId, new_token
from warrener.runtime.crash import crash_point, register
from warrener.store import Changes, Transaction
from warrener.store.intents import TICKET, What, Wish
from warrener.store.runs import RunRow
from warrener.values.json_text import Json, compact

from .gateway import Gateway
from .shown.found import find_run, goes_on, run_view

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

    run, before, has_scheduler = await gateway.write(write)
    crash_point("gateway.intended")
    gateway.wake({run.shard})
    if has_scheduler and (after := await _awaited(gateway, run.id, ticket)) is not None:
        return Intervened(**dict(after), ticket=ticket)
    cause = "its scheduler needs more time" if has_scheduler else "the run has no scheduler now"
    pending = (
        f"The request is stored, but not carried out yet: {cause}. It may still be refused;"
        f" `warrener status {run.id}` will show what came of it."
    )
    return Intervened(**dict(before), ticket=ticket, pending=pending)


async def _awaited(gateway: Gateway, run: RunId, ticket: str) -> RunView | None:
    """Return the run after the intent of a ticket; None if that takes too long. Raises Conflict if it is refused."""
    clock = asyncio.get_running_loop().time
    until, pause_s = clock() + PATIENCE_S, _FIRST_PAUSE_S
    while clock() < until and not gateway.watch.closed:
        await asyncio.sleep(pause_s)
        pause_s = min(2 * pause_s, _LONGEST_PAUSE_S)
        with suppress(Unavailable):  # the intent is stored: a client that was told to repeat would store another
            if (after := await gateway.read(lambda tx: _after(tx, run, ticket))) is not None:
                return after
    return None


def _after(tx: Transaction, run: RunId, ticket: str) -> RunView | None:
    if any(ticket in (one.detail or "") for one in tx.intents.of_run(run)):
        return None
    for one in tx.intents.interventions(run):
        if one.problem and ticket in (one.detail or ""):
            raise Conflict(f"run {run} stays as it is: {one.problem}")
    return _view(tx, find_run(tx, run))


def _view(tx: Transaction, run: RunRow) -> RunView:
    return run_view(run, goes_on=goes_on(tx, run))
