"""Tests for committing an attempt's outputs to the run directory, including a worker crash at every step."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path

import pytest

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.ids import AttemptRef, RunId
from warrener.fs.work_directory import AttemptWorkDirectory, _move_output, remove_stale_outputs

RUN = RunId("0123456789abcdef")
STEPS = ("rename", "mkdir", "rmdir", "unlink")
OUTPUTS = ["done", "table", "new/deep/file"]
OLD = {"done": None, "done/stale": "old", "table": "old", "other": "old"}
NEW = {
    "done": None, "done/x": "new", "table": "new", "other": "old",
    "new": None, "new/deep": None, "new/deep/file": "new",
}  # fmt: skip


class WorkDirTestbed:
    """A run directory with existing files, and an attempt that has succeeded but has not committed its outputs."""

    def __init__(self, directory: Path) -> None:
        self.run, self.work = directory / "run", directory / "work"
        write(self.run, OLD)
        self.get_attempt_dir(1).prepare(self.run)
        write(
            self.get_attempt_dir(1).files_dir, {"done/x": "new", "table": "new", "new/deep/file": "new", "waste": "new"}
        )

    def get_attempt_dir(self, attempt: int) -> AttemptWorkDirectory:
        return AttemptWorkDirectory(self.work, AttemptRef(RUN, 3, attempt))

    @property
    def files(self) -> dict[str, str | None]:
        return {
            str(path.relative_to(self.run)): None if path.is_dir() else path.read_text()
            for path in self.run.rglob("*")
        }  # fmt: skip


def write(directory: Path, files: dict[str, str | None]) -> None:
    for name, text in files.items():
        if text is not None:
            (directory / name).parent.mkdir(parents=True, exist_ok=True)
            (directory / name).write_text(text)


@pytest.fixture
def testbed(tmp_path: Path) -> WorkDirTestbed:
    return WorkDirTestbed(tmp_path)


def commit_all_outputs(testbed: WorkDirTestbed) -> None:
    testbed.get_attempt_dir(1).commit_outputs(OUTPUTS, testbed.run)


def commit_some_outputs(testbed: WorkDirTestbed) -> None:
    manifest = testbed.get_attempt_dir(1)._create_manifest(OUTPUTS, testbed.run, (), 1)
    for number, name in enumerate(manifest.names[:2]):
        _move_output(testbed.get_attempt_dir(1).directory, number, name, testbed.run)


def killed_at_each_step(
    directory: Path, work: Callable[[WorkDirTestbed], None], before: Callable[[WorkDirTestbed], None] = lambda _: None
) -> Iterator[WorkDirTestbed]:
    """Run `work` in a child process that is killed at each file operation in turn, and yield each resulting testbed."""
    for last in count():
        testbed = WorkDirTestbed(directory / str(last))
        before(testbed)
        child = os.fork()
        if not child:
            left = iter(range(last))
            for name in STEPS:
                setattr(os, name, exit_after_steps(getattr(os, name), left))
            work(testbed)
            os._exit(0)
        has_ended = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
        yield testbed
        if has_ended:
            assert last > 5, "nothing was killed"
            return


def exit_after_steps(step: Callable[..., object], left: Iterator[int]) -> Callable[..., object]:
    def act(*args: object, **named: object) -> object:
        if next(left, None) is None:
            os._exit(9)
        return step(*args, **named)

    return act


def test_restarted_worker_finishes_interrupted_commit(tmp_path: Path) -> None:
    for testbed in killed_at_each_step(tmp_path, commit_all_outputs):
        commit_all_outputs(testbed)
        assert testbed.files == NEW


@pytest.mark.expensive
def test_rollback_of_interrupted_commit_leaves_all_outputs_or_none(tmp_path: Path) -> None:
    for testbed in killed_at_each_step(tmp_path, commit_all_outputs):
        testbed.get_attempt_dir(1).roll_back_outputs(testbed.run)
        assert testbed.files in (OLD, NEW)


def test_interrupted_rollback_can_be_repeated(tmp_path: Path) -> None:
    for testbed in killed_at_each_step(
        tmp_path, lambda testbed: testbed.get_attempt_dir(1).roll_back_outputs(testbed.run), before=commit_some_outputs
    ):
        testbed.get_attempt_dir(1).roll_back_outputs(testbed.run)
        assert testbed.files == OLD


def test_next_attempt_rolls_back_partial_commit_and_fences_first_attempt(tmp_path: Path) -> None:
    for testbed in killed_at_each_step(
        tmp_path, lambda testbed: testbed.get_attempt_dir(2).prepare(testbed.run), before=commit_some_outputs
    ):
        testbed.get_attempt_dir(2).prepare(testbed.run)
        with pytest.raises(TaskFailedError) as late:
            commit_all_outputs(testbed)
        assert late.value.cause is FailureCause.LOST
        assert testbed.files == OLD
        testbed.get_attempt_dir(2).remove()
        assert list(testbed.work.iterdir()) == []


def test_lost_attempt_cannot_start_after_its_successor(testbed: WorkDirTestbed) -> None:
    testbed.get_attempt_dir(3).prepare(testbed.run)
    with pytest.raises(TaskFailedError, match="a later attempt of the task has started"):
        testbed.get_attempt_dir(2).prepare(testbed.run)


def test_no_output_is_committed_if_one_is_missing(testbed: WorkDirTestbed) -> None:
    with pytest.raises(TaskFailedError, match="its output forgotten does not exist"):
        testbed.get_attempt_dir(1).commit_outputs([*OUTPUTS, "forgotten"], testbed.run)
    assert testbed.files == OLD


def test_output_nested_in_another_is_committed_with_it(testbed: WorkDirTestbed) -> None:
    testbed.get_attempt_dir(1).commit_outputs(["done/x", "done", "*ble"], testbed.run)
    assert testbed.files == {"done": None, "done/x": "new", "table": "new", "other": "old"}


def test_starting_attempt_does_not_empty_trash_of_other_attempts(testbed: WorkDirTestbed) -> None:
    testbed.get_attempt_dir(1).prepare(testbed.run)
    gone = {path.name for path in testbed.work.glob(".trash-*")}
    AttemptWorkDirectory(testbed.work, AttemptRef(RUN, 4, 1)).prepare(testbed.run)
    assert gone == {path.name for path in testbed.work.glob(".trash-*")} != set()
    testbed.get_attempt_dir(1).remove()
    assert not list(testbed.work.glob(".trash-*"))


def commit_over_inputs(testbed: WorkDirTestbed) -> None:
    testbed.get_attempt_dir(1).commit_outputs(OUTPUTS, testbed.run, inputs=["table"])
    testbed.get_attempt_dir(1).remove()


@pytest.mark.expensive
def test_next_attempt_finds_the_original_files_wherever_the_first_was_killed(tmp_path: Path) -> None:
    for testbed in killed_at_each_step(tmp_path, commit_over_inputs):
        testbed.get_attempt_dir(2).prepare(testbed.run)
        assert testbed.files == OLD


@pytest.mark.expensive
def test_interrupted_rollback_is_finished_by_the_following_attempt(tmp_path: Path) -> None:
    for testbed in killed_at_each_step(
        tmp_path, lambda testbed: testbed.get_attempt_dir(2).prepare(testbed.run), before=commit_over_inputs
    ):
        testbed.get_attempt_dir(2).remove()
        testbed.get_attempt_dir(3).prepare(testbed.run)
        assert testbed.files == OLD


@pytest.mark.parametrize(
    ("name", "is_input"),
    [("table", True), ("./ta*", True), ("done/stale", True), ("d*/x", True), ("new", True), ("other", False),
     ("new/deep/sibling", False)],
)  # fmt: skip
def test_replaced_files_are_retained_only_if_outputs_overlap_inputs(
    testbed: WorkDirTestbed, name: str, is_input: bool
) -> None:
    testbed.get_attempt_dir(1).commit_outputs(OUTPUTS, testbed.run, inputs=[name])
    testbed.get_attempt_dir(1).remove()
    assert not list(testbed.run.parent.rglob("waste"))
    testbed.get_attempt_dir(2).prepare(testbed.run)
    assert testbed.files == (OLD if is_input else NEW)


def test_next_iteration_builds_on_the_outputs_of_the_previous_one(testbed: WorkDirTestbed) -> None:
    commit_over_inputs(testbed)
    testbed.get_attempt_dir(2).prepare(testbed.run, iteration=2)
    assert testbed.files == NEW


def test_rollback_keeps_what_another_task_has_written_since(testbed: WorkDirTestbed) -> None:
    commit_over_inputs(testbed)
    write(testbed.run, {"table": "newer", "done/y": "newer"})
    testbed.get_attempt_dir(2).prepare(testbed.run)
    assert testbed.files == {"done": None, "done/x": "new", "done/y": "newer", "table": "newer", "other": "old"}


def test_stale_attempt_does_not_roll_back_its_finished_successor(testbed: WorkDirTestbed) -> None:
    commit_over_inputs(testbed)
    with pytest.raises(TaskFailedError, match="a later attempt of the task has started"):
        testbed.get_attempt_dir(0).prepare(testbed.run)
    assert testbed.files == NEW


def test_rerun_removes_the_outputs_that_the_job_no_longer_produces(testbed: WorkDirTestbed) -> None:
    commit_all_outputs(testbed)
    testbed.get_attempt_dir(1).remove()
    write(testbed.run, {"done/y": "written by another task"})
    testbed.get_attempt_dir(2).prepare(testbed.run)
    write(testbed.get_attempt_dir(2).files_dir, {"table": "newer"})
    testbed.get_attempt_dir(2).commit_outputs(["table"], testbed.run)
    expected = {"done": None, "done/x": "new", "done/y": "written by another task", "table": "newer", "other": "old"}
    assert testbed.files == expected


@pytest.mark.parametrize(
    ("ranges", "is_stale"), [([(0, 1, 9), (2, 3, 1)], True), ([(4, 9, 9)], False), ([(3, 3, 0)], False)]
)
def test_outputs_of_other_tasks_are_removed_only_if_they_are_stale(
    testbed: WorkDirTestbed, ranges: list[tuple[int, int, int]], is_stale: bool
) -> None:
    commit_all_outputs(testbed)
    testbed.get_attempt_dir(1).remove()
    remove_stale_outputs(testbed.work, RUN, testbed.run, ranges)
    assert testbed.files == ({"other": "old"} if is_stale else NEW)


def test_removing_stale_outputs_restores_inputs_that_were_changed_in_place(testbed: WorkDirTestbed) -> None:
    commit_over_inputs(testbed)
    remove_stale_outputs(testbed.work, RUN, testbed.run, [(3, 3, 1)])
    assert testbed.files == OLD


def iterate(testbed: WorkDirTestbed, attempt: int, iteration: int) -> None:
    """Run an iteration that changes `table` in place and adds one new file."""
    own, name = testbed.get_attempt_dir(attempt), f"parts/{iteration}"
    own.prepare(testbed.run, iteration)
    write(own.files_dir, {"table": f"iteration {iteration}", name: "new"})
    own.commit_outputs(["table", name], testbed.run, inputs=["table"], iteration=iteration)
    own.remove()


def run_loop(testbed: WorkDirTestbed) -> None:
    commit_over_inputs(testbed)
    iterate(testbed, 2, 2)
    iterate(testbed, 3, 3)


@pytest.mark.parametrize("last_iteration_fails", [False, True])
def test_loop_that_starts_over_finds_the_inputs_of_its_first_iteration(
    testbed: WorkDirTestbed, last_iteration_fails: bool
) -> None:
    run_loop(testbed)
    if last_iteration_fails:
        testbed.get_attempt_dir(4).prepare(testbed.run, 4)
        testbed.get_attempt_dir(4).remove()
    testbed.get_attempt_dir(5).prepare(testbed.run)
    assert testbed.files == OLD


def test_another_attempt_of_an_iteration_finds_the_outputs_of_the_previous_iteration(testbed: WorkDirTestbed) -> None:
    run_loop(testbed)
    testbed.get_attempt_dir(4).prepare(testbed.run, 3)
    assert testbed.files == NEW | {"table": "iteration 2", "parts": None, "parts/2": "new"}


@pytest.mark.expensive
def test_loop_can_start_over_wherever_an_iteration_was_killed(tmp_path: Path) -> None:
    for testbed in killed_at_each_step(
        tmp_path, lambda testbed: testbed.get_attempt_dir(2).prepare(testbed.run, 2), before=commit_over_inputs
    ):
        testbed.get_attempt_dir(3).prepare(testbed.run)
        assert testbed.files == OLD


def test_removing_the_stale_outputs_of_a_loop_restores_its_first_inputs(testbed: WorkDirTestbed) -> None:
    run_loop(testbed)
    remove_stale_outputs(testbed.work, RUN, testbed.run, [(3, 3, 3)])
    assert testbed.files == OLD


def test_committed_outputs_and_their_directory_entries_are_on_disk(
    testbed: WorkDirTestbed, monkeypatch: pytest.MonkeyPatch
) -> None:
    def read(path: Path) -> object:
        return {child.name: child.stat().st_ino for child in path.iterdir()} if path.is_dir() else path.read_bytes()

    on_disk: dict[int, object] = {}
    monkeypatch.setattr(os, "fsync", lambda fd: on_disk.update({os.fstat(fd).st_ino: read(Path(f"/dev/fd/{fd}"))}))
    commit_all_outputs(testbed)
    for name in {".", *NEW} - {"other"}:
        assert on_disk.get((testbed.run / name).stat().st_ino) == read(testbed.run / name), name
