"""Generate the chart of the everyday commands, from the file in benchmarks/results."""

from __future__ import annotations

from benchmarks.everyday.results import render_chart
from benchmarks.orchestrators.results import parse_results
from benchmarks.publishing import EVERYDAY_RESULTS, read_json_lines

FILE = "images/everyday.svg"


def render_page(_current: str) -> str:
    """Return the SVG document."""
    return render_chart(parse_results(read_json_lines(EVERYDAY_RESULTS)))
