"""Which files of the workflow's directory a job gets."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from warrener.files.local_access import LocalAccess
from warrener.files.manifest import FileView
from warrener.workflows.job_inputs import InputResolver, JobInputs, SourceReader
from warrener.workflows.spec.task_kinds import JobSpec


def create_files(directory: Path, *names: str) -> None:
    for name in names:
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).touch()


def resolve(directory: Path, **job: Any) -> JobInputs:
    spec = JobSpec(**{"shell": "true", "directory": str(directory), **job})
    return InputResolver(spec, FileView(), SourceReader(LocalAccess(trusts_workflows=True), None)).resolve()


def list_files(inputs: JobInputs) -> list[str]:
    return [entry.path for entry in inputs.entries if entry.kind == "file"]


@pytest.mark.parametrize("inputs", [
    ["data/", "data/a.txt"],
    ["data/a.txt", "data/"],
    ["data/*.txt", "data/a.txt"],
    ["data/", "data/*.txt"],
    ["data/a.txt", "data/b.txt", "data/a.txt"],
])  # fmt: skip
def test_inputs_may_overlap(tmp_path: Path, inputs: list[str]) -> None:
    create_files(tmp_path, "data/a.txt", "data/b.txt")
    assert list_files(resolve(tmp_path, inputs=inputs)) == ["data/a.txt", "data/b.txt"]


@pytest.mark.parametrize("inputs", [["data/", "data/a.txt"], ["data/a.txt", "data/"]])
def test_file_that_one_entry_takes_is_not_reported_as_ignored_by_another(tmp_path: Path, inputs: list[str]) -> None:
    create_files(tmp_path, "data/a.txt", "data/b.txt")
    found = resolve(tmp_path, inputs=inputs, upstream_outputs=["data/*.txt"])
    assert list_files(found) == ["data/a.txt"]
    assert found.ignored == ["data/b.txt"]
