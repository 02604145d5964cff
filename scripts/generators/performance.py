"""Generate the tables that compare Warrener with other systems, from the files in benchmarks/results."""

from __future__ import annotations

import re

from benchmarks.everyday.results import format_tables as format_everyday_tables
from benchmarks.orchestrators.results import format_tables, parse_results
from benchmarks.publishing import EVERYDAY_RESULTS, ORCHESTRATOR_RESULTS, QUEUE_RESULTS, read_json_lines
from benchmarks.queues.results import format_table, from_json
from generators.base import replace_section

FILE = "explanation/performance.md"
_NO_RESULTS = "No results have been published for this version."
_ORCHESTRATOR_CHART = "![The median time of each system for each workload below.](../images/orchestrators.svg)"


def render_page(current: str) -> str:
    """Return the page with its generated sections updated."""
    orchestrators = parse_results(read_json_lines(ORCHESTRATOR_RESULTS))
    queues = [from_json(line) for line in read_json_lines(QUEUE_RESULTS)]
    everyday = parse_results(read_json_lines(EVERYDAY_RESULTS))
    sections = {
        "everyday": everyday and format_everyday_tables(everyday),
        "orchestrators": orchestrators and f"{_ORCHESTRATOR_CHART}\n\n{format_tables(orchestrators)}",
        "queues": queues and format_table(queues),
    }
    page = current
    for name, text in sections.items():
        page = replace_section(page, name, _remove_commits(text or _NO_RESULTS))
    return page


def _remove_commits(text: str) -> str:
    """Return a section without the commits in its notes, which stay in the results files. Equal notes become one."""
    without_commits = re.sub(r" at commit \w+", "", text)
    return re.sub(r"(?m)^(Measured .*\n)\1+", r"\1", without_commits)
