"""Real workers of one name, for the jobs of an SSH host: what one of them leaves is taken over, and ends once."""

from __future__ import annotations

import tempfile
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import pytest

from tests.chaos.campaigns.failover import Crew
from tests.support.servers.virtual_hosts import missing
from tests.support.waiting import until
from warrener.client.async_client import AsyncClient, AsyncRun
from warrener.core.errors import Unavailable

pytestmark = [
    pytest.mark.ssh,
    pytest.mark.slurm,
    pytest.mark.rabbitmq,
    pytest.mark.postgresql,
    pytest.mark.slow,
    pytest.mark.timeout(400),
]

SCRIPT = 'echo "$WARRENER_ATTEMPT" >> ran; while [ ! -e go ]; do sleep 0.2; done; echo 7 > "$WARRENER_OUTPUT"'


@pytest.fixture
async def crew() -> AsyncIterator[Crew]:
    if why := missing():
        pytest.skip(why)
    with tempfile.TemporaryDirectory(prefix="warrener-keepers-") as folder:  # PostgreSQL's user must reach it
        async with Crew(Path(folder), size=2) as crew:
            yield crew


async def test_a_job_outlives_a_killed_a_frozen_and_a_cut_off_worker_and_runs_once(crew: Crew) -> None:
    async def taken_over(from_: int, silence: Callable[[int], object]) -> int:
        await until(lambda: crew.stands_by(1 - from_), within_s=60)
        silence(from_)
        return await crew.keeper(but=from_)

    async def ends(n: int) -> None:
        await until(lambda: crew.has_ended(n), within_s=60)
        assert "another worker is called hpc, and has taken over its jobs" in crew.log_of(n)

    async with crew.client() as client:
        run = await submitted(client, {"job": {"argv": ["sh", "-c", SCRIPT]}})
        (ran,) = await until(lambda: list(crew.place.glob("runs/*/ran")), within_s=60)

        killed = await crew.keeper()
        frozen = await taken_over(killed, lambda n: crew.kill(n, with_its_disk=True))
        crew.start(killed)
        cut_off = await taken_over(frozen, crew.freeze)
        crew.thaw(frozen)
        await ends(frozen)
        crew.start(frozen)
        last = await taken_over(cut_off, lambda n: crew.ways[n].cut())
        crew.ways[cut_off].heal()
        await ends(cut_off)

        ran.with_name("go").touch()
        assert await run.result(timeout=60) == {"once": 7}
    assert ran.read_text() == "1\n"
    assert not crew.has_ended(last)


async def submitted(client: AsyncClient, task: dict[str, object]) -> AsyncRun:
    """Submit a run of one task, as soon as the gateway is there."""
    return await until(lambda: client.submit({"workflow": "once", "tasks": {"once": task}}), despite=(Unavailable,))
