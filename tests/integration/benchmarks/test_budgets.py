"""What the server does for each task stays within its budget. `scripts/bench costs --top 40` shows where it goes."""

import json
import subprocess
import sys

import pytest

from benchmarks.costs import cold_start
from benchmarks.costs.figures import BUDGETS, list_exceeded_budgets, summarize
from benchmarks.costs.project import Project
from benchmarks.publishing import CHECKOUT


@pytest.mark.integration
@pytest.mark.timeout(900)
@pytest.mark.skipif(sys.version_info < (3, 15), reason="the budgets count the calls of Python 3.15")
def test_tasks_stay_within_their_budgets(tmp_path):
    project = Project(tmp_path)
    try:
        figures = {case: summarize(project.measure(case)) for case in BUDGETS}
    finally:
        project.stop()
    assert [line for case, row in figures.items() for line in list_exceeded_budgets(case, row)] == []
    # A probe that sees nothing would pass every budget.
    assert [case for case, row in figures.items() if row["core"] < BUDGETS[case]["core"] / 2] == []


@pytest.mark.skipif(sys.version_info < (3, 15), reason="the budget counts the modules of Python 3.15")
def test_cold_start_stays_within_its_budget():
    counts = json.loads(subprocess.check_output([sys.executable, "-m", cold_start.__name__], cwd=CHECKOUT))
    assert {name: count for name, count in counts.items() if not 0 < count <= cold_start.BUDGET[name]} == {}
