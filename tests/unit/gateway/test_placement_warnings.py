"""Tests for the warning about tasks that no known worker can run."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.events_harness import EventsHarness
from tests.support.scheduler_harness import job, make_job_worker
from warrener.messages.heartbeats import HostAttributes
from warrener_services.control_plane.db.rows.workers import WorkerRow

WARNING = "tasks.a: no known worker can run this task; 1 worker: 1 without 1 GPU"


@pytest.mark.parametrize(
    ("fields", "note"),
    [
        ({"resources": {"gpus": 1}}, WARNING),
        ({"resources": {"gpus": 1}, "for_each": [1, 2]}, WARNING),
        ({"resources": {"gpus": 1, "memory": "{{ item }}GB"}, "for_each": [1, 2]}, WARNING),
        ({"resources": {"gpus": "{{ item }}"}, "for_each": [1, 2]}, ""),
    ],
)
def test_submission_warns_of_known_resources_that_no_worker_has(fields: dict[str, Any], note: str) -> None:
    harness = EventsHarness()
    heartbeat = make_job_worker("j").heartbeat(attributes=HostAttributes(cores=2, memory_mib=4_096))
    harness.transact(lambda tx: tx.workers.save([WorkerRow.from_heartbeat(heartbeat, harness.now)]))
    assert harness.client.submit({"workflow": "w", "tasks": {"a": job(**fields)}}).note == note
