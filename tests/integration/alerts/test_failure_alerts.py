"""When a host or worker dies, an email is sent within 20 s, and another one when it recovers."""

from __future__ import annotations

import asyncio
from datetime import datetime, timedelta
from pathlib import Path

import pytest

from tests.support.mail_server import CertificateAuthority, run_mail_server
from tests.support.sampling import sample
from tests.support.servers.installation import LocalInstallation
from tests.support.servers.process import run_server
from tests.support.servers.serf import SerfAgent
from tests.support.waiting import wait_until
from warrener import AsyncClient
from warrener.broker.memory import MemoryBroker
from warrener.broker.topology import get_control_queue
from warrener.config.settings import Settings
from warrener.core.errors import UnavailableError
from warrener.messages.base import decode
from warrener.messages.control import MembershipUpdate
from warrener_services.gossip.__main__ import run

MAILED_WITHIN_S = 20.0
KNOWN_FOR = timedelta(seconds=18)


@pytest.mark.serf
@pytest.mark.slow
async def test_host_failure_is_emailed_within_20_s(tmp_path: Path) -> None:
    authority = CertificateAuthority(tmp_path)
    async with (
        run_server(SerfAgent(tmp_path / "a", "warren-1")) as first,
        run_server(SerfAgent(tmp_path / "b", "warren-2", join=first.address, tags={"site": "lab"})) as second,
        run_mail_server(tls=authority.make_server_context("127.0.0.1")) as server,
    ):
        settings = Settings(
            state=tmp_path / "state", broker="memory://", gossip=first.rpc_url, store=f"sqlite:///{tmp_path / 'a.db'}",
            mail_servers=(f"smtp://127.0.0.1:{server.port}",), mail_ca=authority.file,
            mail_from="warrener@lab.example", mail_to=("ada@example.org",), health="off",
        )  # fmt: skip
        broker = MemoryBroker()
        program = asyncio.create_task(run(settings, broker))
        try:
            await _until_seen(broker, "warren-1", "warren-2")
            await asyncio.to_thread(second.kill)
            died_s = asyncio.get_running_loop().time()
            (mail,) = await server.wait_for_mails(1)
            assert asyncio.get_running_loop().time() - died_s < MAILED_WITHIN_S
            assert mail["Subject"] == "[warrener] Host failed: warren-2, site lab"
            await asyncio.to_thread(second.start)
            await server.wait_until(lambda: any("(resolved)" in mail["Subject"] for mail in server.mails))
        finally:
            program.cancel()
            await asyncio.wait([program])
            await broker.close()


@pytest.mark.rabbitmq
@pytest.mark.slow
@pytest.mark.parametrize(
    "with_serf",
    sample([pytest.param(True, marks=pytest.mark.serf, id="gossip"), pytest.param(False, id="no-gossip")], 1),
)
async def test_worker_failure_on_live_host_is_emailed_within_20_s(with_serf: bool, tmp_path: Path) -> None:
    authority = CertificateAuthority(tmp_path)
    async with run_mail_server(tls=authority.make_server_context("127.0.0.1")) as server:
        settings = {
            "WARRENER_MAIL_SERVERS": f"smtp://127.0.0.1:{server.port}", "WARRENER_MAIL_CA": str(authority.file),
            "WARRENER_MAIL_FROM": "warrener@lab.example", "WARRENER_MAIL_TO": "ada@example.org",
            "WARRENER_LISTEN": f"unix:{tmp_path}/g",
        }  # fmt: skip
        with LocalInstallation(tmp_path / "fleet", database="sqlite", with_serf=with_serf, settings=settings) as fleet:
            fleet.start("scheduler", "gateway", "gossip", "job_submission")
            async with AsyncClient(settings["WARRENER_LISTEN"]) as client:
                await _until_known(client, "job-submission")
            await asyncio.to_thread(fleet.kill, "job_submission")
            died_s = asyncio.get_running_loop().time()
            (mail,) = await server.wait_for_mails(1)
            assert asyncio.get_running_loop().time() - died_s < MAILED_WITHIN_S
            assert mail["Subject"].startswith("[warrener] Worker lost: job-submission")
            fleet.restart("job_submission")
            _, back = await server.wait_for_mails(2)
            assert "job-submission" in back["Subject"]


async def _until_known(client: AsyncClient, name: str) -> None:
    """Wait until a worker has sent heartbeats for a while, because a new scheduler reports no lost workers."""
    received: set[datetime] = set()

    async def known() -> bool:
        received.update(worker.last_heartbeat_at for worker in await client.list_workers() if worker.name == name)
        return bool(received) and max(received) - min(received) >= KNOWN_FOR

    await wait_until(known, ignore=UnavailableError, timeout_s=90)


async def _until_seen(broker: MemoryBroker, *names: str) -> None:
    """Wait until the gossip service has published these members as alive."""
    listener = await broker.subscribe([get_control_queue("a-scheduler", "member")], prefetch=10)
    seen: set[str] = set()
    async with asyncio.timeout(30):
        while not seen.issuperset(names):
            for delivery in await listener.receive(10):
                message = decode(delivery.kind, delivery.body, MembershipUpdate)
                seen |= {member.name for member in message.members if member.status == "alive"}
                await listener.ack([delivery])
    await listener.close()
