"""Row types for run commands, such as cancel, pause and change, and for their audit entries."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import Literal, NamedTuple

from warrener.model.ids import RunId
from warrener_services.control_plane.db.rows.runs import RunRow

CommandAction = Literal[
    "cancel", "skip", "pause", "resume", "approve", "reject", "halt", "change",
    "throttle", "drive", "rekey", "admit", "announce_end",
]  # fmt: skip
"""The action of a run command. Only schedulers issue `halt`, `rekey`, `admit` and `announce_end`."""


@dataclass(frozen=True, slots=True)
class RunCommand:
    """A pending command for a run. `detail` is JSON that selects the affected tasks and holds further options."""

    id: int
    run: RunId
    action: CommandAction
    reason: str | None = None
    detail: str | None = None
    actor: str | None = None


TICKET_FIELD = "ticket"
"""The field in `detail` by which a gateway finds the audit entry for a command that it stored."""
CANCEL_ALL_DETAIL = '{"everything":true}'
"""The `detail` of a cancel command that also stops the tasks that a normal cancellation leaves running."""
OPERATOR_CANCEL_DETAIL = '{"by_operator":true}'
"""The `detail` of an operator's first cancel command. A cancel command without a detail is automatic."""


def get_operator_cancel_detail(run: RunRow, *, keep_finally: bool = False) -> str:
    """Return the `detail` JSON for an operator's command to cancel a run, which depends on any earlier cancel.

    Only an operator's second cancel stops `finally` tasks. Automatic cancels do not count, and neither
    does a request that is repeated before the scheduler has acted on the first one. With `keep_finally`, the command
    acts like a first cancel in any case.
    """
    return CANCEL_ALL_DETAIL if run.cancelled_by_operator and not keep_finally else OPERATOR_CANCEL_DETAIL


class NewRunCommand(NamedTuple):
    """A run command that has not been stored yet."""

    run: RunId
    action: CommandAction
    at: datetime
    reason: str | None = None
    detail: str | None = None
    actor: str | None = None


@dataclass(frozen=True, slots=True)
class RunAuditEntry:
    """The record of a run command that was executed or rejected. It is kept as long as its run.

    `actor` holds the caller as authenticated by the gateway, and the name that the caller gave.
    """

    run: RunId
    action: str
    at: datetime
    actor: str | None = None
    reason: str | None = None
    detail: str | None = None
    problem: str | None = None
    """The reason why the command had no effect, or `None` if it was executed."""
