"""The figures: medians over rounds, ratios to Warrener, the table and the lines of JSON."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, fields
from statistics import median

from benchmarks.comparison.systems import SYSTEMS, WARRENER, ComparedSystem


@dataclass(frozen=True, slots=True)
class RoundMetrics:
    """Of one round, or the median over several."""

    tasks_per_s: float
    cpu_s_per_1000: float
    start_p50_ms: float
    start_p99_ms: float


METRIC_NAMES = tuple(field.name for field in fields(RoundMetrics))
_NOTE = (
    "In brackets: divided by Warrener's figure of the same round. Warrener takes 100 tasks in a submission, or one as"
    " the others do. Processor time is that of the programs, without RabbitMQ and PostgreSQL."
)
_DIGITS = {"tasks_per_s": None, "cpu_s_per_1000": 3, "start_p50_ms": 2, "start_p99_ms": 2}


@dataclass(frozen=True, slots=True)
class SystemResult:
    """A system and its rounds from the first on. It has no more of them after a `problem`."""

    system: ComparedSystem
    tasks: int
    rounds: tuple[RoundMetrics, ...] = ()
    problem: str = ""

    @property
    def medians(self) -> RoundMetrics | None:
        if not self.rounds:
            return None
        return RoundMetrics(
            **{name: median(getattr(metrics, name) for metrics in self.rounds) for name in METRIC_NAMES}
        )


def compute_ratio(row: SystemResult, reference: SystemResult, name: str) -> float | None:
    """Return how often `to`'s figure goes into this row's: the median of the ratios within each round.

    Systems are compared within a round because a shared machine is quicker in one minute and slower in the next.
    """
    pairs = zip(row.rounds, reference.rounds, strict=False)
    ratios = [getattr(mine, name) / getattr(other, name) for mine, other in pairs if getattr(other, name)]
    return median(ratios) if ratios else None


def format_table(rows: Sequence[SystemResult]) -> str:
    """Return the table in Markdown: medians, and beside each its ratio to Warrener's."""
    reference = _find_warrener(rows)
    lines = [
        "| | keeps | tasks/s | CPU s per 1,000 | start at idle, p50 ms | p99 ms |",
        "|---|---|---|---|---|---|",
        *(_format_row(row, reference) for row in rows),
    ]
    number = max((len(row.rounds) for row in rows), default=0)
    note = f"{_NOTE} Medians of {number} rounds." if number > 1 else f"{_NOTE} One round."
    return "\n".join([*lines, "", note])


def to_json(row: SystemResult, rows: Sequence[SystemResult]) -> str:
    """Return a row as a line of JSON that `from_json` reads."""
    reference, medians = _find_warrener(rows), row.medians
    ratios = {name: compute_ratio(row, reference, name) for name in METRIC_NAMES} if reference else {}
    return json.dumps(
        {
            "bench": "against",
            "system": row.system.name,
            "keeps": row.system.persists,
            "tasks": row.tasks,
            **({name: round(getattr(medians, name), _DIGITS[name]) for name in METRIC_NAMES} if medians else {}),
            "to_warrener": {name: round(value, 3) for name, value in ratios.items() if value is not None},
            "rounds": [{name: round(getattr(one, name), _DIGITS[name]) for name in METRIC_NAMES} for one in row.rounds],
            **({"problem": row.problem} if row.problem else {}),
        }
    )


def from_json(line: str) -> SystemResult:
    """Read what `to_json` wrote."""
    data: Mapping[str, object] = json.loads(line)
    systems = {system.name: system for system in SYSTEMS}
    rounds = data["rounds"]
    assert isinstance(rounds, list)
    return SystemResult(
        systems[str(data["system"])],
        int(str(data["tasks"])),
        tuple(RoundMetrics(**one) for one in rounds),
        str(data.get("problem", "")),
    )


def _find_warrener(rows: Sequence[SystemResult]) -> SystemResult | None:
    return next((row for row in rows if row.system is WARRENER), None)


def _format_row(row: SystemResult, reference: SystemResult | None) -> str:
    medians = row.medians
    if medians is None:
        reason = (row.problem.splitlines() or ["not measured"])[-1].replace("|", "\\|")  # where a traceback says it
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
