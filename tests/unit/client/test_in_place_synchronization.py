"""Transfers between two directories, with the agent's end of the channel in a thread."""

from __future__ import annotations

import hashlib
import os
import shutil
import socket
import subprocess
import threading
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, cast

import pytest

from warrener.client.in_place.channel import serve_files
from warrener.client.in_place.synchronization import Synchronization, open_synchronization
from warrener.client.in_place.tree import ProjectTree, WriteRequest
from warrener.client.remote.locations import ServerLocation
from warrener.core.errors import ChoiceRequiredError, ConflictError, InvalidRequestError

if TYPE_CHECKING:
    from warrener.client.remote.session import RemoteServerSession


class Directories:
    """A project's two directories. It also stands in for the session with the agent."""

    location = ServerLocation("hpc", "")

    def __init__(self, root: Path) -> None:
        self.here = root / "here"
        self.there = root / "there"
        self.here.mkdir()
        (self.there / ".warrener").mkdir(parents=True)
        self.messages: list[str] = []

    def get_directory(self) -> str:
        return str(self.there)

    @contextmanager
    def connect_to_service(self, _: str) -> Iterator[socket.socket]:
        own, served = socket.socketpair()
        agent = threading.Thread(target=serve_files, args=(served, self.there))
        agent.start()
        with served:
            try:
                yield own
            finally:
                own.close()
                agent.join()

    def open(self, *choose: str) -> AbstractContextManager[Synchronization]:
        return open_synchronization(cast("RemoteServerSession", self), self.here, choose, self.messages.append)

    def send(self, *choose: str, declared: tuple[str, ...] = (), inputs: tuple[str, ...] = ()) -> None:
        with self.open(*choose) as files:
            files.plan_sending(lambda: declared, lambda: inputs)
            files.apply()

    def receive(self, *requested: str) -> None:
        with self.open() as files:
            files.plan_receiving(requested)
            files.apply()


@pytest.fixture
def sides(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Directories:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    return Directories(tmp_path)


def write(directory: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)


def read(directory: Path) -> dict[str, str]:
    names = (str(path.relative_to(directory)) for path in directory.rglob("*") if path.is_file())
    return {name: (directory / name).read_text() for name in names if not name.startswith(".warrener")}


def read_backups(directory: Path) -> dict[str, str]:
    return {name: text for one in directory.glob(".warrener/backups/*") for name, text in read(one).items()}


def test_large_file_and_executable_bit_arrive(sides: Directories) -> None:
    write(sides.here, {"large": "x" * 3_000_000, "run.sh": ""})
    sides.send()
    (sides.here / "run.sh").chmod(0o755)
    sides.send()
    assert read(sides.there) == read(sides.here)
    assert os.access(sides.there / "run.sh", os.X_OK)


def test_environments_and_settings_of_this_machine_stay_here(sides: Directories) -> None:
    write(sides.here, dict.fromkeys(["a", "x/.snakemake/b", "v/pyvenv.cfg", "c/conda-meta/d", "warrener.toml"], ""))
    sides.send()
    assert read(sides.there) == {"a": ""}


def test_credentials_stop_the_transfer_until_inputs_name_them(sides: Directories) -> None:
    write(sides.here, {"a": "", ".env": "KEY=1"})
    with pytest.raises(InvalidRequestError, match=r"\.env may hold credentials"):
        sides.send()
    assert read(sides.there) == {}
    sides.send(declared=(".env",))
    assert read(sides.there) == {"a": "", ".env": "KEY=1"}


def test_ignored_file_stays_on_the_host_when_it_is_deleted_here(sides: Directories) -> None:
    write(sides.here, {"data/a": "1"})
    sides.send()
    write(sides.here, {".warrenerignore": "data"})
    shutil.rmtree(sides.here / "data")
    sides.send()
    assert read(sides.there) == {"data/a": "1"}


def test_file_that_was_deleted_on_the_host_is_sent_again_only_on_request(sides: Directories) -> None:
    write(sides.here, {"a": "1"})
    sides.send()
    (sides.there / "a").unlink()
    sides.send()
    assert (read(sides.there), "deleted on hpc: a." in sides.messages[-1]) == ({}, True)
    sides.send("local-files")
    assert read(sides.there) == {"a": "1"}


def test_recreated_directory_gets_everything_again(sides: Directories) -> None:
    write(sides.here, {"a": "1"})
    sides.send()
    shutil.rmtree(sides.there)
    (sides.there / ".warrener").mkdir(parents=True)
    sides.send()
    assert read(sides.there) == {"a": "1"}


def test_file_may_become_a_directory_and_a_file_again(sides: Directories) -> None:
    write(sides.here, {"a": "1"})
    sides.send()
    (sides.here / "a").unlink()
    write(sides.here, {"a/b": "2"})
    sides.send()
    assert read(sides.there) == {"a/b": "2"}
    shutil.rmtree(sides.here / "a")
    write(sides.here, {"a": "3"})
    with pytest.raises(ChoiceRequiredError):
        sides.send()
    sides.send("local-files")
    assert (read(sides.there), sorted(read_backups(sides.there).values())) == ({"a": "3"}, ["1", "2"])


def test_edit_on_the_host_after_the_comparison_is_kept_and_finished_transfers_count(sides: Directories) -> None:
    write(sides.here, {"a": "1", "b": "1", "c": "1"})
    sides.send()
    write(sides.here, {"a": "2", "b": "2", "c": "2"})

    def send_during_edit() -> None:
        with sides.open() as files:
            files.plan_sending(tuple)
            write(sides.there, {"b": "theirs"})
            files.apply()

    with pytest.raises(ConflictError, match="b: it has changed during the transfer"):
        send_during_edit()
    assert read(sides.there) == {"a": "2", "b": "theirs", "c": "1"}
    write(sides.here, {"a": "1"})
    sides.send("remote-files")
    assert read(sides.there) == read(sides.here) == {"a": "1", "b": "theirs", "c": "2"}
    assert read_backups(sides.here) == {"b~": "2"}


def test_next_transfer_removes_the_partial_file_of_a_killed_one(sides: Directories) -> None:
    partial = ".0123456789abcdef.warrener-new"
    write(sides.here, {"data/in": "1", f"results/{partial}": "half"})
    write(sides.there, {"results/out": "2", f"data/{partial}": "half"})
    sides.send()
    sides.receive("results")
    assert [path.name for path in (sides.there / "data").iterdir()] == ["in"]
    assert [path.name for path in (sides.here / "results").iterdir()] == ["out"]


def test_partial_file_of_a_transfer_in_progress_stays(sides: Directories) -> None:
    def iter_parts() -> Iterator[bytes]:
        yield b"1"
        sides.send()
        yield b"2"

    write(sides.here, {"other": ""})
    ProjectTree(sides.there, is_confined=False).write(WriteRequest("slow", "", False, 0o644, 0), iter_parts())
    assert (sides.there / "slow").read_text() == "12"


def test_file_that_has_vanished_from_a_requested_directory_goes_to_the_backups(sides: Directories) -> None:
    write(sides.there, {"out/a": "1", "out/b": "2", "out/c": "3"})
    sides.receive("out")
    (sides.there / "out/b").unlink()
    (sides.there / "out/c").unlink()
    write(sides.here, {"out/c": "mine"})
    sides.receive("out")
    assert (read(sides.here), read_backups(sides.here)) == ({"out/a": "1", "out/c": "mine"}, {"out/b~": "2"})


def test_results_stay_here_if_the_host_has_lost_them(sides: Directories) -> None:
    write(sides.there, {"out/a": "1"})
    sides.receive("out")
    shutil.rmtree(sides.there / "out")
    sides.receive("out")
    assert read(sides.here) == {"out/a": "1"}


@pytest.mark.parametrize("path", ["../outside/a", "/a", "link/a", ".git/hooks/a", ".GIT/a", "venv/a", "warrener.toml"])
def test_result_is_written_only_among_the_files_of_the_project(sides: Directories, tmp_path: Path, path: str) -> None:
    (tmp_path / "outside").mkdir()
    (sides.here / "link").symlink_to(tmp_path / "outside")
    write(sides.here, {"venv/pyvenv.cfg": ""})
    write(sides.there, {"link/a": "1", "venv/a": "1"})
    with pytest.raises(ConflictError, match="the project"):
        sides.receive(path)
    assert read(tmp_path / "outside") == {}


def ignore_in_git(sides: Directories, patterns: str) -> None:
    subprocess.run(["git", "init", "-q", sides.here], check=True)
    (sides.here / ".git/info/exclude").write_text(patterns)


def test_ignored_directory_is_named_unless_all_of_it_has_come_from_the_host(sides: Directories) -> None:
    ignore_in_git(sides, "data\nresults")
    write(sides.here, {"data/raw": "1"})
    write(sides.there, {"data/made": "2", "results/table": "3"})
    sides.receive("data/made", "results/table")
    sides.messages.clear()
    sides.send()
    assert sides.messages[0].startswith("Not sent, because Git ignores it: data. ")


def test_input_that_git_ignores_is_sent_and_the_rest_is_named(sides: Directories) -> None:
    ignore_in_git(sides, "data\nscratch\nlink")
    write(sides.here, {"data/a": "1", "data/b": "", "data/c": "", "scratch/x/y": "", ".warrenerignore": "c"})
    (sides.here / "link").symlink_to(sides.there)
    sides.send(inputs=("data/a", "data/c", "link"))
    assert read(sides.there) == {"data/a": "1"}
    assert sides.messages[:2] == [
        "Not sent, because Git ignores it: link, scratch, data/b. To send one, add the line !PATH to .warrenerignore.",
        "Not sent, because .warrenerignore ignores it: data/c.",
    ]


def test_input_that_git_ignores_stays_in_step(sides: Directories) -> None:
    ignore_in_git(sides, "data")
    write(sides.here, {"data/a": "1", "data/b": "1"})
    sides.send(inputs=("data",))
    write(sides.here, {"data/a": "2"})
    (sides.here / "data/b").unlink()
    sides.send()
    assert (read(sides.there), read_backups(sides.there)) == ({"data/a": "2"}, {"data/b~": "1"})


@pytest.mark.parametrize(
    ("rules", "expected"),
    [
        ("!data/a.csv", ["data/a.csv", "notes/c.csv"]),
        ("!data/\n*.tmp", ["data/a.csv", "notes/c.csv"]),
        ("notes\n!*.csv", ["data/a.csv", "notes/c.csv"]),
        ("!*.csv\nc.csv", ["data/a.csv"]),
        ("!*", ["data/a.csv", "data/b.tmp", "notes/c.csv"]),
    ],
)
def test_exclamation_mark_sends_a_file(sides: Directories, rules: str, expected: list[str]) -> None:
    ignore_in_git(sides, "data")
    write(sides.here, dict.fromkeys(["data/a.csv", "data/b.tmp", "notes/c.csv", "warrener.toml"], ""))
    write(sides.here, {".warrenerignore": rules})
    sides.send()
    assert sorted(read(sides.there)) == expected


@pytest.mark.parametrize(("rules", "inputs"), [("!data/.env", ()), ("", ("data",))])
def test_credentials_that_git_ignores_still_stop_the_transfer(sides: Directories, rules, inputs) -> None:
    ignore_in_git(sides, "data")
    write(sides.here, {"data/.env": "KEY=1", ".warrenerignore": rules})
    with pytest.raises(InvalidRequestError, match=r"data/\.env may hold credentials"):
        sides.send(inputs=inputs)


def test_vanished_result_needs_no_backup_if_the_local_store_has_it(sides: Directories) -> None:
    digest = hashlib.sha256(b"2").hexdigest()
    write(sides.here, {".warrener/server.lock": "", f".warrener/site/store/default/{digest[:2]}/{digest}": "2"})
    (sides.here / ".warrener").chmod(0o700)
    write(sides.there, {"out/a": "1", "out/b": "2", "out/c": "3"})
    sides.receive("out")
    (sides.there / "out/b").unlink()
    (sides.there / "out/c").unlink()
    sides.receive("out")
    assert (read(sides.here), read_backups(sides.here)) == ({"out/a": "1"}, {"out/c~": "3"})
