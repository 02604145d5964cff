"""Deliveries to a real directory, with generated results, edits by the user and crashes."""

from __future__ import annotations

import json
import os
import shutil
import stat
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from itertools import count
from pathlib import Path
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from warrener.core.errors import TaskFailedError
from warrener.files.delivery import ContentNeededError, Delivery, open_delivery
from warrener.files.delivery_record import Publication
from warrener.files.digests import DigestCache
from warrener.files.directory_store import DirectoryStore
from warrener.files.local_access import LocalAccess
from warrener.files.manifest import Entry, overlay
from warrener.model.ids import new_run_id

Tree = dict[str, str]
"""The text of each file, `/` for a directory, and `-> target` for a link."""


class Project:
    def __init__(self, root: Path) -> None:
        self.directory, self.results = root / "project", root / "project/results"
        self.directory.mkdir()
        self.store = DirectoryStore(root / "store", DigestCache(root / "digests"))
        self.access = LocalAccess(trusts_workflows=True)

    def describe(self, tree: Tree) -> list[Entry]:
        def describe(path: str, text: str) -> Entry:
            if text == "/":
                return Entry(path, "directory", 0o750)
            if text.startswith("-> "):
                return Entry(path, "link", target=text[3:])
            return Entry(path, "file", 0o444, 10**18, len(text), self.store.add_bytes(text.encode()))

        return [describe(*item) for item in tree.items()]

    def publish(self, tree: Tree | list[Entry], second: int, workflow: str = "w", **fields) -> Delivery:
        """Publish `out`, which one job has made, as a run that was created at this second."""
        run = new_run_id(datetime.fromtimestamp(second, UTC), 0, Random(second))
        entries = self.describe(tree) if isinstance(tree, dict) else tree
        if members := [entry.path for entry in entries if entry.path.startswith("out") and entry.kind != "removed"]:
            fields = {"units": {"out": members}, "lineage": dict.fromkeys(members, ("out", ())), **fields}
        with open_delivery(self.results, self.store, self.directory, self.access) as delivery:
            delivery.place(entries, Publication(workflow, run, **{"patterns": ["out"], **fields}))
        return delivery


def read(directory: Path) -> Tree:
    return {
        str(path.relative_to(directory)): f"-> {path.readlink()}" if path.is_symlink() else path.read_text()
        for path in directory.rglob("*")
        if path.is_symlink() or path.is_file()
    }


@pytest.fixture
def project(tmp_path: Path) -> Project:
    return Project(tmp_path)


class Killed(BaseException):
    pass


@contextmanager
def kill_after(steps: int | None) -> Iterator[None]:
    """Make every change to a directory fail after some have been made, including those that would clean up."""
    made = count()

    def guard(function):
        def call(*args, **kwargs):
            if steps is not None and next(made) >= steps:
                raise Killed
            return function(*args, **kwargs)

        return call

    with pytest.MonkeyPatch.context() as patch, suppress(Killed):
        patch.setattr("warrener.files.delivery.sync_filesystem", lambda _: None)
        for name in ("rename", "unlink", "mkdir", "rmdir", "symlink"):
            patch.setattr(os, name, guard(getattr(os, name)))
        yield


PATHS = st.lists(st.sampled_from("ab"), min_size=1, max_size=3).map(lambda names: "/".join(["out", *names]))
TREES = st.dictionaries(PATHS, st.sampled_from(["1", "2", "/", "-> a", "-> b"]), min_size=1, max_size=5)
STEPS = st.lists(st.tuples(TREES, st.none() | st.integers(0, 20)), max_size=4)


@given(steps=STEPS, last=TREES, is_mirror=st.booleans())
def test_results_equal_those_of_first_delivery_after_any_history(steps, last: Tree, *, is_mirror: bool) -> None:
    with tempfile.TemporaryDirectory() as one, tempfile.TemporaryDirectory() as other:
        used, fresh = Project(Path(one)), Project(Path(other))
        for second, (tree, lifetime) in enumerate([*steps, (last, None)]):
            entries = [*overlay([used.describe(tree)])]
            with kill_after(lifetime):
                used.publish(entries, second, is_mirror=is_mirror)
        entries = [*overlay([fresh.describe(last)])]
        with kill_after(None):
            fresh.publish(entries, 0)
        assert list_modes(used.results) == list_modes(fresh.results)
        assert read(used.results) == read(fresh.results)
        assert read(used.directory / ".warrener/backups") == {}


def list_modes(directory: Path) -> dict[str, int]:
    """Return the type of everything in a directory, and the mode of everything but directories."""
    modes = {str(path.relative_to(directory)): path.lstat().st_mode for path in directory.rglob("*")}
    return {name: stat.S_IFDIR if stat.S_ISDIR(mode) else mode for name, mode in modes.items()}


@given(steps=STEPS, edits=st.lists(PATHS, min_size=4, max_size=4))
def test_nothing_that_the_user_has_written_is_lost(steps, edits: list[str]) -> None:
    with tempfile.TemporaryDirectory() as root:
        project = Project(Path(root))
        for second, ((tree, lifetime), name) in enumerate(zip(steps, edits, strict=False)):
            with suppress(OSError):
                (project.results / name).parent.mkdir(parents=True, exist_ok=True)
                (project.results / name).unlink(missing_ok=True)
                (project.results / name).write_text(f"edit {second}")
            written = {text for text in read(project.directory).values() if text.startswith("edit")}
            entries = [*overlay([project.describe(tree)])]
            with kill_after(lifetime):
                project.publish(entries, second)
            assert written <= {*read(project.directory).values()}


def test_directory_is_backed_up_after_an_edited_result_in_it(project: Project) -> None:
    project.publish({"out/a/result": "1"}, 1)
    (project.results / "out/a/result").unlink()
    (project.results / "out/a/result").write_text("edited")
    (project.results / "out/a/notes").write_text("mine")
    backups = project.publish({"out/a": "2"}, 2).backups
    assert read(project.results) == {"out/a": "2"}
    assert backups["out/a/result"].read_text() == "edited"
    assert read(backups["out/a"]) == {"notes~": "mine"}


def test_git_ignores_the_record_in_a_project_without_its_own_server(project: Project) -> None:
    project.publish({"out": "1"}, 1)
    assert "/*" in (project.directory / ".warrener/.gitignore").read_text().splitlines()


def test_result_gets_a_new_mode_although_its_content_is_the_same(project: Project) -> None:
    [entry] = project.describe({"out": "1"})
    project.publish([entry], 1)
    project.publish([entry._replace(mode=0o400)], 2)
    assert (project.results / "out").stat().st_mode & 0o777 == 0o400


def test_unchanged_files_need_no_content_and_missing_content_changes_nothing(project: Project) -> None:
    entries = project.describe({"out": "/", "out/a": "1", "out/b": "2", "out/empty": "/"})
    project.publish(entries, 1)
    assert [(project.results / name).stat().st_mode & 0o777 for name in ("out/a", "out/empty")] == [0o444, 0o750]
    changed = project.describe({"out/a": "1", "out/c": "3"})
    shutil.rmtree(project.store.root)
    assert project.publish(entries, 2).changed == []
    with pytest.raises(ContentNeededError) as needed:
        project.publish(changed, 3)
    assert [entry.path for entry in needed.value.entries] == ["out/c"]
    assert read(project.results) == {"out/a": "1", "out/b": "2"}


def test_damaged_content_is_not_published(project: Project) -> None:
    entries = project.describe({"out/a": "1"})
    project.store.get_path(entries[0].key).chmod(0o600)
    project.store.get_path(entries[0].key).write_text("2")
    with pytest.raises(ContentNeededError):
        project.publish(entries, 1)
    assert read(project.results) == {}


def test_edited_results_move_to_backups_and_added_files_stay(project: Project) -> None:
    project.publish({"out/a": "1", "out/b": "2", "out/c": "3"}, 1)
    for name in ("a", "b", "notes"):
        (project.results / "out" / name).unlink(missing_ok=True)
        (project.results / "out" / name).write_text(f"my {name}")
    backups = project.publish({"out/a": "1"}, 2).backups
    assert {name: path.read_text() for name, path in backups.items()} == {"out/a": "my a", "out/b": "my b"}
    assert read(project.results) == {"out/a": "1", "out/notes": "my notes"}


def test_unreadable_record_outlives_its_replacement(project: Project) -> None:
    project.publish({"out/a": "1"}, 1)
    (record,) = project.results.parent.glob("**/delivered/*.json")
    record.write_text("from another version")
    project.publish({"out/a": "2"}, 2)
    assert [path.read_text() for path in record.parent.glob("*.unreadable-*")] == ["from another version"]


def test_older_run_leaves_whole_directory_of_newer_run_alone_until_that_is_gone(project: Project) -> None:
    older = {"out/a": "old", "out/b": "old", "own": "old"}
    project.publish({"out/a": "new"}, 2)
    assert [*project.publish(older, 1, patterns=["out", "own"]).superseded] == ["out/a", "out/b"]
    assert read(project.results) == {"out/a": "new", "own": "old"}
    shutil.rmtree(project.results)
    project.publish(older, 1, patterns=["out", "own"])
    assert read(project.results) == older


def test_backfill_adds_its_own_day_and_leaves_the_latest_result(project: Project) -> None:
    for second, day in enumerate(["2", "3", "1"]):
        fields = {"patterns": ["out", "latest"], "logical_time": day, "variants": [("out/*", day)]}
        project.publish({f"out/{day}": day, "latest": day}, second, **fields)
    assert read(project.results) == {"out/1": "1", "out/2": "2", "out/3": "3", "latest": "3"}


@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize(
    ("logical_time", "second", "expected"),
    [("00:00:10", 30, "manual"), ("00:00:20", 20.5, "timed"), ("00:00:25", 30, "timed"), ("00:00:25", 10, "manual")],
)
def test_run_with_a_logical_time_is_compared_with_the_start_of_a_manual_run(
    project: Project, logical_time: str, second: int, expected: str, order: int
) -> None:
    runs = [("manual", 20, ""), ("timed", second, f"1970-01-01T{logical_time}Z")]
    for text, created, time in runs[::order]:
        project.publish({"out/a": text}, created, logical_time=time)
    assert read(project.results) == {"out/a": expected}


def test_workflows_keep_each_others_files(project: Project) -> None:
    project.publish({"out/one": "1", "out/both": "b", "out/old": "o"}, 1, "one")
    project.publish({"out/two": "2", "out/both": "b"}, 2, "two")
    project.publish({"out/two": "2"}, 3, "two")
    assert read(project.results) == {"out/one": "1", "out/both": "b", "out/old": "o", "out/two": "2"}
    project.publish({"out/one": "1"}, 4, "one")
    assert read(project.results) == {"out/one": "1", "out/two": "2"}


def test_results_of_other_jobs_stay_even_if_their_run_is_older(project: Project) -> None:
    for name, second in (("b", 2), ("a", 1), ("c", 3)):
        project.publish({f"out/{name}": name}, second, units={}, lineage={})
    assert read(project.results) == {"out/a": "a", "out/b": "b", "out/c": "c"}


def test_vanished_result_goes_to_the_backups_if_it_is_the_only_copy(project: Project) -> None:
    project.publish({"out/a": "1", "out/b": "2"}, 1)
    shutil.rmtree(project.store.root)
    assert project.publish({"out/a": "1"}, 2).retired["out/b"].read_text() == "2"


def test_result_of_an_unknown_unit_goes_to_the_backups_if_its_directory_is_replaced(
    project: Project,
) -> None:
    project.publish({"out/a": "1", "out/b": "2"}, 1)
    (record,) = project.directory.glob("**/delivered/*.json")
    record.write_text(json.dumps({path: fields[:2] for path, fields in json.loads(record.read_text()).items()}))
    assert project.publish({"out/a": "1"}, 2, units={}, lineage={}).removed == []
    assert [*project.publish({"out/a": "1"}, 3).retired] == ["out/b"]


def test_pattern_without_results_keeps_the_earlier_ones(project: Project) -> None:
    project.publish({"out/a": "1"}, 1)
    project.publish({}, 2)
    assert read(project.results) == {"out/a": "1"}


def test_users_link_to_another_file_system_is_followed(project: Project, small_disk: Path) -> None:
    project.results.mkdir()
    (project.results / "out").symlink_to(small_disk)
    (small_disk / "a").write_text("mine")
    backups = project.publish({"out": "/", "out/a": "1", "out/b": "2"}, 1).backups
    project.publish({"out": "/", "out/a": "1"}, 2)
    assert read(small_disk) == {"a": "1", str(backups["out/a"].relative_to(small_disk)): "mine"}


def test_full_disk_leaves_all_earlier_results(project: Project, small_disk: Path) -> None:
    project.results = small_disk
    project.publish(earlier := {"out/a": "old", "out/b": "old", "out/c": "old"}, 1)
    with pytest.raises(OSError, match="No space left"):
        project.publish({"out/a": "new", "out/b": "x" * 5_000_000}, 2)
    assert read(small_disk) == earlier


@pytest.mark.parametrize("link", ["results", "results/out", ".warrener", ".warrener/delivered", ".warrener/backups"])
def test_links_do_not_lead_out_of_the_roots(project: Project, tmp_path: Path, link: str) -> None:
    project.access = LocalAccess((project.directory,), (project.directory,))
    (outside := tmp_path / "outside").mkdir()
    (project.directory / link).parent.mkdir(exist_ok=True)
    (project.directory / link).symlink_to(outside)
    if link != "results":
        project.results.mkdir(exist_ok=True)
        (project.results / "mine").write_text("mine")
    with pytest.raises((TaskFailedError, OSError)):
        project.publish({"mine": "1", "out/a": "1"}, 1)
    assert [*outside.iterdir()] == []


@pytest.mark.parametrize("path", [".warrener/delivered/x", "conf/keys/x", "conf"])
def test_warreners_own_directories_are_neither_written_nor_moved(project: Project, path: str) -> None:
    project.results = project.directory
    project.access = LocalAccess(forbidden=(project.directory / "conf/keys",), trusts_workflows=True)
    with pytest.raises(TaskFailedError, match="Warrener's own directories"):
        project.publish({path: "1"}, 1)
