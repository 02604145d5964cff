"""What is configured reaches every program with an agent, also when the news gets lost, and nobody else can say it."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from tests.support.servers.process import free_port
from tests.support.waiting import until
from warrener.config.dynamic import LIVE, live
from warrener.config.settings import Settings
from warrener.db.backup import bring_store_back, copy_store
from warrener.db.store import open_store
from warrener.membership.factory import open_gossip
from warrener.membership.serf.agent import agent_of
from warrener.membership.serf.live_config import NAME, TAG, Follower, ToldConfiguration, tell
from warrener.membership.serf.membership import SerfGossip
from warrener.messages.signing import make_keys, proved, read_signer, read_verifier
from warrener.runtime.config_sync import take_over
from warrener_services.gossip.broadcast import ConfigurationReader

WITHIN_S = 30.0


@pytest.fixture
def _levels() -> Iterator[None]:
    root = logging.getLogger()
    before = root.level
    yield
    root.setLevel(before)


class Program:
    """A program that follows."""

    def __init__(self, gossip: SerfGossip, keys: Path) -> None:
        self.taken: list[Mapping[str, str]] = []
        self.follower = Follower(gossip, read_verifier(keys), self.taken.append)


@asynccontextmanager
async def task(work: object) -> AsyncIterator[None]:
    running = asyncio.create_task(work)
    try:
        yield
    finally:
        running.cancel()
        await asyncio.wait([running])


@asynccontextmanager
async def serf_at(settings: Settings) -> AsyncIterator[SerfGossip]:
    async with agent_of(settings) as told:
        gossip = open_gossip(told.gossip)
        assert isinstance(gossip, SerfGossip)
        try:
            yield gossip
        finally:
            await gossip.close()


@pytest.mark.serf
async def test_a_change_reaches_programs_also_when_its_event_is_lost(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("warrener.membership.serf.live_config.LOOK_EVERY_S", 0.3)
    here = f"127.0.0.1:{free_port()}"
    keys = tmp_path / "keys"
    make_keys(keys)
    make_keys(tmp_path / "stolen")
    first = Settings(state=tmp_path / "1", keys=keys, agent=here, agent_profile="local")
    second = Settings(
        state=tmp_path / "2", keys=keys, agent=f"127.0.0.1:{free_port()}", seeds=(here,), agent_profile="local"
    )
    table = [ToldConfiguration(version=0)]

    async def read() -> ToldConfiguration:
        return table[0]

    async with serf_at(first) as beside_gossip, serf_at(second) as beside_worker:
        program = Program(beside_worker, keys)
        async with task(tell(beside_gossip, read, read_signer(keys))), task(program.follower.run()):
            table[0] = ToldConfiguration(version=1, values={"log": "debug"})
            await until(lambda: program.taken == [{"log": "debug"}])

            async def lose(name: str, payload: bytes) -> None:
                pass

            monkeypatch.setattr(beside_gossip, "announce", lose)
            table[0] = ToldConfiguration(version=2, values={})
            await until(lambda: program.taken == [{"log": "debug"}, {}])
            assert (await beside_gossip.told())[TAG] == "2"

            with capture_logs() as logs:
                forged = ToldConfiguration(version=9, values={"log": "error"})
                await beside_worker.announce(NAME, proved(forged, read_signer(tmp_path / "stolen")))
                await until(lambda: "not signed with the orders.key" in str(logs))
            await beside_worker.announce(NAME, proved(ToldConfiguration(version=1), read_signer(keys)))
            table[0] = ToldConfiguration(version=3, values={"log": "error"})
            await until(lambda: program.taken[-1] == {"log": "error"})
            assert len(program.taken) == 3, "an old version and a forged one are passed over"
        late = Program(beside_worker, keys)
        async with task(tell(beside_gossip, read, read_signer(keys))), task(late.follower.run()):
            await until(lambda: late.taken == [{"log": "error"}])


@pytest.mark.serf
async def test_all_settings_that_can_change_fit_into_one_event(tmp_path: Path) -> None:
    make_keys(tmp_path / "keys")
    told = ToldConfiguration(version=10**17, values=dict.fromkeys(LIVE, "365 days"))
    settings = Settings(state=tmp_path, agent=f"127.0.0.1:{free_port()}", agent_profile="local")
    async with serf_at(settings) as gossip:
        await gossip.announce(NAME, proved(told, read_signer(tmp_path / "keys")))


@pytest.mark.parametrize("changes_before", [0, 2])
async def test_a_backup_that_comes_back_is_newer_than_all_that_was_told(tmp_path: Path, changes_before: int) -> None:
    url = Settings(state=tmp_path).store_url

    async def told_after(changes: int) -> ToldConfiguration:
        async with open_store(url) as store:
            reader = ConfigurationReader(store, await store.migrate(shards=1))
            for _ in range(changes):
                await store.transact(lambda tx: tx.configuration.set("keep_folders", "1h", datetime.now(UTC)))
            return await reader.read()

    kept = await told_after(changes_before)
    (tmp_path / "backup").mkdir()
    await copy_store(url, tmp_path / "backup")
    for _ in range(2):
        last = await told_after(3)
        await bring_store_back(url, tmp_path / "backup")
        back = await told_after(0)
        assert back.version > last.version
        assert back.values == kept.values


@pytest.mark.usefixtures("_levels")
def test_a_value_that_cannot_be_read_takes_no_other_with_it() -> None:
    settings = Settings()
    with capture_logs() as logs:
        take_over(settings, {"keep_folders": "365d", "memory_full": "of a newer version"})
    assert live(settings) == settings.model_copy(update={"keep_folders": timedelta(days=365)})
    assert [entry["setting"] for entry in logs if "upgrade and restart" in entry["event"]] == ["memory_full"]
    take_over(settings, {})


@pytest.mark.usefixtures("_levels")
def test_the_level_of_logs_changes_and_comes_back() -> None:
    settings = Settings(log="warning")
    take_over(settings, {"log": "debug"})
    assert logging.getLogger("warrener").level == logging.DEBUG
    take_over(settings, {})
    assert logging.getLogger("warrener").level == logging.WARNING
    with capture_logs() as logs:
        take_over(settings, {"burrow": "deep"})
    assert "upgrade and restart" in str(logs)


@pytest.mark.usefixtures("_levels")
def test_a_program_is_silent_about_a_configuration_that_changes_nothing() -> None:
    with capture_logs() as logs:
        for values in ({}, {"log": "error"}, {"log": "error"}, {}):
            take_over(Settings(), values)
    assert [entry["configured"] for entry in logs] == [{"log": "error"}, {}]
