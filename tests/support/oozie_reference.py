"""Workflows of Oozie, walked by their token as Oozie does it, and run as imported ones on a rig."""

from __future__ import annotations

import subprocess
from collections.abc import Mapping, Sequence
from typing import Any
from xml.etree import ElementTree as ET

from tests.support.scheduler_harness import Hand, Rig, jobber
from warrener.core.errors import Cause
from warrener.core.ids import RunId
from warrener.core.run_states import FINAL, RunState
from warrener.core.task_states import State
from warrener.messages.reports import Outcome
from warrener.messages.submissions import RunRequest, Submit

TRUE = ("${true}", "${ 2 gt 1 }", "true")


class Walk:
    """Where the token goes if these actions fail. Decisions have constants only.

    `killed`: whether it comes to a kill; `ran`: the actions on its way, if it does not.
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
        """Go on until a kill, an end or a join; return which."""
        node = self._nodes[name]
        match node.tag:
            case "action":
                self.ran.add(str(name))
                return self._follow(_to(node, "error" if name in self._failing else "ok"))
            case "decision":
                cases = [case for case in node.iter("case") if (case.text or "").strip() in TRUE]
                return self._follow(cases[0].get("to") if cases else _to(node, "switch/default"))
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


def _to(node: ET.Element, way: str) -> str | None:
    found = node.find(way)
    assert found is not None
    return found.get("to")


def run_imported(
    rig: Rig, definition: Mapping[str, Any], failing: frozenset[str], params: Mapping[str, str] | None = None
) -> RunId:
    """Run a workflow; tasks of these names fail, others succeed. Jobs that end the run are really run."""
    hand = jobber("job-a", slots=100)
    rig.hire(hand)
    request = RunRequest(key="k", params=dict(params or {}))
    accepted = rig.reply(Submit(owner="me", workflow=dict(definition), runs=[request])).results[0]
    assert accepted.run is not None, accepted.problems
    ending = {name for name, task in definition["tasks"].items() if "abort_on" in task}
    done = 0
    for _ in range(200):
        for order in rig.orders[done:]:
            done += 1
            granted = len(hand.grants)
            rig.deliver(hand.claim(order))
            if len(hand.grants) > granted:  # it was not cancelled meanwhile
                code = _run(order.body["argv"]) if order.task_name in ending else int(order.task_name in failing)
                _report(rig, hand, code)
        if rig.run(accepted.run).state in FINAL:
            return accepted.run
        rig.wait(seconds=1)
    raise AssertionError(f"it does not end: {rig.states(accepted.run)}")


def _run(argv: Sequence[str]) -> int:
    return subprocess.run(argv, check=False, capture_output=True).returncode


def _report(rig: Rig, hand: Hand, code: int) -> None:
    """Report how the attempt ended that was granted last."""
    failed = {"outcome": Outcome.FAILED, "cause": Cause.EXIT, "message": f"exit code {code}"} if code else {}
    rig.deliver(hand.report(hand.grants[-1], **failed, exit_code=code))


def ran(rig: Rig, run: RunId) -> set[str]:
    """Return the tasks that were tried."""
    return {name for name, state in rig.states(run).items() if state in (State.SUCCEEDED, State.FAILED)}


def succeeded(rig: Rig, run: RunId) -> bool:
    return rig.run(run).state == RunState.SUCCEEDED
