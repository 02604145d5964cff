"""The intents of people for runs, such as to cancel, pause or change them."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Literal, NamedTuple, Protocol

from warrener.core.ids import RunId
from warrener.db.rows.runs import RunExclusion, RunRow

CommandAction = Literal[
    "cancel", "retry", "rerun", "skip", "pause", "resume", "approve", "reject", "halt", "change", "add", "rescue",
    "release", "reline", "lend", "admit",
]  # fmt: skip
"""The kinds of intents. Schedulers ask for `halt`, `release`, `reline`, `lend` and `admit` themselves."""


@dataclass(frozen=True, slots=True)
class RunCommand:
    """A person's intent for a run. `detail` is JSON: the tasks that are meant, and how."""

    id: int
    run: RunId
    what: CommandAction
    reason: str | None = None
    detail: str | None = None
    who: str | None = None
    deferred: bool | None = None
    """Whether it is put aside until its run is admitted."""


REOPENING_ACTIONS = frozenset({"retry", "rerun", "skip"})
"""The intents that let an ended run go on."""
TICKET_FIELD = "ticket"
"""The field of a detail by which a gateway recognises the intervention that came of its intent."""
CANCEL_ALL_DETAIL = '{"everything":true}'
"""The detail of an intent that also means the tasks which others would spare."""
OPERATOR_CANCEL_DETAIL = '{"by_operator":true}'
"""The detail of an operator's first cancel. A cancel without a detail is automatic."""


def get_operator_cancel_detail(run: RunRow) -> str:
    """Return the detail for an operator's cancel of a run.

    Only an operator's second cancel stops `finally` and `cleanup` tasks. Automatic cancels do not count, and neither
    does a request that is repeated before the scheduler has acted on the first one.
    """
    return CANCEL_ALL_DETAIL if run.cancelled_by_operator else OPERATOR_CANCEL_DETAIL


class NewRunCommand(NamedTuple):
    """An intent that the store does not have yet."""

    run: RunId
    what: CommandAction
    at: datetime
    reason: str | None = None
    detail: str | None = None
    who: str | None = None


@dataclass(frozen=True, slots=True)
class AuditEntry:
    """An intent that was carried out, or could not be: kept with its run.

    `who`: the caller that the gateway knew, and the name that he claimed.
    """

    run: RunId
    what: str
    at: datetime
    who: str | None = None
    reason: str | None = None
    detail: str | None = None
    problem: str | None = None
    """Why it had no effect."""


class CommandQueries(Protocol):
    """The intents that no owner has carried out yet, and the interventions that came of the others."""

    def list_pending(
        self, shards: Collection[int], limit: int, exclude: RunExclusion | None = None
    ) -> Sequence[RunCommand]:
        """Return the intents for these shards that are not deferred, oldest first."""
        ...

    def list_by_run(self, run: RunId) -> Sequence[RunCommand]:
        """Return the intents for one run, oldest first."""
        ...

    def find_by_ticket(self, runs: Collection[RunId], ticket: str) -> tuple[Sequence[RunCommand], Sequence[AuditEntry]]:
        """Return the intents of some runs that have a ticket, and the interventions that came of the others."""
        ...

    def list_audit_entries(self, run: RunId) -> Sequence[AuditEntry]:
        """Return what people did to a run, oldest first."""
        ...
