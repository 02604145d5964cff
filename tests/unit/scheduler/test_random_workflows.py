"""Tests that random workflows finish despite operator commands and crashes, and succeed once tasks stop failing."""

from __future__ import annotations

import json
import os
from contextlib import suppress
from random import Random
from typing import Any

import pytest

from tests.support import random_workflows
from tests.support.sampling import case_count, sample
from tests.support.scheduler_harness import FakeWorker, SchedulerHarness
from warrener.core.errors import ConflictError, FailureCause
from warrener.messages.dispatches import Dispatch
from warrener.messages.reports import AttemptOutcome
from warrener.messages.submissions import RunSubmission, SubmitMessage
from warrener.model.ids import AttemptRef, RunId
from warrener.model.run_states import FINAL_RUN_STATES, RunState
from warrener.model.task_kinds import TaskKind
from warrener_services.control_plane.db.changes import ChangeSet, RunCommandChanges
from warrener_services.control_plane.db.rows.run_commands import CommandAction, NewRunCommand
from warrener_services.scheduler.lifecycle import expansion

_SEEDS = range(int(os.environ.get("TEST_WORKFLOWS", "2000")))
_MAX_STEPS = 400
_COMMANDS: tuple[CommandAction, ...] = ("cancel", "pause", "resume", "skip", "change")

_KEEP = ["keep-work"]


class RandomRun:
    """Drives one random run by acting as its workers and as the operator."""

    def __init__(self, harness: SchedulerHarness, call_worker: FakeWorker, rng: Random) -> None:
        self._harness, self._caller, self._rng = harness, call_worker, rng
        self._stager = FakeWorker("stager", TaskKind.STAGE, slots=50)
        harness.add_workers(self._stager)
        self._seen = 0
        self._taken: set[AttemptRef] = set()
        self._open: list[Dispatch] = []
        self.failure_rate = rng.choice([0, 0.2, 0.5])
        self.history: list[str] = []

    def begin(self) -> RunId | None:
        """Submit a random workflow, and return the run ID, or `None` if the workflow is rejected."""
        workflow = random_workflows.generate_workflow(self._rng)
        accepted = self._harness.submit_and_get_reply(
            SubmitMessage(owner="me", workflow=workflow, runs=[RunSubmission(key="k")])
        ).results[0]
        return accepted.run

    def step(self) -> bool:
        """Finish one random dispatched attempt, and return whether there was one."""
        for dispatch in self._harness.dispatches[self._seen :]:
            if dispatch.ref not in self._taken:  # A dispatch may be delivered more than once.
                self._taken.add(dispatch.ref)
                self._open.append(dispatch)
        self._seen = len(self._harness.dispatches)
        if not self._open:
            return False
        dispatch = self._open.pop(self._rng.randrange(len(self._open)))
        if dispatch.task_kind is TaskKind.STAGE:
            self._read(dispatch)
        elif dispatch.ref in {stop.ref for stop in self._caller.stops}:
            self._harness.deliver(self._caller.report(dispatch, AttemptOutcome.CANCELLED, cause=FailureCause.CANCELLED))
        elif self._rng.random() < self.failure_rate:
            self._harness.deliver(
                self._caller.report(dispatch, AttemptOutcome.FAILED, cause=FailureCause.EXIT, exit_code=1)
            )
        else:
            self._harness.deliver(self._caller.report(dispatch, output=1))
        return True

    def _read(self, dispatch: Dispatch) -> None:
        """Read one page of a map's items, unless the claim is refused."""
        self._harness.deliver(self._stager.claim(dispatch))
        for grant in [grant for grant in self._stager.grants if grant.ref == dispatch.ref]:
            if self._rng.random() < self.failure_rate:
                self._harness.deliver(self._stager.report(grant, AttemptOutcome.FAILED, cause=FailureCause.ERROR))
            else:
                self._harness.deliver(self._stager.report(grant, output=random_workflows.make_item_page(dispatch)))

    def pass_time(self, seconds: float = 1) -> None:
        self._harness.advance(seconds=seconds)
        self._harness.deliver(self._caller.heartbeat(), self._stager.heartbeat())

    def send_random_command(self, run: RunId) -> RunId:
        """Send a random command for the run or one of its tasks, and return the latest run of its chain."""
        what = self._rng.choice(_COMMANDS)
        names = [name for name in self._harness.get_states(run) if not name.endswith("[]")]
        tasks = self._rng.sample(names, min(1, len(names)))
        if self._harness.get_run(run).is_finished:
            with suppress(ConflictError):
                return self._continue_randomly(run, tasks)
        elif what == "skip" and tasks:
            self.send_command(run, what, tasks=tasks, succeeded=self._rng.random() < 0.5)
        elif what == "change":
            self.send_command(run, what, priority=self._rng.randrange(10))
        elif what != "skip":
            self.send_command(run, what)
        return run

    def _continue_randomly(self, run: RunId, tasks: list[str]) -> RunId:
        how = self._rng.choice(["rerun", "from", "only", "skip"]) if tasks else "rerun"
        self.history.append(f"{how} {tasks} in a linked run")
        if how == "skip":
            return self._harness.skip_failed(run, tasks[0], succeeded=self._rng.random() < 0.5, choose=_KEEP)
        return self._harness.request_rerun(run, *([] if how == "rerun" else tasks), only=how == "only", choose=_KEEP)

    def send_command(self, run: RunId, what: CommandAction, **detail: Any) -> None:
        self.history.append(f"{what} {detail}")
        command = NewRunCommand(run, what, self._harness.now, None, json.dumps(detail))
        self._harness.transact(lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=[command]))))
        for _ in range(self._rng.choice([0, 2, 12])):
            self.pass_time()

    def crash(self) -> None:
        self.history.append("crash")
        self._harness.crash()
        self.pass_time()

    def run_to_completion(self, run: RunId) -> str:
        """Finish all attempts until the run has ended and no command is pending, and return the run's state."""
        idle = 0
        while idle < _MAX_STEPS:
            is_finished = self._harness.get_run(run).state in FINAL_RUN_STATES
            if is_finished and not self._harness.transact(lambda tx: tx.commands.list_by_run(run)):
                return self._harness.get_run(run).state
            idle = 0 if self.step() else idle + 1
            if idle:
                self.pass_time(1 if idle < 50 else 20)
        raise AssertionError(f"it does not end after {self.history}: {self._harness.get_states(run)}")


@pytest.mark.parametrize("seed", sample(_SEEDS, case_count(60)))
def test_every_run_finishes_and_succeeds_once_nothing_fails(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    rng = Random(seed)
    harness, caller = SchedulerHarness(seed=seed + 1), FakeWorker("caller", slots=50)
    harness.add_workers(caller)
    if seed % 2:
        monkeypatch.setattr(expansion, "LARGE_RUN_TASKS", 0)
        monkeypatch.setattr(expansion, "CHUNK_ROWS", 1)
    scenario = RandomRun(harness, caller, rng)
    run = scenario.begin()
    if run is None:
        return
    for _ in range(rng.randrange(2, 50)):
        what = rng.random()
        if what < 0.6:
            scenario.step()
        elif what < 0.75:
            scenario.pass_time()
        elif what < 0.8:
            scenario.crash()
        else:
            run = scenario.send_random_command(run)
    scenario.send_command(run, "resume")
    state, scenario.failure_rate = scenario.run_to_completion(run), 0
    # Leave out map items, because a map may have different items by now.
    written = [name for name in harness.get_states(harness.get_run(run).chain_id) if "[" not in name]
    # The last rerun names all tasks, to include those that the operator skipped.
    for named in ([], [], written):
        if state != RunState.SUCCEEDED:
            run = harness.rerun(run, *named, choose=_KEEP)
            state = scenario.run_to_completion(run)
    assert state == RunState.SUCCEEDED, (scenario.history, harness.get_states(run))
    harness.check_invariants()
