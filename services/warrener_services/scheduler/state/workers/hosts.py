"""Per-host state: drains and quarantines, recent failures, and measured speed.

Drains and quarantines limit how many slots a worker may use. They are stored in the database, and every scheduler
reloads them once a second. A worker reports its current limit in its heartbeats. A scheduler corrects a wrong limit
only immediately after a reload, because two schedulers might otherwise keep sending the worker different limits.

The failure history distinguishes a problem with one host from a general problem.

A host's speed compares its run times with those of the whole fleet for the same tasks. It is measured per task kind,
and 1 is the average.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import TypeVar

from cachetools import FIFOCache

from warrener.messages.dispatches import WorkerSlotLimit
from warrener.model.ids import TaskRef, qualify_workflow
from warrener_services.control_plane.db.rows.suspensions import (
    WORKER_SCOPES,
    ActiveSuspensions,
    SuspensionKey,
    SuspensionRow,
    list_worker_suspension_keys,
)
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.rules.quarantine import HostQuarantine, get_allowed_slots
from warrener_services.scheduler.state.workers.models import NO_SLOT_LIMIT, WorkerRecord

_MAX_RESUMED = 1_000


@dataclass(slots=True)
class HostRestrictions:
    """The worker drains, task pauses and host quarantines in effect, as last read from the database."""

    suspensions: ActiveSuspensions = field(default_factory=ActiveSuspensions)
    quarantines: dict[str, HostQuarantine] = field(default_factory=dict)
    polled_at: datetime | None = None
    is_stale: bool = True
    """Whether to reload early, because a worker reports a slot limit that this scheduler did not expect."""
    sent_limits: dict[str, tuple[int | None, datetime]] = field(default_factory=dict)

    pauses: frozenset[SuspensionKey] = frozenset()
    """The keys of the active suspensions that apply to tasks."""
    resumed: dict[SuspensionKey, datetime] = field(default_factory=dict)
    """The end times of recent pauses, from which start timeouts count again."""

    def set_suspensions(self, suspensions: ActiveSuspensions, now: datetime) -> None:
        """Replace the known drains and pauses, and record which pauses have ended."""
        self.suspensions = suspensions
        before, self.pauses = self.pauses, frozenset(key for key in suspensions.active if key[0] not in WORKER_SCOPES)
        self.resumed = dict(list(self.resumed.items())[-_MAX_RESUMED:]) | dict.fromkeys(before - self.pauses, now)

    def find_drain(self, worker: WorkerRecord) -> SuspensionRow | None:
        """Return the active drain that applies to a worker through its name, host, site or target, or None."""
        if not self.suspensions.active:
            return None
        return self.suspensions.find_active(list_worker_suspension_keys(worker.row))

    def get_time_to_drain_s(self, worker: WorkerRecord, now: datetime) -> float:
        """Return the seconds until a planned drain of a worker starts, or infinity if none is planned."""
        if not self.suspensions.planned:
            return math.inf
        drain = self.suspensions.find_planned(list_worker_suspension_keys(worker.row))
        return math.inf if drain is None or drain.begins_at is None else (drain.begins_at - now).total_seconds()

    def get_slot_limit(
        self, worker: WorkerRecord, now: datetime, is_only_host: Callable[[WorkerRecord], bool]
    ) -> WorkerSlotLimit:
        """Return a worker's slot limit. `is_only_host` returns whether no other host can run the worker's tasks."""
        drain = self.find_drain(worker)
        if drain is not None:
            return WorkerSlotLimit(slots=0, reason=drain.format_worker_note())
        quarantine = self.quarantines.get(worker.host)
        if quarantine is None:
            return NO_SLOT_LIMIT
        slots = get_allowed_slots(quarantine, worker.row.slots, now, is_only_host=is_only_host(worker))
        return (
            NO_SLOT_LIMIT
            if slots is None
            else WorkerSlotLimit(slots=slots, reason=f"host quarantine: {quarantine.reason}")
        )


_K = TypeVar("_K")

FAILURE_WINDOW = timedelta(minutes=10)
_MAX_TASKS = 2_000


@dataclass(slots=True)
class HostFailureHistory:
    """Recent failures and successes, used to distinguish a problem with one host from a general problem."""

    _succeeded_at: dict[tuple[str, str], datetime] = field(default_factory=dict)  # By task kind and host.
    # The hosts on which each task has failed, by workflow and task name.
    _failed: FIFOCache[tuple[str, str], dict[str, datetime]] = field(default_factory=lambda: FIFOCache(_MAX_TASKS))
    _crashed_instances: FIFOCache[str, None] = field(default_factory=lambda: FIFOCache(_MAX_TASKS))
    # For each host, the tasks that have already been counted as failures against it.
    _blamed: dict[str, FIFOCache[TaskRef, None]] = field(default_factory=dict)

    def record_success(self, kind: str, host: str, now: datetime) -> None:
        _record_observation(self._succeeded_at, (kind, host), now)

    def record_failure(self, row: TaskRow, host: str, now: datetime) -> bool:
        """Record that a task failed on a host, and return whether the host is at fault.

        The host is at fault if another host recently succeeded at this kind of task, and no other host failed at this
        task.
        """
        hosts = self._failed.setdefault((qualify_workflow(row.project, row.workflow), row.name), {})
        _record_observation(hosts, host, now)
        failed_on_others = len(hosts) > 1
        succeeded_on_others = any(
            kind == row.kind and other != host and now - at < FAILURE_WINDOW
            for (kind, other), at in self._succeeded_at.items()
        )
        return succeeded_on_others and not failed_on_others

    def record_crash(self, instance_id: str) -> bool:
        """Record the crash of a worker instance, and return whether it was not known before."""
        is_first = instance_id not in self._crashed_instances
        self._crashed_instances[instance_id] = None
        return is_first

    def record_blame(self, host: str, tasks: Collection[TaskRef]) -> bool:
        """Record that these tasks count against a host, and return whether none of them had been counted before."""
        blamed = self._blamed.setdefault(host, FIFOCache(_MAX_TASKS))
        is_first = blamed.keys().isdisjoint(tasks)
        blamed.update(dict.fromkeys(tasks))
        return is_first

    def clear(self, host: str) -> None:
        """Forget which tasks were counted against a host, after its failure record is cleared."""
        self._blamed.pop(host, None)


def _record_observation(seen: dict[_K, datetime], key: _K, now: datetime) -> None:
    """Record an observation and drop the expired ones, so that short-lived host names do not accumulate."""
    seen.pop(key, None)
    seen[key] = now
    while now - seen[oldest := next(iter(seen))] >= FAILURE_WINDOW:
        del seen[oldest]


_MIN_SAMPLE_S = 0.5
"""Shorter run times are ignored, because they reflect noise more than the host's speed."""
_SMOOTHING = 0.1
_MIN_SAMPLES = 3
"""The number of run times needed before a host's speed is used."""
_MAX_LOG_SPEED = math.log(10)
_MAX_SPEED_ENTRIES = 10_000


@dataclass(slots=True)
class HostSpeedTracker:
    """The measured speeds of hosts. They are only hints and are not saved, so a new scheduler measures them again."""

    # The mean log speed and the sample count, by task kind and host.
    _log_speeds: dict[str, dict[str, tuple[float, int]]] = field(default_factory=dict)
    _sums: dict[str, float] = field(default_factory=lambda: defaultdict(float))
    # The only host that has run each task, or an empty string once several hosts have.
    _hosts: dict[tuple[str, str], str] = field(default_factory=dict)

    def get_speed(self, kind: str, host: str) -> float:
        """Return a host's relative speed, rounded to one decimal, or 1 if it is not known yet."""
        hosts = self._log_speeds.get(kind, {})
        log_speed, count = hosts.get(host, (0.0, 0))
        return (
            1.0
            if count < _MIN_SAMPLES
            else round(math.exp(_clamp_log_speed(log_speed - self._sums[kind] / len(hosts))), 1)
        )

    def record(self, kind: str, host: str, task: tuple[str, str], seconds: float, usual_s: float | None) -> None:
        """Update a host's speed from a run time and the usual run time. Tasks that ran on only one host are ignored."""
        if seconds < _MIN_SAMPLE_S and (usual_s or 0) < _MIN_SAMPLE_S:
            return
        if len(self._hosts) >= _MAX_SPEED_ENTRIES:
            self._hosts.clear()
        if self._hosts.setdefault(task, host) == host or not usual_s:
            return
        self._hosts[task] = ""
        hosts = self._log_speeds.setdefault(kind, {})
        log_speed, count = hosts.pop(host, (0.0, 0))
        step = (_clamp_log_speed(math.log(usual_s / max(seconds, 1e-3))) - log_speed) * max(_SMOOTHING, 1 / (count + 1))
        hosts[host] = log_speed + step, count + 1
        self._sums[kind] += step - (hosts.pop(next(iter(hosts)))[0] if len(hosts) > _MAX_SPEED_ENTRIES else 0)


def _clamp_log_speed(log_speed: float) -> float:
    return max(-_MAX_LOG_SPEED, min(log_speed, _MAX_LOG_SPEED))
