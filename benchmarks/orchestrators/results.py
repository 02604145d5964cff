"""The results of the comparison, and their Markdown tables."""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from benchmarks.orchestrators.systems import SYSTEMS, System
from benchmarks.orchestrators.workloads import COMPARED_WORKLOADS

_TIE_RATIO = 1.05


@dataclass(frozen=True, slots=True)
class Result:
    """One workload on one system: a line of the driver's output, or the `problem` that prevented it."""

    bench: str
    on: str
    size: int = 0
    conditions: str = ""
    version: str = ""
    median_ms: float = 0.0
    min_ms: float = 0.0
    max_ms: float = 0.0
    samples: int = 0
    cpu_ms_per_task: float | None = None
    cpu_s: float = 0.0
    peak_mib: int = 0
    problem: str = ""

    @property
    def system(self) -> System:
        return SYSTEMS[self.on]


def parse_results(lines: Iterable[str]) -> list[Result]:
    """Parse lines of JSON. A later line replaces an earlier one for the same workload and system."""
    results = (Result(**json.loads(line)) for line in lines)
    return list({(result.bench, result.on): result for result in results}.values())


def group_by_workload(results: Sequence[Result]) -> dict[str, list[Result]]:
    """Return the results by the title of their workload, each list with the fastest first."""
    groups: dict[str, list[Result]] = {}
    for name, workload in COMPARED_WORKLOADS.items():
        for result in sorted(results, key=lambda result: result.median_ms):
            if result.bench == name:
                groups.setdefault(workload.title.format(size=result.size), []).append(result)
    return groups


def format_duration(duration_ms: float) -> str:
    return f"{duration_ms:.3g} ms" if duration_ms < 999.5 else f"{duration_ms / 1000:.2f} s"


def format_tables(results: Sequence[Result]) -> str:
    """Return a table of Warrener relative to the fastest peer, a table of the peers, and the notes for both."""
    groups = group_by_workload(results)
    measured = [system for name, system in SYSTEMS.items() if any(result.on == name for result in results)]
    ours, peers = ([system for system in measured if system.is_peer == is_peer] for is_peer in (False, True))
    our_rows = [["workload", "fastest other system", *(system.title for system in ours)]]
    peer_rows = [["workload", *(system.title for system in peers)]]
    for title, group in groups.items():
        by_system = {result.system: result for result in group}
        best = next((result for result in group if result.system.is_peer and not result.problem), None)
        best_cell = f"{best.system.title}: {format_duration(best.median_ms)}" if best else ""
        our_rows.append([title, best_cell, *(format_cell(by_system.get(system), best) for system in ours)])
        peer_rows.append([title, *(format_cell(by_system.get(system), None) for system in peers)])
    tables = [format_table(rows) for rows, systems in ((our_rows, ours), (peer_rows, peers)) if systems]
    return "\n\n".join([*tables, format_notes(results)])


def format_cell(result: Result | None, peer: Result | None) -> str:
    if result is None:
        return ""
    if result.problem:
        return "**no result**"
    duration = format_duration(result.median_ms)
    if peer is None or peer.problem:
        return duration
    ratio = result.median_ms / peer.median_ms
    if ratio > _TIE_RATIO:
        return f"**{duration}, {ratio:.1f}× slower**"
    return f"{duration}, {1 / ratio:.1f}× faster" if 1 / ratio > _TIE_RATIO else f"{duration}, about equal"


def format_table(rows: Sequence[Sequence[str]]) -> str:
    header, *body = (f"| {' | '.join(row)} |" for row in rows)
    return "\n".join([header, "|---" * len(rows[0]) + "|", *body])


def format_notes(results: Sequence[Result]) -> str:
    versions = {f"{result.system.product} {result.version}": None for result in results if result.version}
    notes = [f"Measured {result.conditions}." for result in results if result.conditions]
    notes += [f"Versions: {'; '.join(versions)}."] if versions else []
    notes += [f"{result.system.title}: {result.problem}." for result in results if result.problem]
    return "\n".join(dict.fromkeys(notes))
