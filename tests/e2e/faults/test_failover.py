"""Failover between real workers that share a name and an SSH host: the standby adopts the job, which runs once."""

from __future__ import annotations

import tempfile
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import pytest

from tests.chaos.campaigns.failover import FailoverGroup
from tests.support.servers.virtual_hosts import get_skip_reason
from tests.support.waiting import wait_until
from warrener.client.async_client import AsyncClient
from warrener.client.endpoints.runs import AsyncRun
from warrener.core.errors import UnavailableError

pytestmark = [
    pytest.mark.ssh,
    pytest.mark.slurm,
    pytest.mark.rabbitmq,
    pytest.mark.postgresql,
    pytest.mark.slow,
]

SCRIPT = 'cd "$0"; echo "$WARRENER_ATTEMPT" >> ran; while [ ! -e go ]; do sleep 0.2; done; echo 7 > "$WARRENER_OUTPUT"'


@pytest.fixture
async def failover_group() -> AsyncIterator[FailoverGroup]:
    if why := get_skip_reason():
        pytest.skip(why)
    with tempfile.TemporaryDirectory(prefix="warrener-failover-") as directory:  # The PostgreSQL user needs access.
        async with FailoverGroup(Path(directory), size=2) as worker_group:
            yield worker_group


async def test_job_runs_once_although_workers_are_killed_frozen_and_disconnected(
    failover_group: FailoverGroup,
) -> None:
    async def taken_over(from_: int, silence: Callable[[int], object]) -> int:
        await wait_until(lambda: failover_group.is_standby(1 - from_), timeout_s=60)
        silence(from_)
        return await failover_group.wait_for_active_worker(excluding=from_)

    async def ends(n: int) -> None:
        await wait_until(lambda: failover_group.has_ended(n), timeout_s=60)
        assert "another worker named hpc has taken over this worker's jobs" in failover_group.read_log(n)

    async with failover_group.make_client() as client:
        run = await submit_task(client, {"argv": ["sh", "-c", SCRIPT, str(failover_group.remote_dir)]})
        await wait_until((ran := failover_group.remote_dir / "ran").exists, timeout_s=60)

        killed = await failover_group.wait_for_active_worker()
        frozen = await taken_over(killed, lambda n: failover_group.kill(n, wipe_disk=True))
        failover_group.start(killed)
        cut_off = await taken_over(frozen, failover_group.freeze)
        failover_group.thaw(frozen)
        await ends(frozen)
        failover_group.start(frozen)
        last = await taken_over(cut_off, lambda n: failover_group.proxies[n].cut())
        failover_group.proxies[cut_off].heal()
        await ends(cut_off)

        ran.with_name("go").touch()
        assert await run.result(timeout=60) == {"once": 7}
    assert ran.read_text() == "1\n"
    assert not failover_group.has_ended(last)


async def submit_task(client: AsyncClient, task: dict[str, object]) -> AsyncRun:
    """Submit a run with one task, retrying until the gateway is available."""
    return await wait_until(
        lambda: client.submit({"workflow": "once", "tasks": {"once": task}}), ignore=(UnavailableError,)
    )
