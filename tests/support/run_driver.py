"""Drives one run and its inner runs through an in-memory scheduler, one task at a time."""

from __future__ import annotations

from typing import Any

from tests.support.scheduler_harness import Hand, Rig, begin
from warrener.core.errors import Cause
from warrener.core.ids import RunId
from warrener.core.json_utils import compact
from warrener.core.kinds import Kind
from warrener.core.run_states import FINAL, RunState
from warrener.core.task_states import State
from warrener.db.base import Changes
from warrener.db.rows.commands import What, Wish
from warrener.messages.dispatches import Order
from warrener.messages.reports import Outcome
from warrener.messages.submissions import CancelRuns


class RunDriver:
    """Submits a workflow and plays its one worker and its operator. Tasks are named without their run."""

    def __init__(self, tasks: dict[str, Any], rig: Rig | None = None, kind: Kind = Kind.CALL, **top: Any) -> None:
        self.rig, self.worker = rig or Rig(), Hand("worker", kind, slots=50)
        self.rig.hire(self.worker)
        self.run = begin(self.rig, tasks, **top)
        self.settle()

    @property
    def state(self) -> RunState:
        return self.rig.run(self.run).state

    @property
    def running(self) -> list[str]:
        """The names of the tasks that the worker has and should not stop, sorted."""
        return sorted(order.task_name for order in self._orders())

    def settle(self, seconds: float = 1) -> None:
        """Let time pass, then tick until the scheduler has nothing left to do."""
        self.rig.wait(seconds=seconds)
        for _ in range(100):
            self.rig.deliver(self.worker.beat())
            if self.rig.engine.book.look_at > self.rig.now:
                return
        raise AssertionError("the scheduler never becomes idle")

    def order(self, name: str) -> Order:
        """Return the dispatch message of a running task."""
        assert name in self.running, self.running
        return next(order for order in self._orders() if order.task_name == name)

    def succeed(self, *names: str, output: Any = None) -> None:
        for name in names:
            self._report(name, Outcome.SUCCEEDED, output=output)

    def fail(self, name: str, **report: Any) -> None:
        self._report(name, Outcome.FAILED, cause=Cause.ERROR, **report)

    def finish(self) -> list[str]:
        """Let every task succeed until the run ends; return their names in that order."""
        done: list[str] = []
        for _ in range(100):
            if self.state in FINAL:
                self.rig.check()
                return done
            if running := self.running:
                self.succeed(running[0])
                done.append(running[0])
            else:
                self.settle(seconds=6)  # cancelled calls end after five seconds
        raise AssertionError(f"the run does not end: {self.rig.states(self.run)}")

    def command(self, what: What, run: RunId | None = None, **detail: Any) -> None:
        """Send a command, as the gateway does. A cancel that is sent this way counts as an automatic one."""
        wish = Wish(run or self.run, what, self.rig.now, detail=compact(detail) if detail else None)
        self.rig.do(lambda tx: tx.write(Changes(wanted=[wish])))
        self.settle()

    def cancel(self) -> None:
        """Cancel the run as an operator."""
        self.rig.deliver(CancelRuns(owner="me", runs=[self.run]))
        self.settle()

    def _orders(self) -> list[Order]:
        rows = self.rig.engine.book.in_flight.values()
        live = {row.attempt_ref for row in rows if row.state is not State.CANCELLING}
        return [*{order.ref: order for order in self.rig.orders if order.ref in live}.values()]

    def _report(self, name: str, outcome: Outcome, **report: Any) -> None:
        order = self.order(name)
        proof = order if order.token else self.rig.grant(self.worker, order)
        self.rig.deliver(self.worker.report(proof, outcome, **report))
        self.settle()
