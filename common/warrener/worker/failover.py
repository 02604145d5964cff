"""The keeper of the jobs at a place: the one that works, of several workers with one name on different hosts.

The others stand by. They are connected to the place only, and listen there for the words of the keeper. Its words have
all that another one needs to go on: the proofs of the lives before it, which schedulers want to see.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import structlog
from pydantic import Field, ValidationError

from warrener.core.clock import Clock
from warrener.core.errors import Fenced
from warrener.core.field_types import LONGEST_WORD
from warrener.core.ids import BootId
from warrener.messages.base import Part
from warrener.messages.heartbeats import MOST_BESIDE, MOST_ENDED, EndedLife
from warrener.scheduling.fleet.failover import Silence, pause_s, speaks_for_s
from warrener.targets.base import KeepersPlace, Words
from warrener.targets.processes import Process, this_process
from warrener.targets.processes import lives as process_lives
from warrener.worker.persistence.spool import FolderSpool

_LAST_WORDS_S = 3.0
_LONGER = 10
"""How many times as long as ours another worker's lease may be: a job could have written there that it is for ever."""

log = structlog.get_logger("warrener.worker")


class KeepersWords(Part):
    """The words of a keeper. `count` changes with each of them, `token` is the number that it has taken."""

    token: int = 0
    count: int = 0
    host: str = Field(default="", max_length=1000)
    lease_s: float = Field(default=30.0, gt=0, lt=1e6)
    process: tuple[int, str, str] = (0, "", "")
    pids: int = 0
    """The namespace in which the number of its process means something."""
    left: bool = False
    """Whether it has ended as planned."""
    lives: list[EndedLife] = Field(default_factory=list, max_length=MOST_ENDED)
    """The proofs of its life, and of those before it that schedulers may not have heard of."""

    @classmethod
    def read(cls, text: str) -> KeepersWords:
        """Read words; those that something has spoilt are nobody's."""
        try:
            return cls.model_validate_json(text)
        except ValidationError:
            return cls(token=-1)

    @property
    def is_gone(self) -> bool:
        """Tell whether its process has ended for sure, as this host can tell of its own."""
        process = Process(*self.process)
        is_here = self.pids == _pids() and process.boot == this_process().boot
        return self.left or (is_here and not process_lives(process))


class Keeper:
    """Holds the name of a worker at the place of its jobs."""

    def __init__(self, place: KeepersPlace, clock: Clock, *, name: str, host: str, lease_s: float) -> None:
        self._place, self._clock, self._name = place, clock, name
        self._said = KeepersWords(host=host, lease_s=lease_s, process=tuple(this_process()), pids=_pids())
        self._told_s = float("-inf")
        self._turn = asyncio.Lock()
        self._beside: Sequence[str] = ()

    def may_speak(self) -> bool:
        """Tell whether no other worker can have taken the name."""
        return self._clock.boot_s() - self._told_s < speaks_for_s(self._said.lease_s)

    def hosts_beside(self) -> Sequence[str]:
        """Return the hosts of the workers that stand by."""
        return self._beside

    def spool(self, folder: Path) -> FolderSpool:
        """Return a spool whose proofs of lives are also kept at the place."""
        return _Spool(folder, self)

    @asynccontextmanager
    async def held(self, lost: Callable[[], None] = lambda: None) -> AsyncIterator[None]:
        """Stand by until the name is free, and hold it.

        If another worker takes it, this calls `lost`, cancels the caller, and raises Fenced.
        """
        await self._stand_by()
        try:
            async with asyncio.TaskGroup() as tasks:
                telling = tasks.create_task(self._tell_for_ever(lost))
                try:
                    yield
                finally:
                    telling.cancel()
                    await self._leave()
        except BaseExceptionGroup as group:
            if len(group.exceptions) == 1:
                raise group.exceptions[0] from None
            raise

    async def _stand_by(self) -> None:
        """Wait until the name is free, and take it."""
        silence, told = Silence(), ""
        while True:
            try:
                words = await self._place.hear(self._said.host)
                said = KeepersWords.read(words.said)
                lease_s = min(said.lease_s, _LONGER * self._said.lease_s)
                is_gone = not words.token or (said.token == words.token and said.is_gone)
                silence = silence.after((words.token, words.said))
                if (is_gone or silence.is_long) and await self._place.take(words.token + 1):
                    break
            except OSError as error:
                log.warning("the place of the jobs cannot be looked at", worker=self._name, error=str(error))
                await asyncio.sleep(pause_s(self._said.lease_s))
                continue
            if said.host != told:
                log.info("another worker of this name is at work; this one stands by", worker=self._name, on=said.host)
                told = said.host
            await asyncio.sleep(pause_s(lease_s))
        if told:
            log.warning("taking over the jobs of a worker that does not come back", worker=self._name, was_on=told)
        if not is_gone and await self._has_changed(words):
            await asyncio.sleep(speaks_for_s(lease_s))
        self._said = self._said.model_copy(update={"token": words.token + 1, "lives": said.lives})

    async def _has_changed(self, words: Words) -> bool:
        """Tell whether the last keeper has spoken a moment before its name was taken."""
        try:
            return (await self._place.hear("")).said != words.said
        except OSError:
            return True

    async def _tell_for_ever(self, lost: Callable[[], None]) -> None:
        while True:
            try:
                await self._tell()
            except Fenced:
                self._told_s = float("-inf")
                lost()
                raise Fenced(
                    f"another worker is called {self._name}, and has taken over its jobs, because this one was silent:"
                    " it ends. Start it again, and it stands by"
                ) from None
            except OSError as error:
                log.warning("the place of the jobs takes no words", worker=self._name, error=str(error))
            await asyncio.sleep(pause_s(self._said.lease_s))

    async def _tell(self) -> None:
        async with self._turn:
            self._said = self._said.model_copy(update={"count": self._said.count + 1})
            began_s = self._clock.boot_s()
            hosts = await self._place.tell(self._said.model_dump_json())
            others = (host for host in hosts if host != self._said.host)  # a job may have put any names there
            self._beside = [host for host in others if host.isprintable() and len(host) <= LONGEST_WORD][:MOST_BESIDE]
            self._told_s = began_s

    async def _leave(self) -> None:
        """Let another one begin at once."""
        self._said = self._said.model_copy(update={"left": True})
        with suppress(TimeoutError, OSError, Fenced):
            async with asyncio.timeout(_LAST_WORDS_S):
                await self._tell()

    def lives(self) -> Sequence[EndedLife]:
        """Return the proofs of the lives before this one."""
        return self._said.lives

    async def keep_life(self, life: EndedLife) -> None:
        """Keep the proof of a life at the place."""
        others = [one for one in self._said.lives if one.boot != life.boot]
        self._said = self._said.model_copy(update={"lives": [*others, life][-MOST_ENDED:]})
        await self._tell()

    def forget_lives(self, boots: Sequence[BootId]) -> None:
        """Forget the proofs of these lives."""
        others = [one for one in self._said.lives if one.boot not in boots]
        self._said = self._said.model_copy(update={"lives": others})


class _Spool(FolderSpool):
    def __init__(self, folder: Path, keeper: Keeper) -> None:
        super().__init__(folder)
        self._keeper = keeper

    async def lives(self) -> Sequence[EndedLife]:
        found = {life.boot: life for life in (*self._keeper.lives(), *await super().lives())}
        return list(found.values())

    async def keep_life(self, life: EndedLife) -> None:
        await super().keep_life(life)
        with suppress(Fenced):  # the worker hears of it soon
            await self._keeper.keep_life(life)

    async def forget_lives(self, boots: Sequence[BootId]) -> None:
        await super().forget_lives(boots)
        self._keeper.forget_lives(boots)


def _pids() -> int:
    return os.stat("/proc/self/ns/pid").st_ino  # noqa: PTH116 - a link to no path
