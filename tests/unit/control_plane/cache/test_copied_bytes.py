"""A run and its dry run know how much is copied into the directories of the jobs that run."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.support.cache_harness import CacheHarness
from warrener_services.job_submission.files import input_examination

pytestmark = pytest.mark.expensive

ALIGN = {"argv": ["work"], "for_each": ["A", "B", "C"], "inputs": ["ref", "{{ item }}"], "outputs": ["{{ item }}.out"]}


@pytest.fixture
def harness(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> CacheHarness:
    monkeypatch.setattr(input_examination, "can_clone", lambda *_: False)
    harness = CacheHarness(tmp_path)
    harness.write("ref", "x" * 1000)
    for name in "ABC":
        harness.write(name, "1")
    return harness


def predict(harness: CacheHarness, tasks: dict[str, Any]) -> int:
    workflow = {"workflow": "w", "tasks": tasks, "directory": str(harness.project)}
    return harness.client.dry_run(workflow, owner="me").copied_bytes


def run(harness: CacheHarness, tasks: dict[str, Any]) -> int:
    harness.run(tasks)
    return harness.client.get_status(harness.last_run).copied_bytes


def test_each_job_that_runs_counts_with_its_own_copies(harness: CacheHarness) -> None:
    tasks = {"align": ALIGN}
    assert (predict(harness, tasks), run(harness, tasks)) == (3003, 3003)
    assert (predict(harness, tasks), run(harness, tasks)) == (0, 0)
    harness.write("B", "22")
    assert (predict(harness, tasks), run(harness, tasks)) == (1002, 1002)


def test_output_counts_as_soon_as_it_exists(harness: CacheHarness) -> None:
    index = {"argv": ["work"], "outputs": ["index"], "env": {"SIZE": "500"}}
    tasks = {"index": index, "align": ALIGN | {"inputs": ["index", "{{ item }}"]}}
    assert (predict(harness, tasks), run(harness, tasks)) == (3, 1503)
    harness.write("B", "22")
    assert predict(harness, tasks) == 502


@pytest.mark.parametrize(("fields", "expected"), [
    ({"workdir": "project"}, 0),
    ({"input_mode": "symlink"}, 0),
    ({"cache": False}, 3003),
    ({"needs": ["first"], "shell": "echo {{ tasks.first.output }}"}, 3003),
    ({"pip": ["numpy"]}, 3003),
])  # fmt: skip
def test_dry_run_follows_the_fields_of_a_job(harness: CacheHarness, fields: dict[str, Any], expected: int) -> None:
    align = {"shell": "work", "for_each": ["A", "B", "C"], "inputs": ["ref", "{{ item }}"], "outputs": "{{ item }}.out"}
    assert predict(harness, {"first": {"shell": "true"}, "align": align | fields}) == expected


def test_clones_do_not_count(harness: CacheHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(input_examination, "can_clone", lambda *_: True)
    assert (predict(harness, {"align": ALIGN}), run(harness, {"align": ALIGN})) == (0, 0)
