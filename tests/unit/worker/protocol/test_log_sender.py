"""What an attempt prints, cut into pieces that the store keeps one by one."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from warrener.core.ids import AttemptRef, BootId, RunId
from warrener.core.kinds import Kind
from warrener.fs.site import Site
from warrener.messages.dispatches import Order
from warrener.worker.attempt_runner import unheard
from warrener.worker.executor import Assignment
from warrener.worker.models import Work
from warrener.worker.protocol.log_sender import Printer

NOBODY: Any = None


@pytest.mark.parametrize(("turns", "pieces"), [(100, 200), (20_000, 4)])
def test_streams_that_take_turns_all_the_time_follow_one_another(turns: int, pieces: int) -> None:
    order = Order(run="0" * 16, n=0, attempt=1, task_name="a", workflow="w", task_kind=Kind.JOB, body={})
    assignment = Assignment(order, Site("s", Path("/nowhere")), "a" * 32, BootId("b1"), None, unheard)
    work = Work(assignment, AttemptRef(RunId("0" * 16), 0, 1), 0.0, claimed=True)
    printer = Printer(NOBODY)
    printer.connect(work)
    for _ in range(turns):
        assignment.log("stdout", "o")
        assignment.log("stderr", "e")
    chunks = printer.finish(work)
    assert len(chunks) == pieces
    for stream, letter in (("stdout", "o"), ("stderr", "e")):
        assert "".join(chunk.text for chunk in chunks if chunk.stream == stream) == letter * turns
