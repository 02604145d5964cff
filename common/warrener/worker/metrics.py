"""The Prometheus metrics that each worker exports about itself."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from warrener.messages.reports import AttemptOutcome
from warrener.model.task_queues import get_kind_queues, remove_account
from warrener.runtime.metrics import Metric, Sample
from warrener.worker.models import WorkerIdentity
from warrener.worker.slots import SlotAllocator

SLOTS = Metric(
    "warrener_worker_slots",
    "gauge",
    "The worker's slots that are `busy`, `free`, or `withheld` because of host load, a drain or a quarantine.",
    ("queue", "state"),
)
ATTEMPTS = Metric(
    "warrener_worker_attempts_total",
    "counter",
    "Attempts that this worker ran to their end: `succeeded`, `failed` or `cancelled`. "
    "Unlike the scheduler's counters, this includes results that arrived too late to be used.",
    ("queue", "outcome"),
)
PENDING_REPORTS = Metric(
    "warrener_worker_pending_reports",
    "gauge",
    "Results that the worker keeps on its disk because no scheduler has confirmed them yet.",
    ("queue",),
)


def build_worker_samples(
    identity: WorkerIdentity, slots: SlotAllocator, outcomes: Mapping[AttemptOutcome, int], pending_reports: int
) -> Iterator[Sample]:
    """Yield a worker's samples. A worker with several task queues is labelled with the first."""
    queue = remove_account(get_kind_queues(identity.kind, identity.apps)[0])
    free = max(0, slots.available)
    yield SLOTS.sample(slots.count - slots.free, queue, "busy")
    yield SLOTS.sample(free, queue, "free")
    yield SLOTS.sample(max(0, slots.free - free), queue, "withheld")
    for outcome in AttemptOutcome:
        yield ATTEMPTS.sample(outcomes[outcome], queue, outcome)
    yield PENDING_REPORTS.sample(pending_reports, queue)
