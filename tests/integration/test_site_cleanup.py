"""A worker cleans its site: schedulers say over the broker which runs are over, and nobody else is believed."""

from __future__ import annotations

import asyncio
import os
from datetime import timedelta
from pathlib import Path
from random import Random

import pytest

from tests.support.ssh import behind_ssh
from tests.support.waiting import until
from warrener.broker.base import Message
from warrener.broker.memory import MemoryBroker
from warrener.core.clock import SystemClock
from warrener.core.errors import Unavailable
from warrener.core.ids import RunId, WorkerName, new_run_id
from warrener.db.base import Changes, Store
from warrener.db.rows.runs import DefinitionRow, RunRow
from warrener.db.store import open_store
from warrener.fs.safe_io import disk_time_s
from warrener.fs.site import Site
from warrener.maintenance.remote_cleanup import CLEANER, FarCleaning
from warrener.maintenance.site_cleanup import Retention, what_goes
from warrener.messages.base import decode, encode
from warrener.messages.control import AskEnds, Ends, RunEnd
from warrener.messages.signing import HEADER, OrderSigner, make_keys, read_keys, read_verifier
from warrener.messages.topology import CONTROL, control
from warrener.worker.host.site_cleaner import Housekeeper
from warrener_services.job_submission.target_factory import JobsPlace
from warrener_services.scheduler.config import Terms
from warrener_services.scheduler.loop.retention import tell_ends

NOW = SystemClock().now()
KEEP = timedelta(milliseconds=1)


async def store_with_runs(url: str, states: dict[str, timedelta | None]) -> tuple[Store, list[RunId]]:
    store = open_store(url)
    await store.migrate(shards=4)
    runs = [
        RunRow(
            new_run_id(NOW, 1, Random(n)), 1, "me", f"k{n}", "w", "d", "{}", None, None, state, NOW,
            finished_at=None if ago is None else NOW - ago,
        )
        for n, (state, ago) in enumerate(states.items())
    ]  # fmt: skip
    definition = DefinitionRow("d", "w", "1", '{"tasks": {}}', NOW)
    await store.apply(lambda _: (None, Changes(definitions=[definition], new_runs=runs)))
    return store, [run.id for run in runs]


def housekeeper(site: Site, broker: MemoryBroker, keys: Path, name: str = "w1") -> Housekeeper:
    return Housekeeper(
        site,
        WorkerName(name),
        broker=broker,
        verifier=read_verifier(keys),
        rng=Random(name),
        keep=lambda: KEEP,
    )


async def make_old_folder(site: Site, run: RunId) -> None:
    """Make the folder of a run, and wait until it is older than `KEEP`: the clock of a disk moves in steps."""
    folder = site.run_folder(run)
    folder.mkdir(parents=True)
    await until(lambda: disk_time_s(site.root) - folder.stat().st_ctime > KEEP.total_seconds())


@pytest.mark.usefixtures("wrong_clock")
async def test_folders_go_when_a_scheduler_says_that_their_runs_are_over(tmp_path: Path) -> None:
    site, keys = Site("s1", tmp_path / "site"), tmp_path / "keys"
    make_keys(keys)
    url = f"sqlite:///{tmp_path / 'store.db'}"
    store, (going_on, over) = await store_with_runs(url, {"running": None, "succeeded": timedelta(days=1)})
    for run in (going_on, over):
        await make_old_folder(site, run)
    broker = MemoryBroker()
    terms = Terms(read_keys(keys), 4, timedelta(seconds=30), timedelta(seconds=60), Random(1))
    telling = asyncio.create_task(tell_ends(broker, control("s", "ends"), store, SystemClock(), terms))
    await asyncio.sleep(0)  # it listens
    async with asyncio.timeout(60):
        gone = await housekeeper(site, MemoryBroker(broker.node), keys).clean()
        assert [one.found.name for one in gone] == [over]
        assert [path.name for path in site.runs.iterdir()] == [going_on]
        await make_old_folder(site, over)
        assert await housekeeper(site, MemoryBroker(broker.node), keys, "w2").clean() == []  # one just did
        os.utime(site.root / "cleaning.lock", (0, 0))
        assert len(await housekeeper(site, MemoryBroker(broker.node), keys, "w2").clean()) == 1
    telling.cancel()
    await asyncio.wait([telling])
    await store.close()


async def test_nothing_goes_on_the_word_of_a_stranger(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    site, keys, others = Site("s1", tmp_path / "site"), tmp_path / "keys", tmp_path / "others"
    make_keys(keys)
    make_keys(others)
    run = new_run_id(NOW, 1, Random(1))
    site.run_folder(run).mkdir(parents=True)
    monkeypatch.setattr("warrener.worker.host.site_cleaner._ANSWER_S", 1.0)
    broker = MemoryBroker()
    questions = await broker.subscribe([control("stranger", "ends")], prefetch=1)

    async def lie(signer: OrderSigner, token: str = "") -> None:
        [delivery] = await questions.take(1)
        await questions.settle([delivery])
        asked = decode(delivery.kind, delivery.body, AskEnds)
        body = encode(Ends(token=token or asked.token, ends=[RunEnd(run=run, over_s=10**6)]))
        headers = {HEADER: signer.sign(body)}
        await broker.publish(
            Message(
                CONTROL, f"ends.{asked.token}", Ends.KIND, body, "1", durable=False, mandatory=False, headers=headers
            )
        )

    for lying in (lie(read_keys(others).signer), lie(read_keys(keys).signer, token="0ld")):
        liar = asyncio.create_task(lying)
        with pytest.raises(Unavailable, match="no folder is removed"):
            await housekeeper(site, MemoryBroker(broker.node), keys).clean()
        await liar
    assert site.run_folder(run).exists()


@pytest.mark.usefixtures("sshd")
async def test_a_worker_cleans_the_host_of_its_jobs(tmp_path: Path) -> None:
    there, keys = Site("there", tmp_path / "there"), tmp_path / "keys"
    make_keys(keys)
    ends = {"running": None, "succeeded": timedelta(days=1)}
    store, (going_on, over) = await store_with_runs(f"sqlite:///{tmp_path / 'store.db'}", ends)
    unknown = new_run_id(NOW, 1, Random(7))
    for run in (going_on, over, unknown):
        await make_old_folder(there, run)
    broker = MemoryBroker()
    terms = Terms(read_keys(keys), 4, timedelta(seconds=30), timedelta(seconds=60), Random(1))
    telling = asyncio.create_task(tell_ends(broker, control("s", "ends"), store, SystemClock(), terms))
    async with JobsPlace(behind_ssh(tmp_path)) as place:
        worker = housekeeper(Site("s1", tmp_path / "site"), MemoryBroker(broker.node), keys)
        gone = await worker.clean_elsewhere(place.way(program=CLEANER))
    assert [one.found.name for one in gone] == [over]
    assert {path.name for path in there.runs.iterdir()} == {going_on, unknown}
    telling.cancel()
    await asyncio.wait([telling])
    await store.close()


@pytest.mark.usefixtures("sshd")
async def test_a_run_that_is_retried_after_the_look_keeps_its_folder_behind_ssh(tmp_path: Path) -> None:
    there, run, loop = Site("there", tmp_path / "there"), new_run_id(NOW, 1, Random(7)), asyncio.get_running_loop()
    await make_old_folder(there, run)
    answers, keeping = iter([RunEnd(run=run, over_s=1000), RunEnd(run=run)]), Retention(older_than_s=0)
    async with JobsPlace(behind_ssh(tmp_path)) as place:
        cleaning = FarCleaning(
            await place.way(program=CLEANER)(), lambda _: {run: next(answers)},
            lambda question: asyncio.run_coroutine_threadsafe(question, loop).result(),
        )  # fmt: skip
        (going,) = what_goes(await asyncio.to_thread(cleaning.look, keeping), keeping, 0)
        assert (await asyncio.to_thread(cleaning.remove, [going])).gone == []
    assert there.run_folder(run).exists()
