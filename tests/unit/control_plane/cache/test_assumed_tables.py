"""A dry run looks past a table that a task writes, and names the jobs that the real run then executes."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.support.cache_harness import CacheHarness
from tests.support.scheduler_harness import FakeWorker
from warrener.model.task_kinds import TaskKind

pytestmark = pytest.mark.expensive

TASKS: dict[str, Any] = {
    "plan": {"argv": ["plan"], "inputs": ["settings"], "outputs": ["plan.csv", "limits"]},
    "count": {"argv": ["count"], "inputs": ["plan.csv"], "outputs": ["count"]},
    "solve": {
        "for_each": {"table": "plan.csv"},
        "argv": ["solve"],
        "inputs": ["data/{{ country }}", "count"],
        "outputs": ["out/{{ country }}"],
    },
    "report": {"argv": ["report"], "inputs": ["out/{{ country }}"], "outputs": ["report"]},
}


@pytest.fixture
def harness(tmp_path: Path) -> CacheHarness:
    """A project that has run once, and whose task `plan` is out of date."""
    harness = CacheHarness(tmp_path)
    harness.worker = FakeWorker("s", TaskKind.STAGE, slots=5)  # It reads the table.
    harness.add_workers(harness.worker)
    harness.fixed_outputs["plan.csv"] = "country\nA\nB\n".ljust(64, "\n")
    harness.fixed_outputs["count"] = "2"
    for name in ("settings", "data/A", "data/B"):
        harness.write(name, "old")
    harness.run(TASKS)
    harness.write("settings", "new")
    return harness


def list_reasons(predicted: dict[str, Any]) -> dict[str, str]:
    return {name: task.reason for name, task in predicted.items() if task.action != "cached"}


def test_jobs_behind_the_table_are_those_that_then_run(harness: CacheHarness) -> None:
    harness.write("data/B", "new")
    predicted = harness.dry_run(TASKS)
    assert list_reasons(predicted) == {
        "plan": "settings changed",
        "solve[B]": "data/B changed",
        "report": "depends on solve[B], which will run",
    }
    assert [predicted[name].assumed_tables for name in ("plan", "solve[A]")] == [[], ["plan.csv"]]
    assert [*harness.run(TASKS)] == ["plan", "solve[B]", "report"]


@pytest.mark.slow
def test_other_outputs_of_its_writer_are_not_assumed_to_stay(harness: CacheHarness) -> None:
    tasks = TASKS | {"solve": TASKS["solve"] | {"inputs": ["limits"]}}
    harness.run(tasks)
    harness.write("settings", "newer")
    reasons = list_reasons(harness.dry_run(tasks))
    assert reasons["solve[A]"] == "depends on plan, which will run"
    assert reasons.keys() == harness.run(tasks).keys() == {"plan", "solve[A]", "solve[B]", "report"}


@pytest.mark.slow
def test_column_that_the_old_table_lacks_is_no_predicted_failure(harness: CacheHarness) -> None:
    predicted = harness.dry_run(TASKS | {"solve": TASKS["solve"] | {"argv": ["solve", "{{ year }}"]}})
    assert (predicted["solve"].action, predicted["solve"].reason) == ("unknown", "its items depend on plan")
    assert predicted["solve"].assumed_tables == []


@pytest.mark.slow
def test_items_are_unknown_if_the_writer_has_no_result(harness: CacheHarness) -> None:
    tasks = {"other" if name == "plan" else name: task for name, task in TASKS.items()}
    assert harness.dry_run(tasks)["solve"].reason == "its items depend on other"
