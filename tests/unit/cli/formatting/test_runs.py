"""Tests for printing a run in the terminal."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

import pytest

from warrener.api.descriptions.map_progress import format_map_progress
from warrener.api.runs import AuditEntryView, RunDetailView, RunProgressView
from warrener.api.tasks import DependencyView, MapItemsView, TaskDetailView, TaskView
from warrener.model.task_states import TaskRole, TaskState
from warrener.sdk.storage import ConstantStore
from warrener.sdk.values.serialization import Encoder
from warrener_services.cli.formatting.runs import format_task_note, print_graph, print_run, print_task
from warrener_services.cli.run_reader import JsonView

NOW = datetime(2026, 11, 21, tzinfo=UTC)
TASK = TaskView(
    n=0, name="plot", kind="job", task_queue="job.here", state=TaskState.FAILED, priority=5, attempt=1, worker="job-a",
    message="exit code 3",
)  # fmt: skip
RUN = RunDetailView(
    id="01h8xk2m01h8xk2m", workflow="plots", owner="ada", key="k", state="failed", accepted_at=NOW, tasks=[TASK]
)


@pytest.mark.parametrize(("columns", "in_table"), [("80", False), ("120", True)])
def test_error_message_moves_below_table_in_narrow_terminal(
    columns: str, in_table: bool, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("COLUMNS", columns)
    print_run(RUN)
    lines = capsys.readouterr().out.splitlines()
    row = next(line for line in lines if "job-a" in line)
    assert row.endswith("exit code 3") == in_table
    assert ("plot: exit code 3" in lines) != in_table


@pytest.mark.parametrize(
    ("state", "description"),
    [
        ("failed", "Run it again: warrener rerun 01h8xk2m01h8xk2m\n"),
        ("running", "When the run has ended, run it again: warrener rerun 01h8xk2m01h8xk2m\n"),
    ],
)
def test_suggested_retry_command_is_valid_for_run_state(
    state: str, description: str, capsys: pytest.CaptureFixture[str]
) -> None:
    task = TASK.model_copy(update={"name": "plot[1]"})
    run = RUN.model_copy(update={"state": state, "tasks": [task]})
    view: Any = JsonView(run.model_dump(mode="json"))  # This is what `warrener status` passes.
    print_run(view)
    assert description in capsys.readouterr().out


def test_run_without_tasks_points_to_its_explanation(capsys: pytest.CaptureFixture[str]) -> None:
    print_run(RUN.model_copy(update={"state": "accepted", "tasks": []}))
    assert capsys.readouterr().out.endswith("To see what it is waiting for: warrener why 01h8xk2m01h8xk2m\n")


def test_no_retry_is_suggested_for_run_that_recovered_from_failure(capsys: pytest.CaptureFixture[str]) -> None:
    print_run(RUN.model_copy(update={"state": "succeeded"}))
    assert capsys.readouterr().out.endswith("Show the log: warrener logs 01h8xk2m01h8xk2m plot\n")


@pytest.mark.parametrize(
    ("action", "detail", "description"),
    [
        ("change", {"params": {"b": [2]}}, "change b=[2] by ada"),
        ("change", {"priority": 9}, "change priority=9 by ada"),
        ("rerun", {"tasks": ["plot"]}, "rerun plot by ada"),
        ("rerun", {"tasks": [], "skip_downstream": False, "fresh_items": True}, "rerun with fresh items by ada"),
        ("skip", {"tasks": ["plot"], "succeeded": True}, "skip plot as succeeded by ada"),
    ],
)
def test_audit_entries_are_printed(
    action: str, detail: dict[str, Any], description: str, capsys: pytest.CaptureFixture[str]
) -> None:
    done = AuditEntryView(run=RUN.id, action=action, at=NOW, actor="ada", detail=detail)
    print_run(RUN.model_copy(update={"audit_log": [done]}))
    assert description in capsys.readouterr().out


def test_graph_describes_dependency_conditions(capsys: pytest.CaptureFixture[str]) -> None:
    tasks = [TASK, *(TASK.model_copy(update={"n": n, "name": name}) for n, name in enumerate(("drop", "next"), 1))]
    needs = [("drop", "started"), ("next", "finished")]
    print_graph(
        RUN.model_copy(update={"tasks": tasks}),
        [DependencyView(task=name, needs="plot", condition=condition) for name, condition in needs],
    )
    out = capsys.readouterr().out
    assert "if plot started" in out
    assert "if plot finished" in out


def test_older_audit_entries_are_shown_as_count(capsys: pytest.CaptureFixture[str]) -> None:
    print_run(RUN.model_copy(update={"audit_log": [AuditEntryView(run=RUN.id, action="pause", at=NOW)] * 7}))
    assert "2 earlier" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("name", "role", "description"),
    [("plot[1]", TaskRole.ITEM, f"logs {RUN.id} 'plot[1]'\n"), ("plot[]", TaskRole.READER, f"status {RUN.id}/plot\n")],
)
def test_logs_command_is_not_suggested_for_map_task(
    name: str, role: TaskRole, description: str, capsys: pytest.CaptureFixture[str]
) -> None:
    tasks = [TASK.model_copy(update={"worker": None}), TASK.model_copy(update={"name": name, "role": role})]
    print_run(RUN.model_copy(update={"tasks": tasks}))
    assert description in capsys.readouterr().out


def test_map_progress_counts_only_succeeded_items_as_done() -> None:
    items = MapItemsView(size=9, counts={"succeeded": 2, "skipped": 3, "upstream_failed": 1, "failed": 1, "ready": 2})
    assert format_map_progress(items) == "2/9 done, 1 failed, 1 upstream failed, 3 skipped"


def test_cancelled_map_shows_how_far_it_got() -> None:
    items = MapItemsView(size=60, counts={"succeeded": 43, "cancelled": 17})
    task = TASK.model_copy(update={"state": TaskState.CANCELLED, "items": items, "message": "it is not needed"})
    assert format_task_note(task) == "43/60 done, 17 cancelled; it is not needed"


@pytest.mark.parametrize(("fields", "note"), [({}, ""), ({"cache_hit": True}, "text"), ({"has_note": True}, "text")])
def test_message_of_succeeded_task_is_shown_only_for_cache_hit_or_note(fields: dict[str, bool], note: str) -> None:
    task = TASK.model_copy(update={"state": TaskState.SUCCEEDED, "message": "text", **fields})
    assert format_task_note(task) == note


@pytest.mark.parametrize(
    ("reason", "note"), [("a.txt changed", "cache miss: a.txt changed"), ("no earlier result", "")]
)
def test_cache_miss_is_shown_only_if_there_was_an_earlier_result(reason: str, note: str) -> None:
    assert format_task_note(TASK.model_copy(update={"state": TaskState.SUCCEEDED, "cache_miss": reason})) == note


def test_headline_counts_tasks_as_the_list_of_runs_does(capsys: pytest.CaptureFixture[str]) -> None:
    print_run(RUN.model_copy(update={"counts": {"succeeded": 8}, "progress": RunProgressView(succeeded=3, total=6)}))
    assert capsys.readouterr().out.splitlines()[0].endswith("failed  3/6 tasks done")


@pytest.mark.slow
def test_small_frame_is_shown_as_table(capsys: pytest.CaptureFixture[str]) -> None:
    frame = pytest.importorskip("pandas").DataFrame({"cat": ["fruit", "veg"], "revenue": [130.0, 24.0]})
    print_task(TaskDetailView(**TASK.model_dump(), run=RUN.id, output=Encoder(ConstantStore()).encode(frame)))
    assert capsys.readouterr().out.endswith("output\n       cat  revenue\n  0  fruit    130.0\n  1    veg     24.0\n")


def test_no_log_is_suggested_for_rejected_job(capsys: pytest.CaptureFixture[str]) -> None:
    print_run(RUN.model_copy(update={"tasks": [TASK.model_copy(update={"cause": "rejected"})]}))
    assert "Show details: warrener status" in capsys.readouterr().out
