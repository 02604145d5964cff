"""Tests for staging job files to and from a remote host, which may be compromised."""

from __future__ import annotations

from collections.abc import AsyncIterator
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest

from warrener.core.errors import TaskFailedError
from warrener.core.task_kinds import TaskKind
from warrener.fs.job_files import JobFile
from warrener.fs.site_layout import SiteLayout
from warrener.messages.dispatches import Dispatch
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_services.job_submission.file_stager import JobFileStager

DATA = b"data"
DISPATCH = Dispatch(
    run="0123456789abcdef", n=1, attempt=1, task_name="fit", workflow="w", task_kind=TaskKind.JOB, body={}
)


def offered(name: str, **fields: Any) -> JobFile:
    return JobFile(name, "file", **{"mode": 0o4755, "size_bytes": 4, "sha256": sha256(DATA).hexdigest(), **fields})


class HostileHost:
    """A remote host that offers arbitrary files as a job's outputs."""

    def __init__(self, *files: JobFile) -> None:
        self.files, self.read = files, list[str]()

    async def fill_from_cache(self, *_: Any) -> list[str]:
        return ["0" * 64]

    async def upload(self, *_: Any) -> None:
        raise AssertionError

    async def keep_written_files(self, *_: Any) -> bool:
        return False

    async def cache_outputs(self, *_: Any) -> tuple[JobFile, ...]:
        return self.files

    async def download(self, _folder: Path, file: JobFile) -> AsyncIterator[bytes]:
        self.read.append(file.name)
        yield DATA


@pytest.fixture
def site(tmp_path: Path) -> SiteLayout:
    site = SiteLayout("here", tmp_path)
    site.get_run_dir(DISPATCH.run).mkdir(parents=True)
    return site


async def stage_and_download(site: SiteLayout, host: HostileHost, names: list[str]) -> None:
    stager = JobFileStager(host, site, SiteLayout("there", Path("/there")))  # type: ignore[arg-type]
    await stager.stage_inputs(DISPATCH, JobSpec(argv=["true"], outputs=["out"]))
    await stager.download_outputs(DISPATCH, names)
    await stager.commit_outputs(DISPATCH, names)


async def test_only_declared_outputs_are_downloaded(site: SiteLayout) -> None:
    names = ("done/a", "input", str(site.root / "x"), "../x")
    await stage_and_download(site, HostileHost(*map(offered, names)), ["done"])
    internal = {site.work_dir, site.root / "replaced"}
    files = [path for path in site.root.rglob("*") if path.is_file() and internal.isdisjoint(path.parents)]
    assert files == [site.get_run_dir(DISPATCH.run) / "done/a"]
    assert files[0].stat().st_mode & 0o7777 == 0o755


@pytest.mark.parametrize("files", [
    [offered("done/../../x")],
    [JobFile("done", "link", link="/etc"), offered("done/x")],
    [JobFile("done", "link", link="/etc/passwd")],
    [offered("done"), offered("done/x")],
    [offered("done/x", sha256="0" * 64)],
    [offered("done/x", size_bytes=3)],
    [offered("done/x", size_bytes=2**62)],
    [offered("done/x", size_bytes=-1)],
    [offered(f"done/{number}") for number in range(5)],
    [],
])  # fmt: skip
async def test_malicious_outputs_fail_job_and_leave_run_directory_empty(
    site: SiteLayout, monkeypatch: pytest.MonkeyPatch, files: list[JobFile]
) -> None:
    monkeypatch.setattr("warrener.fs.job_files.MAX_JOB_FILES", 4)
    with pytest.raises(TaskFailedError):
        await stage_and_download(site, HostileHost(*files), ["done"])
    assert list(site.get_run_dir(DISPATCH.run).iterdir()) == []


async def test_output_that_already_exists_locally_is_not_downloaded(site: SiteLayout) -> None:
    run = site.get_run_dir(DISPATCH.run)
    (run / "data").mkdir()
    (run / "data/same").write_bytes(DATA)
    (run / "data/other").write_bytes(b"atad")
    host = HostileHost(JobFile("data", "directory", 0o755), offered("data/same"), offered("data/other"))
    await stage_and_download(site, host, ["data"])
    assert host.read == ["data/other"]
    assert {path.name: path.read_bytes() for path in (run / "data").iterdir()} == {"same": DATA, "other": DATA}


async def test_request_for_unknown_digest_uploads_nothing(site: SiteLayout) -> None:
    (site.get_run_dir(DISPATCH.run) / "x").write_bytes(DATA)
    await JobFileStager(HostileHost(), site, SiteLayout("there", Path("/there"))).stage_inputs(
        DISPATCH, JobSpec(argv=["true"], inputs=["x"])
    )  # type: ignore[arg-type]


async def test_error_names_missing_input(site: SiteLayout) -> None:
    with pytest.raises(TaskFailedError, match="the job's input words is not in the run directory"):
        await JobFileStager(None, site).stage_inputs(DISPATCH, JobSpec(argv=["true"], inputs=["words"]))  # type: ignore[arg-type]
