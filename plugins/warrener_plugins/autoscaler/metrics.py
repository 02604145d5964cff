"""The Prometheus metrics of the autoscaler."""

from __future__ import annotations

from collections.abc import Iterator

from warrener.messages.control import AutoscalerStatus
from warrener.runtime.metrics import Metric, Sample

LEADER = Metric("warrener_autoscaler_leader", "gauge", "1 if this autoscaler scales the pool, otherwise 0.", ("pool",))
WORKERS = Metric(
    "warrener_autoscaler_workers",
    "gauge",
    "The pool's workers that are `running` or `draining`. Only the pool's leader exports this.",
    ("pool", "state"),
)
DESIRED_WORKERS = Metric(
    "warrener_autoscaler_desired_workers",
    "gauge",
    "The number of workers that the pool should have now. Only the pool's leader exports this.",
    ("pool",),
)
MAX_WORKERS = Metric(
    "warrener_autoscaler_max_workers",
    "gauge",
    "The pool's configured maximum number of workers. Only the pool's leader exports this.",
    ("pool",),
)
POOL_ERROR = Metric(
    "warrener_autoscaler_pool_error",
    "gauge",
    "1 while this autoscaler cannot list, start or stop the pool's workers, otherwise 0.",
    ("pool",),
)


def build_pool_samples(status: AutoscalerStatus) -> Iterator[Sample]:
    """Yield the samples of one pool."""
    yield LEADER.sample(status.is_leader, status.pool)
    yield POOL_ERROR.sample(bool(status.error), status.pool)
    if status.is_leader:
        yield WORKERS.sample(status.running, status.pool, "running")
        yield WORKERS.sample(status.draining, status.pool, "draining")
        yield DESIRED_WORKERS.sample(status.desired, status.pool)
        yield MAX_WORKERS.sample(status.maximum, status.pool)
