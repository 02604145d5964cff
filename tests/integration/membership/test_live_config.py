"""Live configuration reaches every service that has a Serf agent, even if an event is lost, and cannot be forged."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from tests.support.servers.process import find_free_port
from tests.support.waiting import wait_until
from warrener.config.dynamic import DYNAMIC_SETTINGS, get_effective_settings
from warrener.config.settings import Settings
from warrener.membership.factory import open_membership
from warrener.membership.serf.agent import run_configured_agent
from warrener.membership.serf.live_config import (
    CONFIG_EVENT_NAME,
    ConfigBroadcast,
    ConfigSubscriber,
)
from warrener.membership.serf.membership import SerfMembership
from warrener.membership.tags import CONFIG_VERSION_TAG
from warrener.messages.signing import create_keys, encode_signed, read_signer, read_verifier
from warrener.runtime.config_sync import apply_dynamic_config
from warrener_services.control_plane.db.backup import back_up_store, restore_store
from warrener_services.control_plane.db.store import open_store
from warrener_services.gossip.discovery_and_config import LiveConfigReader, broadcast_config

WITHIN_S = 30.0


@pytest.fixture
def _levels() -> Iterator[None]:
    root = logging.getLogger()
    before = root.level
    yield
    root.setLevel(before)


class ConfigFollower:
    """Stands in for a service that subscribes to the live configuration, and records each update."""

    def __init__(self, membership: SerfMembership, keys: Path) -> None:
        self.taken: list[Mapping[str, str]] = []
        self.follower = ConfigSubscriber(membership, read_verifier(keys), self.taken.append)


@asynccontextmanager
async def task(work: object) -> AsyncIterator[None]:
    running = asyncio.create_task(work)
    try:
        yield
    finally:
        running.cancel()
        await asyncio.wait([running])


@asynccontextmanager
async def serf_at(settings: Settings) -> AsyncIterator[SerfMembership]:
    async with run_configured_agent(settings) as agent:
        membership = open_membership(agent.gossip)
        assert isinstance(membership, SerfMembership)
        try:
            yield membership
        finally:
            await membership.close()


@pytest.mark.slow
@pytest.mark.serf
async def test_change_reaches_services_even_if_event_is_lost(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("warrener.membership.serf.live_config.POLL_INTERVAL_S", 0.3)
    monkeypatch.setattr("warrener_services.gossip.discovery_and_config.POLL_INTERVAL_S", 0.3)
    here = f"127.0.0.1:{find_free_port()}"
    keys = tmp_path / "keys"
    create_keys(keys)
    create_keys(tmp_path / "stolen")
    first = Settings(state=tmp_path / "1", keys=keys, agent=here, agent_profile="local")
    second = Settings(
        state=tmp_path / "2", keys=keys, agent=f"127.0.0.1:{find_free_port()}", seeds=(here,), agent_profile="local"
    )
    table = [ConfigBroadcast(version=0)]

    async def read() -> ConfigBroadcast:
        return table[0]

    async with serf_at(first) as beside_gossip, serf_at(second) as beside_worker:
        service = ConfigFollower(beside_worker, keys)
        async with task(broadcast_config(beside_gossip, read, read_signer(keys))), task(service.follower.run()):
            table[0] = ConfigBroadcast(version=1, values={"log": "debug"})
            await wait_until(lambda: service.taken == [{"log": "debug"}])

            async def lose(name: str, payload: bytes) -> None:
                pass

            monkeypatch.setattr(beside_gossip, "broadcast_event", lose)
            table[0] = ConfigBroadcast(version=2, values={})
            await wait_until(lambda: service.taken == [{"log": "debug"}, {}])
            assert (await beside_gossip.get_local_tags())[CONFIG_VERSION_TAG] == "2"

            with capture_logs() as logs:
                forged = ConfigBroadcast(version=9, values={"log": "error"})
                await beside_worker.broadcast_event(
                    CONFIG_EVENT_NAME, encode_signed(forged, read_signer(tmp_path / "stolen"))
                )
                await wait_until(lambda: "not signed with this installation" in str(logs))
            await beside_worker.broadcast_event(
                CONFIG_EVENT_NAME, encode_signed(ConfigBroadcast(version=1), read_signer(keys))
            )
            table[0] = ConfigBroadcast(version=3, values={"log": "error"})
            await wait_until(lambda: service.taken[-1] == {"log": "error"})
            assert len(service.taken) == 3, "an old version and a forged one are passed over"
        late = ConfigFollower(beside_worker, keys)
        async with task(broadcast_config(beside_gossip, read, read_signer(keys))), task(late.follower.run()):
            await wait_until(lambda: late.taken == [{"log": "error"}])


@pytest.mark.serf
async def test_all_dynamic_settings_fit_in_one_event(tmp_path: Path) -> None:
    create_keys(tmp_path / "keys")
    broadcast = ConfigBroadcast(version=10**17, values=dict.fromkeys(DYNAMIC_SETTINGS, "365 days"))
    settings = Settings(state=tmp_path, agent=f"127.0.0.1:{find_free_port()}", agent_profile="local")
    async with serf_at(settings) as membership:
        await membership.broadcast_event(CONFIG_EVENT_NAME, encode_signed(broadcast, read_signer(tmp_path / "keys")))


@pytest.mark.slow
@pytest.mark.parametrize("changes_before", [0, 2])
async def test_config_version_increases_after_backup_is_restored(tmp_path: Path, changes_before: int) -> None:
    url = Settings(state=tmp_path).store_url

    async def read_config_after(changes: int) -> ConfigBroadcast:
        async with open_store(url) as store:
            reader = LiveConfigReader(store, await store.migrate(shards=1))
            for _ in range(changes):
                await store.transact(lambda tx: tx.configuration.set("run_dir_retention", "1h", datetime.now(UTC)))
            return await reader.read()

    stored = await read_config_after(changes_before)
    (tmp_path / "backup").mkdir()
    copied = await back_up_store(url, tmp_path / "backup")
    for _ in range(2):
        last = await read_config_after(3)
        await restore_store(url, tmp_path / "backup", copied.revision)
        back = await read_config_after(0)
        assert back.version > last.version
        assert back.values == stored.values


@pytest.mark.usefixtures("_levels")
def test_invalid_value_does_not_block_other_values() -> None:
    settings = Settings()
    with capture_logs() as logs:
        apply_dynamic_config(settings, {"run_dir_retention": "365d", "free_memory_critical": "of a newer version"})
    assert get_effective_settings(settings) == settings.model_copy(update={"run_dir_retention": timedelta(days=365)})
    assert [entry["setting"] for entry in logs if "upgrade and restart" in entry["event"]] == ["free_memory_critical"]
    apply_dynamic_config(settings, {})


@pytest.mark.usefixtures("_levels")
def test_log_level_can_be_changed_and_reset() -> None:
    settings = Settings(log="warning")
    apply_dynamic_config(settings, {"log": "debug"})
    assert logging.getLogger("warrener").level == logging.DEBUG
    apply_dynamic_config(settings, {})
    assert logging.getLogger("warrener").level == logging.WARNING
    with capture_logs() as logs:
        apply_dynamic_config(settings, {"burrow": "deep"})
    assert "upgrade and restart" in str(logs)


@pytest.mark.usefixtures("_levels")
def test_unchanged_configuration_is_not_logged() -> None:
    with capture_logs() as logs:
        for values in ({}, {"log": "error"}, {"log": "error"}, {}):
            apply_dynamic_config(Settings(), values)
    assert [entry["configured"] for entry in logs] == [{"log": "error"}, {}]
