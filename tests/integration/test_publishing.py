"""The stage worker's use of the workflow's directory: `publish`, relative `file:` URLs and file sensors."""

from __future__ import annotations

import errno
import os
from pathlib import Path
from typing import Any

import pytest

from tests.support.transfers import open_transfers
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.ids import InstanceId, RunId
from warrener.core.task_kinds import TaskKind
from warrener.fs import job_files
from warrener.fs.site_layout import SiteLayout
from warrener.messages.dispatches import Dispatch
from warrener.messages.sensors import SensorCheck
from warrener.transfers import receiver
from warrener.worker.executor import AssignedAttempt
from warrener_services.data_staging.executor import StageExecutor

RUN = RunId("0123456789abcdef")


class Testbed:
    """A project, and a run directory with some outputs."""

    __test__ = False

    def __init__(self, root: Path) -> None:
        self.root, self.site, self.project = root, SiteLayout("here", root / "site"), root / "shared/project"
        self.run_dir, self.results = self.site.get_run_dir(RUN), self.project / "results"
        self.project.mkdir(parents=True)
        write(self.run_dir, {"calls/a.vcf": "a", "calls/b.vcf": "b", "plots/q.svg": "q", "plots/q.log": "log"})
        self.settings: dict[str, Any] = {"trust_workflow_directories": True}

    async def stage(self, **body: Any) -> Any:
        dispatch = Dispatch(
            run=RUN, n=0, attempt=1, task_name="t", workflow="w", task_kind=TaskKind.STAGE,
            body={"directory": str(self.project), **body},
        )  # fmt: skip
        assignment = AssignedAttempt(dispatch, self.site, "", InstanceId("b"), None, lambda *_: None)
        return await StageExecutor(open_transfers(self.site, **self.settings)).execute(assignment)


def write(directory: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)


def read(directory: Path) -> dict[str, str]:
    return {str(path.relative_to(directory)): path.read_text() for path in directory.rglob("*") if path.is_file()}


@pytest.fixture
def testbed(tmp_path: Path) -> Testbed:
    return Testbed(tmp_path)


async def test_publish_replaces_only_files_that_differ_and_never_links(testbed: Testbed) -> None:
    write(testbed.results, {"calls/a.vcf": "a", "calls/b.vcf": "x", "notes": "mine"})
    (testbed.run_dir / "calls/latest.vcf").symlink_to("b.vcf")
    before = (testbed.results / "calls/a.vcf").stat()
    output = await testbed.stage(publish={"files": ["calls/", "plots/*.svg", "of-a-skipped-task"]})
    published = {"calls/a.vcf": "a", "calls/b.vcf": "b", "calls/latest.vcf": "b", "plots/q.svg": "q"}
    assert read(testbed.results) == published | {"notes": "mine"}
    assert ([file["path"] for file in output["files"]], output["directory"]) == ([*published], str(testbed.results))
    after = (testbed.results / "calls/a.vcf").stat()
    assert (after.st_ino, after.st_mtime_ns) == (before.st_ino, before.st_mtime_ns)
    assert all(not (testbed.results / name).is_symlink() for name in published)
    assert all((testbed.results / name).stat().st_nlink == 1 for name in published)


async def test_full_disk_leaves_all_earlier_results(testbed: Testbed, monkeypatch: pytest.MonkeyPatch) -> None:
    def copy_range(source: int, target: int, *_: int) -> None:
        if os.pread(source, 1, 0) == b"b":
            raise OSError(errno.ENOSPC, "No space left on device")
        os.write(target, b"a")

    write(testbed.results, earlier := {"calls/a.vcf": "old", "calls/b.vcf": "old"})
    monkeypatch.setattr(job_files, "try_reflink", lambda *_: False)
    monkeypatch.setattr(job_files, "_copy_range", copy_range)
    with pytest.raises(TaskFailedError, match="No space left"):
        await testbed.stage(publish={"files": ["calls"]})
    assert read(testbed.results) == earlier


@pytest.mark.parametrize("body", [
    {"publish": {"files": ["calls"], "to": "out"}},
    {"publish": {"files": ["calls"], "to": "../../outside"}},
    {"publish": {"files": ["leak"]}},
    {"items": [{"from": "file:out/secret", "to": "x"}]},
    {"items": [{"from": "calls/a.vcf", "to": "file:out/x"}]},
    {"items": [{"from": "file:secret", "to": "x"}], "directory": "ROOT/outside"},
    {"items": [{"from": "file:secret", "to": "x"}], "directory": "ROOT/shared/project/out"},
    {"items": [{"from": "file:secret", "to": "x"}], "directory": None},
    {"items": [{"from": "file:secret", "to": "x"}], "directory_inode": 1},
])  # fmt: skip
async def test_directory_gives_no_access_outside_roots_of_fleet(testbed: Testbed, body: dict[str, Any]) -> None:
    testbed.settings = {"stage_roots": [testbed.root / "shared"]}
    write(testbed.root, {"outside/secret": "secret", "shared/secret": "in the root", "shared/project/secret": "other"})
    (testbed.project / "out").symlink_to(testbed.root / "outside")
    (testbed.run_dir / "leak").symlink_to(testbed.root / "outside/secret")
    if body.get("directory"):
        body = body | {"directory": body["directory"].replace("ROOT", str(testbed.root))}
    with pytest.raises(TaskFailedError) as failed:
        await testbed.stage(**body)
    assert failed.value.cause is FailureCause.REJECTED
    assert read(testbed.root / "outside") == {"secret": "secret"}
    assert not (testbed.run_dir / "x").exists()
    assert not testbed.results.exists()


async def test_relative_urls_and_sensors_follow_symlinks_of_trusted_directory(testbed: Testbed) -> None:
    write(testbed.root, {"scratch/in/x": "x"})
    (testbed.project / "data").symlink_to(testbed.root / "scratch")
    await testbed.stage(items=[{"from": "file:data/in/", "to": "in/"}, {"from": "calls/", "to": "file:data/calls/"}])
    assert read(testbed.run_dir / "in") == {"x": "x"}
    assert read(testbed.root / "scratch/calls") == {"a.vcf": "a", "b.vcf": "b"}
    check = SensorCheck(type="file", location="data/in/x", directory=str(testbed.project))
    result = await StageExecutor(open_transfers(testbed.site, **testbed.settings)).check_sensor(check)
    assert result.state == "present"


async def test_trusted_directory_does_not_expose_keys(testbed: Testbed) -> None:
    write(testbed.project, {"keys/dispatch.key": "secret"})
    testbed.settings["keys"] = testbed.project / "keys"
    for body in (
        {"items": [{"from": "file:keys/dispatch.key", "to": "x"}]},
        {"publish": {"to": "keys", "files": "calls"}},
    ):
        with pytest.raises(TaskFailedError, match="Warrener's own directories"):
            await testbed.stage(**body)


async def test_cloned_file_is_hashed_and_not_written_again(testbed: Testbed, monkeypatch: pytest.MonkeyPatch) -> None:
    def reflink(source: int, target: int) -> bool:  # The file systems of most test machines cannot clone.
        return bool(os.pwrite(target, os.pread(source, 100, 0), 0))

    write(testbed.project, {"in": "data"})
    copied = await testbed.stage(items=[{"from": "file:in", "to": "x"}])
    monkeypatch.setattr(receiver, "try_reflink", reflink)
    monkeypatch.delattr(receiver.IncomingFile, "write")
    assert await testbed.stage(items=[{"from": "file:in", "to": "x"}]) == copied
    assert (testbed.run_dir / "x").read_text() == "data"


async def test_publish_names_the_matching_files_that_the_run_did_not_produce(testbed: Testbed) -> None:
    earlier = dict.fromkeys(("calls/a.vcf", "calls/old/c.vcf", "calls/.hidden", "plots/r.svg", "plots/mine.txt"), "x")
    write(testbed.results, earlier)
    output = await testbed.stage(publish={"files": ["calls/", "plots/*.svg"]})
    assert (output["leftovers"], output["leftover_count"]) == (["calls/old/c.vcf", "plots/r.svg"], 2)
    assert read(testbed.results).keys() >= earlier.keys()
