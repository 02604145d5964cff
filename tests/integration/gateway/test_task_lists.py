"""Reading a run's tasks through the gateway: by page, by group, incrementally, and individually."""

from __future__ import annotations

import asyncio
from typing import Any
from unittest.mock import patch

import pytest
from typer.testing import CliRunner

from tests.support.databases import make_run_row, make_task_row
from warrener.client.async_client import AsyncClient
from warrener.config.settings import Settings
from warrener.core.errors import ConflictError, InvalidRequestError, InvalidWorkflowError
from warrener.model.ids import RunId
from warrener.model.task_states import TaskState
from warrener_services.cli.__main__ import app
from warrener_services.control_plane.db.base import Store
from warrener_services.control_plane.db.changes import ChangeSet, MapTaskChanges, RunChanges, TaskChanges
from warrener_services.control_plane.db.queries import tasks as queries
from warrener_services.control_plane.db.rows.map_tasks import MapTaskRow
from warrener_services.control_plane.db.rows.tasks import ConditionalTaskUpdate
from warrener_services.control_plane.rules.stored_spec import StoredSpec


@pytest.fixture
async def run(client: AsyncClient, store: Store) -> RunId:
    """Provide a run that has a map with three items and a task that depends on the map."""
    row = make_run_row(state="running", tasks=5)
    tasks = [make_task_row(row.id, 0, name="m", state=TaskState.DEFERRED), make_task_row(row.id, 1, name="last")]
    tasks += [make_task_row(row.id, 2 + n, name=f"m[{n}]", parent=0) for n in range(3)]
    maps = [MapTaskRow(row.id, 0, 1, first=2, size=3, created=3)]
    changes = ChangeSet(
        runs=RunChanges(new=[row]),
        tasks=TaskChanges(new=tasks, new_needs=[(row.id, 0, 1, None)]),
        maps=MapTaskChanges(new=maps),
    )
    await store.transact(lambda tx: tx.write(changes))
    return row.id


async def test_change_cursor_is_valid_until_map_gets_new_items(client: AsyncClient, store: Store, run: RunId) -> None:
    first = await client.list_tasks(run, limit=3)
    assert [task.items and task.items.size for task in first.tasks] == [3, None, None]
    failed = ConditionalTaskUpdate(make_task_row(run, 2, state=TaskState.FAILED, message="no"), TaskState.READY, 0)
    await store.transact(lambda tx: tx.write(ChangeSet(tasks=TaskChanges(updated=[failed]))))
    rest = await client.list_tasks(run, after=first.next)
    assert ([task.name for task in rest.tasks], rest.next, rest.changed) == (["m[1]", "m[2]"], None, None)
    updates = await client.list_tasks(run, since=first.changed)
    assert [(task.name, task.message) for task in updates.tasks] == [("m[0]", "no")]
    assert (await client.list_tasks(run, since=updates.changed)).tasks == []
    assert (await client.get_graph(run)).groups[0].counts == {"failed": 1, "ready": 2}
    await store.transact(
        lambda tx: tx.write(ChangeSet(maps=MapTaskChanges(new=[MapTaskRow(run, 0, 1, first=5, size=1)])))
    )
    with pytest.raises(ConflictError, match="list the tasks again"):
        await client.list_tasks(run, since=updates.changed)


async def test_invalid_page_parameter_is_rejected_by_name(client: AsyncClient, run: RunId) -> None:
    wrong: dict[str, Any] = {"since": "9" * 30, "after": 2**40, "limit": 1001, "state": "faild", "group": "g" * 1001}
    for name, value in wrong.items():
        with pytest.raises(InvalidRequestError, match=name):
            await client.list_tasks(run, **{name: value})


async def test_reading_task_or_its_log_loads_no_other_task(client: AsyncClient, run: RunId) -> None:
    with patch.object(queries, "_decode_columns", wraps=queries._decode_columns) as read:
        assert (await client.get_task(run, "last")).needs == ["m"]
        await client.get_log_page(run, "last")
    assert [call.args[0].name for call in read.call_args_list] == ["last", "last"]


@pytest.mark.slow
async def test_cli_pages_through_tasks_and_counts_groups(settings: Settings, run: RunId) -> None:
    async def typed(*args: str) -> str:
        env = {"WARRENER_GATEWAY": settings.listen_url, "WARRENER_STATE": str(settings.state)}
        done = await asyncio.to_thread(CliRunner(env=env).invoke, app, args, catch_exceptions=False)
        return " ".join(done.output.split())

    page = await typed("tasks", "list", run, "--group", "m", "--state", "ready", "--after", "2", "--limit", "1")
    assert [name for name in ("m[0]", "m[1]", "m[2]") if name in page] == ["m[1]"]
    assert "--after 3" in page
    assert "There are no matching tasks" in await typed("tasks", "list", run, "--group", "other")
    assert "m 3 ready" in await typed("tasks", "summary", run)
    assert f"`warrener tasks list {run} --group m`" in await typed("logs", run, "m")


@pytest.mark.sampled
@pytest.mark.parametrize("key", ["data/a.csv", "../why", "a/logs", "[/ ?#%"])
async def test_map_item_is_found_with_any_key(client: AsyncClient, store: Store, run: RunId, key: str) -> None:
    name = f"m[{key}]"
    await store.transact(
        lambda tx: tx.write(ChangeSet(tasks=TaskChanges(new=[make_task_row(run, 5, name=name, parent=0)])))
    )
    assert (await client.get_task(run, name)).name == name
    assert (await client.explain_task(run, name)).task == name
    assert await client.get_logs(run, name) == ""


@pytest.mark.sampled
@pytest.mark.parametrize("output", [{"n": -1}, {"m": 1}, None, 7])
async def test_skipping_approval_validates_output_against_its_fields(
    client: AsyncClient, store: Store, run: RunId, output: Any
) -> None:
    spec = '{"fields": {"n": {"type": "integer", "min": 1}}}'
    query = make_task_row(run, 5, name="ask", kind="approve", spec=StoredSpec(spec), state=TaskState.DEFERRED)
    await store.transact(lambda tx: tx.write(ChangeSet(tasks=TaskChanges(new=[query]))))
    with pytest.raises(InvalidWorkflowError, match="output"):
        await client.skip(run, "ask", succeeded=True, output=output)
