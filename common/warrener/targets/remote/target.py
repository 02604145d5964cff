"""A target on another host, as its worker sees it.

Whatever it is asked may be asked again, so a cut channel costs only time. Its jobs have no lease: they go on while
nobody reaches their host.
"""

from __future__ import annotations

import asyncio
import os
from base64 import b64decode, b64encode
from collections.abc import AsyncIterator, Callable, Collection, Coroutine, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import PurePath
from random import Random
from typing import Any, Literal, TypeVar
from weakref import WeakValueDictionary

import structlog
from pydantic import TypeAdapter

from warrener.core.backoff import Pauses
from warrener.core.errors import Fenced, TaskFailed, Unavailable
from warrener.core.ids import AttemptRef
from warrener.targets.base import (
    CannotTell,
    Ended,
    Job,
    JobFile,
    Lost,
    OutOfReach,
    Piece,
    Postponed,
    Recorded,
    Seen,
    Started,
    State,
    Words,
)
from warrener.targets.remote import codec
from warrener.targets.remote.channel import Channel, Connect, Nonsense, understood

log = structlog.get_logger(__name__)

T = TypeVar("T")
_STATES = {kind.__name__: TypeAdapter[State](kind) for kind in (Seen, Ended, Lost, CannotTell)}
_FILES = TypeAdapter(list[JobFile])
_PIECE_BYTES = 1024 * 1024
_PIECES_AT_ONCE = 2
"""On a slow line, more of them would hold up all other questions, and their worker would seem to be silent."""
_ENDS_AT_ONCE = 200
"""So many jobs are ended at a time, and so many forgotten: each open question takes memory on both hosts."""
_AGAIN_S = 30.0
_READ_WITHIN_S = 60.0
"""How long a reader waits for an answer: it holds a thread meanwhile."""
_MOST_FOUND = 256 * 1024 * 1024
"""Characters of all notes, each with `_OF_A_JOB` more."""
_OF_A_JOB = 500
_LONGEST_LINE = 4_000


class RemoteTarget:
    """Passes each question on to the target there."""

    def __init__(self, connect: Connect, rng: Random) -> None:
        self._connect, self._rng = connect, rng
        self._channel: Channel | None = None
        self._turn = asyncio.Lock()
        self._with_secrets: dict[AttemptRef, dict[str, Any]] = {}
        """The started jobs that have secrets, until they are forgotten: only a worker remembers those."""
        self._to_end: dict[AttemptRef, str] = {}
        """The jobs that were told to end, with the reason, until they are forgotten."""
        self._token = 0
        self._pieces = asyncio.Semaphore(_PIECES_AT_ONCE)
        self._ending, self._forgetting = asyncio.Semaphore(_ENDS_AT_ONCE), asyncio.Semaphore(_ENDS_AT_ONCE)
        self._flights = WeakValueDictionary[str, asyncio.Lock]()

    async def hear(self, host: str) -> Words:
        answer = await self._ask("hear", host=host)
        with understood():
            token, said, silent_s = answer
            return Words(int(token), str(said), float(silent_s))

    async def take(self, token: int) -> bool:
        is_taken = bool(await self._ask("take", token=token))
        self._token = token if is_taken else 0
        return is_taken

    async def tell(self, said: str) -> Sequence[str]:
        answer = await self._ask("tell", said=said)
        with understood():
            return [str(host) for host in answer]

    async def start(self, ref: AttemptRef, job: Job, *, note: str) -> Started | Postponed:
        try:
            await self._connected()
        except Unavailable as error:
            return OutOfReach(str(error), _AGAIN_S)
        said = {"ref": ref, "job": codec.written_job(job), "note": note}
        postponed = await self._ask("start", **said)
        if postponed is None and job.secrets:
            self._with_secrets[ref] = said
        return Started(ref, note) if postponed is None else Postponed(*postponed)

    async def look(self, jobs: Collection[Started], within_s: float) -> Mapping[AttemptRef, State]:
        try:
            channel = await self._connected()
            said = await channel.ask("look", jobs=[job.ref for job in jobs], within_s=within_s)
            with understood():
                found = zip(jobs, said, strict=True)
                return {job.ref: _STATES[kind].validate_python(one) for job, (kind, one) in found}
        except (Unavailable, Nonsense) as error:
            why = str(error)
            await asyncio.sleep(min(within_s, 1.0))
            return {job.ref: CannotTell(why) for job in jobs}

    def recorded(self, job: Started) -> Recorded:
        return RemoteReader(self._ask_once, job.ref, asyncio.get_running_loop())

    async def end(self, job: Started, reason: Literal["cancelled", "not yours"]) -> None:
        self._to_end[job.ref] = reason  # first: it may be forgotten before the answer comes
        async with self._ending:
            await self._ask("end", ref=job.ref, reason=reason)

    async def found(self) -> Sequence[Started]:
        found: list[Started] = []
        size = 0
        while some := await self._ask("found", after=found[-1].ref.file_name if found else ""):
            with understood():
                found += [Started(codec.read_ref(ref), str(note)) for ref, note in some]
                size += sum(_OF_A_JOB + len(note) for _, note in some)
            if size > _MOST_FOUND:
                raise OSError("the host of the jobs tells of more jobs than a worker can have")
        return found

    async def forget(self, job: Started) -> None:
        self._with_secrets.pop(job.ref, None)
        self._to_end.pop(job.ref, None)
        async with self._forgetting:
            await self._ask("forget", ref=job.ref)

    async def fill(self, folder: PurePath, files: Sequence[JobFile]) -> Collection[str]:
        missing = await self._change("fill", folder=str(folder), files=list(files))
        with understood():
            return {digest for digest in missing if isinstance(digest, str)}

    async def keep(self, folder: PurePath, names: Sequence[str]) -> Sequence[JobFile]:
        said = await self._change("keep", folder=str(folder), names=list(names))
        with understood():
            return _FILES.validate_python(said)

    async def put(self, folder: PurePath, file: JobFile, source: int, sent: Callable[[int], None]) -> None:
        change = partial(self._change, folder=str(folder), sha256=file.sha256)
        async with self._flights.setdefault(file.sha256, asyncio.Lock()):
            for _ in range(2):  # the part that an earlier life has left may be damaged
                if (arrived := await change("arrived")) is None:
                    return
                with understood():
                    places = range(max(0, arrived), max(1, file.size_bytes), _PIECE_BYTES)
                for at in places:
                    async with self._pieces:
                        piece = await asyncio.to_thread(os.pread, source, _PIECE_BYTES, at)
                        await change("write", at=at, data=b64encode(piece).decode())
                    sent(at + len(piece))
                if await change("finish"):
                    return
        raise OSError(f"{file.name} has arrived damaged, or has changed meanwhile")

    async def get(self, folder: PurePath, file: JobFile) -> AsyncIterator[bytes]:
        at = 0
        while at < file.size_bytes:
            async with self._pieces:
                said = await self._ask("fetch", folder=str(folder), name=file.name, at=at, most=_PIECE_BYTES)
            if not (piece := b64decode(said)):
                return  # it has become shorter, which is found out
            at += len(piece)
            yield piece

    def close(self) -> None:
        """Close the channel; the jobs go on."""
        if self._channel is not None:
            self._channel.close()

    async def _change(self, do: str, **said: Any) -> Any:
        """Ask for a change of files. If another worker keeps the jobs by now, this one hears of it soon, and ends."""
        try:
            return await self._ask(do, **said)
        except Fenced:  # that is no failure of the job
            return await asyncio.get_running_loop().create_future()

    async def _ask(self, do: str, **said: Any) -> Any:
        """Ask until there is an answer."""
        pauses, told = Pauses(self._rng), set[str]()
        while True:
            try:
                return await self._ask_once(do, **said)
            except Unavailable as error:
                if str(error) not in told:
                    log.warning("the host of the jobs cannot be asked; trying on", asked=do, reason=str(error))
                told.add(str(error))
                await pauses.rest()

    async def _ask_once(self, do: str, **said: Any) -> Any:
        return await (await self._connected()).ask(do, **said)

    async def _connected(self) -> Channel:
        async with self._turn:
            if self._channel is None or self._channel.is_cut:
                self._channel = await self._connect()
                if self._token:
                    await self._channel.ask("act_as", token=self._token)
                for said in list(self._with_secrets.values()):  # its program is new, and a job may ask for them
                    with suppress(TaskFailed, OSError):  # that job waits in vain, and says so
                        await self._channel.ask("start", **said)
                for ref, reason in list(self._to_end.items()):  # it would wait for one that never began
                    with suppress(OSError):
                        await self._channel.ask("end", ref=ref, reason=reason)
            return self._channel


class RemoteReader:
    """Reads a job's output there; its methods are called in threads, and ask on the loop of the worker."""

    def __init__(
        self, ask: Callable[..., Coroutine[Any, Any, Any]], ref: AttemptRef, loop: asyncio.AbstractEventLoop
    ) -> None:
        self._ask, self._ref, self._loop = ask, ref, loop
        self._place: list[Any] | None = None

    def read(self, most: int) -> Sequence[Piece]:
        pieces, self._place = self._asked("read", place=self._place, most=most)
        return [
            Piece("stderr" if stream == "stderr" else "stdout", b64decode(data)[:most], int(missing))
            for stream, data, missing in pieces
        ]

    def skip(self, all_but: int) -> None:
        self._place = self._asked("skip", place=self._place, all_but=all_but)

    def output(self, most: int) -> bytes | None:
        said: str | None = self._asked("output", most=most)
        return None if said is None else said.encode("latin-1")

    def progress(self) -> str:
        return str(self._asked("progress"))[:_LONGEST_LINE]

    def _asked(self, do: str, **said: Any) -> Any:
        asking = asyncio.run_coroutine_threadsafe(self._ask(do, ref=self._ref, **said), self._loop)
        try:
            return asking.result(_READ_WITHIN_S)
        except TimeoutError:
            asking.cancel()
            raise Unavailable(f"it has not answered for {_READ_WITHIN_S:g} s") from None
