"""Tests for the comparison with other orchestrators: the checks of results, the tables and the chart."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree as ET

import pytest

from benchmarks.orchestrators import command
from benchmarks.orchestrators.adapters.base import Adapter
from benchmarks.orchestrators.chart import render_chart
from benchmarks.orchestrators.results import Result, format_tables
from benchmarks.orchestrators.workloads import WORKLOADS, WrongResultError
from benchmarks.publishing import CHECKOUT

PEERS = [
    Result("chain", "temporal", 50, median_ms=4000),
    Result("chain", "dbos", 50, median_ms=200),
    Result("chain", "prefect", 50, problem="failed"),
]


class SkippingAdapter(Adapter):
    def run_tasks(self, values):
        return list(values)

    def run_workflow(self, shape, size):
        return [0] * (size - 1)


@pytest.mark.parametrize("name", sorted(WORKLOADS.keys() - {"status"}))
def test_system_that_skips_work_gets_no_result(name: str) -> None:
    with pytest.raises(WrongResultError):
        WORKLOADS[name].measure(SkippingAdapter(), 3)


@pytest.mark.parametrize(
    ("median_ms", "cell"),
    [(100, "100 ms, 2.0× faster"), (205, "205 ms, about equal"), (1000, "**1.00 s, 5.0× slower**")],
)
def test_warrener_is_compared_with_fastest_peer_that_has_result(median_ms: float, cell: str) -> None:
    tables = format_tables([Result("chain", "embedded", 50, median_ms=median_ms), *PEERS])
    assert f"| Chain of 50 functions | DBOS, in process: 200 ms | {cell} |" in tables
    assert "| Chain of 50 functions | 200 ms | 4.00 s | **no result** |" in tables


def test_different_sizes_are_not_compared() -> None:
    assert "×" not in format_tables([Result("chain", "embedded", 5, median_ms=10), *PEERS])


def test_bars_are_sorted_and_proportional() -> None:
    chart = ET.fromstring(render_chart([Result("chain", "embedded", 50, median_ms=400), *PEERS]))
    _, *bars = chart.iter("{http://www.w3.org/2000/svg}rect")
    widths = [float(bar.attrib["width"]) for bar in bars]
    assert [bar.get("class") for bar in bars] == ["peer", "ours", "peer"]
    assert [width / widths[0] for width in widths] == pytest.approx([1, 2, 20], rel=0.01)


def test_missing_and_failing_systems_are_reported_and_output_can_be_read_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(command, "install", {"temporal": None, "dbos": Path("/bin/false")}.get)
    monkeypatch.chdir(tmp_path)
    assert command.main(["--against", "temporal", "dbos", "--on", "--workloads", "chain"]) == 1
    output = capsys.readouterr().out
    assert "Temporal: missing, because `scripts/setup peer-temporal` failed." in output
    assert "DBOS, in process: failed or timed out." in output

    Path("saved").write_text(output * 2)
    assert command.main(["--against", "--read", "saved"]) == 1
    assert capsys.readouterr().out == output


def test_driver_needs_only_standard_library() -> None:
    code = "import benchmarks.orchestrators.driver, tests.support.waiting"
    subprocess.run([sys.executable, "-E", "-S", "-c", code], cwd=CHECKOUT, check=True)
