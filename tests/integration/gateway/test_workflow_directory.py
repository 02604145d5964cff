"""The gateway rejects a workflow whose directory the workers are known not to be able to use."""

from __future__ import annotations

from pathlib import Path

import pytest

from warrener import AsyncClient
from warrener.core.errors import InvalidRequestError
from warrener.messages.heartbeats import Heartbeat, HostAttributes
from warrener.model.task_kinds import TaskKind
from warrener.workflows.loader import load_workflow
from warrener_services.control_plane.db.base import Store
from warrener_services.control_plane.db.rows.workers import WorkerRow


async def advertise(store: Store, *roots: str, kind: TaskKind = TaskKind.JOB) -> None:
    heartbeat = Heartbeat(
        worker="job-a", instance_id="b", seq=1, task_kind=kind, site="local", host="a", slots=1, free=1,
        attributes=HostAttributes(file_roots=list(roots)),
    )  # fmt: skip
    row = WorkerRow.from_heartbeat(heartbeat, await store.now())
    await store.transact(lambda tx: tx.workers.save([row]))


@pytest.mark.slow
async def test_directory_that_workers_cannot_use_is_uploaded_or_rejected(
    client: AsyncClient, store: Store, tmp_path: Path
) -> None:
    (tmp_path / "plot.py").touch()
    (uses := tmp_path / "uses.yaml").write_text("workflow: uses\ntasks: {t: {shell: python plot.py}}")
    (plain := tmp_path / "plain.yaml").write_text("workflow: plain\ntasks: {t: {shell: date}}")
    await client.submit(uses)  # No worker is known yet.
    await advertise(store, "/data")
    for request in (client.submit, client.deploy):
        await request(plain)
        with pytest.raises(InvalidRequestError, match=r"may use only /data.*WARRENER_STAGE_ROOTS"):
            await request(load_workflow(uses).definition)
        await request(uses)
    assert (await client.prepare(uses))["code"]["directory"] == str(tmp_path)
    await advertise(store, "/data", str(tmp_path))
    await client.submit(uses)
    assert "code" not in await client.prepare(uses)


async def test_directory_is_uploaded_for_pool_without_workers(client: AsyncClient, tmp_path: Path) -> None:
    (tmp_path / "plot.py").touch()
    (uses := tmp_path / "uses.yaml").write_text("workflow: uses\ntasks: {t: {shell: python plot.py}}")
    await client.apply({"projects": {"red": {}}, "pools": {"red": {"projects": ["red"]}}})
    assert (await client.prepare(uses, project="red"))["code"]["directory"] == str(tmp_path)


async def test_definition_without_directory_is_rejected_if_it_needs_one(client: AsyncClient) -> None:
    staging = {"workflow": "w", "tasks": {"t": {"stage": [{"from": "file:in", "to": "in"}]}}}
    publishing = {"workflow": "w", "publish": ["o"], "tasks": {"t": {"shell": "date > o", "outputs": ["o"]}}}
    for definition in (staging, publishing):
        for request in (client.submit, client.deploy):
            with pytest.raises(InvalidRequestError, match="the workflow has no directory"):
                await request(definition)
        await client.submit(definition | {"directory": "/data"})
