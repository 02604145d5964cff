"""The way of outputs into the run's folder, with a worker that is killed at each step of it."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path

import pytest

from warrener.core.errors import Cause, TaskFailed
from warrener.core.ids import AttemptRef, RunId
from warrener.fs.work_directory import OwnFolder, _move, remove_stale_outputs

RUN = RunId("0123456789abcdef")
STEPS = ("rename", "mkdir", "rmdir", "unlink")
OUTPUTS = ["done", "table", "new/deep/file"]
OLD = {"done": None, "done/stale": "old", "table": "old", "other": "old"}
NEW = {
    "done": None, "done/x": "new", "table": "new", "other": "old",
    "new": None, "new/deep": None, "new/deep/file": "new",
}  # fmt: skip


class Place:
    """A run's folder with older files, and an attempt that has succeeded."""

    def __init__(self, folder: Path) -> None:
        self.run, self.work = folder / "run", folder / "work"
        write(self.run, OLD)
        self.own(1).begin(self.run)
        write(self.own(1).files, {"done/x": "new", "table": "new", "new/deep/file": "new", "waste": "new"})

    def own(self, attempt: int) -> OwnFolder:
        return OwnFolder(self.work, AttemptRef(RUN, 3, attempt))

    @property
    def files(self) -> dict[str, str | None]:
        return {
            str(path.relative_to(self.run)): None if path.is_dir() else path.read_text()
            for path in self.run.rglob("*")
        }  # fmt: skip


def write(folder: Path, files: dict[str, str | None]) -> None:
    for name, text in files.items():
        if text is not None:
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            (folder / name).write_text(text)


@pytest.fixture
def place(tmp_path: Path) -> Place:
    return Place(tmp_path)


def moves(place: Place) -> None:
    place.own(1).move_outputs(OUTPUTS, place.run)


def moves_some(place: Place) -> None:
    moving = place.own(1)._begin_to_move(OUTPUTS, place.run, (), 1)
    for number, name in enumerate(moving.names[:2]):
        _move(place.own(1).folder, number, name, place.run)


def killed_at_each_step(
    folder: Path, work: Callable[[Place], None], before: Callable[[Place], None] = lambda _: None
) -> Iterator[Place]:
    """Yield a place for each step at which a process that does this work was killed."""
    for last in count():
        place = Place(folder / str(last))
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


def test_a_worker_that_was_killed_finishes_what_it_began(tmp_path: Path) -> None:
    for place in killed_at_each_step(tmp_path, moves):
        moves(place)
        assert place.files == NEW


def test_without_a_next_life_all_outputs_are_there_or_none(tmp_path: Path) -> None:
    for place in killed_at_each_step(tmp_path, moves):
        place.own(1).undo(place.run)
        assert place.files in (OLD, NEW)


def test_undoing_can_be_killed_as_well(tmp_path: Path) -> None:
    for place in killed_at_each_step(tmp_path, lambda place: place.own(1).undo(place.run), before=moves_some):
        place.own(1).undo(place.run)
        assert place.files == OLD


def test_another_attempt_undoes_what_was_half_done_and_the_first_one_changes_nothing_any_more(tmp_path: Path) -> None:
    for place in killed_at_each_step(tmp_path, lambda place: place.own(2).begin(place.run), before=moves_some):
        place.own(2).begin(place.run)
        with pytest.raises(TaskFailed) as late:
            moves(place)
        assert late.value.cause is Cause.LOST
        assert place.files == OLD
        place.own(2).remove()
        assert list(place.work.iterdir()) == []


def test_an_attempt_that_was_lost_does_not_begin_behind_its_successor(place: Place) -> None:
    place.own(3).begin(place.run)
    with pytest.raises(TaskFailed, match="another attempt of the task has begun"):
        place.own(2).begin(place.run)


def test_without_one_of_its_outputs_none_appears(place: Place) -> None:
    with pytest.raises(TaskFailed, match="its output forgotten is not there"):
        place.own(1).move_outputs([*OUTPUTS, "forgotten"], place.run)
    assert place.files == OLD


def test_an_output_within_another_one_goes_with_it(place: Place) -> None:
    place.own(1).move_outputs(["done/x", "done", "*ble"], place.run)
    assert place.files == {"done": None, "done/x": "new", "table": "new", "other": "old"}


def test_an_attempt_begins_without_removing_what_others_have_left(place: Place) -> None:
    place.own(1).begin(place.run)
    gone = {path.name for path in place.work.glob(".gone-*")}
    OwnFolder(place.work, AttemptRef(RUN, 4, 1)).begin(place.run)
    assert gone == {path.name for path in place.work.glob(".gone-*")} != set()
    place.own(1).remove()
    assert not list(place.work.glob(".gone-*"))


def replaces_inputs(place: Place) -> None:
    place.own(1).move_outputs(OUTPUTS, place.run, inputs=["table"])
    place.own(1).remove()


def test_next_attempt_finds_the_original_files_wherever_the_first_was_killed(tmp_path: Path) -> None:
    for place in killed_at_each_step(tmp_path, replaces_inputs):
        place.own(2).begin(place.run)
        assert place.files == OLD


def test_interrupted_rollback_is_finished_by_the_following_attempt(tmp_path: Path) -> None:
    for place in killed_at_each_step(tmp_path, lambda place: place.own(2).begin(place.run), before=replaces_inputs):
        place.own(2).remove()
        place.own(3).begin(place.run)
        assert place.files == OLD


@pytest.mark.parametrize(
    ("name", "is_input"),
    [("table", True), ("./ta*", True), ("done/stale", True), ("d*/x", True), ("new", True), ("other", False),
     ("new/deep/sibling", False)],
)  # fmt: skip
def test_replaced_files_are_retained_only_if_outputs_overlap_inputs(place: Place, name: str, is_input: bool) -> None:
    place.own(1).move_outputs(OUTPUTS, place.run, inputs=[name])
    place.own(1).remove()
    assert not list(place.run.parent.rglob("waste"))
    place.own(2).begin(place.run)
    assert place.files == (OLD if is_input else NEW)


def test_next_iteration_builds_on_the_outputs_of_the_previous_one(place: Place) -> None:
    replaces_inputs(place)
    place.own(2).begin(place.run, iteration=2)
    assert place.files == NEW


def test_rollback_keeps_what_another_task_has_written_since(place: Place) -> None:
    replaces_inputs(place)
    write(place.run, {"table": "newer", "done/y": "newer"})
    place.own(2).begin(place.run)
    assert place.files == {"done": None, "done/x": "new", "done/y": "newer", "table": "newer", "other": "old"}


def test_stale_attempt_does_not_roll_back_its_finished_successor(place: Place) -> None:
    replaces_inputs(place)
    with pytest.raises(TaskFailed, match="another attempt of the task has begun"):
        place.own(0).begin(place.run)
    assert place.files == NEW


def test_rerun_removes_the_outputs_that_the_job_no_longer_produces(place: Place) -> None:
    moves(place)
    place.own(1).remove()
    write(place.run, {"done/y": "written by another task"})
    place.own(2).begin(place.run)
    write(place.own(2).files, {"table": "newer"})
    place.own(2).move_outputs(["table"], place.run)
    expected = {"done": None, "done/x": "new", "done/y": "written by another task", "table": "newer", "other": "old"}
    assert place.files == expected


@pytest.mark.parametrize(
    ("ranges", "is_stale"), [([(0, 1, 9), (2, 3, 1)], True), ([(4, 9, 9)], False), ([(3, 3, 0)], False)]
)
def test_outputs_of_other_tasks_are_removed_only_if_they_are_stale(
    place: Place, ranges: list[tuple[int, int, int]], is_stale: bool
) -> None:
    moves(place)
    place.own(1).remove()
    remove_stale_outputs(place.work, RUN, place.run, ranges)
    assert place.files == ({"other": "old"} if is_stale else NEW)


def test_removing_stale_outputs_restores_inputs_that_were_changed_in_place(place: Place) -> None:
    replaces_inputs(place)
    remove_stale_outputs(place.work, RUN, place.run, [(3, 3, 1)])
    assert place.files == OLD


def iterate(place: Place, attempt: int, iteration: int) -> None:
    """Run an iteration that changes `table` in place and adds a file of its own."""
    own, name = place.own(attempt), f"parts/{iteration}"
    own.begin(place.run, iteration)
    write(own.files, {"table": f"iteration {iteration}", name: "new"})
    own.move_outputs(["table", name], place.run, inputs=["table"], iteration=iteration)
    own.remove()


def loops(place: Place) -> None:
    replaces_inputs(place)
    iterate(place, 2, 2)
    iterate(place, 3, 3)


@pytest.mark.parametrize("last_iteration_fails", [False, True])
def test_loop_that_starts_over_finds_the_inputs_of_its_first_iteration(
    place: Place, last_iteration_fails: bool
) -> None:
    loops(place)
    if last_iteration_fails:
        place.own(4).begin(place.run, 4)
        place.own(4).remove()
    place.own(5).begin(place.run)
    assert place.files == OLD


def test_another_attempt_of_an_iteration_finds_the_outputs_of_the_previous_iteration(place: Place) -> None:
    loops(place)
    place.own(4).begin(place.run, 3)
    assert place.files == NEW | {"table": "iteration 2", "parts": None, "parts/2": "new"}


def test_loop_can_start_over_wherever_an_iteration_was_killed(tmp_path: Path) -> None:
    for place in killed_at_each_step(tmp_path, lambda place: place.own(2).begin(place.run, 2), before=replaces_inputs):
        place.own(3).begin(place.run)
        assert place.files == OLD


def test_removing_the_stale_outputs_of_a_loop_restores_its_first_inputs(place: Place) -> None:
    loops(place)
    remove_stale_outputs(place.work, RUN, place.run, [(3, 3, 3)])
    assert place.files == OLD
