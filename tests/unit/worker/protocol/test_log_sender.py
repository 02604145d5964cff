"""Tests for collecting an attempt's output, and for splitting it into log chunks, which are stored separately."""

from __future__ import annotations

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from warrener.fs.site_layout import SiteLayout
from warrener.messages.dispatches import Dispatch
from warrener.model.ids import AttemptRef, InstanceId, RunId
from warrener.model.task_kinds import TaskKind
from warrener.worker.attempt_runner import discard_log
from warrener.worker.executor import AssignedAttempt
from warrener.worker.models import ActiveAttempt
from warrener.worker.protocol.log_sender import LogSender

UNUSED: Any = None


def attach_attempt(sender: LogSender) -> ActiveAttempt:
    dispatch = Dispatch(run="0" * 16, n=0, attempt=1, task_name="a", workflow="w", task_kind=TaskKind.JOB, body={})
    assignment = AssignedAttempt(
        dispatch, SiteLayout("s", Path("/nowhere")), "a" * 32, InstanceId("b1"), None, discard_log
    )
    work = ActiveAttempt(assignment, AttemptRef(RunId("0" * 16), 0, 1), 0.0, claimed=True)
    sender.attach(work)
    return work


async def test_text_of_a_thread_is_added_on_the_event_loop() -> None:
    sender = LogSender(UNUSED)
    work = attach_attempt(sender)
    thread = threading.Thread(target=work.assignment.log, args=("stdout", "from the thread"))
    thread.start()
    thread.join()
    assert sender.finish(work) == ()

    await asyncio.sleep(0)

    assert [chunk.text for chunk in sender.finish(work)] == ["from the thread"]


async def test_text_of_a_thread_keeps_its_place_without_a_pass_of_the_loop() -> None:
    sender = LogSender(UNUSED)
    work = attach_attempt(sender)

    with ThreadPoolExecutor(1) as thread:
        thread.submit(work.assignment.log, "stdout", "first ").result()
        work.assignment.log("stdout", "second ")
        thread.submit(work.assignment.log, "stdout", "third").result()
    work.flush_log()

    assert [chunk.text for chunk in sender.finish(work)] == ["first second third"]


async def test_text_of_a_thread_that_has_outlived_its_attempt_is_not_kept() -> None:
    sender = LogSender(UNUSED)
    work = attach_attempt(sender)
    work.finished = True

    await asyncio.to_thread(work.assignment.log, "stdout", "late")

    assert sender.finish(work) == ()


@pytest.mark.parametrize(("turns", "pieces"), [(100, 200), (20_000, 4)])
async def test_heavily_interleaved_streams_are_merged_into_few_chunks(turns: int, pieces: int) -> None:
    sender = LogSender(UNUSED)
    work = attach_attempt(sender)
    assignment = work.assignment
    for _ in range(turns):
        assignment.log("stdout", "o")
        assignment.log("stderr", "e")
    chunks = sender.finish(work)
    assert len(chunks) == pieces
    for stream, character in (("stdout", "o"), ("stderr", "e")):
        assert "".join(chunk.text for chunk in chunks if chunk.stream == stream) == character * turns
