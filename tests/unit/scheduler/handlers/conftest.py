"""Fixtures for the tests of worker and host failures."""

from __future__ import annotations

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness
from warrener.model.task_kinds import TaskKind


@pytest.fixture
def other_worker(harness: SchedulerHarness) -> FakeWorker:
    """Provide a staging worker whose heartbeats let the scheduler tell a dead worker from a broker outage."""
    worker = FakeWorker("witness", TaskKind.STAGE, instance_id="b0")
    harness.add_workers(worker)
    return worker
