"""Decides whether the quotas of an owner and of a project allow new runs."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Literal, NamedTuple

from warrener.formats.sizes import format_size
from warrener_services.control_plane.configuration.active_policy import ActiveSchedulingPolicy

if TYPE_CHECKING:
    from warrener_services.control_plane.db.base import Transaction
    from warrener_services.control_plane.db.rows.users import ProjectRow

_COUNT_TTL = timedelta(seconds=1)
_COUNT_TTL_PER_RUN = timedelta(microseconds=20)
"""The time that each unfinished run adds to the lifetime of the cached run counts.

Counting many runs is slow, so it is then done less often.
"""


class QuotaRejection(NamedTuple):
    """Why a quota does not allow new runs. It is temporary if they will fit once other runs have finished."""

    message: str
    is_temporary: bool


def describe_full_storage(row: ProjectRow | None) -> str:
    """Return why a project can start neither runs nor jobs, or an empty string if it is within its storage quota."""
    if row is None or row.max_stored_bytes is None or row.stored_bytes <= row.max_stored_bytes:
        return ""
    return (
        f"the project {row.name} stores {format_size(row.stored_bytes)}, and its quota is "
        f"{format_size(row.max_stored_bytes)}; ask a maintainer to run `warrener clean`, "
        "or an administrator to delete runs or raise `quotas.storage`"
    )


class RunQuotaTracker:
    """Enforces the quotas of owners and projects, with a recent database count plus the runs admitted here since."""

    def __init__(self) -> None:
        self._counts: dict[str, Counter[str]] = {}
        self._counted_at: datetime | None = None
        self._ttl = _COUNT_TTL

    def try_admit(
        self, tx: Transaction, active: ActiveSchedulingPolicy, owner: str, runs: Mapping[str, int], now: datetime
    ) -> QuotaRejection | None:
        """Count an owner's new runs, given by project, and return None. If a quota forbids them, count none of them."""
        quotas: list[tuple[Literal["owner", "project"], str, int, int]] = []
        if runs and (maximum := active.policy.get_quota(owner).max_queued) is not None:
            quotas.append(("owner", owner, sum(runs.values()), maximum))
        for row in filter(None, map(active.projects.get, runs)):
            if message := describe_full_storage(row):
                return QuotaRejection(message, is_temporary=False)
            if row.max_active_runs is not None:
                quotas.append(("project", row.name, runs[row.name], row.max_active_runs))
        if self._counted_at is None or abs(now - self._counted_at) >= self._ttl:
            self._counts = {}
            self._counted_at = now
            self._ttl = _COUNT_TTL
        counts = self._counts
        for scope, name, added, maximum in quotas:
            if scope not in counts:
                counts[scope] = Counter(tx.runs.count_unfinished_by(scope))
                self._ttl += _COUNT_TTL_PER_RUN * counts[scope].total()
            if counts[scope][name] + added > maximum:
                advice = "wait until some have finished" if added <= maximum else f"submit fewer than {added:,} at once"
                message = (
                    f"the {scope} {name} has {counts[scope][name]:,} unfinished runs, and the quota "
                    f"{'max_queued' if scope == 'owner' else 'active_runs'} is {maximum:,}; "
                    f"{f'{advice}, or ' if maximum else ''}ask an administrator to raise it"
                )
                return QuotaRejection(message, is_temporary=added <= maximum)
        for scope, name, added, _ in quotas:
            counts[scope][name] += added
        return None
