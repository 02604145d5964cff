"""`rerun --cancel` stops tasks and runs them again. The run is never over in between."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.events_harness import Mill
from tests.support.scheduler_harness import call, job, jobber
from warrener.core.ids import RunId
from warrener.core.task_states import State
from warrener.messages.reports import Outcome

TOP = {"concurrency": {"key": "k"}, "notify": {"on": ["ended"]}}


class Stopping:
    """A run whose jobs `a` and `b` are running, on a worker that stops them when the test says so."""

    def __init__(self, tasks: dict[str, Any], top: dict[str, Any]) -> None:
        self.mill, self.worker = Mill(), jobber("worker", slots=9)
        self.mill.hire(self.worker)
        self.outer = self.mill.begin(tasks, top=top)
        self.grants = [self.mill.grant(self.worker, order) for order in self.mill.flying()]
        self.run: RunId = self.grants[0].run

    def stop_next(self) -> None:
        self.mill.deliver(self.worker.report(self.grants.pop(0), Outcome.FAILED, cause="cancelled"))
        self.mill.later(seconds=2)
        self.mill.check()

    def active(self) -> list[str]:
        return sorted(order.task_name for order in self.mill.flying())


@pytest.mark.parametrize("crashes", [False, True])
@pytest.mark.parametrize("shape", ["plain", "teardown", "inner"])
def test_nothing_sees_the_run_end_while_its_tasks_stop(shape: str, crashes: bool) -> None:
    tasks, top = {"a": job(), "b": job()}, dict[str, Any](TOP)
    if shape == "teardown":
        tasks |= {"clean": call(cleanup={"of": "a"}), "clean-b": call(cleanup={"of": "b"}), "last": call()}
        top["finally"] = ["last"]
    elif shape == "inner":
        tasks, top["workflows"] = {"sub": {"workflow": "in"}}, {"in": {"tasks": tasks}}
    case = Stopping(tasks, top)
    mill = case.mill
    waiting = mill.begin({"other": call()}, top=TOP)
    mill.wish(case.run, "rerun", tasks=["a", "b"], cancel=True)
    for _ in range(2):
        if crashes:
            mill.crash()
        case.stop_next()
    assert sorted(order.task_name for order in mill.orders) == ["a", "a", "b", "b"]
    assert {*mill.told(case.run), *mill.told(case.outer)} == {"running"}
    assert (mill.run(waiting).state, mill.alerted("run-ended")) == ("accepted", [])
    for _ in range(3):
        mill.end(case.run)
    assert mill.run(case.outer).state == "succeeded"


def test_a_cancel_overtakes_a_rerun_that_waits_for_tasks_to_stop() -> None:
    tasks = {"a": job(), "b": job(), "clean": call(cleanup={"of": "a"}), "last": call()}
    case = Stopping(tasks, {"finally": ["last"]})
    mill = case.mill
    mill.wish(case.run, "rerun", tasks=["a", "b"], cancel=True)
    case.stop_next()
    mill.wish(case.run, "cancel")
    assert mill.run(case.run).state == "cancelling"
    case.stop_next()
    for name in ("clean", "last"):
        assert case.active() == [name]
        mill.end()
    assert (mill.run(case.run).state, mill.states(case.run)["a"]) == ("cancelled", State.CANCELLED)
