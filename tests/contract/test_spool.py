"""Contract tests for `WorkerStorage`: reports, ended instances, the journal and the slot limit survive a restart."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from random import Random

import pytest

from tests.simulation.executors import SimSpool
from tests.simulation.faults import FaultRates
from tests.support.spool import MemorySpool
from tests.support.worker_harness import FakeScheduler, make_spooled_report
from warrener.messages.dispatches import SlotLimit
from warrener.messages.heartbeats import EndedInstance
from warrener.worker.persistence.spool import DirectorySpool, WorkerStorage

Again = Callable[[], WorkerStorage]


@pytest.fixture(params=["a folder", "memory", "simulated"])
def again(request: pytest.FixtureRequest, tmp_path: Path) -> Again:
    """Provide a function that opens the same worker's storage, as each new worker instance does."""
    if request.param == "a folder":
        return lambda: DirectorySpool(tmp_path / "spool" / "w1")
    stored = MemorySpool() if request.param == "memory" else SimSpool(Random(1), FaultRates())
    return lambda: stored


async def test_reports_are_stored_until_deleted(again: Again) -> None:
    assert list(await again().load()) == []
    await again().put([make_spooled_report(0), make_spooled_report(1)])
    await again().put([make_spooled_report(1, "newer")])
    assert sorted(await again().load(), key=lambda one: one.report.n) == [
        make_spooled_report(0),
        make_spooled_report(1, "newer"),
    ]
    await again().delete([make_spooled_report(0).ref, make_spooled_report(7).ref])
    assert list(await again().load()) == [make_spooled_report(1, "newer")]


async def test_ended_instances_are_stored_until_deleted(again: Again) -> None:
    dispatch = FakeScheduler().make_dispatch(0)
    instances = [
        EndedInstance(run=dispatch.run, n=0, attempt=1, instance_id=instance_id, token="0" * 32)
        for instance_id in ("b1", "b2")
    ]  # type: ignore[arg-type]
    for instance in (*instances, instances[0]):
        await again().save_instance(instance)
    assert sorted(await again().list_instances(), key=lambda instance: instance.instance_id) == instances
    await again().delete_instances([instances[0].instance_id])
    await again().delete_instances([instances[0].instance_id])
    assert list(await again().list_instances()) == instances[1:]


async def test_latest_slot_limit_is_stored(again: Again) -> None:
    assert await again().load_limit() is None
    for slots in (3, 2):
        await again().save_limit(SlotLimit(slots=slots))
    limit = await again().load_limit()
    assert limit is not None
    assert limit.slots == 2


async def test_journal_survives_worker_restart(again: Again) -> None:
    (await again().open_journal())[0:2] = b"ab"
    assert bytes((await again().open_journal())[0:2]) == b"ab"
