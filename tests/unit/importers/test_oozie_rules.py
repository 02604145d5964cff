"""Tests that random Oozie workflows of actions, error handlers, forks and decisions end as they would in Oozie."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.oozie_reference import OozieTokenWalk, has_succeeded, list_attempted_tasks, run_imported
from tests.support.sampling import case_count
from tests.support.scheduler_harness import SchedulerHarness
from warrener.fs.confined_reader import ConfinedFileReader
from warrener_plugins.importers.oozie.workflow import import_oozie

if TYPE_CHECKING:
    import pytest


class WorkflowGenerator:
    """Generates a random workflow from its last node to its first, so that each node can refer to its successors."""

    def __init__(self, draw: st.DrawFn) -> None:
        self._draw = draw
        self._nodes: list[str] = []
        self.actions: list[str] = []

    def workflow(self) -> str:
        start = self._steps("end", depth=0, maximum=4)
        nodes = "\n".join(reversed(self._nodes))
        return (
            f'<workflow-app name="any"><start to="{start}"/>\n{nodes}\n<kill name="kill"><message>no</message></kill>\n'
            '<end name="end"/></workflow-app>'
        )

    def _steps(self, then: str, *, depth: int, maximum: int = 2) -> str:
        """Generate a sequence of nodes that leads to `then`, and return the name of the first."""
        for _ in range(self._draw(st.integers(1, maximum))):
            sorts = [self._action, self._handled, self._fork, self._decision] if depth < 3 else [self._action]
            then = self._draw(st.sampled_from(sorts))(then, depth)
        return then

    def _name(self, sort: str) -> str:
        return f"{sort}{len(self._nodes)}"

    def _action(self, then: str, _: int, error: str | None = None) -> str:
        name = self._name("a")
        error = error or self._draw(st.sampled_from(["kill", then]))
        body = "<shell><exec>true</exec></shell>"
        self._nodes.append(f'<action name="{name}">{body}<ok to="{then}"/><error to="{error}"/></action>')
        self.actions.append(name)
        return name

    def _handled(self, then: str, depth: int) -> str:
        """Generate two actions with a shared error handler, which leads either to `then` or to the kill node."""
        handler = self._action(self._draw(st.sampled_from([then, "kill"])), depth)
        return self._action(self._action(then, depth, handler), depth, handler)

    def _fork(self, then: str, depth: int) -> str:
        join = self._name("join")
        self._nodes.append(f'<join name="{join}" to="{then}"/>')
        paths = [self._steps(join, depth=depth + 1) for _ in range(self._draw(st.integers(2, 3)))]
        name = self._name("fork")
        starts = "".join(f'<path start="{path}"/>' for path in paths)
        self._nodes.append(f'<fork name="{name}">{starts}</fork>')
        return name

    def _decision(self, then: str, depth: int) -> str:
        branches = [self._steps(then, depth=depth + 1), self._steps(then, depth=depth + 1), then]
        truths = [self._draw(st.sampled_from(["${true}", "${false}"])) for _ in branches]
        cases = "".join(f'<case to="{branch}">{truth}</case>' for branch, truth in zip(branches, truths, strict=True))
        name = self._name("choice")
        default = self._draw(st.sampled_from([*branches, "kill"]))
        self._nodes.append(f'<decision name="{name}"><switch>{cases}<default to="{default}"/></switch></decision>')
        return name


@st.composite
def workflows(draw: st.DrawFn) -> tuple[str, frozenset[str]]:
    """Generate a workflow and the set of its actions that fail."""
    writer = WorkflowGenerator(draw)
    xml = writer.workflow()
    return xml, frozenset(draw(st.sets(st.sampled_from(writer.actions), max_size=4))) if writer.actions else frozenset()


@settings(max_examples=case_count(40), deadline=None)
@given(workflows())
def test_random_workflow_ends_as_in_oozie(
    tmp_path_factory: pytest.TempPathFactory, case: tuple[str, frozenset[str]]
) -> None:
    xml, failing = case
    file = Path(tmp_path_factory.mktemp("app")) / "workflow.xml"
    file.write_text(xml)
    definition = import_oozie(file.name, ConfinedFileReader(file.parent)).definition
    walk, harness = OozieTokenWalk(xml, failing), SchedulerHarness()
    run = run_imported(harness, definition, failing)
    assert has_succeeded(harness, run) is not walk.killed
    if not walk.killed:
        assert {name for name in list_attempted_tasks(harness, run) if name.startswith("a")} == walk.ran
    harness.check_invariants()
