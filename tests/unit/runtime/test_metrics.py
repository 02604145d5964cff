"""Formatting of metrics, the bound on labels, and the sources of a process."""

from __future__ import annotations

import subprocess
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from generators.metrics import list_metrics
from tests.support.metrics import Scrape
from warrener.runtime.metrics import OTHER_LABEL, Histogram, LabelLimiter, Metric, export_metrics, scrape_metrics

THINGS = Metric("things_total", "counter", "Things.", ("name",))
SIZES = Metric("size_bytes", "histogram", "Sizes.")


@given(st.lists(st.lists(st.integers(0, 12)), min_size=1, max_size=3))
def test_buckets_count_observations_up_to_their_bound_in_all_services(services: list[list[int]]) -> None:
    histograms = [Histogram((1, 5, 10)) for _ in services]
    for histogram, values in zip(histograms, services, strict=True):
        for value in values:
            histogram.observe(value)
    samples = [SIZES.sample(histogram) for histogram in histograms]
    histograms[0].observe(3)  # A sample does not change after it was taken.

    scrape, observed = Scrape.from_samples(samples), [value for values in services for value in values]
    for bound in ("1.0", "5.0", "10.0", "+Inf"):
        assert scrape.sum("size_bytes_bucket", le=bound) == sum(value <= float(bound) for value in observed)
    assert (scrape.sum("size_bytes_count"), scrape.sum("size_bytes_sum")) == (len(observed), sum(observed))


@given(st.lists(st.text(max_size=2) | st.just("x" * 1_000)))
def test_labels_are_bounded_and_never_change(values: list[str]) -> None:
    limiter = LabelLimiter(3)
    labels = [limiter.get_label(value) for value in values]
    assert labels == [limiter.get_label(value) for value in values]
    assert {*labels} - {OTHER_LABEL} == {*[*dict.fromkeys(value for value in values if len(value) < 1_000)][:3]}


def test_hostile_label_value_cannot_add_series() -> None:
    name = 'a"} 1\nforged{name="\\'
    assert [sample.labels for sample in Scrape.from_samples([THINGS.sample(1, name)]).samples] == [{"name": name}]


async def test_scrape_has_the_registered_sources_even_if_one_fails() -> None:
    async def count_things():
        return [THINGS.sample(2, "a")]

    async def fail():
        raise RuntimeError("broken")

    with export_metrics(fail), export_metrics(count_things):
        scrape = Scrape((await scrape_metrics()).decode())
    assert scrape.sum("things_total") == 2
    assert scrape.has("process_cpu_seconds_total")
    assert not Scrape((await scrape_metrics()).decode()).has("things_total")


def test_metric_names_are_unique() -> None:
    names = [metric.name for metrics in list_metrics().values() for metric in metrics]
    assert len(names) == len(set(names))


@pytest.mark.slow
def test_scheduler_and_workers_start_without_prometheus_client_and_opentelemetry() -> None:
    script = """
import asyncio, sys
import warrener.worker.startup, warrener_services.scheduler.__main__ as scheduler

async def main():
    async with scheduler.open_span_exporter("a") as exporter:
        assert exporter is None

asyncio.run(main())
print(sorted({"prometheus_client", "opentelemetry"} & sys.modules.keys()))
"""
    assert subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True).stdout == "[]\n"
