"""Tests for comparing this checkout's benchmark results with those of another commit."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from benchmarks.__main__ import main
from benchmarks.compare_commits import can_import_benchmarks, compare_results, find_benchmark_package
from benchmarks.metrics import EXIT_GOAL_MISSED


def lines(*tasks_per_s: float) -> list[list[dict[str, object]]]:
    return [[{"bench": "throughput", "tasks_per_s": value, "idle": 0, "steps": []}] for value in tasks_per_s]


def test_ratio_is_median_of_checkout_over_median_of_commit() -> None:
    (line,) = compare_results(lines(10, 300, 200), lines(100, 90, 5_000))
    assert line["bench"] == "throughput"
    assert (line["here"], line["there"]) == ({"tasks_per_s": 200, "idle": 0}, {"tasks_per_s": 100, "idle": 0})
    assert line["ratios"] == {"tasks_per_s": 2.0}  # `idle` has no ratio, because its baseline is zero.


def test_each_result_line_is_compared_with_its_counterpart() -> None:
    here = [[{"file": "a", "ratio": 1.0}, {"file": "b", "ratio": 4.0}]]
    there = [[{"file": "a", "ratio": 2.0}, {"file": "b", "ratio": 2.0}]]
    assert [(line["file"], line["ratios"]) for line in compare_results(here, there)] == [
        ("a", {"ratio": 0.5}),
        ("b", {"ratio": 2.0}),
    ]


@pytest.mark.parametrize("given", [["--rounds", "4"], ["--against-commit"]])
def test_too_few_rounds_or_missing_commit_argument_is_rejected(
    given: list[str], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("sys.argv", ["bench", "latency", "--against-commit", "HEAD", *given])
    with pytest.raises(SystemExit, match="2"):
        main()
    assert "error:" in capsys.readouterr().err


def test_unknown_commit_exits_with_one_line_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.argv", ["bench", "latency", "--against-commit", "no-such-commit"])
    with pytest.raises(SystemExit, match="there is no commit no-such-commit"):
        main()


@pytest.mark.parametrize(("root", "package"), [("", "benchmarks"), ("", "trials.bench"), ("scripts", "benches")])
def test_benchmarks_are_found_in_every_past_layout(tmp_path: Path, root: str, package: str) -> None:
    (tmp_path / root / package.replace(".", "/")).mkdir(parents=True)
    assert find_benchmark_package(tmp_path) == (package, tmp_path / root)


def test_curves_are_compared_point_by_point() -> None:
    here, there = ([[{"curve": [{"start_s": 1}, {"start_s": last}]}]] for last in (3, 2))
    assert compare_results(here, there)[0]["ratios"] == {"curve.0.start_s": 1.0, "curve.1.start_s": 1.5}


@pytest.mark.parametrize(("metrics", "code"), [({"met": False}, EXIT_GOAL_MISSED), ({"met": True}, 0), ({}, 0)])
def test_a_missed_goal_sets_the_exit_code(metrics: dict[str, bool], code: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("benchmarks.pilots.measure_pilots", lambda *_: metrics)
    monkeypatch.setattr("benchmarks.__main__.configure_logs", lambda _: None)
    monkeypatch.setattr("sys.argv", ["bench", "pilots"])
    assert main() == code


def test_commit_that_lacks_imported_modules_cannot_use_current_benchmarks(tmp_path: Path) -> None:
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path / ".venv"], check=True)
    assert not can_import_benchmarks(tmp_path)
