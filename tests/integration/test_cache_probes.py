"""Tests for the questions that a dry run sends to a job worker over the broker."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from tests.support.scheduler_harness import memory_store
from tests.support.worker_harness import FakeScheduler, WorkerHarness
from warrener.broker.memory import MemoryBroker
from warrener.core.clock import SystemClock
from warrener.core.ids import WorkerName
from warrener.db.base import Store
from warrener.fs.site_layout import SiteLayout
from warrener.messages.cache import CacheProbeRequest
from warrener.targets.local import LocalTarget
from warrener.transfers.local_access import LocalAccess
from warrener.worker import control_messages
from warrener_services.gateway.cache_probes import CacheProbeClient
from warrener_services.gateway.context import GatewayContext
from warrener_services.job_submission.executor import JobExecutor
from warrener_services.job_submission.file_stager import JobFileStager


@pytest.fixture
def store() -> Iterator[Store]:
    with memory_store(shards=1) as opened:
        yield opened


async def test_worker_hashes_allowed_files_however_long_it_takes(
    store: Store, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(control_messages, "PROBE_REPLY_INTERVAL_S", 0)  # The first replies are pending.
    scheduler, site, allowed = FakeScheduler(), SiteLayout("s1", tmp_path / "site"), tmp_path / "allowed"
    await scheduler.listen()
    allowed.mkdir()
    for directory in (allowed, tmp_path):
        (directory / "in").touch()
    target = LocalTarget(site.attempts_dir)
    stager = JobFileStager(target, site, access=LocalAccess(readable=(allowed,)))
    executor = JobExecutor(target, tmp_path, site=site, worker=WorkerName("w1"), stager=stager)
    gateway = GatewayContext(store, MemoryBroker(scheduler.broker.node), SystemClock(), Random(2), "gateway-1")
    gateway.shards = 1
    async with asyncio.timeout(100), WorkerHarness(scheduler, executor, site, clock=SystemClock()):
        worker: Any = SimpleNamespace(name="w1", instance_id=(await scheduler.next_heartbeat()).instance_id)
        responses = []
        for n, directory in enumerate((allowed, tmp_path)):
            job = {"argv": ["x"], "inputs": [str(directory / "in")]}
            request = CacheProbeRequest(token="t", probe=str(n), project="default", holders=[], job=job)
            responses.append(await CacheProbeClient(gateway, "default")._send_probe(worker, request))
    await scheduler.close()
    assert [*responses[0].inputs.files] == [str(allowed / "in")]
    assert responses[1].inputs is None
    assert "WARRENER_STAGE_ROOTS" in responses[1].problem
