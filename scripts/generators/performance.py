"""Generate the tables that compare Warrener with other systems, from the files in benchmarks/results."""

from __future__ import annotations

from benchmarks.everyday.results import format_tables as format_everyday_tables
from benchmarks.orchestrators.results import format_tables, parse_results
from benchmarks.publishing import EVERYDAY_RESULTS, ORCHESTRATOR_RESULTS, QUEUE_RESULTS, read_json_lines
from benchmarks.queues.results import format_table, from_json
from generators.base import replace_section

FILE = "explanation/performance.md"
_NO_RESULTS = "No results have been published."


def render_page(current: str) -> str:
    """Return the page with its generated sections updated."""
    orchestrators = parse_results(read_json_lines(ORCHESTRATOR_RESULTS))
    queues = [from_json(line) for line in read_json_lines(QUEUE_RESULTS)]
    everyday = parse_results(read_json_lines(EVERYDAY_RESULTS))
    page = replace_section(current, "everyday", format_everyday_tables(everyday) if everyday else _NO_RESULTS)
    page = replace_section(page, "orchestrators", format_tables(orchestrators) if orchestrators else _NO_RESULTS)
    return replace_section(page, "queues", format_table(queues) if queues else _NO_RESULTS)
