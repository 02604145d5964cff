"""Compute the medians over all rounds and the ratios to Warrener, and format them as a table and as JSON lines."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, fields
from statistics import median

from benchmarks.queues.compared_systems import SYSTEMS, WARRENER, ComparedSystem


@dataclass(frozen=True, slots=True)
class RoundMetrics:
    """The metrics of one round, or their medians over several rounds."""

    tasks_per_s: float
    cpu_s_per_1000: float
    start_p50_ms: float
    start_p99_ms: float


METRIC_NAMES = tuple(field.name for field in fields(RoundMetrics))
_NOTE = (
    "The numbers in brackets are ratios to Warrener in the same round. Its first row has 100 tasks per"
    " submission, and all others have one. CPU time excludes RabbitMQ and PostgreSQL."
)
_DIGITS = {"tasks_per_s": None, "cpu_s_per_1000": 3, "start_p50_ms": 2, "start_p99_ms": 2}


@dataclass(frozen=True, slots=True)
class SystemResult:
    """The results of one system, by round. After a `problem`, the system takes part in no further rounds."""

    system: ComparedSystem
    tasks: int
    rounds: tuple[RoundMetrics, ...] = ()
    problem: str = ""
    conditions: str = ""

    @property
    def medians(self) -> RoundMetrics | None:
        if not self.rounds:
            return None
        return RoundMetrics(
            **{name: median(getattr(metrics, name) for metrics in self.rounds) for name in METRIC_NAMES}
        )


def compute_ratio(row: SystemResult, reference: SystemResult, name: str) -> float | None:
    """Return the median of the per-round ratios of a metric of `row` to the same metric of `reference`.

    Systems are compared within each round, because the speed of a shared machine varies from minute to minute.
    """
    pairs = zip(row.rounds, reference.rounds, strict=False)
    ratios = [getattr(own, name) / getattr(other, name) for own, other in pairs if getattr(other, name)]
    return median(ratios) if ratios else None


def format_table(rows: Sequence[SystemResult]) -> str:
    """Return a Markdown table of the medians, each with its ratio to Warrener's."""
    reference = _find_warrener(rows)
    lines = [
        "| | keeps | tasks/s | CPU s per 1,000 | start at idle, p50 ms | p99 ms |",
        "|---|---|---|---|---|---|",
        *(_format_row(row, reference) for row in rows),
    ]
    number = max((len(row.rounds) for row in rows), default=0)
    note = f"{_NOTE} Medians of {number} rounds." if number > 1 else f"{_NOTE} One round."
    conditions = {f"Measured {row.conditions}.": None for row in rows if row.conditions}
    return "\n".join([*lines, "", note, *conditions])


def to_json(row: SystemResult, rows: Sequence[SystemResult]) -> str:
    """Return one system's results as a line of JSON that `from_json` can read."""
    reference, medians = _find_warrener(rows), row.medians
    ratios = {name: compute_ratio(row, reference, name) for name in METRIC_NAMES} if reference else {}
    return json.dumps(
        {
            "bench": "against-queues",
            "system": row.system.name,
            "keeps": row.system.persists,
            "tasks": row.tasks,
            "conditions": row.conditions,
            **({name: round(getattr(medians, name), _DIGITS[name]) for name in METRIC_NAMES} if medians else {}),
            "to_warrener": {name: round(value, 3) for name, value in ratios.items() if value is not None},
            "rounds": [
                {name: round(getattr(round_metrics, name), _DIGITS[name]) for name in METRIC_NAMES}
                for round_metrics in row.rounds
            ],
            **({"problem": row.problem} if row.problem else {}),
        }
    )


def from_json(line: str) -> SystemResult:
    """Parse a line that `to_json` wrote."""
    data: Mapping[str, object] = json.loads(line)
    systems = {system.name: system for system in SYSTEMS}
    rounds = data["rounds"]
    assert isinstance(rounds, list)
    return SystemResult(
        systems[str(data["system"])],
        int(str(data["tasks"])),
        tuple(RoundMetrics(**round_metrics) for round_metrics in rounds),
        str(data.get("problem", "")),
        str(data["conditions"]),
    )


def _find_warrener(rows: Sequence[SystemResult]) -> SystemResult | None:
    return next((row for row in rows if row.system is WARRENER), None)


def _format_row(row: SystemResult, reference: SystemResult | None) -> str:
    medians = row.medians
    if medians is None:
        # A traceback has the error in its last line.
        reason = (row.problem.splitlines() or ["not measured"])[-1].replace("|", "\\|")
        return f"| {row.system.title} | {row.system.persists} | {reason} | | | |"
    cells = [
        f"{medians.tasks_per_s:,.0f}",
        f"{medians.cpu_s_per_1000:.2f}",
        f"{medians.start_p50_ms:.1f}",
        f"{medians.start_p99_ms:.1f}",
    ]
    if reference is not None and row.system is not WARRENER:
        cells = [
            cell + _format_ratio(compute_ratio(row, reference, name))
            for cell, name in zip(cells, METRIC_NAMES, strict=True)
        ]
    title = f"{row.system.title} (failed in round {len(row.rounds) + 1})" if row.problem else row.system.title
    return f"| {title} | {row.system.persists} | {' | '.join(cells)} |"


def _format_ratio(value: float | None) -> str:
    return "" if value is None else f" ({value:.{2 if value < 10 else 0}f}×)"
