"""Tests that removing a job's directory deletes everything inside it and touches nothing outside it."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from warrener.fs.tree_removal import DiskUsage, empty_trash, measure_disk_usage, move_to_trash


def never_interrupt() -> None:
    """Do nothing, so that the removal is never interrupted."""


def remove(directory: Path, name: str) -> int:
    assert move_to_trash(directory, name)
    assert not (directory / name).exists()
    return empty_trash(directory, never_interrupt)


def test_symlinks_are_removed_but_not_their_targets(tmp_path: Path) -> None:
    runs, protected = tmp_path / "runs", tmp_path / "precious"
    (runs / "one" / "deeper").mkdir(parents=True)
    protected.mkdir()
    (protected / "thesis").write_text("years")
    for place in (runs / "one", runs / "one" / "deeper"):
        (place / "folder").symlink_to(protected)
        (place / "file").symlink_to(protected / "thesis")
        (place / "up").symlink_to("..")
        os.mkfifo(place / "fifo")
        (place / b"\xff\n".decode(errors="surrogateescape")).touch()
    (runs / "two").symlink_to(protected)
    assert remove(runs, "one") == 0
    assert remove(runs, "two") == 0
    assert list(runs.iterdir()) == []
    assert (protected / "thesis").read_text() == "years"


def test_very_deeply_nested_directories_are_removed(tmp_path: Path) -> None:
    inside = os.open(tmp_path, os.O_RDONLY)
    # The tree is deeper than `measure_disk_usage` descends, and its paths exceed the maximum path length.
    for _ in range(150):
        os.mkdir("a" * 200, dir_fd=inside)
        above, inside = inside, os.open("a" * 200, os.O_RDONLY, dir_fd=inside)
        os.close(above)
    os.close(inside)
    measure_disk_usage(tmp_path, "a" * 200, usage := DiskUsage(), never_interrupt)
    assert usage.files >= 100
    assert remove(tmp_path, "a" * 200) == 0
    assert list(tmp_path.iterdir()) == []


def test_interrupted_removal_is_finished_later(tmp_path: Path) -> None:
    (tmp_path / "run").mkdir()
    for number in range(100):
        (tmp_path / "run" / str(number)).touch()
    left = iter(range(50))

    def step() -> None:
        if next(left, None) is None:
            raise KeyboardInterrupt

    move_to_trash(tmp_path, "run")
    with pytest.raises(KeyboardInterrupt):
        empty_trash(tmp_path, step)
    assert len(list(tmp_path.glob(".trash-*/*"))) == 50
    assert empty_trash(tmp_path, never_interrupt) == 0
    assert list(tmp_path.iterdir()) == []


def test_directories_without_permissions_are_removed(tmp_path: Path) -> None:
    own = tmp_path / "own"
    own.mkdir()
    script = """
import ctypes, os, sys
from pathlib import Path
from warrener.fs.tree_removal import empty_trash, move_to_trash
top = Path(sys.argv[1])
if os.getuid() == 0:  # whom no rights stop
    os.chown(top, 65534, 65534)
    os.chdir(top)
    os.setgroups([]), os.setgid(65534), os.setuid(65534)
    ctypes.CDLL(None).prctl(4, 1)  # PR_SET_DUMPABLE: its own /proc is its own again
    top = Path(".")
(top / "run/a/b").mkdir(parents=True)
(top / "run/a/b/file").touch()
for name in ("run/a/b", "run/a", "run"):
    (top / name).chmod(0)
move_to_trash(top, "run")
print(empty_trash(top, lambda: None), list(top.iterdir()))
"""
    done = subprocess.run([sys.executable, "-c", script, own], capture_output=True, text=True, check=False)
    assert done.stdout == "0 []\n", done.stderr


def test_mount_point_and_its_contents_are_not_removed(tmp_path: Path) -> None:
    """This includes a bind mount of the same disk, which has the same device number."""
    (tmp_path / "precious").mkdir()
    (tmp_path / "precious" / "thesis").write_text("years")
    (tmp_path / "runs" / "one" / "deep" / "mount").mkdir(parents=True)
    (tmp_path / "runs" / "one" / "file").touch()
    script = """
import subprocess, sys
from pathlib import Path
from warrener.fs.tree_removal import empty_trash, move_to_trash
top = Path(sys.argv[1])
subprocess.run(["mount", "--bind", top / "precious", top / "runs/one/deep/mount"], check=True)
move_to_trash(top / "runs", "one")
print(empty_trash(top / "runs", lambda: None))
"""
    argv = ["unshare", "--mount", "--map-root-user", sys.executable, "-c", script, str(tmp_path)]
    try:
        done = subprocess.run(argv, capture_output=True, text=True, check=False)
    except FileNotFoundError:
        pytest.skip("there is no unshare")
    if "unshare:" in done.stderr or "mount:" in done.stderr:
        pytest.skip(f"nothing can be mounted here: {done.stderr}")
    assert done.stdout == "1\n", done.stderr
    assert (tmp_path / "precious" / "thesis").read_text() == "years"
    assert not list((tmp_path / "runs").glob("*/file"))
