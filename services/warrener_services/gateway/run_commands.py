"""Store a user's command for a run, and wait briefly for the run's scheduler to process it.

Only the scheduler can decide whether the state of the run's tasks allows a command. Each command has a unique ticket in
its detail, which is copied to its audit entry. Two users who send the same command at the same time therefore each get
their own result.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from functools import partial

from warrener.api.runs import BulkCommandResult, RunCommandRequest, RunCommandResponse, RunView
from warrener.core.errors import ConflictError, UnavailableError
from warrener.core.ids import RunId, new_token
from warrener.core.json_utils import Json, dump_json
from warrener.db.base import ChangeSet, Transaction
from warrener.db.rows.commands import TICKET_FIELD, CommandAction, NewRunCommand
from warrener.db.rows.runs import RunRow
from warrener.runtime.crash_points import crash_point, register_crash_points
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.queries.runs import build_run_view, find_run, is_resume_pending

COMMAND_TIMEOUT_S = 5.0
"""How long the gateway waits for the scheduler. Clients wait 30 s for the gateway."""
_FIRST_POLL_S, _MAX_POLL_S = 0.02, 0.25
"""The initial and maximum polling intervals. A rejected command causes no event that could wake the gateway."""

register_crash_points(
    {
        "gateway.command-stored": "a run command and its definition are committed; "
        "neither the scheduler nor the caller has been notified"
    }
)


async def submit_run_command(
    gateway: GatewayContext, action: CommandAction, request: RunCommandRequest, detail: Mapping[str, Json],
    prepare: Callable[[Transaction], RunRow],
) -> RunCommandResponse:  # fmt: skip
    """Store a run command, and return the run once the command has been applied or the wait has timed out.

    `prepare` finds and checks the run in the transaction that stores the command.

    Raises:
        ConflictError: If the scheduler rejects the command.
    """
    ticket = new_token(gateway.rng)
    actor = f"token (claims to be {request.name!r})" if request.name else "token"
    command_fields = (gateway.clock.now(), request.reason or None, dump_json({**detail, TICKET_FIELD: ticket}), actor)

    def write(tx: Transaction) -> tuple[RunRow, RunView, bool]:
        run = prepare(tx)
        tx.write(ChangeSet(forwarded_commands=[NewRunCommand(run.id, action, *command_fields)]))
        return (
            run,
            _build_view(tx, run),
            any(shard.shard == run.shard and shard.leader for shard in tx.shards.list_all()),
        )

    run, view, has_scheduler = await gateway.write(write)
    crash_point("gateway.command-stored")
    gateway.wake({run.shard})
    outcome = (await wait_for_outcomes(gateway, [run.id], ticket, has_scheduler=has_scheduler))[run.id]
    if outcome.problem:
        raise ConflictError(outcome.problem)
    # The command is already stored. A client that was told to retry would store a duplicate.
    with suppress(UnavailableError):
        if has_scheduler:
            view = await gateway.read(lambda tx: _build_view(tx, find_run(tx, run.id)))
    return RunCommandResponse(**dict(view), ticket=ticket, pending=outcome.pending)


async def wait_for_outcomes(
    gateway: GatewayContext, runs: Collection[RunId], ticket: str, *, has_scheduler: bool
) -> dict[RunId, BulkCommandResult]:
    """Wait up to `COMMAND_TIMEOUT_S` for the schedulers to apply, queue or reject the commands with a ticket.

    Args:
        gateway: The gateway that stored the commands.
        runs: The runs that have a command with this ticket.
        ticket: The ticket in the detail of the commands.
        has_scheduler: Whether a scheduler leads the shard of any of these runs. If not, this function returns
            immediately.

    Returns:
        The outcome for each run. It has a `problem` if the command was rejected, and `pending` if the command is still
        waiting.
    """
    clock = asyncio.get_running_loop().time
    deadline_s, delay_s = clock() + COMMAND_TIMEOUT_S, _FIRST_POLL_S
    outcomes: dict[RunId, BulkCommandResult] = {}
    while (
        has_scheduler
        and (remaining := {*runs} - outcomes.keys())
        and clock() < deadline_s
        and not gateway.run_watchers.closed
    ):
        await asyncio.sleep(delay_s)
        delay_s = min(2 * delay_s, _MAX_POLL_S)
        # The command is already stored. A client that was told to retry would store a duplicate.
        with suppress(UnavailableError):
            outcomes |= await gateway.read(partial(_read_outcomes, remaining, ticket))
    cause = "the scheduler is still busy" if has_scheduler else "no scheduler is currently responsible for the run"
    for run in {*runs} - outcomes.keys():
        pending = (
            f"The command was stored but has not been processed yet: {cause}. It may still be rejected; "
            f"check the result with `warrener status {run}`."
        )
        outcomes[run] = BulkCommandResult(run=run, pending=pending)
    return outcomes


def _read_outcomes(runs: set[RunId], ticket: str, tx: Transaction) -> dict[RunId, BulkCommandResult]:
    """Return the outcomes that are known so far."""
    commands, audit_entries = tx.commands.find_by_ticket(runs, ticket)
    outcomes = {run: BulkCommandResult(run=run) for run in runs - {row.run for row in commands}}
    for run in tx.runs.load([row.run for row in commands if row.deferred]).values():
        if run.blocked:
            pending = (
                f"Run {run.id} is queued, and will restart as soon as its concurrency limits allow; "
                f"`warrener why {run.id}` shows what it is waiting for."
            )
            outcomes[run.id] = BulkCommandResult(run=run.id, pending=pending)
    for row in audit_entries:
        if row.problem:
            outcomes[row.run] = BulkCommandResult(run=row.run, problem=f"run {row.run} was not changed: {row.problem}")
    return outcomes


def _build_view(tx: Transaction, run: RunRow) -> RunView:
    return build_run_view(run, resume_pending=is_resume_pending(tx, run))
