"""This version continues where every release has stopped. If a test fails, fix the code and not the recording."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import pytest

from tests.support.databases import POSTGRESQL
from tests.support.waiting import wait_until_sync
from tests.upgrade.recording import RELEASES, Installation, hash_migrations

pytestmark = pytest.mark.parametrize("release", sorted(path.name for path in RELEASES.iterdir()))


def test_released_migrations_are_unchanged(release: str) -> None:
    released, current = json.loads((RELEASES / release / "migrations.json").read_text()), hash_migrations()
    assert {name: current.get(name) for name in released} == released, "Undo the edit, and add a new migration."


@pytest.mark.slow
@pytest.mark.parametrize("database", ["sqlite", POSTGRESQL])
def test_unfinished_runs_finish(release: str, database: str, tmp_path: Path, request: pytest.FixtureRequest) -> None:
    url = request.getfixturevalue("postgresql_url") if database == "postgresql" else ""
    installation = Installation(tmp_path / "p", url)
    asyncio.run(installation.load(RELEASES / release))
    with installation.serve() as client:
        runs = {run.workflow: run.id for run in client.list_runs().runs if run.workflow != "nightly"}
        # After a restart, a local server needs a command's environment variables again.
        for run in runs.values():
            installation.terminal.check_output("resume", run)
        client.approve(runs["approval"], "ship")
        client.approve(runs["squares"], "approve")
        wait_until_sync(
            lambda: [(run.workflow, run.state) for run in client.list_runs().runs],
            lambda found: [state for _, state in found] == ["succeeded"] * 6,  # Two of them are the missed nights.
            timeout_s=120,
        )
        assert client.get_run(runs["squares"]).result() == 13
        assert (installation.directory / "results/total.txt").read_text() == "3\n"
        attempts = {task.name: task.attempt for run in runs.values() for task in client.list_tasks(run).tasks}
        assert [attempts[name] for name in ("count[a]", "count[b]", "square[0]", "square[1]")] == [1, 1, 1, 1]
        assert [attempts[name] for name in ("total", "flaky", "ship", "add")] == [2, 2, 1, 1]
