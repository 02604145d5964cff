"""The intents of people for runs, such as to cancel, pause or change them."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Literal, NamedTuple, Protocol

from warrener.core.ids import RunId
from warrener.db.rows.runs import Exclusion, RunRow

What = Literal[
    "cancel", "retry", "rerun", "skip", "pause", "resume", "approve", "reject", "halt", "change", "add", "rescue",
    "release", "reline", "lend", "admit",
]  # fmt: skip
"""The kinds of intents. Schedulers ask for `halt`, `release`, `reline`, `lend` and `admit` themselves."""


@dataclass(frozen=True, slots=True)
class Intent:
    """A person's intent for a run. `detail` is JSON: the tasks that are meant, and how."""

    id: int
    run: RunId
    what: What
    reason: str | None = None
    detail: str | None = None
    who: str | None = None
    deferred: bool | None = None
    """Whether it is put aside until its run is admitted."""


REOPENING = frozenset({"retry", "rerun", "skip"})
"""The intents that let an ended run go on."""
TICKET = "ticket"
"""The field of a detail by which a gateway recognises the intervention that came of its intent."""
EVERYTHING = '{"everything":true}'
"""The detail of an intent that also means the tasks which others would spare."""
BY_OPERATOR = '{"by_operator":true}'
"""The detail of an operator's first cancel. A cancel without a detail is automatic."""


def operator_cancel(run: RunRow) -> str:
    """Return the detail for an operator's cancel of a run.

    Only an operator's second cancel stops `finally` and `cleanup` tasks. Automatic cancels do not count, and neither
    does a request that is repeated before the scheduler has acted on the first one.
    """
    return EVERYTHING if run.cancelled_by_operator else BY_OPERATOR


class Wish(NamedTuple):
    """An intent that the store does not have yet."""

    run: RunId
    what: What
    at: datetime
    reason: str | None = None
    detail: str | None = None
    who: str | None = None


@dataclass(frozen=True, slots=True)
class Intervention:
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


class Intents(Protocol):
    """The intents that no owner has carried out yet, and the interventions that came of the others."""

    def pending(self, shards: Collection[int], limit: int, exclude: Exclusion | None = None) -> Sequence[Intent]:
        """Return the intents for these shards that are not deferred, oldest first."""
        ...

    def of_run(self, run: RunId) -> Sequence[Intent]:
        """Return the intents for one run, oldest first."""
        ...

    def with_ticket(self, runs: Collection[RunId], ticket: str) -> tuple[Sequence[Intent], Sequence[Intervention]]:
        """Return the intents of some runs that have a ticket, and the interventions that came of the others."""
        ...

    def interventions(self, run: RunId) -> Sequence[Intervention]:
        """Return what people did to a run, oldest first."""
        ...
