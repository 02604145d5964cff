"""The Prometheus metrics that each scheduler exports about its own ticks.

Each change of a run or a task is committed by exactly one scheduler, so the sum over all schedulers is the total of the
installation. `installation_metrics.py` has the gauges that describe the whole installation.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from warrener.core.errors import FailureCause
from warrener.model.run_states import FINAL_RUN_STATES
from warrener.model.task_queues import SITE_BOUND_QUEUES, remove_account
from warrener.model.task_states import FINAL_TASK_STATES
from warrener.runtime.metrics import Histogram, LabelLimiter, Metric, Sample
from warrener_services.scheduler.tick.activity import AttemptEnding, TickActivity

MAX_WORKFLOW_LABELS = 100
MAX_QUEUE_LABELS = 50

RUNS_STARTED = Metric(
    "warrener_runs_started_total",
    "counter",
    "Runs that have started, including linked runs.",
    ("workflow",),
)
RUNS_FINISHED = Metric(
    "warrener_runs_finished_total",
    "counter",
    "Runs that have ended as `succeeded`, `failed` or `cancelled`. Each run of a chain counts.",
    ("workflow", "state"),
)
RUN_DURATION = Metric(
    "warrener_run_duration_seconds",
    "histogram",
    "The time from a run's acceptance or delayed start to its end.",
    ("workflow",),
)
TASKS_FINISHED = Metric(
    "warrener_tasks_finished_total",
    "counter",
    "Tasks that have reached a final state, with or without an attempt.",
    ("state",),
)
CACHE_HITS = Metric("warrener_cache_hits_total", "counter", "Tasks that have succeeded with a cached result.")
ATTEMPTS_FINISHED = Metric(
    "warrener_attempts_finished_total",
    "counter",
    "Attempts that have ended: `succeeded`, `failed`, `cancelled`, `lost` with their worker, "
    "or `unclaimed` by any worker.",
    ("queue", "outcome"),
)
ATTEMPT_FAILURES = Metric(
    "warrener_attempt_failures_total",
    "counter",
    "Attempts that have failed or were lost, by failure cause, such as `exit`, `oom` or `timeout`.",
    ("queue", "cause"),
)
QUEUE_TIME = Metric(
    "warrener_attempt_queue_time_seconds",
    "histogram",
    "The time from when a task became ready until its attempt started. It is recorded when the attempt ends.",
    ("queue",),
)
RUN_TIME = Metric(
    "warrener_attempt_run_time_seconds", "histogram", "The time from the start of an attempt to its end.", ("queue",)
)
SHARDS_LED = Metric("warrener_scheduler_shards", "gauge", "The shards that this scheduler leads. A standby has none.")
TICK_DURATION = Metric(
    "warrener_scheduler_tick_duration_seconds", "histogram", "The time to compute a tick and commit its transaction."
)
TICK_FAILURES = Metric(
    "warrener_scheduler_tick_failures_total",
    "counter",
    "Ticks that failed, for example because the database was unavailable. Their messages are handled again.",
)

_WORK_BOUNDS_S = (0.01, 0.05, 0.25, 1, 5, 15, 60, 300, 900, 3_600, 4 * 3_600, 12 * 3_600, 48 * 3_600)
_TICK_BOUNDS_S = (0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 10)
_FAILURE_CAUSES = tuple(cause for cause in FailureCause if cause not in (FailureCause.CANCELLED, FailureCause.EXPIRED))
_FAILED_ENDINGS = frozenset({AttemptEnding.FAILED, AttemptEnding.LOST})


# All series of a workflow or a queue start at zero together, or PromQL's `increase` would miss the first failure.


class _WorkflowTotals:
    __slots__ = ("duration", "finished", "started")

    def __init__(self) -> None:
        self.started = 0
        self.finished = dict.fromkeys(FINAL_RUN_STATES, 0)
        self.duration = Histogram(_WORK_BOUNDS_S)


class _QueueTotals:
    __slots__ = ("endings", "failures", "queue_time", "run_time")

    def __init__(self) -> None:
        self.endings = dict.fromkeys(AttemptEnding, 0)
        self.failures: dict[str, int] = dict.fromkeys(_FAILURE_CAUSES, 0)
        self.queue_time = Histogram(_WORK_BOUNDS_S)
        self.run_time = Histogram(_WORK_BOUNDS_S)


class SchedulerMetrics:
    """Adds up the activity of committed ticks. It uses no clock and no randomness, so simulations are unaffected."""

    def __init__(self) -> None:
        self._workflow_labels = LabelLimiter(MAX_WORKFLOW_LABELS)
        self._queue_labels = LabelLimiter(MAX_QUEUE_LABELS)
        self._workflows: dict[str, _WorkflowTotals] = {}
        self._queues: dict[str, _QueueTotals] = {}
        self._tasks = Counter(dict.fromkeys(FINAL_TASK_STATES, 0))
        self._cache_hits = 0
        self._tick_duration = Histogram(_TICK_BOUNDS_S)
        self._tick_failures = 0
        for task_queue in SITE_BOUND_QUEUES:
            self._get_queue_totals(task_queue)

    def get_queue_label(self, task_queue: str) -> str:
        """Return the value of the label `queue` for a task queue. The queues of a target's accounts share one."""
        return self._queue_labels.get_label(remove_account(task_queue))

    def record_commit(self, activity: TickActivity, duration_s: float) -> None:
        """Count a tick that has committed."""
        self._tick_duration.observe(duration_s)
        if activity.finished_task_states:
            self._tasks.update(activity.finished_task_states)
            self._cache_hits += activity.cache_hits
        now = activity.now
        workflows = self._workflows
        queues = self._queues
        for run in activity.started_runs:
            (workflows.get(run.workflow) or self._get_workflow_totals(run.workflow)).started += 1
        for run, state, run_started_at in activity.ended_runs:
            workflow = workflows.get(run.workflow) or self._get_workflow_totals(run.workflow)
            workflow.finished[state] += 1
            workflow.duration.observe((now - run_started_at).total_seconds() if now > run_started_at else 0.0)
        for row, _, ending, queued_at, started_at, cause, _, _ in activity.ended_attempts:
            task_queue = row.scheduling_key.task_queue
            queue = queues.get(task_queue) or self._get_queue_totals(task_queue)
            queue.endings[ending] += 1
            if cause in queue.failures and ending in _FAILED_ENDINGS:
                queue.failures[cause] += 1
            if started_at is not None and queued_at is not None:
                # The times can be out of order if the clock was adjusted, or a worker reports too long a run time.
                queue.queue_time.observe((started_at - queued_at).total_seconds() if started_at > queued_at else 0.0)
                queue.run_time.observe((now - started_at).total_seconds() if now > started_at else 0.0)

    def record_failure(self) -> None:
        """Count a tick that has failed."""
        self._tick_failures += 1

    def _get_workflow_totals(self, workflow: str) -> _WorkflowTotals:
        label = self._workflow_labels.get_label(workflow)
        if label not in self._workflows:
            self._workflows[label] = _WorkflowTotals()
        return self._workflows[label]

    def _get_queue_totals(self, task_queue: str) -> _QueueTotals:
        label = self.get_queue_label(task_queue)
        if label not in self._queues:
            self._queues[label] = _QueueTotals()
        return self._queues[label]

    def iter_samples(self, *, shards_led: int) -> Iterator[Sample]:
        """Yield the current samples."""
        yield SHARDS_LED.sample(shards_led)
        yield TICK_DURATION.sample(self._tick_duration)
        yield TICK_FAILURES.sample(self._tick_failures)
        yield CACHE_HITS.sample(self._cache_hits)
        yield from (TASKS_FINISHED.sample(number, state) for state, number in self._tasks.items())
        for label, workflow in self._workflows.items():
            yield RUNS_STARTED.sample(workflow.started, label)
            yield from (RUNS_FINISHED.sample(number, label, state) for state, number in workflow.finished.items())
            yield RUN_DURATION.sample(workflow.duration, label)
        for label, queue in self._queues.items():
            yield from (ATTEMPTS_FINISHED.sample(number, label, ending) for ending, number in queue.endings.items())
            yield from (ATTEMPT_FAILURES.sample(number, label, cause) for cause, number in queue.failures.items())
            yield QUEUE_TIME.sample(queue.queue_time, label)
            yield RUN_TIME.sample(queue.run_time, label)
