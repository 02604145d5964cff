"""Task names may contain dots, so that a parameter sweep can name its tasks after floats."""

from __future__ import annotations

from tests.support.scheduler_harness import Hand, Rig, begin, finish
from warrener import Workflow


def test_task_named_after_a_float_runs_and_can_be_referenced(rig: Rig, caller: Hand) -> None:
    workflow = Workflow("sweep")
    train = workflow.task("lr-0.1", call={"function": "demo.train"})
    workflow.task("report", call={"function": "demo.report", "args": {"loss": train.output}})
    begin(rig, workflow.definition()["tasks"])

    finish(rig, caller, "lr-0.1", output=0.25)

    assert rig.take_order("report").body["args"] == {"loss": 0.25}
