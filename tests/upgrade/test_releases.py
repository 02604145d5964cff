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

RUNS = sorted(
    ["words", "squares", "approval", "retry", "login", "spooled", "payment", "prices", "upload", *["nightly"] * 2]
)
"""The unfinished runs, the rerun of the failed one, and the nights that the deployed workflows have missed."""
ATTEMPTS = {
    **dict.fromkeys(("words/count[a]", "words/count[b]", "squares/square[0]", "squares/square[1]", "squares/add"), 1),
    **dict.fromkeys(("approval/ship", "spooled/report"), 1),
    **dict.fromkeys(("words/total", "retry/flaky"), 2),
}


def test_released_migrations_are_unchanged(release: str) -> None:
    released, current = json.loads((RELEASES / release / "migrations.json").read_text()), hash_migrations()
    assert {name: current.get(name) for name in released} == released, "Undo the edit, and add a new migration."


@pytest.mark.expensive
@pytest.mark.parametrize(
    "database", ["sqlite", pytest.param("postgresql", marks=[*POSTGRESQL.marks, pytest.mark.slow])]
)
def test_everything_opens_and_continues(
    release: str, database: str, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    url = request.getfixturevalue("postgresql_url") if database == "postgresql" else ""
    installation = Installation(tmp_path / "p", url)
    asyncio.run(installation.load(RELEASES / release))
    (installation.directory / "repaired").touch()
    with installation.serve() as client:
        runs = {run.workflow: run.id for run in client.list_runs().runs}
        # After a restart, a local server needs a command's environment variables again.
        for name in ("words", "squares", "approval", "retry", "login", "spooled"):
            installation.terminal.run("resume", runs[name])
        installation.terminal.check_output("rerun", runs["payment"])
        for name, task in (("approval", "ship"), ("squares", "approve"), ("login", "connect")):
            client.approve(runs[name], task)
        found = wait_until_sync(
            lambda: client.list_runs().runs,
            lambda found: len(found) >= len(RUNS) and all(run.finished_at for run in found),
            timeout_s=120,
        )
        assert sorted((run.workflow, run.state) for run in found) == [(name, "succeeded") for name in RUNS]
        runs = {run.workflow: run.id for run in found}
        results = [client.get_run(runs[name]).result() for name in ("squares", "prices", "payment")]
        assert results == [13, 7, "sent booking"]
        assert (installation.directory / "results/total.txt").read_text() == "3\n"
        assert (installation.directory / "ledger.txt").read_text() == "booked\n"
        assert "only in the upload" in installation.terminal.check_output("logs", runs["upload"], "show")
        assert "only in the spool" in installation.terminal.check_output("logs", runs["spooled"], "report")
        tasks = [(name, task) for name, run in runs.items() for task in client.list_tasks(run).tasks]
        attempts = {f"{name}/{task.name}": task.attempt for name, task in tasks}
        assert {name: attempts[name] for name in ATTEMPTS} == ATTEMPTS


@pytest.mark.slow
def test_first_run_says_where_the_old_database_is(release: str, tmp_path: Path) -> None:
    if json.loads((RELEASES / release / "migrations.json").read_text()) == hash_migrations():
        pytest.skip("this release has the current schema")
    installation = Installation(tmp_path / "p")
    asyncio.run(installation.load(RELEASES / release))
    (installation.directory / "state/server.log").touch()  # It marks the state of an embedded server.
    (installation.directory / "new.yaml").write_text("workflow: new\ntasks: {a: {shell: 'true'}}")
    done = installation.terminal.run("run", "new.yaml")
    installation.terminal.run("down")
    assert done.stderr.count("The previous database is kept as") == 1, done.stderr
