"""An input `X` brings the files `X.*`, and the plan names an index that a job cannot get."""

from __future__ import annotations

import os
import time
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from warrener.files.base import UploadedFiles
from warrener.files.local_access import LocalAccess
from warrener.files.manifest import UPLOAD_STORE, Entry, FileView, Manifest
from warrener.workflows.job_inputs import InputResolver, SourceReader
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunAttributes
from warrener.workflows.sources import list_sources
from warrener.workflows.spec.task_kinds import JobSpec

ACCESS = LocalAccess(trusts_workflows=True)


@pytest.fixture
def project(tmp_path: Path) -> Path:
    for name in ("g.fa", "g.fa.fai", "g.fa.gz", "g.fasta", "g.fa.d/x", "a.bam.crai", ".env", ".env.production"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).touch()
    return tmp_path


def resolve(project: Path | None, *layers: list[Entry], upload: UploadedFiles | None = None, **job: Any) -> list[str]:
    spec, reader = (
        JobSpec(**{"shell": "true", "directory": project and str(project), **job}),
        SourceReader(ACCESS, None),
    )
    inputs = InputResolver(spec, FileView(enumerate(map(Manifest, layers))), reader, upload).resolve()
    return [entry.path for entry in (*inputs.entries, *reader.list_absolute(inputs.absolute, "here"))]


def parse(tasks: dict[str, Any], **top: Any) -> WorkflowDefinition:
    jobs = {name: {"shell": "true", **task} for name, task in tasks.items()}
    return WorkflowDefinition.parse({"workflow": "w", "tasks": jobs, **top})


@pytest.mark.parametrize(("job", "expected"), [
    ({"inputs": ["g.fa"]}, ["g.fa", "g.fa.fai", "g.fa.gz"]),
    ({"inputs": ["*.fa"]}, ["g.fa", "g.fa.fai", "g.fa.gz"]),
    ({"shell": "gzip g.fa", "outputs": ["g.fa.gz"]}, ["g.fa", "g.fa.fai"]),
    ({"shell": "gzip < g.fa > g.fa.gz"}, ["g.fa", "g.fa.fai"]),
    ({"inputs": [".env"]}, [".env"]),
])  # fmt: skip
def test_source_brings_the_same_companions_when_it_is_uploaded(project: Path, job: Any, expected: list[str]) -> None:
    sources = list_sources(parse({"t": job}, directory=str(project)), {})
    upload = UploadedFiles(Manifest(entry._replace(source="", store=UPLOAD_STORE) for entry in sources), project)
    assert resolve(project, **job) == resolve(None, upload=upload, **job) == expected


@pytest.mark.parametrize(
    "suffix", ["md5", "MD5", "md5sum", "sha256", "fai.md5", "md5.txt", "bak", "bak2", "old", "fai~"]
)
def test_checksum_or_backup_is_no_companion(project: Path, suffix: str) -> None:
    (project / f"g.fa.{suffix}").touch()
    assert resolve(project, inputs=["g.fa"]) == ["g.fa", "g.fa.fai", "g.fa.gz"]


def test_backup_that_is_an_input_brings_its_own_index(project: Path) -> None:
    (project / "g.fa.old").touch()
    (project / "g.fa.old.fai").touch()
    assert resolve(project, inputs=["g.fa.old"]) == ["g.fa.old", "g.fa.old.fai"]


def test_absolute_input_brings_its_companions(project: Path) -> None:
    assert resolve(None, inputs=[f"{project}/g.fa"]) == [f"{project}/g.fa{end}" for end in ("", ".fai", ".gz")]


def test_output_brings_upstream_companions_that_are_kept_for_the_job(project: Path) -> None:
    earlier = [Entry("a.bam.unsorted", "file", tag="1"), Entry("a.bam.csi", "file"), Entry("a.bam.md5", "file")]
    producer = [Entry("a.bam", "file", tag="2"), Entry("a.bam.bai", "file", tag="3")]
    assert resolve(project, earlier, producer, inputs=["a.bam"]) == ["a.bam", "a.bam.bai", "a.bam.csi"]


def test_leftover_of_an_output_is_no_companion(project: Path) -> None:
    tasks = {"pack": {"outputs": "{{ params.ref }}.gz"}, "read": {"inputs": "g.fa"}}
    definition = parse(tasks, params={"ref": "g.fa"}, directory=str(project))
    spec = definition.plan({}, run=RunAttributes("0" * 16, "ada")).tasks[1].spec
    assert resolve(project, inputs=["g.fa"], companion_outputs=spec["companion_outputs"]) == ["g.fa", "g.fa.fai"]


def test_jobs_share_the_listing_of_an_unchanged_directory(project: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    resolve(project, inputs=["g.fasta"])
    (project / "g.fasta.fai").touch()
    monkeypatch.setattr(os, "listdir", listdir := Mock(wraps=os.listdir))
    monkeypatch.setattr(time, "time", Mock(return_value=time.time() + 60))
    assert [resolve(project, inputs=["g.fasta"]) for _ in range(3)] == [["g.fasta", "g.fasta.fai"]] * 3
    assert listdir.call_count == 1


BAM = "bam/{{ item }}.bam"
INDEX = {"inputs": BAM, "outputs": f"{BAM}.bai"}


@pytest.mark.parametrize(("tasks", "entry"), [
    ({"call": {"inputs": BAM}}, f'"{BAM}.bai"'),
    ({"call": {"inputs": "bam/*.bam", "shell": "ls bam"}}, '"bam/*.bam.bai"'),
    ({"call": {"inputs": BAM}, "other": {"inputs": "bam/"}}, f'"{BAM}.bai"'),
    ({"call": {"inputs": "bam/A.bam", "needs": ["index"]}, "index": INDEX | {"temporary": True}}, '"bam/A.bam.bai"'),
    ({"call": {"inputs": "bam/A.bam", "needs": ["index"]}}, ""),
    ({"call": {"inputs": [BAM, f"{BAM}.bai"]}}, ""),
    ({"call": {"inputs": BAM}, "other": {"inputs": "bam/*.bai"}}, ""),
    ({"call": {"inputs": BAM}, "index": INDEX | {"needs": ["call"]}}, ""),
    ({"call": {"inputs": BAM, "outputs": f"{BAM}.csi"}}, ""),
])  # fmt: skip
def test_plan_names_an_index_that_a_job_cannot_get(tasks: dict[str, Any], entry: str) -> None:
    definition = parse({"align": {"for_each": ["A"], "outputs": BAM}, "index": INDEX, **tasks})
    assert definition.task_templates[2].spec.get("index_hint", "").partition("add to inputs: ")[2] == entry
