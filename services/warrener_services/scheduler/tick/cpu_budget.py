"""The CPU budget of a tick, a safety net that measures actual CPU time instead of relying on cost estimates.

A *step* is a piece of work whose cost depends on user input: expanding a run, rendering a task's templates, creating
map items, applying a report that generates tasks, or evaluating a schedule. The caller checks `allows` before each
step. If that returns False, it leaves the work for a later tick; otherwise it runs the work inside `step`.

An owner or a workflow is *busy* if it has recently used much CPU time, and *quiet* otherwise. There are three rules:

1. Steps are sorted into three tiers, as in a multilevel feedback queue: quiet owners, quiet workflows of busy owners,
  and busy workflows. In each phase of a tick, each tier may start steps for `TIER_SHARE_S`. A busy workflow therefore
  cannot use up the time of a quiet one, and the early phases of a tick cannot starve the later ones.
2. An owner whose steps take `LONG_S` in one tick is then paused for as long as they took. Other runs need several ticks
  to finish, and the pause means that they wait for at most one long tick.
3. Once a workflow has used `MAX_STEP_S` in one tick, the rendering of its templates is interrupted, which fails their
  tasks and raises an alert. This also bounds the few steps that cannot be postponed.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime, timedelta
from typing import NamedTuple, Protocol

from warrener.core.cpu_limit import LONG_S, MAX_STEP_S, CpuClock, CpuTimeLimit
from warrener.db.changes import ChangeSet
from warrener.db.rows.runs import RunExclusionFilter
from warrener.scheduling.alerts import Alert, AlertKind
from warrener_services.scheduler.state.scheduler_state import SchedulerCpuUsage

TIER_SHARE_S = 0.05
"""The CPU time available to one tier in one phase of a tick. A step that has already started may exceed it."""
_BUSY_THRESHOLD_S = TIER_SHARE_S / 2
"""The CPU time in one tick after which an owner or a workflow counts as busy."""
_BUSY_PERIOD = timedelta(seconds=5)
_RETRY_PAUSED_AFTER = timedelta(seconds=0.05)
_SEARCH_INTERVAL = timedelta(seconds=0.2)
"""The minimum time between searches for quiet work behind a backlog, because each search scans the whole backlog."""
_MAX_EXCLUDED = 200


class CpuChargeable(Protocol):
    """An object whose owner and workflow can be charged for a step, such as a run, a task or a deployed workflow."""

    @property
    def owner(self) -> str | None: ...
    @property
    def workflow(self) -> str: ...
    @property
    def project(self) -> str: ...


class _CpuBudgetStep(NamedTuple):
    key: tuple[str, str]
    """The owner and the workflow name."""
    limit: CpuTimeLimit


class TickCpuBudget:
    """Measures and limits the CPU time each owner and workflow uses in one tick, so that none delays the others."""

    def __init__(self, usage: SchedulerCpuUsage, clock: CpuClock, now: datetime, changes: ChangeSet) -> None:
        self._usage, self._clock, self._now, self._changes = usage, clock, now, changes
        self._usage.expire(now)
        self._by_tier = [0.0, 0.0, 0.0]
        self._by_owner: dict[str, float] = defaultdict(float)
        self._by_workflow: dict[tuple[str, str], float] = defaultdict(float)
        self._running: _CpuBudgetStep | None = None
        self.retry_at: datetime | None = None
        """When to retry the postponed work, or None if this tick has postponed nothing."""

    def next_phase(self) -> None:
        """Start a new phase of the tick, in which each tier of owners and workflows gets a fresh share of CPU time."""
        self._by_tier = [0.0, 0.0, 0.0]

    def get_tier(self, work: CpuChargeable) -> int:
        """Return a tier from 0 to 2 for how much CPU time the owner and workflow of some work have recently used.

        The tier is 0 if the owner has used little, 1 if the owner has used much but this workflow has not, and
        otherwise 2.
        """
        owner = work.owner or ""
        if owner not in self._usage.busy_owners:
            return 0
        return 2 if (owner, work.workflow) in self._usage.busy_workflows else 1

    def allows(self, work: CpuChargeable) -> bool:
        """Return whether this tick has CPU time left for the owner and workflow of `work`. If not, set `retry_at`."""
        if (work.owner or "") in self._usage.paused_owners:
            self.retry_at = self.retry_at or self._now + _RETRY_PAUSED_AFTER
            return False
        running = self._running
        running_s = running.limit.used_s if running is not None and running.key[0] == (work.owner or "") else 0.0
        if self._by_tier[self.get_tier(work)] + running_s < TIER_SHARE_S:
            return True
        self.retry_at = self._now
        return False

    @contextmanager
    def step(self, work: CpuChargeable) -> Iterator[None]:
        """Charge a block's CPU time to an owner and workflow, and interrupt template rendering at the CPU limit.

        These blocks can be nested.
        """
        outer, key = self._running, (work.owner or "", work.workflow)
        if outer is not None and outer.key == key:
            yield
            return
        with CpuTimeLimit(self._clock, MAX_STEP_S - self._by_workflow[key]) as limit:
            self._running = _CpuBudgetStep(key, limit)
            try:
                yield
            finally:
                used_s, self._running = limit.used_s, outer
                self._charge(work, used_s)
                if outer is not None:
                    outer.limit.exempt(used_s)

    def get_exclusions(self, table: str, interval: timedelta = _SEARCH_INTERVAL) -> list[RunExclusionFilter]:
        """Return query filters that skip the owners and workflows that have recently used much CPU time.

        They find other work that is queued behind such a backlog in `table`. The list is empty if no owner is busy, or
        if the table was searched less than `interval` ago.
        """
        usage = self._usage
        if not usage.busy_owners or self._now < usage.next_search_at.get(table, self._now):
            return []
        usage.next_search_at[table] = self._now + interval
        owners, workflows = [*usage.busy_owners], [name for _, name in usage.busy_workflows]
        return [
            RunExclusionFilter(owners=owners[-_MAX_EXCLUDED:]),
            RunExclusionFilter(workflows=workflows[-_MAX_EXCLUDED:]),
        ]

    def _charge(self, work: CpuChargeable, used_s: float) -> None:
        usage, owner = self._usage, work.owner or ""
        self._by_tier[self.get_tier(work)] += used_s
        self._by_owner[owner] += used_s
        self._by_workflow[owner, work.workflow] += used_s
        if (owner_s := self._by_owner[owner]) < _BUSY_THRESHOLD_S:
            return
        # `now` is the start of the tick, so add the time used plus a pause of equal length.
        ends_at = self._now + timedelta(seconds=2 * owner_s)
        usage.busy_owners[owner] = ends_at + _BUSY_PERIOD
        if (workflow_s := self._by_workflow[owner, work.workflow]) >= _BUSY_THRESHOLD_S:
            usage.busy_workflows[owner, work.workflow] = ends_at + _BUSY_PERIOD
        if owner_s >= LONG_S:
            usage.paused_owners[owner] = ends_at
        if workflow_s > MAX_STEP_S >= workflow_s - used_s:
            self._changes.alerts.append((_build_alert(work, workflow_s), self._now))


def _build_alert(work: CpuChargeable, used_s: float) -> Alert:
    return Alert(
        AlertKind.CPU_LIMIT, f"{work.project}/{work.workflow}",
        f"The workflow {work.workflow} used {used_s:.1f} s of the scheduler's CPU time at once"
        f" (limit: {MAX_STEP_S:g} s). Other runs had to wait for it.",
        cause="It has very expensive templates or a very long list of items, or it adds tasks to a very large run.",
        owner=work.owner or "", project=work.project, suggested_command=f"warrener runs --workflow {work.workflow}",
    )  # fmt: skip
