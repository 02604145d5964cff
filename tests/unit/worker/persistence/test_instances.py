"""Tests that each worker instance saves a claim token, which the next instance uses to prove that it has ended."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from tests.support.spool import MemorySpool
from warrener.fs.site_layout import SiteLayout
from warrener.model.ids import AttemptRef, InstanceId, RunId, WorkerName
from warrener.model.task_kinds import TaskKind
from warrener.worker.models import WorkerIdentity
from warrener.worker.persistence.restart_history import WorkerRestartHistory
from warrener.worker.persistence.spool import WorkerStorage

REF = AttemptRef(RunId("0" * 16), 0, 1)


@pytest.fixture(params=["directory", "memory"])
def spool(request: pytest.FixtureRequest, tmp_path: Path) -> WorkerStorage:
    return WorkerStorage(tmp_path / "spool") if request.param == "directory" else MemorySpool()


async def start_instance(spool: WorkerStorage, instance_id: str) -> WorkerRestartHistory:
    identity = WorkerIdentity(
        WorkerName("job-a"), InstanceId(instance_id), TaskKind.JOB, (), SiteLayout("s", Path("/nowhere")), 1, "h"
    )
    instances = WorkerRestartHistory(identity, spool)
    await instances.load()
    return instances


async def test_first_instance_has_no_ended_instances(spool):
    assert (await start_instance(spool, "b1")).list_ended(leaving=False) == []


async def test_new_instance_reports_previous_instance_as_ended(spool):
    first = await start_instance(spool, "b1")
    await first.save_token(REF, "a" * 32)
    second = await start_instance(spool, "b2")
    assert [(instance.instance_id, instance.token, instance.ref) for instance in second.list_ended(leaving=False)] == [
        ("b1", "a" * 32, REF)
    ]


async def test_leaving_instance_reports_itself_as_ended(spool):
    instance = await start_instance(spool, "b1")
    await instance.save_token(REF, "a" * 32)
    assert instance.list_ended(leaving=False) == []
    assert [ended.instance_id for ended in instance.list_ended(leaving=True)] == ["b1"]


async def test_deleted_instances_are_not_reported_again(spool):
    first = await start_instance(spool, "b1")
    await first.save_token(REF, "a" * 32)
    await (await start_instance(spool, "b2")).delete_previous()
    assert (await start_instance(spool, "b3")).list_ended(leaving=False) == []


async def test_corrupt_instance_file_is_ignored(tmp_path):
    first = await start_instance(WorkerStorage(tmp_path), "b1")
    await first.save_token(REF, "a" * 32)
    (tmp_path / "journal").write_text("{")
    assert (await start_instance(WorkerStorage(tmp_path), "b2")).list_ended(leaving=False) == []


async def test_concurrent_grants_save_only_first_token(tmp_path):
    instance = await start_instance(WorkerStorage(tmp_path), "b1")
    async with asyncio.TaskGroup() as grants:
        for number in range(20):
            grants.create_task(instance.save_token(REF._replace(n=number), "a" * 32))
    (proof,) = (await start_instance(WorkerStorage(tmp_path), "b2")).list_ended(leaving=False)
    assert proof.ref == REF
