"""A reference implementation of Oozie's control flow, and helpers that run the imported workflows to compare."""

from __future__ import annotations

import subprocess
from collections.abc import Mapping, Sequence
from typing import Any
from xml.etree import ElementTree as ET

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, make_job_worker
from warrener.core.errors import FailureCause
from warrener.core.ids import RunId
from warrener.core.run_states import FINAL_RUN_STATES, RunState
from warrener.core.task_states import TaskState
from warrener.messages.reports import AttemptOutcome
from warrener.messages.submissions import RunSubmission, SubmitMessage

TRUE = ("${true}", "${ 2 gt 1 }", "true")


class OozieTokenWalk:
    """Follows the execution token through an Oozie workflow in which the actions in `failing` fail.

    Decision nodes may contain only constant predicates.

    Attributes:
        killed: Whether the token reaches a kill node.
        ran: The actions that the token passed. This is meaningful only if `killed` is false.
    """

    def __init__(self, xml: str, failing: frozenset[str]) -> None:
        root = ET.fromstring(xml)
        for element in root.iter():
            element.tag = element.tag.partition("}")[2] or element.tag
        self._nodes = {node.get("name"): node for node in root if node.get("name")}
        self._failing = failing
        self.ran: set[str] = set()
        start = root.find("start")
        assert start is not None
        self.killed = self._follow(start.get("to")) == "kill"

    def _follow(self, name: str | None) -> str:
        """Follow transitions up to a kill, end or join node. Return "kill", "end" or the name of the join."""
        node = self._nodes[name]
        match node.tag:
            case "action":
                self.ran.add(str(name))
                return self._follow(_get_transition(node, "error" if name in self._failing else "ok"))
            case "decision":
                cases = [case for case in node.iter("case") if (case.text or "").strip() in TRUE]
                return self._follow(cases[0].get("to") if cases else _get_transition(node, "switch/default"))
            case "fork":
                ends = {self._follow(path.get("start")) for path in node.iter("path")}
                if "kill" in ends:
                    return "kill"
                (join,) = ends
                return self._follow(self._nodes[join].get("to"))
            case "join":
                return str(name)
            case _:
                return node.tag


def _get_transition(node: ET.Element, tag: str) -> str | None:
    found = node.find(tag)
    assert found is not None
    return found.get("to")


def run_imported(
    harness: SchedulerHarness,
    definition: Mapping[str, Any],
    failing: frozenset[str],
    params: Mapping[str, str] | None = None,
) -> RunId:
    """Run a workflow in which the tasks in `failing` fail and the others succeed.

    The commands of jobs with `abort_on` are really executed.
    """
    worker = make_job_worker("job-a", slots=100)
    harness.add_workers(worker)
    request = RunSubmission(key="k", params=dict(params or {}))
    accepted = harness.submit_and_get_reply(
        SubmitMessage(owner="me", workflow=dict(definition), runs=[request])
    ).results[0]
    assert accepted.run is not None, accepted.problems
    ending = {name for name, task in definition["tasks"].items() if "abort_on" in task}
    done = 0
    for _ in range(200):
        for dispatch in harness.dispatches[done:]:
            done += 1
            granted = len(worker.grants)
            harness.deliver(worker.claim(dispatch))
            if len(worker.grants) > granted:  # The claim is refused if the task was cancelled in the meantime.
                code = (
                    _run(dispatch.body["argv"]) if dispatch.task_name in ending else int(dispatch.task_name in failing)
                )
                _report(harness, worker, code)
        if harness.get_run(accepted.run).state in FINAL_RUN_STATES:
            return accepted.run
        harness.advance(seconds=1)
    raise AssertionError(f"it does not end: {harness.get_states(accepted.run)}")


def _run(argv: Sequence[str]) -> int:
    return subprocess.run(argv, check=False, capture_output=True).returncode


def _report(harness: SchedulerHarness, worker: FakeWorker, code: int) -> None:
    """Report the exit code of the attempt that was granted most recently."""
    failed = (
        {"outcome": AttemptOutcome.FAILED, "cause": FailureCause.EXIT, "message": f"exit code {code}"} if code else {}
    )
    harness.deliver(worker.report(worker.grants[-1], **failed, exit_code=code))


def list_attempted_tasks(harness: SchedulerHarness, run: RunId) -> set[str]:
    """Return the names of the tasks that ran, whether they succeeded or failed."""
    return {name for name, state in harness.get_states(run).items() if state in (TaskState.SUCCEEDED, TaskState.FAILED)}


def has_succeeded(harness: SchedulerHarness, run: RunId) -> bool:
    return harness.get_run(run).state == RunState.SUCCEEDED
