"""An unfinished run of 0.2.0 that had been rerun in place fails, and a linked run continues it."""

from __future__ import annotations

import asyncio
import re
import shutil
from pathlib import Path

import pytest

from tests.support.databases import POSTGRESQL
from tests.upgrade.recording import RELEASES, Installation

RERUN_ENTRY = """
INSERT INTO {schema}audit_entries (id, run, action, at, detail)
SELECT 1000, id, 'rerun', accepted_at, '{"tasks":["total"]}' FROM {schema}runs WHERE workflow = 'words';
"""


@pytest.mark.slow
@pytest.mark.parametrize("database", ["sqlite", POSTGRESQL])
def test_run_fails_with_a_command_that_works(database: str, tmp_path: Path, request: pytest.FixtureRequest) -> None:
    url = request.getfixturevalue("postgresql_url") if database == "postgresql" else ""
    release = shutil.copytree(RELEASES / "0.2.0", tmp_path / "release")
    dump = release / f"{database}.sql"
    # The recorded job never ends in its first attempt, and a linked run counts attempts from 1 again.
    rows = dump.read_text().replace("-gt 1 ]", "-gt 0 ]")
    dump.write_text(rows + RERUN_ENTRY.replace("{schema}", "public." if url else ""))
    installation = Installation(tmp_path / "p", url)
    asyncio.run(installation.load(release))
    with installation.serve() as client:
        (run,) = client.list_runs(workflow="words").runs
        assert run.state == "failed"
        (command,) = re.findall(r"`warrener (.*)` continues it", client.get_task(run.id, "total").message)
        assert command == f"rerun {run.id}"

        installation.terminal.check_output(*command.split(), "--watch")
        assert (installation.directory / "results/total.txt").read_text() == "3\n"
        (linked,) = client.list_runs(workflow="words").runs
        assert [client.get_task(linked.id, name).attempt for name in ("count[a]", "count[b]", "total")] == [0, 0, 1]
