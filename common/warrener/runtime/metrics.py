"""Prometheus metrics: how they are defined, and how a process exports those of all its services.

Services count with plain numbers, because updating one of prometheus-client's metrics takes a lock and costs many
times as much. Each service registers a *source*, a function that turns its numbers into samples. A scrape calls all
sources of the process, so it includes each service exactly once, however many of them run in the process.

prometheus-client is imported by the first scrape, so a process that is never scraped does not load it.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import accumulate
from typing import TYPE_CHECKING, Literal, NamedTuple

import structlog

if TYPE_CHECKING:
    from prometheus_client import Metric as MetricFamily

log = structlog.get_logger(__name__)

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"
OTHER_LABEL = "(other)"
"""The label value that stands for all values beyond a `LabelLimiter`'s limit. It is not a valid name of anything."""

_MAX_LABEL_LENGTH = 200


@dataclass(frozen=True, slots=True, eq=False)
class Metric:
    """The definition of a metric. `scripts/generate` builds the reference from these.

    Attributes:
        name: The full name, which for a counter ends in `_total`.
        type: The Prometheus metric type.
        description: One or two sentences, for the reference and for the `HELP` line.
        labels: The names of the labels.
    """

    name: str
    type: Literal["counter", "gauge", "histogram"]
    description: str
    labels: tuple[str, ...] = ()

    def sample(self, value: float | Histogram, *labels: object) -> Sample:
        """Return a sample with these label values. A histogram is copied, because it is formatted in another thread."""
        return Sample(self, tuple(map(str, labels)), value.copy() if isinstance(value, Histogram) else value)


class Histogram:
    """Counts observations in buckets. `bounds` holds the inclusive upper bounds, in ascending order."""

    __slots__ = ("bounds", "counts", "total")

    def __init__(self, bounds: Iterable[float]) -> None:
        self.bounds = tuple(map(float, bounds))
        self.counts = [0] * (len(self.bounds) + 1)
        self.total = 0.0

    def observe(self, value: float) -> None:
        """Count one observation."""
        self.counts[bisect_left(self.bounds, value)] += 1
        self.total += value

    def copy(self) -> Histogram:
        """Return an independent histogram with the same observations."""
        copied = Histogram(self.bounds)
        copied.add(self)
        return copied

    def add(self, other: Histogram) -> None:
        """Add the observations of a histogram that has the same bounds."""
        self.counts = [own + added for own, added in zip(self.counts, other.counts, strict=True)]
        self.total += other.total


class Sample(NamedTuple):
    """The current value of a metric for one combination of label values."""

    metric: Metric
    labels: tuple[str, ...]
    value: float | Histogram


class LabelLimiter:
    """Bounds the number of values of a label whose values users choose, such as the names of workflows.

    The first `maximum` values keep their names, and all later ones become `OTHER_LABEL`. A value is never displaced,
    because its counters would then be reset.
    """

    def __init__(self, maximum: int) -> None:
        self._maximum = maximum
        self._known: set[str] = set()

    def get_label(self, value: str) -> str:
        """Return the label value under which to count `value`."""
        if value not in self._known:
            if len(self._known) >= self._maximum or len(value) > _MAX_LABEL_LENGTH:
                return OTHER_LABEL
            self._known.add(value)
        return value


MetricSource = Callable[[], Awaitable[Iterable[Sample]]]
"""Returns the current samples of one service. It must return within three seconds, even if the database hangs."""

_sources: list[MetricSource] = []


@contextmanager
def export_metrics(source: MetricSource) -> Iterator[None]:
    """Include a source's samples in every scrape of this process while the context is open."""
    _sources.append(source)
    try:
        yield
    finally:
        _sources.remove(source)


async def scrape_metrics() -> bytes:
    """Return all metrics of this process in Prometheus's text format.

    This includes prometheus-client's default registry, which has the process's CPU time and memory, and any metrics
    that the functions of a Python worker have defined.
    """
    collected = await asyncio.gather(*map(_collect, _sources))
    return await asyncio.to_thread(_format_with_default_registry, [sample for part in collected for sample in part])


async def _collect(source: MetricSource) -> list[Sample]:
    try:
        return list(await source())
    except Exception:
        log.exception("cannot collect some metrics, exporting the others")
        return []


def _format_with_default_registry(samples: Sequence[Sample]) -> bytes:
    from prometheus_client import generate_latest

    try:
        others = generate_latest()
    except Exception:  # A collector in a user's code has failed.
        log.exception("cannot collect the metrics of prometheus-client's default registry")
        others = b""
    return format_samples(samples) + others


def format_samples(samples: Iterable[Sample]) -> bytes:
    """Return samples in Prometheus's text format. Samples with the same metric and labels are added up."""
    from prometheus_client import generate_latest

    values: dict[Metric, dict[tuple[str, ...], list[float | Histogram]]] = {}
    for sample in samples:
        values.setdefault(sample.metric, {}).setdefault(sample.labels, []).append(sample.value)
    return generate_latest(_FixedCollector([_build_family(metric, series) for metric, series in values.items()]))


@dataclass(frozen=True, slots=True)
class _FixedCollector:
    families: Sequence[MetricFamily]

    def collect(self) -> Sequence[MetricFamily]:
        return self.families


def _build_family(metric: Metric, series: Mapping[tuple[str, ...], Sequence[float | Histogram]]) -> MetricFamily:
    from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily

    if metric.type != "histogram":
        family_type = CounterMetricFamily if metric.type == "counter" else GaugeMetricFamily
        family = family_type(metric.name, metric.description, labels=metric.labels)
        for labels, values in sorted(series.items()):
            family.add_metric(labels, sum(value for value in values if not isinstance(value, Histogram)))
        return family
    histograms = HistogramMetricFamily(metric.name, metric.description, labels=metric.labels)
    for labels, values in sorted(series.items()):
        first, *others = (value for value in values if isinstance(value, Histogram))
        merged = first.copy()
        for other in others:
            merged.add(other)
        bounds = [*map(str, merged.bounds), "+Inf"]
        histograms.add_metric(labels, list(zip(bounds, accumulate(merged.counts), strict=True)), merged.total)
    return histograms
