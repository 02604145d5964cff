"""Drive one run through an in-memory scheduler, one task at a time."""

from __future__ import annotations

from typing import Any

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, submit_run
from warrener.core.errors import FailureCause
from warrener.formats.json_utils import dump_json
from warrener.messages.dispatches import Dispatch
from warrener.messages.reports import AttemptOutcome
from warrener.messages.submissions import CancelRunsMessage
from warrener.model.ids import RunId
from warrener.model.run_states import FINAL_RUN_STATES, RunState
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import TaskState
from warrener_services.control_plane.db.changes import ChangeSet, RunCommandChanges
from warrener_services.control_plane.db.rows.run_commands import CommandAction, NewRunCommand


class RunDriver:
    """Submits a workflow, and acts as its only worker and as its operator. Tasks are identified by name alone."""

    def __init__(
        self,
        tasks: dict[str, Any],
        harness: SchedulerHarness | None = None,
        kind: TaskKind = TaskKind.CALL,
        request: dict[str, Any] | None = None,
        **top: Any,
    ) -> None:
        self.harness, self.worker = harness or SchedulerHarness(), FakeWorker("worker", kind, slots=50)
        self.harness.add_workers(self.worker)
        self.run = submit_run(self.harness, tasks, request, **top)
        self.settle()

    @property
    def state(self) -> RunState:
        return self.harness.get_run(self.run).state

    @property
    def running(self) -> list[str]:
        """The sorted names of the tasks that the worker holds and has not been asked to stop."""
        return sorted(dispatch.task_name for dispatch in self._list_dispatches())

    def settle(self, seconds: float = 1) -> None:
        """Advance the clock, and then tick until the scheduler is idle."""
        self.harness.advance(seconds=seconds)
        for _ in range(100):
            self.harness.deliver(self.worker.heartbeat())
            if self.harness.engine.state.next_poll_at > self.harness.now:
                return
        raise AssertionError("the scheduler never becomes idle")

    def get_dispatch(self, name: str) -> Dispatch:
        """Return the dispatch message of a running task."""
        assert name in self.running, self.running
        return next(dispatch for dispatch in self._list_dispatches() if dispatch.task_name == name)

    def succeed(self, *names: str, output: Any = None) -> None:
        for name in names:
            self._report(name, AttemptOutcome.SUCCEEDED, output=output)

    def fail(self, name: str, **report: Any) -> None:
        self._report(name, AttemptOutcome.FAILED, cause=FailureCause.ERROR, **report)

    def finish(self) -> list[str]:
        """Make every task succeed until the run finishes, and return the task names in the order of completion."""
        done: list[str] = []
        for _ in range(100):
            if self.state in FINAL_RUN_STATES:
                self.harness.check_invariants()
                return done
            if running := self.running:
                self.succeed(running[0])
                done.append(running[0])
            else:
                self.settle(seconds=6)  # A cancelled call ends after five seconds.
        raise AssertionError(f"the run does not end: {self.harness.get_states(self.run)}")

    def command(self, action: CommandAction, run: RunId | None = None, **detail: Any) -> None:
        """Send a command, as the gateway does. A cancel that is sent this way counts as an automatic one."""
        command = NewRunCommand(run or self.run, action, self.harness.now, detail=dump_json(detail) if detail else None)
        self.harness.transact(lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=[command]))))
        self.settle()

    def rerun(self, *tasks: str, only: bool = False, **request: Any) -> None:
        """Continue the finished run in a linked run, which `run` then refers to. See `SchedulerHarness.rerun`."""
        self.run = self.harness.rerun(self.run, *tasks, only=only, **request)
        self.settle()

    def skip_failed(self, task: str, **request: Any) -> None:
        """Continue the finished run without a task. See `SchedulerHarness.skip_failed`."""
        self.run = self.harness.skip_failed(self.run, task, **request)
        self.settle()

    def cancel(self) -> None:
        """Cancel the run as an operator."""
        self.harness.deliver(CancelRunsMessage(owner="me", runs=[self.run]))
        self.settle()

    def _list_dispatches(self) -> list[Dispatch]:
        rows = self.harness.engine.state.attempts.in_flight.values()
        live = {row.attempt_ref for row in rows if row.state is not TaskState.CANCELLING}
        return [*{dispatch.ref: dispatch for dispatch in self.harness.dispatches if dispatch.ref in live}.values()]

    def _report(self, name: str, outcome: AttemptOutcome, **report: Any) -> None:
        dispatch = self.get_dispatch(name)
        proof = dispatch if dispatch.token else self.harness.grant(self.worker, dispatch)
        self.harness.deliver(self.worker.report(proof, outcome, **report))
        self.settle()
