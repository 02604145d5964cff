"""What was at work when a process died is known to the next one."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.worker_harness import Life, Owner, Scripted, in_virtual_time
from warrener.core.ids import AttemptRef, BootId, RunId
from warrener.core.kinds import Kind
from warrener.fs.site import Site
from warrener.messages.dispatches import Order
from warrener.worker.attempt_runner import unheard
from warrener.worker.executor import Assignment
from warrener.worker.models import Work
from warrener.worker.persistence.journal import NOTE_BYTES, NOTES, SIZE, InHand, left_in, notes_file, open_notes
from warrener.worker.persistence.spool import MemorySpool


def work(n: int = 0, name: str = "a") -> Work:
    order = Order(run="0" * 16, n=n, attempt=1, task_name=name, workflow="w", task_kind=Kind.CALL, body={})
    assignment = Assignment(order, Site("s", Path("/nowhere")), "a" * 32, BootId("b1"), None, unheard)
    return Work(assignment, AttemptRef(RunId("0" * 16), n, 1), 0.0, claimed=False)


def open_over(memory: bytearray) -> InHand:
    notes = InHand()
    notes.open(memory)
    return notes


def test_what_was_begun_and_did_not_end_is_left() -> None:
    memory = bytearray(SIZE)
    notes = open_over(memory)
    works = [work(n, f"task {n}") for n in range(3)]
    for one in works:
        notes.take(one)
    notes.drop(works[1])
    left = open_over(memory).left
    assert sorted((one.life.n, one.what, one.life.boot) for one in left) == [(0, "task 0", "b1"), (2, "task 2", "b1")]


def test_it_is_left_until_it_was_told_however_many_lives_that_takes() -> None:
    memory = bytearray(SIZE)
    open_over(memory).take(work(0))
    second = open_over(memory)
    second.take(work(1))
    third = open_over(memory)
    assert {one.life.n for one in third.left} == {0, 1}
    third.forget_left()
    assert open_over(memory).left == []


def test_a_worker_tells_of_more_than_one_heartbeat_carries() -> None:
    async def main() -> None:
        owner, spool = Owner(), MemorySpool()
        await owner.listen()
        notes = open_over(spool.noted)
        for n in range(250):
            notes.take(work(n))
        told: set[int] = set()
        async with asyncio.timeout(300), Life(owner, Scripted(Kind.CALL), Site("s", Path("/nowhere")), spool=spool):
            while len(told) < 250:
                told |= {life.n for life in (await owner.heartbeat()).ended}
        assert told == set(range(250))

    in_virtual_time(main)


def test_more_than_there_is_room_for_is_not_noted_and_harms_nothing() -> None:
    memory = bytearray(SIZE)
    notes = open_over(memory)
    works = [work(n) for n in range(NOTES + 10)]
    for one in works:
        notes.take(one)
    assert len(open_over(memory).left) == NOTES
    for one in works:
        notes.drop(one)
    assert open_over(memory).left == []


@pytest.mark.parametrize("name", ["ä" * 255, "", "two words", "\N{PILE OF POO}" * 90])
def test_any_name_fits(name: str) -> None:
    memory = bytearray(SIZE)
    open_over(memory).take(work(0, name))
    (left,) = open_over(memory).left
    assert name.startswith(left.what)


@pytest.mark.parametrize("note", [b"\xff" * NOTE_BYTES, b"b1 " + b"0" * 16 + b" 0", b"b1 " + b"0" * 16 + b" x 1 y z"])
def test_a_note_that_was_cut_off_is_none(note: bytes) -> None:
    memory = bytearray(SIZE)
    memory[: len(note)] = note
    assert open_over(memory).left == []


@pytest.mark.parametrize("end", ["os._exit(3)", f"os.kill(os.getpid(), {int(signal.SIGKILL)})"])
def test_notes_outlive_a_process_that_ends_at_once(tmp_path: Path, end: str) -> None:
    program = f"""
import os, sys
sys.path[:0] = {[str(Path(__file__).parent), str(Path(__file__).parents[3])]!r}
from pathlib import Path
from test_in_hand import InHand, open_notes, work
notes = InHand()
notes.open(open_notes(Path({str(tmp_path)!r})))
notes.take(work(7, "the culprit"))
{end}
"""
    assert subprocess.run([sys.executable, "-c", program], check=False, env=dict(os.environ)).returncode in (3, -9)
    assert [one.what for one in left_in(tmp_path)] == ["the culprit"]


def test_a_spoilt_file_is_used_again(tmp_path: Path) -> None:
    notes_file(tmp_path).write_bytes(b"rubbish")
    notes = InHand()
    notes.open(open_notes(tmp_path))
    assert notes.left == []
    notes.take(work())
    assert len(left_in(tmp_path)) == 1
