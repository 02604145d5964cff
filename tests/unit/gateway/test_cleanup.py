"""Which runs keep their files."""

from __future__ import annotations

from datetime import UTC, datetime

from warrener.db.queries.file_references import RunSummary
from warrener_services.gateway.cleanup import select_kept_runs


def build(name: str, day: int, state: str = "succeeded", **fields: object) -> RunSummary:
    at = datetime(2026, 1, day, tzinfo=UTC)
    run = RunSummary(name, "w", state, None, None, at, None if state == "running" else at, None, False)
    return run._replace(**fields)


def test_each_workflow_keeps_its_latest_and_latest_successful_run() -> None:
    runs = [build("old", 1), build("good", 2), build("bad", 3, "failed"), build("worse", 4, "failed")]
    runs += [build("other", 1, workflow="v")]
    assert select_kept_runs(runs) == {"good", "worse", "other"}


def test_unfinished_run_keeps_the_run_that_it_continues() -> None:
    runs = [build("first", 1), build("second", 2, continues="first"), build("third", 3, "running", continues="second")]
    runs += [build("new", 6, continues="first")]
    runs += [build("rerun", 5, has_pending_command=True)]
    assert select_kept_runs(runs) == {"second", "third", "rerun", "new"}
