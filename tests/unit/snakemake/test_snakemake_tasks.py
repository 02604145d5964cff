"""Tests for the conversion of Snakemake jobs to tasks."""

from __future__ import annotations

import subprocess
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from warrener.core.errors import InvalidWorkflowError
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunAttributes
from warrener_plugins.snakemake.tasks import DRIVER_TASK, TaskNamer, build_task

NAMES = st.sampled_from(["snakemake", "warrener", "_", "a", "a.2", "a/b", "a b", "ä", "x" * 200])
PATHS = st.lists(st.sampled_from([*"{}%#'\" $a", "{{", "{{ run.id }}"])).map(lambda parts: "/" + "".join(parts))


@given(st.lists(st.tuples(NAMES, st.dictionaries(NAMES, NAMES, max_size=1), st.integers(1, 2)), min_size=1), PATHS)
def test_any_jobs_become_distinct_tasks_with_literal_commands(jobs, path) -> None:
    namer = TaskNamer()
    tasks = {namer.create_name(*job): build_task(["bash", path], job[0], 1, {}) for job in jobs}
    plan = WorkflowDefinition.parse({"workflow": "w", "tasks": tasks}).plan({}, run=RunAttributes("0" * 16, "me", None))
    assert DRIVER_TASK not in tasks
    assert [list(task.spec["argv"]) for task in plan.tasks] == [["bash", path]] * len(jobs)


@pytest.mark.parametrize("text", ["--qos=long --exclusive", "'--qos=long --exclusive'", "--exclusive --qos long"])
def test_slurm_extra_becomes_options(text) -> None:
    assert build_task(["true"], "a", 1, {"slurm_extra": text})["target_options"] == {"qos": "long", "exclusive": True}


@pytest.mark.parametrize("text", ["-p long", "--comment='a"])
def test_malformed_slurm_extra_names_the_rule(text) -> None:
    with pytest.raises(InvalidWorkflowError, match="rule align: write slurm_extra"):
        build_task(["true"], "align", 1, {"slurm_extra": text})


def test_plugin_imports_nothing_else_of_warrener() -> None:
    code = "import sys, snakemake_executor_plugin_warrener; print(*sys.modules)"
    modules = subprocess.check_output([sys.executable, "-c", code], text=True).split()
    assert {"warrener", "warrener_services", "pydantic"}.isdisjoint(modules)
