"""Compare a run that was disturbed by faults and commands with an undisturbed run of the same workflow.

This covers the features that the reference interpreter lacks: `awaits`, `approve` and `join: any`.
A call's result, and whether it fails, depend only on its name, its arguments and the version of its task.
The operator increments the version of a task and reruns from that task, as after repairing an input. The undisturbed
run has the final versions from the start.
"""

from __future__ import annotations

import json
from collections import Counter
from random import Random
from typing import Any

from tests.reference.cluster import Cluster
from tests.support.scheduler_harness import FakeWorker, call, submit_run
from warrener.core.errors import FailureCause, InvalidRequestError
from warrener.formats.json_utils import dump_json
from warrener.messages.control import SchedulerWakeupMessage
from warrener.messages.dispatches import Dispatch
from warrener.messages.reports import AttemptOutcome
from warrener.messages.submissions import CancelRunsMessage
from warrener.model.ids import DEFAULT_PROJECT
from warrener.model.run_states import FINAL_RUN_STATES, RunState
from warrener.model.task_states import TaskState
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.events.journal import open_write_log, publish_event

_MAX_STEPS = 400
_APPROVE = {"timeout": "4s", "default": "approve"}


def generate_workflow(rng: Random) -> dict[str, Any]:
    """Return a random workflow. It may be invalid, for example if a join can never be satisfied."""
    tasks: dict[str, Any] = {}
    for n in range(rng.randrange(2, 6)):
        tasks[f"t{n}"] = _generate_task(rng, tasks)
    workflow: dict[str, Any] = {"tasks": tasks}
    if rng.random() < 0.25:
        tasks["last"] = call(args={"state": "{{ tasks.t1.state }}"})
        workflow["finally"] = ["last"]
    return workflow


def _generate_task(rng: Random, earlier: dict[str, Any]) -> dict[str, Any]:
    needed = rng.sample([*earlier], min(len(earlier), rng.choice([0, 1, 1, 2, 2])))
    needs = [{"task": name, "on": rng.choices(["succeeded", "done", "failed"], [6, 3, 1])[0]} for name in needed]
    join = rng.choice(["all_succeeded", "none_failed", "any", "all_done"]) if len(needs) > 1 else "all_succeeded"
    read = [name for name in needed if join != "any"]
    args: dict[str, Any] = {name: f"{{{{ tasks.{name}.output | default(0) }}}}" for name in read}
    task = call(args=args)
    if rng.random() < 0.3:
        args["item"] = "{{ item }}"
        task["for_each"] = [1, 2]
    if rng.random() < 0.4:
        args["may_fail"], task["allow_failure"] = True, rng.random() < 0.7
    if read and rng.random() < 0.25:
        task["when"] = f"tasks.{read[0]}.output.flag | default(true)"
    options = {"approve": _APPROVE, "delay": "3s", "awaits": [{"event": "go", "lookback": "1d"}]}
    task |= {name: value for name, value in options.items() if rng.random() < 0.15}
    return task | {"needs": needs, "join": join}


class Execution:
    """One run of a workflow, with its worker and its operator. `log` lists their actions."""

    def __init__(self, seed: int, workflow: dict[str, Any], versions: Counter[str]) -> None:
        self.rng, self.versions, self.log = Random(seed), versions, list[str]()
        self._seed, self._names = seed, [*workflow["tasks"]]
        self.cluster, self.worker = Cluster(seed, lambda: None), FakeWorker("worker", slots=50)
        self.cluster.add_workers(self.worker)
        self.cluster.transact(self._send_event)
        self.run = submit_run(self.cluster, **workflow)

    @property
    def state(self) -> RunState:
        return self.cluster.get_run(self.run).state

    def step(self) -> None:
        """Finish one running call, or advance the clock if there is none."""
        rows = self.cluster.engine.state.attempts.in_flight.values()
        live = {row.attempt_ref for row in rows if row.state is not TaskState.CANCELLING}
        dispatches = [
            *{dispatch.ref: dispatch for dispatch in self.cluster.dispatches if dispatch.ref in live}.values()
        ]
        self.cluster.advance_time(0.1 if dispatches else 2)
        self.cluster.settle(
            self.worker.heartbeat(), *([self._perform(self.rng.choice(dispatches))] if dispatches else [])
        )

    def disturb(self) -> None:
        """Send a random command, or restart the scheduler."""
        action = self.rng.choice(["rerun", "rerun", "rerun", "restart", "cancel"])
        self.log.append(action)
        if action == "restart":
            self.cluster.restart_scheduler()
        elif action == "cancel":
            self.cluster.settle(CancelRunsMessage(owner="me", runs=[self.run]))
            self.finish()
            if self.state != RunState.SUCCEEDED:
                self.rerun([])
        else:
            name = self.rng.choice(self._names)
            self.log.append(f"--from {name}")
            if self.rng.random() < 0.5:
                self.cluster.settle(CancelRunsMessage(owner="me", runs=[self.run]))
            self.finish()
            self.versions[name] += self.rerun([name])

    def finish(self) -> None:
        """Step until the run has finished."""
        for _ in range(_MAX_STEPS):
            if self.state in FINAL_RUN_STATES:
                self.cluster.check_invariants()
                return
            self.step()
        raise AssertionError(f"The run does not end: {self.cluster.get_states(self.run)} after {self.log}")

    def results(self) -> dict[str, Any]:
        """Return the outputs of the tasks that have succeeded, by name."""
        rows = self.cluster.transact(lambda tx: tx.tasks.list_by_run(self.run))
        done = [row for row in rows if row.state is TaskState.SUCCEEDED and row.parent is None]
        return {row.name: json.loads(row.output or "null") for row in done}

    def _send_event(self, tx: Transaction) -> None:
        with open_write_log(tx, self.cluster.now) as journal:
            publish_event(journal, DEFAULT_PROJECT, "go", "", {})

    def rerun(self, tasks: list[str]) -> bool:
        """Continue the finished run, and return whether that was possible."""
        try:
            self.run = self.cluster.request_rerun(self.run, *tasks, choose=["keep-work"])
        except InvalidRequestError:
            return False
        self.cluster.settle(SchedulerWakeupMessage(shards=[*self.cluster.epochs]))
        return True

    def _perform(self, dispatch: Dispatch) -> Any:
        name, args = dispatch.task_name, dispatch.body.get("args", {})
        rng = Random(dump_json([self._seed, name, args, self.versions[name.partition("[")[0]]]))
        proof = dispatch if dispatch.token else self.cluster.grant(self.worker, dispatch)
        if args.get("may_fail") and rng.random() < 0.4:
            self.log.append(f"{name} fails")
            return self.worker.report(proof, AttemptOutcome.FAILED, cause=FailureCause.ERROR)
        output: dict[str, Any] = {"value": rng.randrange(10**6), "flag": rng.random() < 0.5}
        self.log.append(f"{name} succeeds")
        return self.worker.report(proof, output=output)


def check_seed(seed: int) -> bool:
    """Run one scenario, and return whether it had a successful run to compare.

    Raises:
        AssertionError: The disturbed run succeeded with other results than a fresh run, or did not end.
    """
    workflow, versions = generate_workflow(Random(seed)), Counter[str]()
    try:
        disturbed = Execution(seed, workflow, versions)
    except AssertionError:  # The workflow is invalid.
        return False
    for _ in range(3):
        for _ in range(disturbed.rng.randrange(12)):
            disturbed.step()
        disturbed.disturb()
    disturbed.finish()
    if disturbed.state != RunState.SUCCEEDED:  # A selection may have left tasks out.
        disturbed.rerun([])
        disturbed.finish()
    if disturbed.state != RunState.SUCCEEDED:
        return False
    fresh = Execution(seed, workflow, versions)
    fresh.finish()
    found, expected = disturbed.results(), fresh.results()
    different = sorted(name for name in found | expected if found.get(name, "absent") != expected.get(name, "absent"))
    states = {name: [item.cluster.get_states(item.run).get(name) for item in (disturbed, fresh)] for name in different}
    assert (fresh.state, different) == (RunState.SUCCEEDED, []), f"{states}\n{dump_json(workflow)}\n{disturbed.log}"
    return True
