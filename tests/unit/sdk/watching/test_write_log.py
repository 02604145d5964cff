"""Tests of how the write log tells what a run's calls have written from what others have."""

from __future__ import annotations

import sqlite3
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from warrener.sdk.watching.write_log import NAMED, REPLACED, RESULT, UNCLEAR, WriteLog


@pytest.fixture
def journal(tmp_path: Path) -> WriteLog:
    return WriteLog(str(tmp_path / "journal"))


def run_shell(directory: Path, command: str) -> None:
    subprocess.run(command, shell=True, cwd=directory, check=True)


def run_call(journal: WriteLog, path: Path, command: str) -> None:
    """Run a command as the call `a`, which names a path as its result."""
    journal.note("1", "a", [str(path)], RESULT)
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


@pytest.mark.parametrize("change", ["echo edited > data", "echo row >> data", "rm data"])
@pytest.mark.parametrize(("use", "is_clear"), [(NAMED, False), (RESULT, True), (REPLACED, True)])
def test_change_during_a_call_is_unclear_unless_the_file_is_a_result(journal, tmp_path, change, use, is_clear) -> None:
    path = tmp_path / "data"
    path.write_text("old")
    journal.note("1", "a", [str(path)], use)
    run_shell(tmp_path, change)
    assert bool(journal.find_edited_input("1", journal.load())) != is_clear
    assert (journal.close("1", "a")[str(path)] != UNCLEAR) == is_clear


def test_file_that_the_run_has_made_is_a_result(journal: WriteLog, tmp_path: Path) -> None:
    path = tmp_path / "data"
    for attempt in "12":
        journal.note(attempt, attempt, [str(path)], NAMED)
        run_shell(tmp_path, f"echo {attempt} > new; mv new data")
        assert journal.close(attempt, attempt)[str(path)] != UNCLEAR


def test_write_of_another_call_is_no_change_by_the_reader(journal: WriteLog, tmp_path: Path) -> None:
    path = tmp_path / "data"
    path.write_text("old")
    journal.note("2", "reader", [str(path)], NAMED)
    run_call(journal, path, "echo edited > data")
    assert journal.close("2", "reader") == {}


def test_running_call_counts_for_what_it_is_known_to_write(journal: WriteLog, tmp_path: Path) -> None:
    written = tmp_path / "written"
    named = tmp_path / "named"
    journal.note("1", "a", [str(written)], REPLACED)
    journal.note("1", "a", [str(named)], NAMED)
    run_shell(tmp_path, "touch written named")
    writes = journal.load()
    assert (writes.is_left_by_calls(str(written)), writes.is_left_by_calls(str(named))) == (True, False)
