"""Tests that the sample Oozie workflows are imported completely, and end as they would in Oozie."""

from __future__ import annotations

from itertools import combinations
from pathlib import Path
from random import Random
from typing import Any

import pytest

from tests.support.oozie_reference import OozieTokenWalk, has_succeeded, list_attempted_tasks, run_imported
from tests.support.scheduler_harness import SchedulerHarness
from warrener.core.errors import InvalidWorkflowError
from warrener.fs.confined_reader import ConfinedFileReader
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener_plugins.importers.base import ImportResult, LineImportStatus
from warrener_plugins.importers.oozie.workflow import import_oozie

FILES = Path(__file__).parent / "oozie"
ADVANCED = "oozie-to-airflow/advancedflow-workflow.xml"
DECISIONS = "hue/test-decision-complex.xml"
HANDLER = "apache/tests/wf-multiple-error-parent.xml"
MAX_RUNS = 12


def imported(name: str) -> ImportResult:
    file = FILES / name
    return import_oozie(file.name, ConfinedFileReader(file.parent))


def tasks(name: str) -> dict[str, Any]:
    return dict(imported(name).definition["tasks"])


@pytest.mark.parametrize(
    ("name", "actions", "transitions", "edges"),
    [
        ("apache/demo/workflow.xml", 5, 16, 5),
        ("apache/tests/graph-workflow-decision-fork-join.xml", 3, 13, 0),
        (HANDLER, 5, 14, 6),
        ("apache/tests/rerun-wf-fork.xml", 4, 12, 3),
        (ADVANCED, 15, 31, 17),
        (DECISIONS, 5, 20, 2),
        ("apache/aggregator/workflow.xml", 1, 3, 0),
        ("apache/sla/workflow.xml", 1, 3, 0),
    ],
)
def test_action_transition_and_edge_counts_match(name: str, actions: int, transitions: int, edges: int) -> None:
    found = imported(name)
    assert found.counts == {"actions": actions, "transitions": transitions, "edges": edges}
    WorkflowDefinition.parse(found.definition)


@pytest.mark.parametrize(
    "name",
    [
        "apache/tests/graph-workflow-decision-fork-join.xml", HANDLER, "apache/tests/rerun-wf-fork.xml", ADVANCED,
        DECISIONS, "apache/aggregator/workflow.xml", "apache/sla/workflow.xml",
    ],
)  # fmt: skip
def test_run_ends_as_in_oozie_whichever_actions_fail(name: str) -> None:
    found = imported(name)
    actions = [task for task in found.definition["tasks"] if f'<action name="{task}"' in (FILES / name).read_text()]
    tables = [frozenset(some) for n in range(len(actions) + 1) for some in combinations(actions, n)]
    params = dict.fromkeys(found.definition["params"], "x")
    for failing in Random(name).sample(tables, min(MAX_RUNS, len(tables))):
        walk = OozieTokenWalk((FILES / name).read_text(), failing)
        harness = SchedulerHarness()
        run = run_imported(harness, found.definition, failing, params)
        assert has_succeeded(harness, run) is not walk.killed, failing
        if not walk.killed:
            assert list_attempted_tasks(harness, run) & {*actions} == walk.ran, failing
        harness.check_invariants()


def test_all_errors_in_file_are_reported_with_line_numbers() -> None:
    with pytest.raises(InvalidWorkflowError) as caught:
        imported("apache/tests/wf-loop1-invalid.xml")
    assert caught.value.problems == (
        "wf-loop1-invalid.xml:24: there is no node 'd'",
        "wf-loop1-invalid.xml:23: the transitions form a cycle: a → c → a; Oozie does not allow loops",
    )


def test_decision_that_queries_hadoop_is_reported_and_fails_at_run_time() -> None:
    found = imported("apache/demo/workflow.xml")
    lost = {
        remark.line.number: remark.reasons[0]
        for remark in found.report
        if remark.status is LineImportStatus.UNSUPPORTED
    }
    assert lost == {
        95: "a map-reduce job that is defined only by properties cannot be imported; write the command that starts it",
        143: "the function fs:exists() is not supported; the switch fails if it reaches this case",
    }
    switch = found.definition["tasks"]["decision-node"]["switch"]
    assert switch == {"cases": {"'the function fs:exists() is not supported' | int": "hdfs-node"}, "default": "end"}


def test_unreachable_nodes_are_omitted_with_note() -> None:
    found = imported(ADVANCED)
    left = [remark.line.number for remark in found.report if "the node is unreachable" in str(remark)]
    assert left == [136, 145, 154]
    assert not [name for name in found.definition["tasks"] if name.startswith("task5")]


def test_node_with_several_incoming_transitions_runs_once() -> None:
    found = tasks(ADVANCED)
    either = {
        "needs": [{"task": "task2-1-node", "on": "failed"}, "task2-2-node"],
        "join": "any",
        "handles_failure": True,
    }
    assert {name: found["task2-3-node"][name] for name in either} == either
    assert found["task3-3-node"]["needs"] == [
        {"task": "task3-1-node", "on": "failed"}, {"task": "task3-2-node", "on": "done"},
    ]  # fmt: skip
