"""Tests of how the write log tells what a run's calls have written from what others have."""

from __future__ import annotations

import sqlite3
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from warrener.sdk.watching.write_log import NAMED, READ, REPLACED, SPAWNED, WriteLog


@pytest.fixture
def journal(tmp_path: Path) -> WriteLog:
    return WriteLog(str(tmp_path / "journal"))


def run_shell(directory: Path, command: str) -> None:
    subprocess.run(command, shell=True, cwd=directory, check=True)


def run_call(journal: WriteLog, path: Path, command: str) -> None:
    """Run a command as the call `a`, which names a path."""
    journal.note("1", "a", [str(path)], NAMED)
    run_shell(path.parent, command)
    journal.close("1", "a")


@pytest.mark.parametrize(
    ("by_call", "by_others", "is_left", "is_undone"),
    [
        ("true", "true", False, False),
        ("true", "echo edited > data", False, False),
        ("echo new result > data", "true", True, False),
        ("echo new result > data", "echo another result > data", False, True),
        ("echo new result > data", "rm data", False, True),
        ("rm data", "true", True, False),
        ("rm data", "echo again > data", False, True),
        ("echo row >> data", "echo row >> data", True, False),
        ("echo row >> data", "rm data", False, False),
        ("echo row >> data", ": > data", False, False),
    ],
)
def test_change_counts_as_the_runs_own_until_somebody_else_replaces_it(
    journal: WriteLog, tmp_path: Path, by_call: str, by_others: str, *, is_left: bool, is_undone: bool
) -> None:
    path = tmp_path / "data"
    path.write_text("old\n")
    run_call(journal, path, by_call)
    run_shell(tmp_path, by_others)
    writes = journal.load()
    assert (writes.is_left_by_calls(str(path)), "a" in writes.find_undone_calls()) == (is_left, is_undone)


@pytest.mark.parametrize("command", ["rm data", "echo head > data"])
def test_loss_of_a_needed_log_undoes_its_calls(journal: WriteLog, tmp_path: Path, command: str) -> None:
    path = tmp_path / "data"
    path.write_text("head\n")
    run_call(journal, path, "echo row >> data")
    assert journal.load().find_undone_calls({str(path)}) == {}
    run_shell(tmp_path, command)
    assert journal.load().find_undone_calls({str(path)}) == {"a": str(path)}


def test_database_may_be_updated_by_other_runs_but_not_deleted(journal: WriteLog, tmp_path: Path) -> None:
    path = tmp_path / "rows.db"
    with closing(sqlite3.connect(path)) as database:
        database.execute("create table a (x)")
        journal.note("1", "a", [str(path)], NAMED)
        database.execute("create table b (x)")
        journal.close("1", "a")
        database.execute("create table c (x)")
    assert journal.load().find_undone_calls() == {}
    path.unlink()
    assert journal.load().find_undone_calls() == {"a": str(path)}


def test_files_in_a_named_directory_are_found_and_may_be_moved_by_a_later_call(
    journal: WriteLog, tmp_path: Path
) -> None:
    run_call(journal, tmp_path / "parts", "mkdir -p parts/deep; touch parts/deep/one")
    assert journal.load().list_calls(str(tmp_path / "parts/deep/one")) == {"a"}
    run_call(journal, tmp_path / "parts", "mv parts final")
    assert journal.load().find_undone_calls() == {}


@pytest.mark.parametrize(("uses", "is_own"), [([READ], False), ([READ, SPAWNED], True)])
def test_edit_during_a_call_that_only_reads_is_not_its_own(
    journal: WriteLog, tmp_path: Path, uses: list[str], *, is_own: bool
) -> None:
    path = tmp_path / "data"
    path.write_text("old")
    for use in (NAMED, *uses):
        journal.note("1", "a", [str(path)], use)
    path.write_text("edited")
    journal.close("1", "a")
    assert journal.load().is_left_by_calls(str(path)) == is_own


def test_running_call_counts_for_what_it_is_known_to_write(journal: WriteLog, tmp_path: Path) -> None:
    written = tmp_path / "written"
    named = tmp_path / "named"
    journal.note("1", "a", [str(written)], REPLACED)
    journal.note("1", "a", [str(named)], NAMED)
    run_shell(tmp_path, "touch written named")
    writes = journal.load()
    assert (writes.is_left_by_calls(str(written)), writes.is_left_by_calls(str(named))) == (True, False)
