"""A run on the screen."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

import pytest

from warrener.api.runs import AuditEntryView, RunDetailView
from warrener.api.tasks import DependencyView, MapItemsView, TaskView
from warrener.core.task_states import TaskState
from warrener_services.cli.formatting.runs import format_map_progress, print_graph, print_run

NOW = datetime(2026, 11, 21, tzinfo=UTC)
TASK = TaskView(
    n=0, name="plot", kind="job", lane="job.here", state=TaskState.FAILED, priority=5, attempt=1, worker="job-a",
    message="exit code 3",
)  # fmt: skip
RUN = RunDetailView(
    id="01h8xk2m01h8xk2m", workflow="plots", owner="ada", key="k", state="failed", accepted_at=NOW, tasks=[TASK]
)


@pytest.mark.parametrize(("columns", "beside"), [("80", False), ("120", True)])
def test_what_went_wrong_stands_below_the_table_where_it_has_no_room_beside(
    columns: str, beside: bool, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("COLUMNS", columns)
    print_run(RUN)
    lines = capsys.readouterr().out.splitlines()
    row = next(line for line in lines if "job-a" in line)
    assert row.endswith("exit code 3") == beside
    assert ("plot: exit code 3" in lines) != beside


@pytest.mark.parametrize(
    ("state", "description"),
    [("failed", "warrener retry 01h8xk2m01h8xk2m\n"), ("running", "rerun 01h8xk2m01h8xk2m --from 'plot[1]'\n")],
)
def test_the_way_to_another_go_is_one_that_the_run_allows(
    state: str, description: str, capsys: pytest.CaptureFixture[str]
) -> None:
    task = TASK.model_copy(update={"name": "plot[1]"})
    print_run(RUN.model_copy(update={"state": state, "tasks": [task]}))
    assert description in capsys.readouterr().out


def test_a_run_that_has_made_up_for_a_failure_needs_no_other_go(capsys: pytest.CaptureFixture[str]) -> None:
    print_run(RUN.model_copy(update={"state": "succeeded"}))
    assert capsys.readouterr().out.endswith("What it printed: warrener logs 01h8xk2m01h8xk2m plot\n")


@pytest.mark.parametrize(
    ("what", "detail", "description"),
    [
        ("change", {"params": {"a": 1, "b": [2]}, "was": {"params": {"a": 1, "b": 1}}}, "change b=[2] by ada"),
        ("change", {"priority": 9, "was": {"priority": None}}, "change priority=9 by ada"),
        ("change", {"must": ["plot"], "fields": {"timeout": 5}, "was": {}}, "change plot.timeout by ada"),
        ("add", {"digest": "d", "was": {"digest": "c"}}, "add by ada"),
        ("rerun", {"tasks": ["plot"]}, "rerun plot by ada"),
        ("rerun", {"tasks": [], "alone": False, "fresh_items": True}, "rerun with fresh items by ada"),
        ("skip", {"tasks": ["plot"], "succeeded": True}, "skip plot as succeeded by ada"),
        ("rescue", {"done": {"a": 1, "b": None}}, "rescue of 2 done tasks by ada"),
    ],
)
def test_what_people_did_is_told(
    what: str, detail: dict[str, Any], description: str, capsys: pytest.CaptureFixture[str]
) -> None:
    done = AuditEntryView(what=what, at=NOW, who="ada", detail=detail)
    print_run(RUN.model_copy(update={"interventions": [done]}))
    assert description in capsys.readouterr().out


def test_a_graph_says_in_plain_words_when_a_task_begins(capsys: pytest.CaptureFixture[str]) -> None:
    tasks = [TASK, *(TASK.model_copy(update={"n": n, "name": name}) for n, name in enumerate(("drop", "next"), 1))]
    needs = [("drop", "began"), ("next", "over")]
    print_graph(
        RUN.model_copy(update={"tasks": tasks}),
        [DependencyView(task=name, needs="plot", condition=condition) for name, condition in needs],
    )
    out = capsys.readouterr().out
    assert "if plot began" in out
    assert "if plot ended" in out


def test_earlier_interventions_are_counted(capsys: pytest.CaptureFixture[str]) -> None:
    print_run(RUN.model_copy(update={"interventions": [AuditEntryView(what="pause", at=NOW)] * 7}))
    assert "2 earlier" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("name", "description"), [("plot[1]", f"logs {RUN.id} 'plot[1]'\n"), ("plot[]", f"status {RUN.id}/plot\n")]
)
def test_nobody_is_sent_to_the_empty_log_of_a_map(
    name: str, description: str, capsys: pytest.CaptureFixture[str]
) -> None:
    tasks = [TASK.model_copy(update={"worker": None}), TASK.model_copy(update={"name": name})]
    print_run(RUN.model_copy(update={"tasks": tasks}))
    assert description in capsys.readouterr().out


def test_only_items_that_succeeded_are_done() -> None:
    items = MapItemsView(size=9, counts={"succeeded": 2, "skipped": 3, "upstream_failed": 1, "failed": 1, "ready": 2})
    assert format_map_progress(items) == "2/9 done, 1 failed, 1 upstream failed, 3 skipped"
