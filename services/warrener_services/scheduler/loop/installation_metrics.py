"""The Prometheus gauges that describe the whole installation, such as the number of ready tasks.

Only the leader of one shard exports them, so that a sum over all services counts them once. They are read from the
database, so the next leader has the same values after a failover.

They are read only when a scrape asks for them. After each read there is a pause of many times its duration, which
bounds the load on the database however large the backlog is and however often the scheduler is scraped.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import datetime
from functools import partial

import structlog

from warrener.core.concurrency import wait_for_event
from warrener.core.errors import WarrenerError, describe_error
from warrener.model.alerts import ALERT_KIND_INFO, Severity
from warrener.model.run_states import FINAL_RUN_STATES, RunState
from warrener.model.task_states import IN_FLIGHT_STATES, TaskState
from warrener.runtime.metrics import OTHER_LABEL, Metric, Sample
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.rows.workers import WORKER_TABLE_SHARD, WorkerRow

log = structlog.get_logger(__name__)

RUNS = Metric("warrener_runs", "gauge", "Unfinished runs: `accepted`, `running` or `cancelling`.", ("state",))
TASKS = Metric(
    "warrener_tasks",
    "gauge",
    "Tasks that are `ready`, `dispatched`, `queued`, `running`, `suspended`, `unreachable` or `cancelling`.",
    ("queue", "state"),
)
OLDEST_READY = Metric(
    "warrener_oldest_ready_task_age_seconds",
    "gauge",
    "How long the oldest ready task has been waiting, for whatever reason. It is 0 if no task is ready.",
    ("queue",),
)
WORKERS = Metric(
    "warrener_workers",
    "gauge",
    "Workers that are `available`, `unavailable` (draining, drained or quarantined) or `silent`.",
    ("queue", "state"),
)
SLOTS = Metric(
    "warrener_slots",
    "gauge",
    "The slots of the available workers that are `busy`, `free` or `withheld`, as of their last heartbeats.",
    ("queue", "state"),
)
OPEN_ALERTS = Metric(
    "warrener_open_alerts",
    "gauge",
    "Warrener's own alerts that are neither resolved nor acknowledged.",
    ("kind", "severity"),
)
DEAD_LETTERS = Metric("warrener_dead_letters", "gauge", "Messages that could not be processed and are still stored.")
SHARDS = Metric("warrener_shards", "gauge", "The number of shards, each of which needs a scheduler.")

_PAUSE_FACTOR = 50
"""The pause after a read, as a multiple of its duration. Reads thus take at most 2 % of the time."""
_MAX_PAUSE_S = 120.0
_SCRAPE_WAIT_S = 2.0
"""How long a scrape waits for a read before it uses the previous values."""
_READ_TIMEOUT_S = 60.0
_TASK_STATES = (TaskState.READY, *sorted(IN_FLIGHT_STATES))
_WORKER_STATES = ("available", "unavailable", "silent")


class InstallationMetrics:
    """Reads the installation's gauges from the database on demand.

    Args:
        store: A store that nothing else uses, so that a slow read cannot delay the renewal of the shard leases.
        get_epochs: Returns the epochs of the shards that this scheduler leads.
        get_queue_label: Returns the value of the label `queue` for a task queue.
    """

    def __init__(
        self, store: Store, get_epochs: Callable[[], Mapping[int, int]], get_queue_label: Callable[[str], str]
    ) -> None:
        self._store = store
        self._get_epochs = get_epochs
        self._get_queue_label = get_queue_label
        self._samples: Sequence[Sample] = ()
        self._samples_epoch: int | None = None
        self._next_read_s = float("-inf")
        self._requested = asyncio.Event()
        self._refreshed = asyncio.Event()

    async def collect(self) -> Sequence[Sample]:
        """Return the gauges, or nothing if another scheduler exports them or the database is unavailable."""
        epoch = self._get_epochs().get(WORKER_TABLE_SHARD)
        if epoch is None:
            return ()
        if epoch != self._samples_epoch or asyncio.get_running_loop().time() >= self._next_read_s:
            self._refreshed.clear()
            self._requested.set()
            await wait_for_event(self._refreshed, _SCRAPE_WAIT_S)
        return self._samples if epoch == self._samples_epoch else ()

    async def run(self) -> None:
        """Read the gauges whenever a scrape asks for them, until cancelled."""
        get_time_s = asyncio.get_running_loop().time
        while True:
            await self._requested.wait()
            epoch = self._get_epochs().get(WORKER_TABLE_SHARD)
            started_s = get_time_s()
            self._samples = await self._read(epoch)
            self._samples_epoch = epoch
            # A read that has failed may have waited for a long time, but it has not loaded the database.
            pause_s = min((get_time_s() - started_s) * _PAUSE_FACTOR, _MAX_PAUSE_S) if self._samples else 0.0
            self._next_read_s = get_time_s() + pause_s
            self._requested.clear()
            self._refreshed.set()

    async def _read(self, epoch: int | None) -> Sequence[Sample]:
        try:
            async with asyncio.timeout(_READ_TIMEOUT_S):
                now = await self._store.now()
                samples = await self._store.read(partial(read_installation_samples, epoch=epoch, now=now))
        except (WarrenerError, TimeoutError) as error:
            log.debug("cannot read the installation's metrics", reason=describe_error(error))
            return ()
        except Exception:  # Metrics must never stop the scheduler.
            log.exception("cannot read the installation's metrics")
            return ()
        return apply_queue_labels(samples, self._get_queue_label)


def read_installation_samples(tx: Transaction, *, epoch: int | None, now: datetime) -> list[Sample]:
    """Return the gauges, with a series for every task queue, or nothing if `epoch` is no longer current.

    Checking the epoch keeps a scheduler that was suspended from exporting the gauges together with its successor.
    """
    shards = tx.shards.list_all()
    if shards[WORKER_TABLE_SHARD].epoch != epoch:
        return []
    run_counts = tx.runs.count_unfinished_by_state()
    workers = [worker for worker in tx.workers.list_recent(now) if worker.state != "leaving"]
    return [
        SHARDS.sample(len(shards)),
        DEAD_LETTERS.sample(tx.diagnostics.count_dead_letters()),
        *(RUNS.sample(run_counts.get(state, 0), state) for state in RunState if state not in FINAL_RUN_STATES),
        *_iter_alert_samples(tx),
        *_iter_queue_samples(tx, workers, now),
    ]


def _iter_alert_samples(tx: Transaction) -> Iterator[Sample]:
    yield from (OPEN_ALERTS.sample(0, kind, info.severity) for kind, info in ALERT_KIND_INFO.items())
    for kind, severity, number in tx.alerts.count_open():
        # Alerts also arrive in messages, which can name any kind.
        yield OPEN_ALERTS.sample(
            number,
            kind if kind in ALERT_KIND_INFO else OTHER_LABEL,
            severity if severity in set(Severity) else OTHER_LABEL,
        )


def _iter_queue_samples(tx: Transaction, workers: Sequence[WorkerRow], now: datetime) -> Iterator[Sample]:
    tasks: Counter[tuple[str, str]] = Counter()
    oldest_s: dict[str, float] = {}
    for _, key, number, ready_at in tx.monitoring.count_ready():
        task_queue = key.task_queue
        tasks[task_queue, TaskState.READY] += number
        oldest_s[task_queue] = max(oldest_s.get(task_queue, 0.0), (now - (ready_at or now)).total_seconds())
    for key, task_state, number in tx.monitoring.count_in_flight():
        tasks[key.task_queue, task_state] += number
    worker_counts: Counter[tuple[str, str]] = Counter()
    slots: Counter[tuple[str, str]] = Counter()
    for worker in workers:
        worker_state = _get_worker_state(worker, now)
        for task_queue in worker.task_queues:
            worker_counts[task_queue, worker_state] += 1
            if worker_state == "available":
                slots.update({(task_queue, state): number for state, number in _count_slots(worker).items()})
    # The queues that have workers come first, so that misspelled names are the ones that lose their own label.
    for queue in dict.fromkeys(queue for queue, _ in (*worker_counts, *tasks)):
        yield OLDEST_READY.sample(oldest_s.get(queue, 0.0), queue)
        yield from (TASKS.sample(tasks[queue, state], queue, state) for state in _TASK_STATES)
        yield from (WORKERS.sample(worker_counts[queue, state], queue, state) for state in _WORKER_STATES)
        yield from (SLOTS.sample(slots[queue, state], queue, state) for state in ("busy", "free", "withheld"))


def _get_worker_state(worker: WorkerRow, now: datetime) -> str:
    if worker.is_silent(now):
        return "silent"
    return "available" if worker.state == "up" and worker.slot_limit != 0 else "unavailable"


def _count_slots(worker: WorkerRow) -> dict[str, int]:
    free = min(worker.free, worker.slots)
    over_limit = 0 if worker.slot_limit is None else worker.slots - worker.slot_limit
    withheld = min(max(worker.withheld, over_limit), worker.slots - free)
    return {"busy": worker.slots - free - withheld, "free": free, "withheld": withheld}


def apply_queue_labels(samples: Sequence[Sample], get_queue_label: Callable[[str], str]) -> list[Sample]:
    """Replace the task queues in samples with their labels, and combine the samples that then have the same labels."""
    values: dict[tuple[Metric, tuple[str, ...]], float] = {}
    for metric, labels, value in samples:
        assert isinstance(value, int | float)
        key = metric, (get_queue_label(labels[0]), *labels[1:]) if "queue" in metric.labels else labels
        previous = values.get(key, 0)
        values[key] = max(previous, value) if metric is OLDEST_READY else previous + value
    return [Sample(metric, labels, value) for (metric, labels), value in values.items()]
