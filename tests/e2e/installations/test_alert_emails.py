"""The emails about what an administrator must fix, from an installation on RabbitMQ and PostgreSQL."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.support.mail_server import MailServer, run_mail_server
from tests.support.servers.installation import LocalInstallation
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.fixture
async def smtp() -> AsyncIterator[MailServer]:
    async with run_mail_server() as server:
        yield server


@pytest.fixture
async def fleet(
    tmp_path: Path, amqp_url: str, postgresql_url: str, smtp: MailServer
) -> AsyncIterator[LocalInstallation]:
    """Provide an installation with two schedulers and a gossip service."""
    settings = {
        "WARRENER_BROKER": amqp_url,
        "WARRENER_STORE": postgresql_url,
        "WARRENER_MAIL_SERVERS": f"plain://127.0.0.1:{smtp.port}",
        "WARRENER_MAIL_TO": "admin@lab.example",
        "WARRENER_ALERT_WINDOW": "1s",
    }
    with LocalInstallation(tmp_path / "fleet", database="sqlite", settings=settings) as installation:
        installation.start("scheduler@1", "scheduler@2")
        await wait_until(lambda: "scheduling" in installation.read_log("scheduler@1"))
        installation.start("gossip")
        await wait_until(lambda: "watching members" in installation.read_log("gossip"))
        yield installation


async def test_stopped_schedulers_are_reported_once_although_the_gossip_service_restarts(
    fleet: LocalInstallation, smtp: MailServer
) -> None:
    await asyncio.to_thread(fleet.stop, "scheduler@1")
    fleet.kill("scheduler@2")
    await wait_until(lambda: smtp.mails)
    await asyncio.to_thread(fleet.stop, "gossip")
    fleet.start("gossip", "scheduler@1")
    await wait_until(lambda: len(smtp.mails) >= 2)

    assert [mail["Subject"] for mail in smtp.mails] == [
        "[warrener] No scheduler: installation",
        "[warrener] No scheduler: installation (resolved)",
    ]


async def test_full_disk_of_a_worker_is_reported_until_it_has_space_again(
    small_disk: Path, fleet: LocalInstallation, smtp: MailServer
) -> None:
    filler = small_disk / "filler"
    filler.write_bytes(bytes(950 * 1024))
    command = [sys.executable, "-m", "warrener_services.job_submission"]
    fleet.run("job_submission", command, WARRENER_SITE_ROOT=str(small_disk / "site"))
    await wait_until(lambda: smtp.mails)
    filler.unlink()
    await wait_until(lambda: len(smtp.mails) >= 2)

    raised, resolved = (mail["Subject"] for mail in smtp.mails)
    assert raised.startswith(f"[warrener] Disk nearly full: {small_disk} on ")
    assert "(resolved)" in resolved
