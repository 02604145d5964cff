"""The watchdog for a service's broker connection, and the service's health endpoint."""

from __future__ import annotations

import asyncio
import json
import os
import socket
import stat
import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from random import Random
from unittest import mock

import httpx
import pytest
from structlog.testing import capture_logs

from tests.support.servers.installation import LocalInstallation
from tests.support.servers.process import find_free_port
from tests.support.waiting import wait_until
from warrener.broker.base import BrokerDelivery, QueueDeclaration
from warrener.broker.memory import MemoryBroker, MemorySubscription
from warrener.config.settings import Settings
from warrener.core.errors import BrokerUnavailableError, InvalidSettingsError, StoreUnavailableError
from warrener.runtime.broker_watchdog import BrokerWatchdog, BrokerWatchdogConfig
from warrener.runtime.health import HealthChecker, HealthReport, open_health_socket, serve_health
from warrener.runtime.metrics import export_metrics

QUICK = BrokerWatchdogConfig(interval_s=0.02, lost_after_s=0.1, max_failures=3)


# ── the watchdog ────────────────────────────────────────────────────────────────────────────────────────────────


class StalledBroker(MemoryBroker):
    """A broker whose connection looks healthy, but delivers nothing until it has reconnected `cured_after` times."""

    def __init__(self, *, cured_after: int | None) -> None:
        super().__init__()
        self.reconnects: list[str] = []
        self.error = ""
        self._cured_after = cured_after

    async def subscribe(
        self, queues: Sequence[QueueDeclaration], *, prefetch: int, on_queue_lost: object = None
    ) -> MemorySubscription:
        subscription = await super().subscribe(queues, prefetch=prefetch)
        take = subscription.receive

        async def unresponsive(limit: int) -> Sequence[BrokerDelivery]:
            await wait_until(
                lambda: self._cured_after is not None and len(self.reconnects) >= self._cured_after, timeout_s=60
            )
            return await take(limit)

        subscription.receive = unresponsive  # type: ignore[method-assign]
        return subscription

    def reconnect(self, reason: str) -> None:
        self.reconnects.append(reason)

    def get_error(self) -> str:
        return self.error


async def test_probes_pass_through_healthy_broker() -> None:
    broker = MemoryBroker()
    watchdog = BrokerWatchdog(broker, "me", Random(1), QUICK)
    assert watchdog.get_error()
    watching = asyncio.create_task(watchdog.run())
    await wait_until(lambda: not watchdog.get_error())
    assert (watchdog.get_probe_age_s() or 0) < 1
    watching.cancel()
    await asyncio.wait([watching])


async def test_stalled_connection_is_reconnected_and_service_continues() -> None:
    broker = StalledBroker(cured_after=2)
    watchdog = BrokerWatchdog(broker, "me", Random(1), QUICK)
    with capture_logs() as logs:
        watching = asyncio.create_task(watchdog.run())
        await wait_until(lambda: not watchdog.get_error())
    assert len(broker.reconnects) == 2
    assert [line["event"] for line in logs] == ["no messages from the broker, reconnecting"] * 2
    assert not watching.done()
    watching.cancel()
    await asyncio.wait([watching])


async def test_service_fails_if_reconnecting_does_not_help() -> None:
    broker = StalledBroker(cured_after=None)
    with pytest.raises(BaseExceptionGroup) as caught:
        async with asyncio.timeout(10):
            await BrokerWatchdog(broker, "me", Random(1), QUICK).run()
    [error] = caught.value.exceptions
    assert isinstance(error, BrokerUnavailableError)
    assert "reconnecting 2 times did not help" in str(error)
    assert len(broker.reconnects) == 2


async def test_watchdog_pauses_during_known_broker_outage() -> None:
    broker = StalledBroker(cured_after=None)
    broker.error = "away"
    watching = asyncio.create_task(BrokerWatchdog(broker, "me", Random(1), QUICK).run())
    await asyncio.wait([watching], timeout=0.5)  # Several times as long as the watchdog's timeout.
    assert not watching.done()
    assert not broker.reconnects
    broker.error = ""
    await wait_until(lambda: bool(broker.reconnects))
    watching.cancel()
    await asyncio.wait([watching])


# ── the endpoint ────────────────────────────────────────────────────────────────────────────────────────────────


@asynccontextmanager
async def start_health_endpoint(
    settings: Settings, **checks: Callable[[], Awaitable[str]]
) -> AsyncIterator[httpx.AsyncClient]:
    async with AsyncExitStack() as stack:
        sock = stack.enter_context(open_health_socket(settings, "me"))
        assert sock is not None
        health = HealthChecker("scheduler", "me", checks, optional=frozenset({"gossip"}))
        serving = asyncio.create_task(serve_health(health, sock))
        uds = sock.getsockname() if sock.family == socket.AF_UNIX else None
        base = "http://warrener" if uds else f"http://127.0.0.1:{sock.getsockname()[1]}"
        transport = httpx.AsyncHTTPTransport(verify=False, uds=uds)
        yield await stack.enter_async_context(httpx.AsyncClient(transport=transport, base_url=base))
        serving.cancel()
        await asyncio.wait([serving])


async def passing_check() -> str:
    return ""


async def failing_check() -> str:
    raise StoreUnavailableError("the database is away")


async def test_health_is_200_when_required_checks_pass(tmp_path: Path) -> None:
    async with start_health_endpoint(Settings(state=tmp_path), broker=passing_check, gossip=failing_check) as client:
        answer = await client.get("/health")
        assert answer.status_code == 200
        report = HealthReport.model_validate_json(answer.content)
        assert (report.service, report.name, report.healthy) == ("scheduler", "me", True)
        assert report.dependencies["gossip"].error == "the database is away"
        assert not report.dependencies["gossip"].required
        assert stat.S_IMODE((tmp_path / "health/me.sock").stat().st_mode) == 0o600
    assert not (tmp_path / "health/me.sock").exists()


async def test_health_is_503_with_reason_while_live_is_200(tmp_path: Path) -> None:
    url = f"http://127.0.0.1:{find_free_port()}"
    async with start_health_endpoint(
        Settings(state=tmp_path, health=url), broker=passing_check, store=failing_check
    ) as client:
        answer = await client.get("/health")
        assert answer.status_code == 503
        assert answer.json()["dependencies"]["store"] == {"error": "the database is away", "required": True}
        assert (await client.get("/live")).status_code == 200
        assert (await client.head("/live")).content == b""
        assert (await client.get("/elsewhere")).status_code == 404
        assert (await client.post("/health")).status_code == 405


async def test_flood_of_scrapes_collects_the_metrics_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("warrener.runtime.health._CACHE_TTL_S", 3600)
    source = mock.AsyncMock(return_value=[])
    with export_metrics(source):
        async with start_health_endpoint(Settings(state=tmp_path)) as client:
            responses = await asyncio.gather(*(client.get("/metrics") for _ in range(10)))
    assert ({response.status_code for response in responses}, source.await_count) == ({200}, 1)


async def test_malformed_requests_do_not_break_endpoint(tmp_path: Path) -> None:
    async with start_health_endpoint(Settings(state=tmp_path), broker=passing_check) as client:
        for text in (b"hello\r\n\r\n", b"GET /health\r\n\r\n", b"x" * 100_000, b""):
            reader, writer = await asyncio.open_unix_connection(tmp_path / "health/me.sock")
            writer.write(text)
            writer.write_eof()
            try:
                answer = await reader.read()
            except ConnectionResetError:
                answer = b""
            assert answer.startswith(b"HTTP/1.1 400 ") or len(text) != 9
            writer.close()
        assert (await client.get("/health")).status_code == 200


def test_same_name_gets_separate_sockets_and_stale_socket_is_reused(tmp_path: Path) -> None:
    settings = Settings(state=tmp_path)
    with open_health_socket(settings, "me") as first, open_health_socket(settings, "me") as second:
        assert first is not None
        assert second is not None
        assert first.getsockname() == str(tmp_path / "health/me.sock")
        assert second.getsockname() != first.getsockname()
    with socket.socket(socket.AF_UNIX) as dead:
        dead.bind(str(tmp_path / "health/me.sock"))
    with open_health_socket(settings, "me") as third:
        assert third is not None
        assert third.getsockname() == str(tmp_path / "health/me.sock")


def test_unusable_default_socket_is_skipped_but_configured_one_is_error(tmp_path: Path) -> None:
    directory = tmp_path / ("long" * 30)
    with open_health_socket(Settings(state=directory), "me") as sock:
        assert sock is None
    for configured in (f"unix:{directory}/me.sock", "https://127.0.0.1:1", "anywhere"):
        with (
            pytest.raises(InvalidSettingsError, match="WARRENER_HEALTH"),
            open_health_socket(Settings(state=tmp_path, health=configured), "me"),
        ):
            pass
    with open_health_socket(Settings(state=tmp_path, health="off"), "me") as sock:
        assert sock is None


# ── a full installation ─────────────────────────────────────────────────────────────────────────────────────────

APP = """
from warrener import task
@task(worker="images")
def thumbnail(): pass
"""


def run_health_command(fleet: LocalInstallation, *args: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "warrener_services.cli", "admin", "health", *args]
    return subprocess.run(
        command, env={**os.environ, **fleet.settings, "PATH": ""}, capture_output=True, text=True, check=False
    )


@pytest.mark.rabbitmq
@pytest.mark.slow
def test_every_service_reports_its_health(tmp_path: Path) -> None:
    with LocalInstallation(tmp_path, database="sqlite") as fleet:
        fleet.start()
        (tmp_path / "images.py").write_text(APP)
        fleet.run(
            "images",
            [sys.executable, "-m", "warrener_services.cli", "serve", "app", "images"],
            PYTHONPATH=str(tmp_path),
        )

        def is_healthy() -> bool:
            done = run_health_command(fleet, "--json")
            return done.returncode == 0 and len(json.loads(done.stdout)) == 7

        fleet.wait_until("scheduler", is_healthy)
        displayed = run_health_command(fleet).stdout
        for name in ("scheduler", "gateway-", "gossip-", "env-setup", "data-staging", "job-submission", "images"):
            assert any(line.startswith(name) and " healthy " in line for line in displayed.splitlines()), displayed
        scheduler = f"unix:{fleet.state}/health/scheduler.sock"
        assert run_health_command(fleet, scheduler).returncode == 0

        fleet.rabbitmq.kill()
        fleet.wait_until("scheduler", lambda: run_health_command(fleet, scheduler).returncode == 1)
        done = run_health_command(fleet, scheduler)
        assert "unhealthy" in done.stdout
        assert "no connection to the broker" in done.stdout
        assert run_health_command(fleet, scheduler, "--live").returncode == 0
        fleet.kill("scheduler")
        assert "nothing is listening" in run_health_command(fleet, scheduler).stdout
