"""Which runs keep their files."""

from __future__ import annotations

import json
from datetime import UTC, datetime
from pathlib import Path

from warrener_services.control_plane.db.queries.file_references import RunSummary
from warrener_services.gateway.storage.cleanup import select_kept_runs, select_publishers


def build(name: str, day: int, state: str = "succeeded", **fields: object) -> RunSummary:
    at = datetime(2026, 1, day, tzinfo=UTC)
    run = RunSummary(name, "w", state, None, None, at, None, None if state == "running" else at, None, False)
    return run._replace(**fields)


def test_each_workflow_keeps_its_latest_and_latest_successful_run() -> None:
    runs = [build("old", 1), build("good", 2), build("bad", 3, "failed"), build("worse", 4, "failed")]
    runs += [build("other", 1, workflow="v")]
    assert select_kept_runs(runs) == {"good", "worse", "other"}


def test_unfinished_run_keeps_the_earlier_runs_of_its_chain() -> None:
    runs = [build("first", 1, latest_run="third"), build("second", 2, latest_run="third"), build("third", 3, "running")]
    runs += [build("replaced", 4, latest_run="new"), build("new", 6)]
    runs += [build("commanded", 5, has_pending_command=True)]
    assert select_kept_runs(runs) == {"first", "second", "third", "commanded", "new"}


def test_rerun_of_older_work_does_not_replace_the_run_whose_results_are_published() -> None:
    monday = build("monday", 1, "failed", latest_run="rerun")
    rerun = build("rerun", 3, first_accepted_at=monday.accepted_at)
    assert select_kept_runs([monday, build("tuesday", 2), rerun]) == {"tuesday", "rerun"}


def test_run_is_kept_while_one_of_its_results_is_neither_replaced_nor_deleted(tmp_path: Path) -> None:
    (tmp_path / "mouse").touch()
    (tmp_path / "human").touch()
    newest_first = {"human": "human", "mouse": "mouse", "replaced": "mouse", "deleted": "rat"}
    publishers = select_publishers(
        (run, json.dumps({"directory": str(tmp_path), "files": [{"path": path}]})) for run, path in newest_first.items()
    )
    runs = [build("deleted", 1), build("replaced", 2), build("mouse", 3), build("human", 4)]
    assert select_kept_runs(runs, publishers) == {"mouse", "human"}
