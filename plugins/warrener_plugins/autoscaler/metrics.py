"""The Prometheus metrics of the autoscaler."""

from __future__ import annotations

from collections.abc import Iterator

from warrener.messages.control import AutoscalerStatus
from warrener.runtime.metrics import Metric, Sample

LEADER = Metric(
    "warrener_autoscaler_leader", "gauge", "1 if this autoscaler scales the group, otherwise 0.", ("group",)
)
WORKERS = Metric(
    "warrener_autoscaler_workers",
    "gauge",
    "The group's workers that are `running` or `draining`. Only the group's leader exports this.",
    ("group", "state"),
)
DESIRED_WORKERS = Metric(
    "warrener_autoscaler_desired_workers",
    "gauge",
    "The number of workers that the group should have now. Only the group's leader exports this.",
    ("group",),
)
MAX_WORKERS = Metric(
    "warrener_autoscaler_max_workers",
    "gauge",
    "The group's configured maximum number of workers. Only the group's leader exports this.",
    ("group",),
)
GROUP_ERROR = Metric(
    "warrener_autoscaler_group_error",
    "gauge",
    "1 from a failure to list, start or stop the group's workers until 30 s have passed without one, otherwise 0.",
    ("group",),
)


def build_group_samples(status: AutoscalerStatus) -> Iterator[Sample]:
    """Yield the samples of one group."""
    yield LEADER.sample(status.is_leader, status.group)
    yield GROUP_ERROR.sample(bool(status.error), status.group)
    if status.is_leader:
        yield WORKERS.sample(status.running, status.group, "running")
        yield WORKERS.sample(status.draining, status.group, "draining")
        yield DESIRED_WORKERS.sample(status.desired, status.group)
        yield MAX_WORKERS.sample(status.maximum, status.group)
