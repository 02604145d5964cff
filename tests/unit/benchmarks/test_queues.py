"""Tests for the benchmark against task queues: medians, ratios, the table and the workers' counters."""

from __future__ import annotations

import json
import os
import re
import warnings
from dataclasses import replace
from pathlib import Path

import pytest

from benchmarks.queues.command import main
from benchmarks.queues.compared_systems import SYSTEMS, WARRENER
from benchmarks.queues.counters import CounterReader, CounterWriter
from benchmarks.queues.django_comparison import summarize
from benchmarks.queues.results import RoundMetrics, SystemResult, compute_ratio, format_table, from_json, to_json
from benchmarks.queues.rounds import RunLimits

OTHERS = {system.name: system for system in SYSTEMS}


def make_metrics(tasks_per_s: float, ms: float = 2.0) -> RoundMetrics:
    return RoundMetrics(tasks_per_s=tasks_per_s, cpu_s_per_1000=0.5, start_p50_ms=ms, start_p99_ms=2 * ms)


OURS = SystemResult(WARRENER, 10_000, (make_metrics(4000, 8), make_metrics(2000, 10), make_metrics(3000, 9)))
THEIRS = SystemResult(OTHERS["celery"], 6_000, (make_metrics(1000), make_metrics(1000), make_metrics(600)))
FAILED = SystemResult(OTHERS["taskiq"], 10_000, problem="it ended; its log:\nNo module named a | b")


def test_median_of_each_metric_covers_all_rounds() -> None:
    assert OURS.medians == make_metrics(3000, 9)
    assert FAILED.medians is None


def test_ratio_is_median_of_per_round_ratios() -> None:
    assert compute_ratio(THEIRS, OURS, "tasks_per_s") == pytest.approx(
        0.25
    )  # This is the median of 0.25, 0.5 and 0.2. The ratio of the medians would be 0.33.


def test_ratio_uses_only_rounds_that_both_systems_completed() -> None:
    assert compute_ratio(replace(THEIRS, rounds=THEIRS.rounds[:2]), OURS, "tasks_per_s") == pytest.approx(0.375)
    assert compute_ratio(FAILED, OURS, "tasks_per_s") is None


def test_ratio_is_none_if_baseline_is_zero() -> None:
    idle = SystemResult(WARRENER, 100, (replace(make_metrics(1), cpu_s_per_1000=0.0),))
    assert compute_ratio(THEIRS, idle, "cpu_s_per_1000") is None


def test_table_shows_what_each_system_persists_and_ratio_to_warrener() -> None:
    lines = format_table([OURS, THEIRS]).splitlines()
    assert (
        lines[2]
        == "| Warrener | every task, its state changes and its result, in PostgreSQL | 3,000 | 0.50 | 9.0 | 18.0 |"
    )
    assert lines[3] == "| Celery | nothing | 1,000 (0.25×) | 0.50 (1.00×) | 2.0 (0.22×) | 4.0 (0.22×) |"
    assert lines[-1].endswith("Medians of 3 rounds.")


def test_every_table_row_has_six_cells_even_for_failed_system() -> None:
    lines = format_table([OURS, THEIRS, FAILED]).splitlines()[:5]
    assert {len(re.split(r"(?<!\\)\|", line)) for line in lines} == {8}
    assert "| No module named a \\| b |" in lines[-1]


def test_system_that_failed_in_later_round_shows_results_and_round() -> None:
    row = replace(THEIRS, rounds=THEIRS.rounds[:1], problem="gone")
    assert "| Celery (failed in round 2) | nothing | 1,000" in format_table([OURS, row])


def test_ratios_are_omitted_without_warrener_results() -> None:
    assert "×" not in format_table([THEIRS]).splitlines()[2]
    assert json.loads(to_json(THEIRS, [THEIRS]))["to_warrener"] == {}
    broken = replace(OURS, rounds=(), problem="no broker")
    assert "×" not in format_table([broken, THEIRS]).splitlines()[3]


@pytest.mark.parametrize("row", [OURS, THEIRS, FAILED], ids=lambda row: row.system.name)
def test_result_round_trips_through_json(row: SystemResult) -> None:
    assert from_json(to_json(row, [OURS, THEIRS, FAILED])) == row


def test_saved_results_can_be_printed_again(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    printed = "\n".join(to_json(row, [OURS, THEIRS]) for row in (OURS, THEIRS))
    # `--read` accepts the complete output, including the table.
    (tmp_path / "lines").write_text(f"{printed}\n\n{format_table([OURS, THEIRS])}\n")
    args = ["--against-queues", "--read", str(tmp_path / "lines")]
    assert main(args) == 0
    assert capsys.readouterr().out == f"{printed}\n\n{format_table([OURS, THEIRS])}\n"


@pytest.mark.parametrize(
    "args", [["--rounds", "0"], ["--tasks", "99"], ["--singles", "1"], ["--against-queues", "cellery"]]
)
def test_arguments_that_cannot_produce_results_are_rejected(
    args: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit, match="2"):
        main(["--against-queues", *args])
    assert "error:" in capsys.readouterr().err


def test_slow_system_gets_fewer_tasks_rounded_to_whole_runs() -> None:
    limits = RunLimits(rounds=1, tasks=10_000, singles=2, budget_s=1)
    assert limits.get_task_count(WARRENER) == 10_000
    assert limits.get_task_count(OTHERS["celery-postgresql"]) == 2_000
    assert replace(limits, tasks=100).get_task_count(OTHERS["celery-postgresql"]) == 100


def test_counters_are_summed_over_worker_processes(tmp_path: Path) -> None:
    counts, counter = CounterReader(tmp_path), CounterWriter(tmp_path)
    assert (counts.done, counts.last_done_ns, counts.last_start_ns) == (0, 0, 0)
    counter.record_start()
    counter.record_done()
    # Python warns about forking a process that has several threads.
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        child = os.fork()
    if not child:
        try:
            counter.record_done()  # The child writes to its own file, although it inherited the parent's open file.
        finally:
            os._exit(0)
    assert os.waitpid(child, 0)[1] == 0
    assert counts.done == 2
    assert len(list(tmp_path.iterdir())) == 2
    assert counts.last_done_ns >= counts.last_start_ns > 0


def test_django_comparison_reports_the_median_of_the_ratios_of_each_round() -> None:
    own, celery = ([{"calls_per_s": rate} for rate in rates] for rates in ((400, 200, 300), (100, 100, 60)))
    assert summarize(own, celery) == {"calls_per_s": 300, "to_celery": {"calls_per_s": 4.0}, "rounds": own}
