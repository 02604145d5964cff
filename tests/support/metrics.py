"""Parses Prometheus's text format, and checks it with promtool."""

from __future__ import annotations

import subprocess
from collections.abc import Iterable
from pathlib import Path

from prometheus_client.parser import text_string_to_metric_families

from warrener.runtime.metrics import Sample, format_samples

MONITORING = Path(__file__).parents[2] / "deploy/monitoring"


class Scrape:
    """The samples in one response of `/metrics`. No series may occur twice."""

    def __init__(self, text: str) -> None:
        self.text = text
        self.families = list(text_string_to_metric_families(text))
        self.samples = [sample for family in self.families for sample in family.samples]
        series = [(sample.name, *sorted(sample.labels.items())) for sample in self.samples]
        assert len(series) == len(set(series))

    @classmethod
    def from_samples(cls, samples: Iterable[Sample]) -> Scrape:
        return cls(format_samples(samples).decode())

    def sum(self, name: str, **labels: str) -> float:
        """Return the sum of the series that have these labels. There must be at least one."""
        values = [item.value for item in self.samples if item.name == name and labels.items() <= item.labels.items()]
        assert values, f"there is no series {name} with the labels {labels}"
        return sum(values)

    def sum_by(self, name: str, label: str, **labels: str) -> dict[str, float]:
        """Return the sums that are not zero, by the value of a label."""
        sums = {value: self.sum(name, **labels | {label: value}) for value in self.list_values(name, label, **labels)}
        return {value: total for value, total in sums.items() if total}

    def list_values(self, name: str, label: str, **labels: str) -> set[str]:
        """Return the values that a label has in the series of a metric."""
        found = (item for item in self.samples if item.name == name and labels.items() <= item.labels.items())
        return {item.labels[label] for item in found}

    def has(self, name: str) -> bool:
        return any(sample.name == name for sample in self.samples)

    def __repr__(self) -> str:
        return "\n".join(
            line for line in self.text.splitlines() if line.startswith("warrener") and "_bucket" not in line
        )


def run_promtool(*args: object, stdin: str = "") -> None:
    """Run promtool, and fail with its output unless it succeeds."""
    done = subprocess.run(["promtool", *map(str, args)], input=stdin, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
