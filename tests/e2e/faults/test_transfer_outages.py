"""Transfers on a fleet keep their bytes through outages, and when they move to another worker."""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from random import Random

import pytest

from tests.chaos.kill_loop.installations import MultiProcessInstallation
from tests.support.servers.installation import LocalInstallation
from tests.support.servers.nginx import StaticNginxServer
from tests.support.waiting import wait_until
from warrener import AsyncClient
from warrener.api.tasks import TaskDetailView
from warrener.core.errors import NotFoundError, UnavailableError

LEASE_S = 8
SETTINGS = {
    "WARRENER_LOAD_THROTTLE": "false",
    "WARRENER_STAGE_HOSTS": "127.0.0.1",
    "WARRENER_LEASE": f"{LEASE_S}s",
    "WARRENER_STOP_TIMEOUT": "11s",
}
DATA = Random(0).randbytes(8_000_000)
WITHIN_S = 120.0

pytestmark = [pytest.mark.rabbitmq, pytest.mark.postgresql, pytest.mark.nginx, pytest.mark.slow]


class Download:
    """A run that downloads a file from nginx, which sends only its first 3 MiB quickly, unless asked for a range."""

    def __init__(self, client: AsyncClient, nginx: StaticNginxServer, to: Path) -> None:
        self.to = to
        self._client = client
        self._nginx = nginx
        self._run = ""

    async def start(self) -> None:
        item = {"from": f"{self._nginx.url}/big", "to": f"file:{self.to}"}
        run = await wait_until(
            lambda: self._client.submit({"workflow": "fetch", "tasks": {"get": {"stage": [item]}}}),
            ignore=(UnavailableError,),
            timeout_s=WITHIN_S,
        )
        self._run = run.id
        await wait_until(
            lambda: any(part.stat().st_size > 2_000_000 for part in self.to.parent.glob(".*.part")), timeout_s=WITHIN_S
        )

    def drop_connection(self) -> None:
        self._nginx.stop()
        self._nginx.start()

    async def wait(self) -> TaskDetailView:
        return await wait_until(
            lambda: self._client.get_task(self._run, "get"),
            lambda task: task.state in ("succeeded", "failed"),
            ignore=(UnavailableError, NotFoundError),
            timeout_s=WITHIN_S,
        )

    def count_resumed_bytes(self) -> int:
        """Return how many bytes nginx has sent in response to requests for a range."""
        lines = (self._nginx.directory / "access.log").read_text().splitlines()
        return sum(int(line.split()[9]) for line in lines if line.split()[8] == "206")


@pytest.fixture
def file_server(tmp_path: Path) -> Iterator[StaticNginxServer]:
    throttle = 'location / { if ($http_range = "") { limit_rate_after 3m; limit_rate 4k; } }'
    server = StaticNginxServer(tmp_path / "nginx", throttle)
    (server.root / "big").write_bytes(DATA)
    server.start()
    yield server
    server.stop()


@pytest.fixture
async def download(
    testbed: MultiProcessInstallation, file_server: StaticNginxServer, tmp_path: Path
) -> AsyncIterator[Download]:
    async with AsyncClient(testbed.settings.listen_url) as client:
        download = Download(client, file_server, testbed.logs / tmp_path.name / "big")
        await download.start()
        yield download


def assert_resumed(download: Download) -> None:
    assert download.to.read_bytes() == DATA
    assert list(download.to.parent.iterdir()) == [download.to]
    assert 0 < download.count_resumed_bytes() < 7_000_000  # A worker may freeze before its second checkpoint.


async def wait_for_log(fleet: LocalInstallation, text: str, since: int) -> None:
    await wait_until(lambda: text in fleet.read_log("data_staging")[since:], timeout_s=WITHIN_S)


@pytest.mark.parametrize("part", ["broker", "database", "scheduler"])
async def test_outage_suspends_a_download(testbed: MultiProcessInstallation, download: Download, part: str) -> None:
    fleet = testbed.fleet
    stop, start = {
        "broker": (fleet.rabbitmq.kill, fleet.rabbitmq.start),
        "database": (fleet.postgresql.kill, fleet.postgresql.start),
        "scheduler": (lambda: fleet.kill("scheduler"), lambda: fleet.restart("scheduler")),
    }[part]
    since = len(fleet.read_log("data_staging"))
    await asyncio.to_thread(stop)
    await asyncio.sleep(LEASE_S + 2)
    await asyncio.to_thread(download.drop_connection)
    await wait_for_log(fleet, "suspended a transfer", since)
    assert not download.to.exists()
    await asyncio.to_thread(start)
    task = await download.wait()
    assert (task.state, task.attempt) == ("succeeded", 1)
    assert_resumed(download)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGSTOP], ids=["drained", "frozen"])
async def test_another_worker_resumes_a_download(
    testbed: MultiProcessInstallation, download: Download, number: signal.Signals
) -> None:
    fleet = testbed.fleet
    os.kill(fleet.pid("data_staging"), number)
    await asyncio.to_thread(fleet.start, "data_staging@2")
    try:
        task = await download.wait()
    finally:
        fleet.kill("data_staging@2")
        fleet.kill("data_staging")
        await asyncio.to_thread(fleet.restart, "data_staging")
    assert (task.state, task.worker) == ("succeeded", "data-staging-2")
    assert_resumed(download)
