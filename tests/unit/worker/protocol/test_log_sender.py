"""Tests for splitting an attempt's output into log chunks, each of which is stored separately."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from warrener.core.ids import AttemptRef, InstanceId, RunId
from warrener.core.task_kinds import TaskKind
from warrener.fs.site_layout import SiteLayout
from warrener.messages.dispatches import Dispatch
from warrener.worker.attempt_runner import discard_log
from warrener.worker.executor import AssignedAttempt
from warrener.worker.models import ActiveAttempt
from warrener.worker.protocol.log_sender import LogSender

UNUSED: Any = None


@pytest.mark.parametrize(("turns", "pieces"), [(100, 200), (20_000, 4)])
def test_heavily_interleaved_streams_are_merged_into_few_chunks(turns: int, pieces: int) -> None:
    dispatch = Dispatch(run="0" * 16, n=0, attempt=1, task_name="a", workflow="w", task_kind=TaskKind.JOB, body={})
    assignment = AssignedAttempt(
        dispatch, SiteLayout("s", Path("/nowhere")), "a" * 32, InstanceId("b1"), None, discard_log
    )
    work = ActiveAttempt(assignment, AttemptRef(RunId("0" * 16), 0, 1), 0.0, claimed=True)
    sender = LogSender(UNUSED)
    sender.attach(work)
    for _ in range(turns):
        assignment.log("stdout", "o")
        assignment.log("stderr", "e")
    chunks = sender.finish(work)
    assert len(chunks) == pieces
    for stream, character in (("stdout", "o"), ("stderr", "e")):
        assert "".join(chunk.text for chunk in chunks if chunk.stream == stream) == character * turns
