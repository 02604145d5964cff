"""The scheduling key of a task, which holds everything that could block it while it is ready.

Ready tasks with the same key wait in the same *ready queue*. If the first task in a ready queue is blocked, the others
are therefore blocked too, and a blocked task never hides one that could start. The key of an ordinary task holds only
its task queue, so a task queue has a single ready queue until more are needed.
"""

from __future__ import annotations

from typing import NamedTuple

from warrener.model.resources import ONE_SLOT, ResourceVector
from warrener.model.site_location import SiteLocation
from warrener.model.task_queues import TaskQueue
from warrener.scheduling.limits import LimitUse
from warrener.scheduling.ordering import DEFAULT_PRIORITY


class SchedulingKey(NamedTuple):
    """The properties that select a task's ready queue.

    Planning sets `task_queue`, `limits` and `site`. The scheduler computes the other fields whenever the task becomes
    ready. `owner`, `workflow` and `project` are set only while a fair share, a dedicated worker, a worker pool or a
    pause depends on them.
    """

    task_queue: TaskQueue
    limits: tuple[LimitUse, ...] = ()
    """The limits that apply to the task, sorted by name."""
    site: str = ""
    """The site that the task itself requires."""
    priority: int = DEFAULT_PRIORITY
    task_class: str = ""
    need: ResourceVector = ONE_SLOT
    requirements_digest: str = ""
    """A digest of the task's placement constraints."""
    run_location: SiteLocation | None = None
    """The location to which the task's run is pinned, if the task uses the run's directory."""
    run: str = ""
    """The task's run, if its placement depends on where the run's other tasks are."""
    owner: str = ""
    workflow: str = ""
    project: str = ""
    allows_cross_site: bool = False
    waits_for_lost_site: bool = False
    """Whether a cross-site job has `on_site_lost: wait`."""
    crashes: int = 0
    """The number of worker crashes that the task may have caused, capped at `SUSPECT_CRASH_COUNT`."""
    retained_limits: int = 0
    """The number of its limits that the task retains from an earlier attempt."""
    has_deadline: bool = False
    is_confinable: bool = False
    driver_worker: str = ""
    """For a workflow function that has a process, the worker that keeps it."""
    driver_memory_mib: int = 0
    """For a workflow function that needs a new process, the memory that this counts for."""

    @property
    def tier(self) -> int:
        """The priority on a finer scale, on which a task with a deadline ranks just above one without."""
        return 2 * self.priority + self.has_deadline

    @property
    def depends_on_driver_processes(self) -> bool:
        """Whether the workers that can take the task depend on where workflow functions have their processes."""
        return bool(self.driver_worker or self.driver_memory_mib)

    @property
    def planned(self) -> SchedulingKey:
        """A copy of the key with only the fields known when the run is planned: task queue, limits and site."""
        return SchedulingKey(self.task_queue, self.limits, self.site)
