"""The files of guests: their worker fetches the inputs that its cache lacks, and takes the outputs to the run's site.

Each file is checked by its SHA-256, and goes on where it was after a cut.
"""

from __future__ import annotations

import asyncio
import re
import shutil
import time
from base64 import b64decode, b64encode
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, TypeVar
from weakref import WeakValueDictionary

from pydantic import NonNegativeInt, TypeAdapter

from warrener.core.backoff import Pauses
from warrener.core.errors import Cause, TaskFailed, Unavailable
from warrener.core.ids import AttemptRef
from warrener.fs.job_files import MOST_FILES, asked_for, found, inputs
from warrener.fs.site import Site
from warrener.fs.threads import in_thread
from warrener.fs.work_directory import OwnFolder
from warrener.messages.dispatches import Order
from warrener.targets.base import JobFile, NoRoom
from warrener.targets.remote.channel import understood
from warrener.targets.remote.file_cache import CachedFiles, fetch
from warrener_services.job_submission.progress import Tell, Travel
from warrener_services.job_submission.remote_site import PIECES_AT_ONCE, Guest, OtherSite, Register

T = TypeVar("T")
_FILES = TypeAdapter(list[JobFile])
_ARRIVED = TypeAdapter(dict[str, NonNegativeInt])
_SHA256 = re.compile(r"[0-9a-f]{64}")
_PIECE_BYTES = 1024 * 1024
_ROUNDS = 3
"""How often missing files travel: a cached one may be damaged, or the part that an earlier life has left."""
_LONGEST_PAUSE_S = 20.0


class Guests:
    """The files of a worker's guests. `folder` is below the own folder of an attempt at this site.

    While the other site is out of reach, or a disk is full, the methods wait. They raise TaskFailed and OSError.
    """

    def __init__(self, site: Site, worker: str, sites: Mapping[str, OtherSite], cache_bytes: int) -> None:
        self._work, self._sites, self._cache = site.work, sites, CachedFiles(site.inputs, worker, cache_bytes)
        self._register = Register(site.guests / worker, sites)
        self._moving: set[AttemptRef] = set()
        """The guests whose outputs may have moved, without an answer that says so."""
        self._flights = WeakValueDictionary[str, asyncio.Lock]()
        self._threads = ThreadPoolExecutor(2 * PIECES_AT_ONCE, "guests")
        """Their own: a file may take hours, and other jobs need the common ones."""

    async def recover(self, kept: Collection[AttemptRef]) -> None:
        """Give back what the guests of earlier lives hold, but for those that go on."""
        if self._sites:
            await self._register.load()
        for ref in self._register.guests.keys() - set(kept):
            await self._leave(ref, wait=False)

    async def bring(self, order: Order, names: Sequence[str], folder: Path, tell: Tell) -> None:
        """Let the inputs be in a folder."""
        guest = await self._admit(order)
        await self._patiently(order, partial(self._bring, guest, names, folder, tell, order.iteration), tell)
        await self._aside(inputs, folder, names)  # the other site could leave one out, or send a link to anywhere

    async def deliver(self, order: Order, names: Sequence[str], folder: Path, tell: Tell) -> None:
        """Let the outputs in a folder appear in that of the run. The cache keeps them for further guests."""
        guest = await self._admit(order)
        await self._aside(_refuse_holes, folder, names)
        files = await self._aside(self._cache.keep, folder, names)
        move = (names, order.body.get("inputs", ()), order.iteration)
        await self._patiently(order, partial(self._deliver, guest, files, folder, tell, move), tell)

    async def undo(self, ref: AttemptRef) -> None:
        """Take back the outputs of an attempt that ends without success while they move."""
        if ref in self._moving:
            await self._leave(ref, wait=True)

    async def forget(self, ref: AttemptRef) -> None:
        """Give back what an attempt holds at both sites, if it is a guest."""
        if ref in self._register.guests:
            await self._leave(ref, wait=True)

    def close(self) -> None:
        self._register.close()

    async def _leave(self, ref: AttemptRef, *, wait: bool) -> None:
        self._threads.submit(self._cache.remove, OwnFolder(self._work, ref).folder)  # it waits for a copy under way
        await self._register.leave(ref, with_outputs=ref in self._moving, wait=wait)
        self._moving.discard(ref)

    async def _admit(self, order: Order) -> Guest:
        """Enter a guest; raises TaskFailed without a way to the site of its run."""
        assert order.run_site is not None
        if (name := order.run_site.name) not in self._sites:
            raise TaskFailed(
                Cause.REFUSED,
                f"its run has its folder at site {name}, and this worker does not share it; if that is the right site,"
                f" give the worker WARRENER_OTHER_SITES={name}=ssh://HOST/FOLDER, with the WARRENER_SITE_ROOT there",
            )
        await self._register.enter(guest := Guest(order.ref, order.project, name))
        return guest

    async def _aside(self, work: Callable[..., T], *given: Any) -> T:
        """Wait for the disk. After a cancel, the work goes on to its end."""
        return await asyncio.get_running_loop().run_in_executor(self._threads, work, *given)

    async def _patiently(self, order: Order, work: Callable[[], Awaitable[None]], tell: Tell) -> None:
        assert order.run_site is not None
        site, patience_s = self._sites[order.run_site.name], order.run_site.patience_s
        pauses, began_s = Pauses(longest_s=_LONGEST_PAUSE_S), time.monotonic()
        tell(f"its files are compared with those at site {site.name}")
        while True:
            try:
                if not (await site.folder_id()).endswith(order.run_site.folder):
                    says = f"the run has another folder at site {site.name} than WARRENER_OTHER_SITES leads to"
                    raise TaskFailed(Cause.REFUSED, says)
                return await work()
            except NoRoom as error:
                tell(f"waits for room: {error}")
            except Unavailable as error:
                self._cache.release(OwnFolder(self._work, order.ref).folder)
                is_long = patience_s is not None and time.monotonic() - max(began_s, site.answered_s) >= patience_s
                if is_long and order.ref not in self._moving:  # or the next attempt could begin with our outputs
                    says = f"site {site.name} has the files of its run, and was out of reach for {patience_s:g} s"
                    raise TaskFailed(Cause.LOST, f"{says}: {error}") from error
                tell(f"waits for site {site.name} (see the worker's log): {error}")
            await pauses.rest()

    async def _bring(self, guest: Guest, names: Sequence[str], folder: Path, tell: Tell, iteration: int) -> None:
        files = await self._aside(_offered, await self._sites[guest.site].step("begin", guest, names, iteration), names)
        by_digest = {file.sha256: file for file in files if file.kind == "file"}
        rounds = 0
        while missing := [by_digest[one] for one in await self._aside(self._cache.fill, folder, files)]:
            travel = Travel(f"its inputs travel from site {guest.site}", missing, tell)
            await _each(missing, partial(self._fetch, guest, folder, travel), rounds := rounds + 1)

    async def _fetch(self, guest: Guest, folder: Path, travel: Travel, file: JobFile) -> None:
        site = self._sites[guest.site]
        async with self._flights.setdefault(file.sha256, asyncio.Lock()):
            if (arrived := await in_thread(self._cache.arrived, folder, file.sha256)) is None:
                return
            for at in _places(arrived, file):
                most = max(0, min(_PIECE_BYTES, file.size_bytes - at))
                async with site.pieces:
                    said = await site.step("read", guest, file.name, at, most)
                    with understood():
                        piece = b64decode(said)[:most]
                    await self._aside(self._cache.write, folder, file.sha256, at, piece)
                if len(piece) < most:
                    break
                travel.reach(file, at + most)
            await self._aside(self._cache.finish, folder, file.sha256)

    async def _deliver(
        self, guest: Guest, files: Sequence[JobFile], folder: Path, tell: Tell, move: Sequence[object]
    ) -> None:
        site, rounds = self._sites[guest.site], 0
        while missing := _expected(await site.step("expect", guest, files), files):
            travel = Travel(f"its outputs travel to site {site.name}", missing, tell)
            await _each(missing, partial(self._send, guest, folder, travel, missing), rounds := rounds + 1)
        self._moving.add(guest.ref)
        await site.step("move", guest, *move)
        self._moving.discard(guest.ref)

    async def _send(
        self, guest: Guest, folder: Path, travel: Travel, arrived: Mapping[JobFile, int], file: JobFile
    ) -> None:
        site = self._sites[guest.site]
        for at in _places(arrived[file], file):
            async with site.pieces:
                piece = await self._aside(fetch, folder, file.name, at, _PIECE_BYTES)
                await site.step("write", guest, file, at, b64encode(piece).decode())
            travel.reach(file, at + len(piece))


async def _each(files: Collection[JobFile], carry: Callable[[JobFile], Awaitable[None]], rounds: int) -> None:
    """Carry several files at a time, as each waits for the other site; raises the first error."""
    left = iter(files)
    if rounds > _ROUNDS:
        raise OSError(f"{next(left).name} has arrived damaged, or has changed meanwhile")

    async def carry_some() -> None:
        for file in left:
            await carry(file)

    carrying = [asyncio.create_task(carry_some()) for _ in range(min(len(files), PIECES_AT_ONCE))]
    try:
        await asyncio.gather(*carrying)
    finally:
        for task in carrying:
            task.cancel()


def _refuse_holes(folder: Path, names: Sequence[str]) -> None:
    """Raise OSError for outputs that are larger than their disk: their holes would be read, and travel, as zeros."""
    if 0 < shutil.disk_usage(folder).total < sum(file.size_bytes for file in found(folder, names).values()):
        raise OSError("with their holes, they are larger than the whole disk; pack them by tar --sparse")


def _expected(said: object, files: Sequence[JobFile]) -> Mapping[JobFile, int]:
    """Read which outputs another site lacks, and how many bytes of each it has."""
    with understood():
        arrived = _ARRIVED.validate_python(said)
    return {file: min(arrived[file.name], file.size_bytes) for file in files if file.name in arrived}


def _places(arrived: int, file: JobFile) -> range:
    """Return where the missing pieces of a file begin; at least one, which may be empty."""
    return range(arrived, max(arrived + 1, file.size_bytes), _PIECE_BYTES)


def _offered(said: Any, names: Sequence[str]) -> Sequence[JobFile]:
    """Read the inputs that another site offers. Their digests become names in the cache."""
    with understood():
        files = asked_for(_FILES.validate_python(said[: MOST_FILES + 1]), names)
        if any(file.kind == "file" and (file.size_bytes < 0 or not _SHA256.fullmatch(file.sha256)) for file in files):
            raise ValueError(said)
    return files
