"""What tests of hosts share."""

from __future__ import annotations

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness
from warrener.core.kinds import TaskKind


@pytest.fixture
def other_worker(harness: SchedulerHarness) -> FakeWorker:
    """Lend a worker of another kind, by which others are known to be silent."""
    worker = FakeWorker("witness", TaskKind.STAGE, instance_id="b0")
    harness.add_workers(worker)
    return worker
