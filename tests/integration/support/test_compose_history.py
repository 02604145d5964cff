"""A chaos test of the Compose stack merges the records of the client, the jobs and the database into one history."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from scripts.orchestrator.history.checker import check_history
from scripts.orchestrator.history.log import HistoryLog, append_entry
from tests.chaos.compose.campaign import collect_history
from tests.chaos.compose.docker import Container
from tests.support.databases import make_run_row, make_task_row
from tests.support.servers.postgresql import PostgreSQLServer
from warrener.model.task_states import TaskState
from warrener_services.control_plane.db.changes import ChangeSet, RunChanges, TaskChanges
from warrener_services.control_plane.db.store import open_store

pytestmark = pytest.mark.postgresql


class FakeDockerCompose:
    """A fake Docker engine without containers: `docker exec` reads a local file or queries a local database."""

    def __init__(self, server: PostgreSQLServer, database: str) -> None:
        self._server, self._database = server, database

    def list_containers(self) -> dict[str, Container]:
        return {
            f"{name}-1": Container(name, f"{name}-1", name, "running", "", {})
            for name in ("job-submission", "database")
        }

    def docker(self, _exec: str, container: str, *command: str) -> str:
        if container == "database":
            return self._server.sql(command[-1], self._database)
        return Path(command[1]).read_text()


@pytest.mark.slow
@pytest.mark.parametrize(("state", "wrong"), [("succeeded", 0), ("failed", 1)])
async def test_client_job_and_database_records_are_checked_together(
    postgresql: PostgreSQLServer, postgresql_url: str, tmp_path: Path, state: str, wrong: int
) -> None:
    run = make_run_row("k", state=state, params=json.dumps({"n": 3}))
    tasks = [make_task_row(run.id, n, state=TaskState.SUCCEEDED, attempt=1, output="1") for n in range(2)]
    async with open_store(postgresql_url) as store:
        await store.migrate(shards=4)
        await store.transact(
            lambda tx: tx.write(
                ChangeSet(runs=RunChanges(new=[run, make_run_row("another")]), tasks=TaskChanges(new=tasks))
            )
        )
    client_history = tmp_path / "told"
    append_entry(client_history, "campaign", name="orchestrator", seed=1, witness="events")
    append_entry(client_history, "submitted", key="k", expected=["succeeded"])
    append_entry(client_history, "accepted", key="k", run=run.id)
    append_entry(client_history, "start", kind="job", run=run.id, task="t0", attempt=1, host="h")
    append_entry(client_history, "notified", key="k", state="succeeded")

    history = HistoryLog(tmp_path / "history.jsonl")
    collect_history(FakeDockerCompose(postgresql, postgresql_url.rpartition("/")[2]), str(client_history), history)

    verdict = check_history(history.path)
    assert (verdict.runs, verdict.tasks, verdict.failures) == (1, 2, wrong), verdict.messages
