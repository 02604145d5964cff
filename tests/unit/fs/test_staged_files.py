"""Tests that rerunning a stage task removes the files that it no longer stages."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.support.transfers import open_transfers
from warrener.core.ids import InstanceId, RunId
from warrener.core.task_kinds import TaskKind
from warrener.fs.site_layout import SiteLayout
from warrener.fs.work_directory import remove_stale_outputs
from warrener.messages.dispatches import Dispatch
from warrener.worker.executor import AssignedAttempt
from warrener_services.data_staging.executor import StageExecutor

RUN = RunId("0123456789abcdef")


class Staging:
    """A source directory, and the run directory that it is staged into."""

    def __init__(self, directory: Path) -> None:
        self.site, self._source = SiteLayout("here", directory / "site"), directory / "source"
        self.run = self.site.get_run_dir(RUN)
        self.run.mkdir(parents=True)

    @property
    def files(self) -> str:
        return "".join(sorted(path.name for path in self.run.glob("in/*")))

    async def stage(self, names: str, *, n: int = 0, attempt: int = 1, iteration: int = 1) -> None:
        """Stage a directory that has one file for each character of `names`."""
        shutil.rmtree(self._source, ignore_errors=True)
        self._source.mkdir()
        for name in names:
            (self._source / name).write_text(name)
        dispatch = Dispatch(
            run=RUN, n=n, attempt=attempt, iteration=iteration, task_name="get", workflow="w", task_kind=TaskKind.STAGE,
            body={"items": [{"from": f"file:{self._source}/", "to": "in/"}]},
        )  # fmt: skip
        transfers = open_transfers(self.site, stage_roots=[self._source])
        await StageExecutor(transfers).execute(
            AssignedAttempt(dispatch, self.site, "", InstanceId("b"), None, lambda *_: None)
        )
        await transfers.close()


@pytest.fixture
async def staging(tmp_path: Path) -> Staging:
    staging = Staging(tmp_path)
    await staging.stage("abc")
    return staging


async def test_rerun_removes_files_that_the_source_no_longer_has(staging: Staging) -> None:
    await staging.stage("ad", attempt=2)
    assert staging.files == "ad"


async def test_rerun_keeps_files_that_were_changed_or_that_another_task_has_staged(staging: Staging) -> None:
    await staging.stage("b", n=1)
    (staging.run / "in/c").write_text("changed")
    await staging.stage("d", attempt=2)
    assert staging.files == "bcd"


async def test_iterations_add_files_until_the_loop_starts_over(staging: Staging) -> None:
    await staging.stage("d", attempt=2, iteration=2)
    assert staging.files == "abcd"
    await staging.stage("a", attempt=3)
    assert staging.files == "a"


async def test_files_of_a_replaced_item_are_removed_unless_a_new_item_has_staged_them(staging: Staging) -> None:
    await staging.stage("b", n=1)
    remove_stale_outputs(staging.site.work_dir, RUN, staging.run, [(0, 0, 1)])
    assert staging.files == "b"
