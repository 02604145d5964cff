"""Shares the CPU time of a tick between owners, and limits the CPU time of each piece of work.

A *step* is a piece of work whose cost depends on user input, such as planning a run or rendering one task's templates.
The caller checks `allows` before each step. If that returns False, it leaves the work for a later tick. Otherwise it
runs the work inside `step`, which measures it, and interrupts it at `MAX_STEP_S`.

The rule is that an owner who has used `SHARE_S` in a phase of a tick waits for a later tick. Two things complete it:

- An owner's *busy* workflows, which have recently used much CPU time, have a separate share. One expensive workflow
  therefore cannot stop the other workflows of its owner, who is the only owner on a personal server.
- Steps can overrun the share. After `LONG_S`, their share is paused for as long as the tick took, because other runs
  need several ticks to finish, and would otherwise wait for a long step in each of them.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime, timedelta
from typing import Protocol

from warrener.core.cpu_limit import LONG_S, MAX_STEP_S, CpuClock, CpuTimeLimit
from warrener.model.alerts import Alert, AlertKind
from warrener_services.control_plane.db.changes import ChangeSet
from warrener_services.control_plane.db.rows.runs import RunExclusionFilter
from warrener_services.scheduler.state.scheduler_state import CpuShare, SchedulerCpuUsage

SHARE_S = 0.05
"""The CPU time of one share in one phase of a tick. A step that has already started may exceed it."""
_BUSY_THRESHOLD_S = SHARE_S / 2
"""The CPU time in one tick after which an owner or a workflow counts as busy."""
_BUSY_PERIOD = timedelta(seconds=5)
_RETRY_PAUSED_AFTER = timedelta(seconds=0.05)
_SEARCH_INTERVAL = timedelta(seconds=0.2)
"""The minimum time between searches for other work behind a backlog, because each search scans the whole backlog."""
_MAX_EXCLUDED = 200
_MAX_PAUSE = timedelta(seconds=10)


class CpuChargeable(Protocol):
    """An object whose owner and workflow can be charged for a step, such as a run, a task or a deployed workflow."""

    @property
    def owner(self) -> str | None: ...
    @property
    def workflow(self) -> str: ...
    @property
    def project(self) -> str: ...


class TickCpuBudget:
    """Measures and limits the CPU time that each owner uses in one tick, so that none delays the others."""

    def __init__(self, usage: SchedulerCpuUsage, clock: CpuClock, now: datetime, changes: ChangeSet) -> None:
        _pause_after_long_tick(usage, now)
        usage.expire(now)
        self._usage = usage
        self._clock = clock
        self._now = now
        self._changes = changes
        self._busy_at_start = {*usage.busy_workflows}
        self._by_share: dict[CpuShare, float] = defaultdict(float)
        self._by_workflow: dict[tuple[str, str], float] = defaultdict(float)
        self._running: CpuTimeLimit | None = None
        self.retry_at: datetime | None = None
        """When to retry the postponed work, or None if this tick has postponed nothing."""

    def next_phase(self) -> None:
        """Renew all shares, so that a backlog in one phase, such as new runs, cannot starve a later one."""
        self._by_share.clear()

    def allows(self, work: CpuChargeable) -> bool:
        """Return whether the share of `work` has CPU time left. If not, set `retry_at`."""
        share = self._get_share(work)
        if share in self._usage.paused_shares:
            self.retry_at = self.retry_at or self._now + _RETRY_PAUSED_AFTER
            return False
        running_s = 0.0 if self._running is None else self._running.used_s
        if self._by_share[share] + running_s < SHARE_S:
            return True
        self.retry_at = self._now
        return False

    @contextmanager
    def step(self, work: CpuChargeable, limit_s: float = MAX_STEP_S) -> Iterator[None]:
        """Charge a block's CPU time to the share of `work`, and interrupt its templates at the limit.

        A nested step has its own limit, and its time does not count against that of the outer one.
        """
        outer = self._running
        with CpuTimeLimit(self._clock, limit_s) as limit:
            self._running = limit
            try:
                yield
            finally:
                used_s = limit.used_s
                self._running = outer
                self._charge(work, used_s)
                if outer is not None:
                    outer.exempt(used_s)
                if limit.exceeded:
                    self._changes.alerts.append((_build_alert(work, limit_s), self._now))

    def get_exclusions(self, table: str, interval: timedelta = _SEARCH_INTERVAL) -> list[RunExclusionFilter]:
        """Return query filters that skip the busy owners and workflows.

        They find other work that is queued behind such a backlog in `table`. The list is empty if no owner is busy, or
        if the table was searched less than `interval` ago.
        """
        usage = self._usage
        if not usage.busy_owners or self._now < usage.next_search_at.get(table, self._now):
            return []
        usage.next_search_at[table] = self._now + interval
        return [
            RunExclusionFilter(owners=[*usage.busy_owners][-_MAX_EXCLUDED:]),
            RunExclusionFilter(workflows=[name for _, name in usage.busy_workflows][-_MAX_EXCLUDED:]),
        ]

    def _get_share(self, work: CpuChargeable) -> CpuShare:
        owner = work.owner or ""
        return CpuShare(owner, is_busy=(owner, work.workflow) in self._busy_at_start)

    def _charge(self, work: CpuChargeable, used_s: float) -> None:
        share = self._get_share(work)
        workflow = (share.owner, work.workflow)
        self._by_share[share] += used_s
        self._by_workflow[workflow] += used_s
        workflow_s = self._by_workflow[workflow]
        if max(self._by_share[share], workflow_s) < _BUSY_THRESHOLD_S:
            return
        self._usage.busy_owners[share.owner] = self._now + _BUSY_PERIOD
        if workflow_s >= _BUSY_THRESHOLD_S:
            self._usage.busy_workflows[workflow] = self._now + _BUSY_PERIOD
        if workflow_s >= LONG_S:
            self._usage.overruns[share, work.workflow] = self._now
            self._usage.paused_shares[share] = self._now  # The next tick sets the end of the pause.
            self.retry_at = self._now


def _pause_after_long_tick(usage: SchedulerCpuUsage, now: datetime) -> None:
    """Pause the shares that overran in the previous tick. On a busy host, it took much longer than its CPU time."""
    for (share, workflow), started_at in usage.overruns.items():
        ends_at = now + min(now - started_at, _MAX_PAUSE)
        usage.paused_shares[share] = ends_at
        usage.paused_shares[share._replace(is_busy=True)] = ends_at  # The workflow now belongs to this share.
        usage.busy_owners[share.owner] = ends_at + _BUSY_PERIOD
        usage.busy_workflows[share.owner, workflow] = ends_at + _BUSY_PERIOD
    usage.overruns.clear()


def _build_alert(work: CpuChargeable, limit_s: float) -> Alert:
    return Alert(
        AlertKind.CPU_LIMIT, f"{work.project}/{work.workflow}",
        f"The workflow {work.workflow} was stopped at the scheduler's CPU time limit of {limit_s:g} s."
        " Other runs had to wait for it.",
        cause="It has very expensive templates or a very long list of items.",
        owner=work.owner or "", project=work.project, suggested_command=f"warrener runs --workflow {work.workflow}",
    )  # fmt: skip
