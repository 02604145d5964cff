"""The stage worker's use of the workflow's directory: `publish`, relative `file:` URLs and file sensors."""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Any

import pytest

from tests.contract.suites.transfers import read_file
from tests.support.staging import store_directory, write_outputs
from tests.support.transfers import open_transfers
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.files.transfers import receiver
from warrener.fs.site_layout import SiteLayout
from warrener.messages.dispatches import Dispatch
from warrener.messages.sensors import SensorCheck
from warrener.model.ids import InstanceId, RunId
from warrener.model.task_kinds import TaskKind
from warrener.worker.executor import AssignedAttempt
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunAttributes
from warrener_services.data_staging.executor import StageExecutor

RUN, LATER_RUN = RunId("0123456789abcdef"), RunId("0123456799abcdef")


class Testbed:
    """A project, and the outputs of a run in `run_dir`."""

    __test__ = False

    def __init__(self, root: Path) -> None:
        self.root, self.site, self.project = root, SiteLayout("here", root / "site"), root / "shared/project"
        self.run_dir, self.results = root / "outputs", self.project / "results"
        self.project.mkdir(parents=True)
        write(self.run_dir, {"calls/a.vcf": "a", "calls/b.vcf": "b", "plots/q.svg": "q", "plots/q.log": "log"})
        self.settings: dict[str, Any] = {"trust_workflow_directories": True}

    async def stage(self, run: RunId = RUN, **body: Any) -> Any:
        dispatch = Dispatch(
            run=run, n=0, attempt=1, task_name="t", workflow="w", task_kind=TaskKind.STAGE,
            body={"directory": str(self.project), **body}, layers=[store_directory(self.site, self.run_dir)],
        )  # fmt: skip
        self.assignment = AssignedAttempt(dispatch, self.site, "", InstanceId("b"), None, lambda *_: None)
        async with open_transfers(self.site, **self.settings) as transfers:
            output = await StageExecutor(transfers).execute(self.assignment)
        write_outputs(self.site, self.assignment.files, self.run_dir)
        return output


def write(directory: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)


def read(directory: Path) -> dict[str, str]:
    return {str(path.relative_to(directory)): path.read_text() for path in directory.rglob("*") if path.is_file()}


@pytest.fixture
def testbed(tmp_path: Path) -> Testbed:
    return Testbed(tmp_path)


async def test_publish_replaces_only_files_that_differ_and_keeps_only_inner_links(testbed: Testbed) -> None:
    write(testbed.results, {"calls/a.vcf": "a", "calls/b.vcf": "x", "notes": "mine"})
    (testbed.run_dir / "calls/latest.vcf").symlink_to("b.vcf")
    (testbed.run_dir / "calls/log").symlink_to("../plots/q.log")
    before = (testbed.results / "calls/a.vcf").stat()
    output = await testbed.stage(publish={"files": ["calls/", "plots/*.svg", "of-a-skipped-task"]})
    published = {
        "calls/a.vcf": "a",
        "calls/b.vcf": "b",
        "calls/latest.vcf": "b",
        "calls/log": "log",
        "plots/q.svg": "q",
    }
    assert read(testbed.results) == published | {"notes": "mine"}
    assert ([file["path"] for file in output["files"]], output["directory"]) == ([*published], str(testbed.results))
    after = (testbed.results / "calls/a.vcf").stat()
    assert (after.st_ino, after.st_mtime_ns) == (before.st_ino, before.st_mtime_ns)
    assert [name for name in published if (testbed.results / name).is_symlink()] == ["calls/latest.vcf"]
    (backup,) = (testbed.project / ".warrener/backups").iterdir()
    assert read(backup) == {"calls/b.vcf~": "x"}
    assert testbed.assignment.warning == f"moved your version of calls/b.vcf to {backup}/"
    assert all((testbed.results / name).stat().st_nlink == 1 for name in published)


@pytest.mark.parametrize(
    ("output", "expected"),
    [
        ("calls/{{ item }}.vcf", {"calls/a.vcf"}),
        ("calls/{{ params.name }}.vcf", {"calls/a.vcf", "calls/b.vcf"}),
        ("calls/{{ run.id }}.vcf", {"calls/a.vcf", "calls/b.vcf"}),
    ],
)
async def test_only_outputs_that_are_named_after_their_run_outlive_it_in_a_mirror(
    testbed: Testbed, output: str, expected: set[str]
) -> None:
    task = (
        {"for_each": [1], "outputs": output, "shell": "true"}
        if "item" in output
        else {"outputs": output, "shell": "true"}
    )
    definition = WorkflowDefinition.parse(
        {"workflow": "w", "params": {"name": ""}, "publish": {"files": "calls/", "mirror": True}, "tasks": {"t": task}}
    )
    for run in (RUN, LATER_RUN):
        await testbed.stage(run, **definition.plan({"name": run}, run=RunAttributes(run, "owner")).tasks[-1].spec)
        (testbed.run_dir / "calls/b.vcf").unlink(missing_ok=True)
    assert read(testbed.results).keys() == expected


async def test_bucket_follows_the_same_rules(testbed: Testbed, bucket) -> None:
    async def list_objects() -> dict[str, bytes]:
        async with open_transfers(testbed.site, **testbed.settings) as transfers:
            s3 = transfers.load("s3")
            urls = [file.path for file in await s3.list_files(bucket.url) if "published.json" not in file.path]
            return {
                re.sub(r".*/r/(\.warrener/backups/)[^/]*/|.*/r/", r"\1", url): await read_file(s3, url) for url in urls
            }

    testbed.settings["stage_roots"] = bucket.url
    publish = {"to": f"{bucket.url}/r", "files": ["calls/"], "mirror": True}
    bucket.write("r/calls/a.vcf", b"mine")
    bucket.write("r/calls/notes", b"notes")
    await testbed.stage(publish=publish)
    assert "moved your version of calls/a.vcf" in testbed.assignment.warning
    (testbed.run_dir / "calls/b.vcf").rename(testbed.run_dir / "calls/c.vcf")
    assert (await testbed.stage(LATER_RUN, publish=publish))["leftovers"] == ["calls/notes"]
    write(testbed.run_dir, {"calls/a.vcf": "older", "calls/d.vcf": "older"})
    await testbed.stage(RUN, publish=publish)
    assert f"the newer run {LATER_RUN}" in testbed.assignment.warning
    assert await list_objects() == {
        ".warrener/backups/calls/a.vcf": b"mine", "calls/a.vcf": b"a", "calls/c.vcf": b"b", "calls/notes": b"notes",
    }  # fmt: skip


@pytest.mark.parametrize("body", [
    {"publish": {"files": ["calls"], "to": "out"}},
    {"publish": {"files": ["calls"], "to": "../../outside"}},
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
