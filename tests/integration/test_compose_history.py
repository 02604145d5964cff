"""The three accounts of a trial of the stack become one history: the client's, that of the jobs, and the database's."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.chaos.compose.campaign import gather
from tests.chaos.compose.docker import Container
from tests.support.databases import run_row, task_row
from tests.support.history.checker import check
from tests.support.history.log import History, note
from tests.support.servers.postgresql import PostgreSQLServer
from warrener.core.task_states import State
from warrener.db.base import Changes
from warrener.db.store import open_store

pytestmark = pytest.mark.postgresql


class Here:
    """An engine whose containers are this host: what it is told to execute reads a file, or asks a database."""

    def __init__(self, server: PostgreSQLServer, database: str) -> None:
        self._server, self._database = server, database

    def containers(self) -> dict[str, Container]:
        return {name: Container(name, name, "running", "", {}) for name in ("job-submission-1", "database")}

    def docker(self, _exec: str, container: str, *command: str) -> str:
        if container == "database":
            return self._server.sql(command[-1], self._database)
        return Path(command[1]).read_text()


@pytest.mark.parametrize(("state", "wrong"), [("succeeded", 0), ("failed", 1)])
async def test_the_accounts_of_a_trial_are_judged_together(
    postgresql: PostgreSQLServer, postgresql_url: str, tmp_path: Path, state: str, wrong: int
) -> None:
    run = run_row("k", state=state, params=json.dumps({"n": 3}))
    tasks = [task_row(run.id, n, state=State.SUCCEEDED, attempt=1, output="1") for n in range(2)]
    async with open_store(postgresql_url) as store:
        await store.migrate(shards=4)
        await store.transact(lambda tx: tx.write(Changes(new_runs=[run, run_row("another")], new_tasks=tasks)))
    told = tmp_path / "told"
    note(told, "campaign", name="orchestrator", seed=1, witness="events")
    note(told, "submitted", key="k", expected=["succeeded"])
    note(told, "accepted", key="k", run=run.id)
    note(told, "start", kind="job", run=run.id, task="t0", attempt=1, host="h")
    note(told, "heard", key="k", state="succeeded")

    history = History(tmp_path / "history.jsonl")
    gather(Here(postgresql, postgresql_url.rpartition("/")[2]), str(told), history)

    verdict = check(history.path)
    assert (verdict.runs, verdict.tasks, verdict.failures) == (1, 2, wrong), verdict.complaints
