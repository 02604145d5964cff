"""Workers of one name at the place of their jobs: one keeps them, and the others stand by."""

from __future__ import annotations

import asyncio
import errno
import subprocess
import sys
import threading
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from tests.support.attempts import REF
from tests.support.waiting import until
from warrener.core.clock import SystemClock
from warrener.core.errors import Fenced
from warrener.core.ids import BootId
from warrener.messages.heartbeats import MOST_BESIDE, EndedLife
from warrener.targets import failover
from warrener.targets.failover import KeeperFolder
from warrener.targets.processes import Process
from warrener.worker.failover import Keeper, KeepersWords

LEASE_S = 0.6


class Way(KeeperFolder):
    """The way of a worker to the place; it can be cut."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.open = asyncio.Event()
        self.open.set()

    async def tell(self, said: str) -> Sequence[str]:
        await self.open.wait()
        return await super().tell(said)


def keeper(way: KeeperFolder, host: str = "one", lease_s: float = LEASE_S) -> Keeper:
    return Keeper(way, SystemClock(), name="hpc", host=host, lease_s=lease_s)


@asynccontextmanager
async def standing_by(way: KeeperFolder, host: str = "two") -> AsyncIterator[tuple[Keeper, asyncio.Event]]:
    """Let another worker stand by; the event tells that it has the name."""
    other, has_it = keeper(way, host), asyncio.Event()

    async def hold() -> None:
        async with other.held():
            has_it.set()
            await asyncio.Event().wait()

    holding = asyncio.create_task(hold())
    try:
        yield other, has_it
    finally:
        holding.cancel()
        await asyncio.wait({holding})


async def test_the_others_stand_by_while_one_lives_and_begin_at_once_when_it_has_ended(tmp_path: Path) -> None:
    first = keeper(Way(tmp_path / "hpc"), lease_s=30)
    async with asyncio.timeout(10):  # a third of the lease
        async with first.held(), standing_by(KeeperFolder(tmp_path / "hpc")) as (_, has_it):
            await until(lambda: list((tmp_path / "hpc" / "by").glob("two")))
            await first._tell()
            assert first.hosts_beside() == ["two"]
            assert first.may_speak()
            assert not has_it.is_set()
        async with keeper(KeeperFolder(tmp_path / "hpc")).held():
            pass


async def test_a_silent_one_loses_its_name_and_says_nothing_in_it_before(tmp_path: Path) -> None:
    way, lost = Way(tmp_path / "hpc"), []
    first = keeper(way)

    async def fall_silent() -> None:
        async with (
            first.held(lambda: lost.append("its name")),
            standing_by(KeeperFolder(tmp_path / "hpc")) as (other, has_it),
        ):
            way.open.clear()
            await until(lambda: not first.may_speak())
            assert not has_it.is_set()
            await has_it.wait()
            await until(other.may_speak)
            way.open.set()
            await asyncio.Event().wait()

    with pytest.raises(Fenced, match="another worker is called hpc, and has taken over its jobs"):
        await fall_silent()
    assert lost == ["its name"]
    assert not first.may_speak()


async def test_the_next_one_has_the_proofs_of_the_lives_before_it(tmp_path: Path) -> None:
    lives = [EndedLife(run=REF.run, n=n, attempt=1, boot=BootId(f"b{n}"), token="a" * 32) for n in range(2)]
    for life in lives:
        one = keeper(KeeperFolder(tmp_path / "hpc"))
        async with one.held():
            await one.spool(tmp_path / "lost disk" / life.boot).keep_life(life)
    last = keeper(KeeperFolder(tmp_path / "hpc"))
    async with last.held():
        spool = last.spool(tmp_path / "new disk")
        assert await spool.lives() == lives
        await spool.forget_lives([life.boot for life in lives])
        assert await spool.lives() == []


async def test_a_process_of_this_host_that_has_ended_is_not_waited_for(tmp_path: Path) -> None:
    way = KeeperFolder(tmp_path / "hpc")
    one = keeper(way, lease_s=30)
    dead = subprocess.Popen([sys.executable, "-c", ""])
    dead.wait()
    async with one.held():
        said = one._said.model_copy(update={"process": tuple(Process(dead.pid, "1", one._said.process[2]))})
        assert said.is_gone
        assert not one._said.is_gone
        assert not said.model_copy(update={"pids": 1}).is_gone  # in another container, nobody can tell


async def test_a_full_disk_silences_no_keeper(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object, **__: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    way = KeeperFolder(tmp_path / "hpc")
    async with keeper(way, lease_s=30).held():
        await until(way.alive.exists)
        with monkeypatch.context() as patch:
            patch.setattr(failover, "replace_regular", refuse)
            patch.setattr(Path, "mkdir", refuse)
            before = await way.hear("two")
            await way.tell("more")
            after = await way.hear("two")
            assert not way.is_fenced()
        assert before.said != after.said
        assert KeepersWords.read(before.said) == KeepersWords.read(after.said)
        assert KeepersWords.read(after.said).token == 1


async def test_of_many_that_take_a_number_one_has_it(tmp_path: Path) -> None:
    ways = [KeeperFolder(tmp_path / "hpc") for _ in range(20)]
    for token in range(1, 6):
        assert sum(await asyncio.gather(*(way.take(token) for way in ways))) == 1
        assert sum(not way.is_fenced() for way in ways if way.token) == 1


def test_words_that_cannot_be_read_free_no_name(tmp_path: Path) -> None:
    assert not KeepersWords(token=-1).is_gone


@pytest.mark.parametrize("words", ["", '{"token": 1, "lease_s": 99999}'])
async def test_nothing_that_a_job_puts_there_keeps_a_worker_from_its_name(words: str, tmp_path: Path) -> None:
    folder = tmp_path / "hpc"
    (folder / "007").mkdir(parents=True)
    (folder / "٣").mkdir()
    if words:
        (folder / "1").mkdir()
        (folder / "alive").write_text(words)
    else:
        (folder / "alive").mkdir()
    one = keeper(KeeperFolder(folder))
    async with asyncio.timeout(20), one.held():
        await until(one.may_speak)


async def test_whatever_stands_by_there_is_told_in_a_heartbeat(tmp_path: Path) -> None:
    beside = tmp_path / "by"
    beside.mkdir()
    for name in (*(f"host-{n}" for n in range(150)), "x" * 250, "no\udcfftext"):
        (beside / name).touch()
    one = keeper(KeeperFolder(tmp_path))
    async with asyncio.timeout(20), one.held():
        await until(one.may_speak)
        hosts = one.hosts_beside()
        assert len(hosts) == MOST_BESIDE
        assert all(host.startswith("host-") for host in hosts)


async def test_callers_share_a_check_of_the_keeper_but_none_that_began_before_them(tmp_path: Path) -> None:
    looks, goes_on = [], threading.Event()

    class Slow(KeeperFolder):
        def is_fenced(self) -> bool:
            looks.append(is_fenced := super().is_fenced())
            goes_on.wait(30)
            return is_fenced

    first = Slow(tmp_path)
    assert await first.take(1)
    early = asyncio.gather(*(first.is_fenced_now() for _ in range(3)))
    await until(lambda: looks)
    assert await KeeperFolder(tmp_path).take(2)
    late = asyncio.gather(*(first.is_fenced_now() for _ in range(3)))
    await asyncio.sleep(0)
    goes_on.set()
    assert (await early, await late, looks) == ([False] * 3, [True] * 3, [False, True])
