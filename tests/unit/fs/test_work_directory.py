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
        self.own(1).prepare(self.run)
        write(self.own(1).files_dir, {"done/x": "new", "table": "new", "new/deep/file": "new", "waste": "new"})

    def own(self, attempt: int) -> AttemptWorkDirectory:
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


def moves(testbed: WorkDirTestbed) -> None:
    testbed.own(1).commit_outputs(OUTPUTS, testbed.run)


def moves_some(testbed: WorkDirTestbed) -> None:
    moving = testbed.own(1)._create_manifest(OUTPUTS, testbed.run, (), 1)
    for number, name in enumerate(moving.names[:2]):
        _move_output(testbed.own(1).directory, number, name, testbed.run)


def killed_at_each_step(
    directory: Path, work: Callable[[WorkDirTestbed], None], before: Callable[[WorkDirTestbed], None] = lambda _: None
) -> Iterator[WorkDirTestbed]:
    """Run `work` in a child process that is killed at each file operation in turn, and yield each resulting testbed."""
    for last in count():
        place = WorkDirTestbed(directory / str(last))
        before(place)
        child = os.fork()
        if not child:
            left = iter(range(last))
            for name in STEPS:
                setattr(os, name, dying(getattr(os, name), left))
            work(place)
            os._exit(0)
        has_ended = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
        yield place
        if has_ended:
            assert last > 5, "nothing was killed"
            return


def dying(step: Callable[..., object], left: Iterator[int]) -> Callable[..., object]:
    def act(*args: object, **named: object) -> object:
        if next(left, None) is None:
            os._exit(9)
        return step(*args, **named)

    return act


def test_restarted_worker_finishes_interrupted_commit(tmp_path: Path) -> None:
    for place in killed_at_each_step(tmp_path, moves):
        moves(place)
        assert place.files == NEW


def test_rollback_of_interrupted_commit_leaves_all_outputs_or_none(tmp_path: Path) -> None:
    for place in killed_at_each_step(tmp_path, moves):
        place.own(1).roll_back_outputs(place.run)
        assert place.files in (OLD, NEW)


def test_interrupted_rollback_can_be_repeated(tmp_path: Path) -> None:
    for place in killed_at_each_step(
        tmp_path, lambda place: place.own(1).roll_back_outputs(place.run), before=moves_some
    ):
        place.own(1).roll_back_outputs(place.run)
        assert place.files == OLD


def test_next_attempt_rolls_back_partial_commit_and_fences_first_attempt(tmp_path: Path) -> None:
    for place in killed_at_each_step(tmp_path, lambda place: place.own(2).prepare(place.run), before=moves_some):
        place.own(2).prepare(place.run)
        with pytest.raises(TaskFailedError) as late:
            moves(place)
        assert late.value.cause is FailureCause.LOST
        assert place.files == OLD
        place.own(2).remove()
        assert list(place.work.iterdir()) == []


def test_lost_attempt_cannot_start_after_its_successor(testbed: WorkDirTestbed) -> None:
    testbed.own(3).prepare(testbed.run)
    with pytest.raises(TaskFailedError, match="a later attempt of the task has started"):
        testbed.own(2).prepare(testbed.run)


def test_no_output_is_committed_if_one_is_missing(testbed: WorkDirTestbed) -> None:
    with pytest.raises(TaskFailedError, match="its output forgotten does not exist"):
        testbed.own(1).commit_outputs([*OUTPUTS, "forgotten"], testbed.run)
    assert testbed.files == OLD


def test_output_nested_in_another_is_committed_with_it(testbed: WorkDirTestbed) -> None:
    testbed.own(1).commit_outputs(["done/x", "done", "*ble"], testbed.run)
    assert testbed.files == {"done": None, "done/x": "new", "table": "new", "other": "old"}


def test_starting_attempt_does_not_empty_trash_of_other_attempts(testbed: WorkDirTestbed) -> None:
    testbed.own(1).prepare(testbed.run)
    gone = {path.name for path in testbed.work.glob(".trash-*")}
    AttemptWorkDirectory(testbed.work, AttemptRef(RUN, 4, 1)).prepare(testbed.run)
    assert gone == {path.name for path in testbed.work.glob(".trash-*")} != set()
    testbed.own(1).remove()
    assert not list(testbed.work.glob(".trash-*"))


def replaces_inputs(testbed: WorkDirTestbed) -> None:
    testbed.own(1).commit_outputs(OUTPUTS, testbed.run, inputs=["table"])
    testbed.own(1).remove()


def test_next_attempt_finds_the_original_files_wherever_the_first_was_killed(tmp_path: Path) -> None:
    for place in killed_at_each_step(tmp_path, replaces_inputs):
        place.own(2).prepare(place.run)
        assert place.files == OLD


def test_interrupted_rollback_is_finished_by_the_following_attempt(tmp_path: Path) -> None:
    for place in killed_at_each_step(tmp_path, lambda place: place.own(2).prepare(place.run), before=replaces_inputs):
        place.own(2).remove()
        place.own(3).prepare(place.run)
        assert place.files == OLD


@pytest.mark.parametrize(
    ("name", "is_input"),
    [("table", True), ("./ta*", True), ("done/stale", True), ("d*/x", True), ("new", True), ("other", False),
     ("new/deep/sibling", False)],
)  # fmt: skip
def test_replaced_files_are_retained_only_if_outputs_overlap_inputs(
    testbed: WorkDirTestbed, name: str, is_input: bool
) -> None:
    testbed.own(1).commit_outputs(OUTPUTS, testbed.run, inputs=[name])
    testbed.own(1).remove()
    assert not list(testbed.run.parent.rglob("waste"))
    testbed.own(2).prepare(testbed.run)
    assert testbed.files == (OLD if is_input else NEW)


def test_next_iteration_builds_on_the_outputs_of_the_previous_one(testbed: WorkDirTestbed) -> None:
    replaces_inputs(testbed)
    testbed.own(2).prepare(testbed.run, iteration=2)
    assert testbed.files == NEW


def test_rollback_keeps_what_another_task_has_written_since(testbed: WorkDirTestbed) -> None:
    replaces_inputs(testbed)
    write(testbed.run, {"table": "newer", "done/y": "newer"})
    testbed.own(2).prepare(testbed.run)
    assert testbed.files == {"done": None, "done/x": "new", "done/y": "newer", "table": "newer", "other": "old"}


def test_stale_attempt_does_not_roll_back_its_finished_successor(testbed: WorkDirTestbed) -> None:
    replaces_inputs(testbed)
    with pytest.raises(TaskFailedError, match="a later attempt of the task has started"):
        testbed.own(0).prepare(testbed.run)
    assert testbed.files == NEW


def test_rerun_removes_the_outputs_that_the_job_no_longer_produces(testbed: WorkDirTestbed) -> None:
    moves(testbed)
    testbed.own(1).remove()
    write(testbed.run, {"done/y": "written by another task"})
    testbed.own(2).prepare(testbed.run)
    write(testbed.own(2).files_dir, {"table": "newer"})
    testbed.own(2).commit_outputs(["table"], testbed.run)
    expected = {"done": None, "done/x": "new", "done/y": "written by another task", "table": "newer", "other": "old"}
    assert testbed.files == expected


@pytest.mark.parametrize(
    ("ranges", "is_stale"), [([(0, 1, 9), (2, 3, 1)], True), ([(4, 9, 9)], False), ([(3, 3, 0)], False)]
)
def test_outputs_of_other_tasks_are_removed_only_if_they_are_stale(
    testbed: WorkDirTestbed, ranges: list[tuple[int, int, int]], is_stale: bool
) -> None:
    moves(testbed)
    testbed.own(1).remove()
    remove_stale_outputs(testbed.work, RUN, testbed.run, ranges)
    assert testbed.files == ({"other": "old"} if is_stale else NEW)


def test_removing_stale_outputs_restores_inputs_that_were_changed_in_place(testbed: WorkDirTestbed) -> None:
    replaces_inputs(testbed)
    remove_stale_outputs(testbed.work, RUN, testbed.run, [(3, 3, 1)])
    assert testbed.files == OLD


def iterate(testbed: WorkDirTestbed, attempt: int, iteration: int) -> None:
    """Run an iteration that changes `table` in place and adds one new file."""
    own, name = testbed.own(attempt), f"parts/{iteration}"
    own.prepare(testbed.run, iteration)
    write(own.files_dir, {"table": f"iteration {iteration}", name: "new"})
    own.commit_outputs(["table", name], testbed.run, inputs=["table"], iteration=iteration)
    own.remove()


def loops(testbed: WorkDirTestbed) -> None:
    replaces_inputs(testbed)
    iterate(testbed, 2, 2)
    iterate(testbed, 3, 3)


@pytest.mark.parametrize("last_iteration_fails", [False, True])
def test_loop_that_starts_over_finds_the_inputs_of_its_first_iteration(
    testbed: WorkDirTestbed, last_iteration_fails: bool
) -> None:
    loops(testbed)
    if last_iteration_fails:
        testbed.own(4).prepare(testbed.run, 4)
        testbed.own(4).remove()
    testbed.own(5).prepare(testbed.run)
    assert testbed.files == OLD


def test_another_attempt_of_an_iteration_finds_the_outputs_of_the_previous_iteration(testbed: WorkDirTestbed) -> None:
    loops(testbed)
    testbed.own(4).prepare(testbed.run, 3)
    assert testbed.files == NEW | {"table": "iteration 2", "parts": None, "parts/2": "new"}


def test_loop_can_start_over_wherever_an_iteration_was_killed(tmp_path: Path) -> None:
    for place in killed_at_each_step(
        tmp_path, lambda place: place.own(2).prepare(place.run, 2), before=replaces_inputs
    ):
        place.own(3).prepare(place.run)
        assert place.files == OLD


def test_removing_the_stale_outputs_of_a_loop_restores_its_first_inputs(testbed: WorkDirTestbed) -> None:
    loops(testbed)
    remove_stale_outputs(testbed.work, RUN, testbed.run, [(3, 3, 3)])
    assert testbed.files == OLD
