"""The worker crashes that tasks may have caused. `handlers/worker_failures.py` explains the rules."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field

from warrener.model.ids import InstanceId, TaskRef
from warrener.model.pools import get_worker_pool
from warrener.model.task_kinds import TaskKind
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.changes import WorkerFailureChanges
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.db.rows.workers import WorkerCrashRow
from warrener_services.control_plane.rules.quarantine import SUSPECT_CRASH_COUNT

POISON_CRASH_COUNT = 3
"""The number of worker crashes after which a task is poison."""

PoolInstance = tuple[str, InstanceId]
"""A pool and one of its worker instances. Workers choose their instance IDs, so one pool could use another's."""


def _get_instance(crash: WorkerCrashRow) -> PoolInstance:
    return get_worker_pool(crash.worker), crash.instance_id


@dataclass(slots=True)
class WorkerCrashesByTask:
    """The worker crashes that each unfinished task may have caused. They are stored in the database."""

    by_task: dict[TaskRef, list[WorkerCrashRow]] = field(default_factory=dict)
    """The worker crashes that each task is suspected of causing. No list is empty."""
    instances: set[PoolInstance] = field(default_factory=set)
    """The worker instances with recorded crashes, including crashes that have since been deleted."""

    def load(self, tx: Transaction, shards: Collection[int]) -> None:
        """Load the crashes of the tasks in these shards."""
        for crash in tx.workers.list_crashes(shards):
            self._add(crash)

    def record(self, crash: WorkerCrashRow, changes: WorkerFailureChanges) -> None:
        """Record and save a new crash."""
        self._add(crash)
        changes.crashes.append(crash)

    def revive(self, instance: PoolInstance, changes: WorkerFailureChanges) -> None:
        """Delete the crashes recorded for a worker process, because it sent another heartbeat and so did not crash."""
        if instance not in self.instances:
            return
        self.instances.remove(instance)
        revived = set()
        for ref in self.list_tasks(instance):
            crashes = self.by_task[ref]
            revived |= {(crash.worker, crash.instance_id) for crash in crashes if _get_instance(crash) == instance}
            self.by_task[ref] = [crash for crash in crashes if _get_instance(crash) != instance]
            if not self.by_task[ref]:
                del self.by_task[ref]
        changes.revived += sorted(revived)

    def forget(self, task: TaskRef) -> None:
        """Drop the worker crashes that were recorded for a task, because it has finished."""
        self.by_task.pop(task, None)

    def list_tasks(self, instance: PoolInstance) -> set[TaskRef]:
        """Return the tasks that a worker instance held when it crashed."""
        return {ref for ref, crashes in self.by_task.items() if instance in map(_get_instance, crashes)}

    def count_instances(self, task: TaskRef) -> int:
        """Return how many different worker instances crashed while they held a task."""
        return len({crash.instance_id for crash in self.by_task.get(task, ())})

    def is_suspect(self, task: TaskRef) -> bool:
        """Return whether a task was involved in so many crashes that it must not share a host with another suspect."""
        return len(self.by_task.get(task, ())) >= SUSPECT_CRASH_COUNT

    def is_isolated_retry(self, row: TaskRow) -> bool:
        """Return whether a function call has crashed so many workers that it now runs in a process of its own.

        If that process dies too, the call fails permanently.
        """
        return bool(self.by_task) and row.kind == TaskKind.CALL and self.count_instances(row.ref) >= POISON_CRASH_COUNT

    def _add(self, crash: WorkerCrashRow) -> None:
        self.by_task.setdefault(crash.task, []).append(crash)
        self.instances.add(_get_instance(crash))
