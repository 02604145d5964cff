"""Restoring archived runs, into the original database or another one."""

from __future__ import annotations

import asyncio
import json
from datetime import UTC, datetime, timedelta
from pathlib import Path
from random import Random

import pytest
from typer.testing import CliRunner

from warrener.config.settings import Settings
from warrener.core.ids import RunId, new_run_id
from warrener.db.changes import ChangeSet, RunChanges
from warrener.db.rows.runs import RunFilter, RunRow
from warrener.db.store import open_store
from warrener.maintenance.archive import ArchiveWriter
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.run_admission import build_definition_row
from warrener_services.cli.__main__ import app

NOW = datetime(2026, 3, 1, 12, tzinfo=UTC)


async def archive_runs(settings: Settings) -> list[RunId]:
    """Archive two runs that were cancelled before they had tasks, and delete them from the database."""
    store = open_store(settings.store_url)
    await store.migrate(shards=4)
    definition = build_definition_row(
        WorkflowDefinition.parse({"workflow": "w", "tasks": {"a": {"job": {"argv": ["true"]}}}}), NOW
    )
    runs = [
        RunRow(
            new_run_id(NOW, 1, Random(n)), 1, "me", f"k{n}", f"w{n}", definition.digest, "{}", None, None,
            "cancelled", NOW, finished_at=NOW + timedelta(days=n),
        )
        for n in range(2)
    ]  # fmt: skip
    await store.apply(lambda _: (None, ChangeSet(runs=RunChanges(definitions=[definition], new=runs))))
    before = NOW + timedelta(days=9)
    rows = await store.read(lambda tx: tx.retention.find_expired_rows(1, before, 500))
    ArchiveWriter(settings.archive_dir, "one").append(rows)
    await store.transact(lambda tx: tx.retention.delete_rows(rows, before))
    await store.close()
    return [run.id for run in runs]


async def runs_in(state: Path) -> set[str]:
    store = open_store(Settings(state=state).store_url)
    found = await store.read(lambda tx: tx.runs.list(RunFilter()))
    await store.close()
    return {run.id for run in found}


def test_archived_runs_can_be_restored_exported_and_imported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    here, there = tmp_path / "here", tmp_path / "there"
    monkeypatch.setenv("WARRENER_STATE", str(here))
    first, second = asyncio.run(archive_runs(Settings(state=here)))

    def run(*args: str, code: int = 0) -> str:
        result = CliRunner().invoke(app, ["admin", "archive", *args])
        assert result.exit_code == code, result.output
        return result.output

    assert run("restore", first) == "Runs restored: 1. Already in the database: 0.\n"
    assert run("show", first[:8]) == run("show", first)
    assert run("restore", first[:8]) == "Runs restored: 0. Already in the database: 1.\n"
    assert asyncio.run(runs_in(here)) == {first}
    exported = run("export", "--since", "2026-03-02")
    assert {json.loads(line)["table"] for line in exported.splitlines()} == {"runs", "workflows"}
    assert run("export", "--since", "2026-03-02T13:00+02:00") == exported
    assert run("export", "--since", "2026-03-02T13:00") == ""
    assert run("export", "--workflow", "w1", "--until", "2026-03-02") == ""
    (tmp_path / "runs.jsonl").write_text(exported)
    monkeypatch.setenv("WARRENER_STATE", str(there))
    assert run("import", str(tmp_path / "runs.jsonl")).startswith("Runs restored: 1.")
    assert asyncio.run(runs_in(there)) == {second}
    again = CliRunner().invoke(app, ["admin", "archive", "import", "-"], input=exported.encode("utf-8-sig"))
    assert again.output.startswith("Runs restored: 0. Already in the database: 1.")
    forged = CliRunner().invoke(app, ["admin", "archive", "import", "-"], input=exported.replace('\\"true', '\\"id'))
    assert "does not match its digest" in forged.output
    nested = CliRunner().invoke(app, ["admin", "archive", "import", "-"], input="[" * 100_000)
    assert "is not valid JSON Lines" in str(nested.exception)
