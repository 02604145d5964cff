"""Tests for the table from which a restarted worker learns which attempts were running when it crashed."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.spool import MemorySpool
from tests.support.worker_harness import FakeScheduler, ScriptedExecutor, WorkerHarness, run_in_virtual_time
from warrener.fs.site_layout import SiteLayout
from warrener.messages.dispatches import Dispatch
from warrener.model.ids import AttemptRef, InstanceId, RunId
from warrener.model.task_kinds import TaskKind
from warrener.worker.attempt_runner import discard_log
from warrener.worker.executor import AssignedAttempt
from warrener.worker.models import ActiveAttempt
from warrener.worker.persistence.running_attempts import (
    MAX_TABLE_ENTRIES,
    TABLE_ENTRY_BYTES,
    TABLE_SIZE_BYTES,
    RunningAttemptTable,
    get_table_path,
    open_attempt_table,
    read_interrupted_attempts,
)


def work(n: int = 0, name: str = "a") -> ActiveAttempt:
    dispatch = Dispatch(run="0" * 16, n=n, attempt=1, task_name=name, workflow="w", task_kind=TaskKind.CALL, body={})
    assignment = AssignedAttempt(
        dispatch, SiteLayout("s", Path("/nowhere")), "a" * 32, InstanceId("b1"), None, discard_log
    )
    return ActiveAttempt(assignment, AttemptRef(RunId("0" * 16), n, 1), 0.0, claimed=False)


def open_over(memory: bytearray) -> RunningAttemptTable:
    table = RunningAttemptTable()
    table.open(memory)
    return table


def test_unfinished_attempts_are_listed_as_interrupted() -> None:
    memory = bytearray(TABLE_SIZE_BYTES)
    table = open_over(memory)
    attempts = [work(n, f"task {n}") for n in range(3)]
    for attempt in attempts:
        table.add(attempt)
    table.remove(attempts[1])
    left = open_over(memory).interrupted
    assert sorted((item.instance.n, item.task_name, item.instance.instance_id) for item in left) == [
        (0, "task 0", "b1"),
        (2, "task 2", "b1"),
    ]


def test_interrupted_attempts_survive_restarts_until_cleared() -> None:
    memory = bytearray(TABLE_SIZE_BYTES)
    open_over(memory).add(work(0))
    second = open_over(memory)
    second.add(work(1))
    third = open_over(memory)
    assert {attempt.instance.n for attempt in third.interrupted} == {0, 1}
    third.clear_interrupted()
    assert open_over(memory).interrupted == []


def test_interrupted_attempts_are_reported_over_several_heartbeats() -> None:
    async def main() -> None:
        owner, spool = FakeScheduler(), MemorySpool()
        await owner.listen()
        table = open_over(spool.attempt_table)
        for n in range(250):
            table.add(work(n))
        reported: set[int] = set()
        async with (
            asyncio.timeout(300),
            WorkerHarness(owner, ScriptedExecutor(TaskKind.CALL), SiteLayout("s", Path("/nowhere")), spool=spool),
        ):
            while len(reported) < 250:
                reported |= {instance.n for instance in (await owner.next_heartbeat()).ended_instances}
        assert reported == set(range(250))

    run_in_virtual_time(main)


def test_attempts_beyond_table_capacity_are_not_recorded() -> None:
    memory = bytearray(TABLE_SIZE_BYTES)
    table = open_over(memory)
    attempts = [work(n) for n in range(MAX_TABLE_ENTRIES + 10)]
    for attempt in attempts:
        table.add(attempt)
    assert len(open_over(memory).interrupted) == MAX_TABLE_ENTRIES
    for attempt in attempts:
        table.remove(attempt)
    assert open_over(memory).interrupted == []


@pytest.mark.parametrize("name", ["ä" * 255, "", "two words", "\N{PILE OF POO}" * 90])
def test_any_task_name_fits_in_entry(name: str) -> None:
    memory = bytearray(TABLE_SIZE_BYTES)
    open_over(memory).add(work(0, name))
    (left,) = open_over(memory).interrupted
    assert name.startswith(left.task_name)


@pytest.mark.parametrize(
    "entry", [b"\xff" * TABLE_ENTRY_BYTES, b"b1 " + b"0" * 16 + b" 0", b"b1 " + b"0" * 16 + b" x 1 y z"]
)
def test_truncated_entry_is_ignored(entry: bytes) -> None:
    memory = bytearray(TABLE_SIZE_BYTES)
    memory[: len(entry)] = entry
    assert open_over(memory).interrupted == []


@pytest.mark.slow
def test_entries_survive_abrupt_process_exit(tmp_path: Path) -> None:
    script = f"""
import os, sys
sys.path[:0] = {[str(Path(__file__).parents[4])]!r}
from pathlib import Path
from tests.unit.worker.persistence.test_running_attempts import RunningAttemptTable, open_attempt_table, work
table = RunningAttemptTable()
table.open(open_attempt_table(Path({str(tmp_path)!r})))
table.add(work(7, "the culprit"))
os.kill(os.getpid(), {int(signal.SIGKILL)})
"""
    assert (
        subprocess.run([sys.executable, "-c", script], check=False, env=dict(os.environ)).returncode == -signal.SIGKILL
    )
    assert [attempt.task_name for attempt in read_interrupted_attempts(tmp_path)] == ["the culprit"]


def test_corrupt_table_file_is_reused(tmp_path: Path) -> None:
    get_table_path(tmp_path).write_bytes(b"rubbish")
    table = RunningAttemptTable()
    table.open(open_attempt_table(tmp_path))
    assert table.interrupted == []
    table.add(work())
    assert len(read_interrupted_attempts(tmp_path)) == 1
