"""Tests for collecting, hashing and copying the input and output files that jobs declare."""

from __future__ import annotations

import os
import socket
from collections import deque
from collections.abc import Callable
from hashlib import sha256
from pathlib import Path

import pytest

from warrener.core.errors import TaskFailedError
from warrener.fs import job_files
from warrener.fs.job_files import JobFile


def copy(source: Path, names: list[str], into: Path) -> None:
    deque(job_files.copy_files(source, job_files.collect_files(source, names).values(), into), maxlen=0)


def socket_at(path: Path) -> None:
    with socket.socket(socket.AF_UNIX) as one:
        one.bind(str(path))


def test_copy_preserves_names_contents_modes_and_symlinks(tmp_path: Path) -> None:
    there = tmp_path / "there"
    (there / "data/empty").mkdir(parents=True)
    (there / "data/empty").chmod(0o750)
    (there / "data/two\nlines").write_text("x")
    (there / "data/run").write_text("#!/bin/sh")
    (there / "data/run").chmod(0o555)
    (there / "data/latest").symlink_to("./run")
    copy(there, ["data"], tmp_path / "copy")
    found = job_files.collect_files(tmp_path / "copy", ["data"])
    assert found == job_files.collect_files(there, ["data"])
    assert (found["data/run"].mode, found["data/empty"].mode, found["data/latest"].link) == (0o755, 0o750, "./run")


def test_modifying_copy_does_not_change_original(tmp_path: Path) -> None:
    (tmp_path / "words").write_text("one")
    copy(tmp_path, ["words"], tmp_path / "copy")
    with (tmp_path / "copy/words").open("r+") as file:
        file.write("two")
    assert (tmp_path / "words").read_text() == "one"


def test_sparse_files_stay_sparse(tmp_path: Path) -> None:
    with (tmp_path / "image").open("wb") as file:
        file.seek(2**30)
        file.write(b"end")
        file.truncate(2**31)
    copy(tmp_path, ["image"], tmp_path / "copy")
    copied = tmp_path / "copy/image"
    assert copied.stat().st_size == 2**31
    assert copied.stat().st_blocks * 512 < 2**20
    with copied.open("rb") as file:
        file.seek(2**30)
        assert file.read(4) == b"end\0"


def test_file_that_changes_during_copy_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "log").write_text("one")
    copying = job_files.copy_files(tmp_path, job_files.collect_files(tmp_path, ["log"]).values(), tmp_path / "copy")
    next(copying)
    (tmp_path / "log").write_text("one, two")
    with pytest.raises(TaskFailedError, match="log has changed while it was copied; add the task that writes it"):
        deque(copying, maxlen=0)


@pytest.mark.parametrize(("create_entry", "description"), [
    (os.mkfifo, "done/x is a pipe, a socket or a device"),
    (socket_at, "done/x is a pipe, a socket or a device"),
    (lambda path: path.symlink_to("/etc/passwd"), ("done/x is a link to /etc/passwd, "
"which is not among the job's declared files")),
    (lambda path: path.symlink_to("../secret"), "done/x is a link to ../secret, which is not among"),
    (lambda path: path.symlink_to("../done/fine"), "done/x is a link to ../done/fine"),
    (lambda path: path.symlink_to("gone"), "done/x is a link to gone, which"),
    (lambda path: Path(os.fsdecode(bytes(path) + b"\xff")).touch(), "is not valid UTF-8"),
    (lambda path: [(path / str(n)).mkdir(parents=True) for n in range(20)], "done has more than 20 files; put them"),
])  # fmt: skip
def test_non_portable_files_are_rejected_by_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, create_entry: Callable[[Path], None], description: str
) -> None:
    monkeypatch.setattr(job_files, "MAX_JOB_FILES", 20)
    monkeypatch.chdir(tmp_path)
    (tmp_path / "done").mkdir()
    (tmp_path / "done/fine").touch()
    (tmp_path / "secret").touch()
    create_entry(Path("done/x"))
    with pytest.raises(TaskFailedError) as raised:
        job_files.collect_files(tmp_path, ["done"])
    assert description in str(raised.value)


def test_too_deeply_nested_directories_are_rejected(tmp_path: Path) -> None:
    (tmp_path / "/".join(["done"] * 110)).mkdir(parents=True)
    with pytest.raises(TaskFailedError, match="directories nested more than"):
        job_files.collect_files(tmp_path, ["done"])


def test_glob_does_not_follow_symlinks_or_leave_directory(tmp_path: Path) -> None:
    (tmp_path / "run").mkdir()
    (tmp_path / "secret").mkdir()
    (tmp_path / "secret/key").touch()
    (tmp_path / "run/way").symlink_to("../secret")
    assert job_files.expand_glob(tmp_path / "run", "way/key") == job_files.expand_glob(tmp_path / "run", "way/*") == []
    with pytest.raises(OSError, match="not a path inside"):
        job_files.expand_glob(tmp_path / "run", "../secret/key")


@pytest.mark.parametrize(("name", "names"), [
    ("plots/*.png", ["plots/a.png", "plots/b.png"]),
    ("*/a.png", ["plots/a.png"]),
    ("*", ["plots", "what?", "words"]),
    ("w*t?", ["what?"]),
    ("./plots//a.png", ["plots/a.png"]),
    ("plots/*.jpg", []),
    ("words/*", []),
    ("*a*a*a*a*a*a*a*a*a*a*a*a*b", []),
])  # fmt: skip
def test_star_matches_any_characters_except_slash(tmp_path: Path, name: str, names: list[str]) -> None:
    (tmp_path / "plots").mkdir()
    for one in ("plots/a.png", "plots/b.png", "plots/.c.png", "words", "what?", ".hidden", "a" * 200):
        (tmp_path / one).touch()
    found = [item for item in job_files.expand_glob(tmp_path, name) if item != "a" * 200]
    assert found == names
    within = [JobFile(f"{name}/within", "file") for name in names]
    assert job_files.filter_by_names(within, [name]) == within


def test_filter_matches_file_by_its_name_or_parent_directory() -> None:
    files = [JobFile(name, "file") for name in ("done/deep/x", "done", "done2/x")]
    assert job_files.filter_by_names(files, ["done"]) == files[:2]
    assert job_files.filter_by_names(files, ["done/deep"]) == files[:1]


def test_local_file_is_reused_only_if_identical(tmp_path: Path) -> None:
    (tmp_path / "here").mkdir()
    (tmp_path / "here/x").write_text("right")
    right = job_files.hash_file(tmp_path / "here", JobFile("x", "file", 0o640))
    for text, is_same in (("wrong", False), ("right", True), ("longer than that", False)):
        (tmp_path / "here/x").write_text(text)
        assert job_files.copy_if_identical(tmp_path / "here", "x", tmp_path / "there", right) is is_same


def test_file_is_hashed_again_only_after_change(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    read, digest, known = [], job_files._compute_digest, dict[job_files.StatSignature, str]()
    monkeypatch.setattr(job_files, "_compute_digest", lambda file: read.append(file) or digest(file))
    monkeypatch.setattr(job_files, "_MIN_STABLE_AGE_S", -1)  # Treat the file as if it had been written long ago.
    for text in ("one", "one", "two"):
        if not (tmp_path / "x").exists() or (tmp_path / "x").read_text() != text:
            (tmp_path / "x").write_text(text)
        found = job_files.hash_file(tmp_path, JobFile("x", "file"), known)
        assert found.sha256 == sha256(text.encode()).hexdigest()
    assert len(read) == 2


@pytest.mark.usefixtures("wrong_clock")
def test_digest_of_recently_written_file_is_not_cached(tmp_path: Path) -> None:
    (tmp_path / "x").touch()
    known: dict[job_files.StatSignature, str] = {}
    job_files.hash_file(tmp_path, JobFile("x", "file"), known)
    assert known == {}


def test_time_spent_hashing_does_not_count_towards_file_age(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def slowly(_: object) -> str:
        monkeypatch.setattr(job_files, "_MIN_STABLE_AGE_S", -1)  # Simulate a read that takes a long time.
        return "0" * 64

    (tmp_path / "x").touch()
    monkeypatch.setattr(job_files, "_compute_digest", slowly)
    known: dict[job_files.StatSignature, str] = {}
    job_files.hash_file(tmp_path, JobFile("x", "file"), known)
    assert known == {}


def test_glob_scans_bounded_number_of_entries(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(job_files, "_MAX_GLOB_ENTRIES", 3)
    for name in "abcd":
        (tmp_path / name).touch()
    assert job_files.expand_glob(tmp_path, "a") == ["a"]
    with pytest.raises(TaskFailedError, match="more than 3 entries"):
        job_files.expand_glob(tmp_path, "a*")


def test_directory_listed_many_times_is_walked_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "data").mkdir()
    read, all_of = [], job_files._walk_entries
    monkeypatch.setattr(
        job_files, "_walk_entries", lambda directory, name: read.append(name) or all_of(directory, name)
    )
    job_files.collect_files(tmp_path, ["data"] * 1_000)
    assert read == ["data"]
