"""Generate the chart that compares Warrener with other orchestrators, from the file in benchmarks/results."""

from __future__ import annotations

from benchmarks.orchestrators.chart import render_chart
from benchmarks.orchestrators.results import parse_results
from benchmarks.publishing import ORCHESTRATOR_RESULTS, read_json_lines

FILE = "images/orchestrators.svg"


def render_page(_current: str) -> str:
    """Return the SVG document."""
    return render_chart(parse_results(read_json_lines(ORCHESTRATOR_RESULTS)))
