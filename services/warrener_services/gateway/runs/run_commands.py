"""Store a user's command for a run, and wait briefly for the run's scheduler to process it.

Only the scheduler can decide whether the state of the run's tasks allows a command. Each command has a unique ticket in
its detail, which is copied to its audit entry. Two users who send the same command at the same time therefore each get
their own result.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from functools import partial

from warrener.api.runs import RunCommandRequest, RunCommandResponse, RunView
from warrener.core.errors import ConflictError, UnavailableError
from warrener.formats.json_utils import Json, dump_json
from warrener.model.ids import RunId, new_token
from warrener.model.run_states import FINAL_RUN_STATES, RunState
from warrener.runtime.crash_points import crash_point, register_crash_points
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.changes import ChangeSet, RunCommandChanges
from warrener_services.control_plane.db.rows.run_commands import TICKET_FIELD, CommandAction, NewRunCommand
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.permissions import current_access
from warrener_services.gateway.queries.runs import build_run_view, check_task_names, find_latest_run, find_run

COMMAND_TIMEOUT_S = 5.0
"""How long the gateway waits for the scheduler. Clients wait 30 s for the gateway."""
_FIRST_POLL_S = 0.02
_MAX_POLL_S = 0.25
"""The initial and maximum polling intervals. A rejected command causes no event that could wake the gateway."""

register_crash_points(
    {"gateway.command-stored": "a run command is committed; neither the scheduler nor the caller has been notified"}
)


async def submit_run_command(
    gateway: GatewayContext,
    prefix: str,
    action: CommandAction,
    request: RunCommandRequest,
    detail: Mapping[str, Json] = {},
) -> RunCommandResponse:
    """Store a command for a run, such as pause or skip, and wait briefly for the run's scheduler to apply it.

    It applies to the latest run of a chain. The response contains that run, and says why the command is still
    pending if it has not been applied.

    Raises:
        NotFoundError: If the run, or one of the `tasks` in `detail`, does not exist.
        ConflictError: If the run's state does not allow the command, or the scheduler rejects it.
    """
    ticket = new_token(gateway.rng)
    actor = format_actor(request.name)
    command_fields = (gateway.clock.now(), request.reason or None, dump_json({**detail, TICKET_FIELD: ticket}), actor)

    def write(tx: Transaction) -> tuple[RunRow, RunView, bool]:
        run = find_latest_run(tx, prefix)
        if problem := check_run_state(run, action):
            raise ConflictError(problem)
        check_task_names(tx, run, detail.get("tasks", []))
        tx.write(ChangeSet(commands=RunCommandChanges(new=[NewRunCommand(run.id, action, *command_fields)])))
        return (
            run,
            build_run_view(run),
            any(shard.shard == run.shard and shard.leader for shard in tx.shards.list_all()),
        )

    run, view, has_scheduler = await gateway.write(write)
    crash_point("gateway.command-stored")
    gateway.wake({run.shard})
    if not has_scheduler:
        pending = _format_unprocessed(run.id, "no scheduler is currently responsible for the run")
        return RunCommandResponse(**dict(view), ticket=ticket, pending=pending)
    pending = await _wait_for_outcome(gateway, run.id, ticket)
    # The command is already stored. A client that was told to retry would store a duplicate.
    with suppress(UnavailableError):
        view = await gateway.read(lambda tx: build_run_view(find_run(tx, run.id)))
    return RunCommandResponse(**dict(view), ticket=ticket, pending=pending)


def format_actor(name: str) -> str:
    """Return the caller of a command as the audit log records it, given the name that the caller claims."""
    caller = current_access.get().caller
    if not caller.is_built_in:
        return caller.user
    return f"the built-in administrator (claims to be {name!r})" if name else "the built-in administrator"


def check_run_state(run: RunRow, action: CommandAction) -> str:
    """Return the reason why the run's state does not allow the action, or an empty string if it does."""
    is_paused = run.paused_at is not None
    if action == "pause" and run.state in FINAL_RUN_STATES:
        return f"run {run.id} has already finished ({run.state}); there is nothing left to pause"
    if action == "pause" and is_paused:
        return f"run {run.id} is already paused"
    if action == "resume" and not is_paused:
        return f"run {run.id} is not paused"
    if action == "skip" and run.state in (RunState.ACCEPTED, RunState.CANCELLING):
        return f"run {run.id} is {run.state}; wait until it is running or has finished"
    return ""


async def _wait_for_outcome(gateway: GatewayContext, run: RunId, ticket: str) -> str:
    """Wait up to `COMMAND_TIMEOUT_S` for a scheduler to apply or reject the run command with ID `ticket`.

    Returns:
        Why the command is still pending, or an empty string if it has been applied.

    Raises:
        ConflictError: If the scheduler rejects the command.
    """
    clock = asyncio.get_running_loop().time
    deadline_s = clock() + COMMAND_TIMEOUT_S
    delay_s = _FIRST_POLL_S
    while clock() < deadline_s and not gateway.run_watchers.closed:
        await asyncio.sleep(delay_s)
        delay_s = min(2 * delay_s, _MAX_POLL_S)
        # The command is already stored. A client that was told to retry would store a duplicate.
        with suppress(UnavailableError):
            if await gateway.read(partial(_is_applied, run, ticket)):
                return ""
    return _format_unprocessed(run, "the scheduler is still busy")


def _is_applied(run: RunId, ticket: str, tx: Transaction) -> bool:
    """Return whether a scheduler has applied the command with ID `ticket`. Raise `ConflictError` if it was rejected."""
    commands, audit_entries = tx.commands.find_by_ticket([run], ticket)
    for entry in audit_entries:
        if entry.problem:
            raise ConflictError(f"run {run} was not changed: {entry.problem}")
    return not commands


def _format_unprocessed(run: RunId, cause: str) -> str:
    return (
        f"The command was stored but has not been processed yet: {cause}. It may still be rejected; "
        f"check the result with `warrener status {run}`."
    )
