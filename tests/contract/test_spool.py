"""Contract tests for `WorkerStorage`: reports, instances, running attempts and the slot limit survive a restart."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from random import Random

import pytest

from tests.simulation.executors import SimSpool
from tests.simulation.faults import FaultRates
from tests.support.spool import MemorySpool
from tests.support.worker_harness import FakeScheduler, make_spooled_report
from warrener.messages.dispatches import WorkerSlotLimit
from warrener.messages.heartbeats import EndedWorkerInstance
from warrener.worker.persistence.spool import WorkerStorage

StorageFactory = Callable[[], WorkerStorage]


@pytest.fixture(params=["a directory", "memory", "simulated"])
def open_storage(request: pytest.FixtureRequest, tmp_path: Path) -> StorageFactory:
    """Provide a function that opens the same worker's storage, as each new worker instance does."""
    if request.param == "a directory":
        return lambda: WorkerStorage(tmp_path / "spool" / "w1")
    stored = MemorySpool() if request.param == "memory" else SimSpool(Random(1), FaultRates())
    return lambda: stored


async def test_reports_are_stored_until_deleted(open_storage: StorageFactory) -> None:
    assert list(await open_storage().load()) == []
    await open_storage().put([make_spooled_report(0), make_spooled_report(1)])
    await open_storage().put([make_spooled_report(1, "newer")])
    assert sorted(await open_storage().load(), key=lambda item: item.report.n) == [
        make_spooled_report(0),
        make_spooled_report(1, "newer"),
    ]
    await open_storage().delete([make_spooled_report(0).ref, make_spooled_report(7).ref])
    assert list(await open_storage().load()) == [make_spooled_report(1, "newer")]


async def test_ended_instances_are_stored_until_deleted(open_storage: StorageFactory) -> None:
    dispatch = FakeScheduler().make_dispatch(0)
    instances = [
        EndedWorkerInstance(run=dispatch.run, n=0, attempt=1, instance_id=instance_id, token="0" * 32)
        for instance_id in ("b1", "b2")
    ]  # type: ignore[arg-type]
    for instance in (*instances, instances[0]):
        await open_storage().save_instance(instance)
    assert sorted(await open_storage().list_instances(), key=lambda instance: instance.instance_id) == instances
    await open_storage().delete_instances([instances[0].instance_id])
    await open_storage().delete_instances([instances[0].instance_id])
    assert list(await open_storage().list_instances()) == instances[1:]


async def test_latest_slot_limit_is_stored(open_storage: StorageFactory) -> None:
    assert await open_storage().load_limit() is None
    for slots in (3, 2):
        await open_storage().save_limit(WorkerSlotLimit(slots=slots))
    limit = await open_storage().load_limit()
    assert limit is not None
    assert limit.slots == 2


async def test_attempt_table_survives_worker_restart(open_storage: StorageFactory) -> None:
    (await open_storage().open_attempt_table())[0:2] = b"ab"
    assert bytes((await open_storage().open_attempt_table())[0:2]) == b"ab"
