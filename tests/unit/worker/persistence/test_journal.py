"""What was at work when a process died is known to the next one."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.worker_harness import FakeScheduler, ScriptedExecutor, WorkerHarness, run_in_virtual_time
from warrener.core.ids import AttemptRef, InstanceId, RunId
from warrener.core.kinds import TaskKind
from warrener.fs.site import SiteLayout
from warrener.messages.dispatches import Dispatch
from warrener.worker.attempt_runner import discard_log
from warrener.worker.executor import Assignment
from warrener.worker.models import ActiveAttempt
from warrener.worker.persistence.journal import (
    JOURNAL_ENTRY_BYTES,
    JOURNAL_SIZE_BYTES,
    MAX_JOURNAL_ENTRIES,
    AttemptJournal,
    get_journal_path,
    open_journal,
    read_interrupted_attempts,
)
from warrener.worker.persistence.spool import MemorySpool


def work(n: int = 0, name: str = "a") -> ActiveAttempt:
    dispatch = Dispatch(run="0" * 16, n=n, attempt=1, task_name=name, workflow="w", task_kind=TaskKind.CALL, body={})
    assignment = Assignment(dispatch, SiteLayout("s", Path("/nowhere")), "a" * 32, InstanceId("b1"), None, discard_log)
    return ActiveAttempt(assignment, AttemptRef(RunId("0" * 16), n, 1), 0.0, claimed=False)


def open_over(memory: bytearray) -> AttemptJournal:
    notes = AttemptJournal()
    notes.open(memory)
    return notes


def test_what_was_begun_and_did_not_end_is_left() -> None:
    memory = bytearray(JOURNAL_SIZE_BYTES)
    notes = open_over(memory)
    works = [work(n, f"task {n}") for n in range(3)]
    for one in works:
        notes.add(one)
    notes.remove(works[1])
    left = open_over(memory).interrupted
    assert sorted((one.instance.n, one.task_name, one.instance.boot) for one in left) == [
        (0, "task 0", "b1"),
        (2, "task 2", "b1"),
    ]


def test_it_is_left_until_it_was_told_however_many_lives_that_takes() -> None:
    memory = bytearray(JOURNAL_SIZE_BYTES)
    open_over(memory).add(work(0))
    second = open_over(memory)
    second.add(work(1))
    third = open_over(memory)
    assert {one.instance.n for one in third.interrupted} == {0, 1}
    third.clear_interrupted()
    assert open_over(memory).interrupted == []


def test_a_worker_tells_of_more_than_one_heartbeat_carries() -> None:
    async def main() -> None:
        owner, spool = FakeScheduler(), MemorySpool()
        await owner.listen()
        notes = open_over(spool.journal)
        for n in range(250):
            notes.add(work(n))
        reported: set[int] = set()
        async with (
            asyncio.timeout(300),
            WorkerHarness(owner, ScriptedExecutor(TaskKind.CALL), SiteLayout("s", Path("/nowhere")), spool=spool),
        ):
            while len(reported) < 250:
                reported |= {instance.n for instance in (await owner.next_heartbeat()).ended}
        assert reported == set(range(250))

    run_in_virtual_time(main)


def test_more_than_there_is_room_for_is_not_noted_and_harms_nothing() -> None:
    memory = bytearray(JOURNAL_SIZE_BYTES)
    notes = open_over(memory)
    works = [work(n) for n in range(MAX_JOURNAL_ENTRIES + 10)]
    for one in works:
        notes.add(one)
    assert len(open_over(memory).interrupted) == MAX_JOURNAL_ENTRIES
    for one in works:
        notes.remove(one)
    assert open_over(memory).interrupted == []


@pytest.mark.parametrize("name", ["ä" * 255, "", "two words", "\N{PILE OF POO}" * 90])
def test_any_name_fits(name: str) -> None:
    memory = bytearray(JOURNAL_SIZE_BYTES)
    open_over(memory).add(work(0, name))
    (left,) = open_over(memory).interrupted
    assert name.startswith(left.task_name)


@pytest.mark.parametrize(
    "note", [b"\xff" * JOURNAL_ENTRY_BYTES, b"b1 " + b"0" * 16 + b" 0", b"b1 " + b"0" * 16 + b" x 1 y z"]
)
def test_a_note_that_was_cut_off_is_none(note: bytes) -> None:
    memory = bytearray(JOURNAL_SIZE_BYTES)
    memory[: len(note)] = note
    assert open_over(memory).interrupted == []


@pytest.mark.parametrize("end", ["os._exit(3)", f"os.kill(os.getpid(), {int(signal.SIGKILL)})"])
def test_notes_outlive_a_process_that_ends_at_once(tmp_path: Path, end: str) -> None:
    program = f"""
import os, sys
sys.path[:0] = {[str(Path(__file__).parents[4])]!r}
from pathlib import Path
from tests.unit.worker.persistence.test_journal import AttemptJournal, open_journal, work
journal = AttemptJournal()
journal.open(open_journal(Path({str(tmp_path)!r})))
journal.add(work(7, "the culprit"))
{end}
"""
    assert subprocess.run([sys.executable, "-c", program], check=False, env=dict(os.environ)).returncode in (3, -9)
    assert [one.task_name for one in read_interrupted_attempts(tmp_path)] == ["the culprit"]


def test_a_spoilt_file_is_used_again(tmp_path: Path) -> None:
    get_journal_path(tmp_path).write_bytes(b"rubbish")
    notes = AttemptJournal()
    notes.open(open_journal(tmp_path))
    assert notes.interrupted == []
    notes.add(work())
    assert len(read_interrupted_attempts(tmp_path)) == 1
