"""Guests: jobs that work at this site, while the folder of their run is at another one.

Their worker fetches the inputs that the cache of this site lacks, and takes the outputs there. Each file is checked by
its SHA-256, and goes on where it was after a cut. Decision 041 has the reasons.
"""

from __future__ import annotations

import asyncio
import re
import time
from base64 import b64decode, b64encode
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from weakref import WeakValueDictionary

from pydantic import NonNegativeInt, TypeAdapter

from warrener.errors import Cause, TaskFailed, Unavailable
from warrener.files.threads import in_thread
from warrener.files.trees import asked_for, inputs
from warrener.ids import AttemptRef
from warrener.messages.orders import Order
from warrener.patience import Pauses
from warrener.target import JobFile, NoRoom
from warrener.targets.remote.cached_files import CachedFiles, fetch
from warrener.targets.remote.channel import understood

from .other_site import OtherSite
from .progress import Tell, Travel

_FILES = TypeAdapter(list[JobFile])
_ARRIVED = TypeAdapter(dict[str, NonNegativeInt])
_SHA256 = re.compile(r"[0-9a-f]{64}")
_PIECE_BYTES = 1024 * 1024
_ROUNDS = 3
"""How often missing files travel: a cached one may be damaged, or the part that an earlier life has left."""
_LONGEST_PAUSE_S = 20.0
_LAST_STEP_S = 5.0


class Guests:
    """The files of a worker's guests. `folder` is below the own folder of an attempt at this site.

    While the other site is out of reach, or a disk is full, the methods wait. They raise TaskFailed and OSError.
    """

    def __init__(self, sites: Mapping[str, OtherSite], cache: CachedFiles) -> None:
        self._sites, self._cache = sites, cache
        self._known: dict[AttemptRef, Order] = {}
        self._flights = WeakValueDictionary[str, asyncio.Lock]()

    def __contains__(self, ref: AttemptRef) -> bool:
        return ref in self._known

    async def bring(self, order: Order, names: Sequence[str], folder: Path, tell: Tell) -> None:
        """Let the inputs be in a folder."""
        await self._patiently(order, partial(self._bring, order, names, folder, tell), tell)
        await in_thread(inputs, folder, names)  # the other site could leave one out, or send a link to anywhere

    async def deliver(self, order: Order, names: Sequence[str], folder: Path, tell: Tell) -> None:
        """Let the outputs in a folder appear in that of the run. The cache keeps them for further guests."""
        files = await in_thread(self._cache.keep, folder, names)
        await self._patiently(order, partial(self._deliver, order, names, files, folder, tell), tell)

    async def undo(self, order: Order) -> None:
        """Take back outputs that have moved in part."""
        await self._try("undo", order)

    async def forget(self, ref: AttemptRef, own: Path) -> None:
        """Give back what a guest holds at both sites."""
        order = self._known[ref]
        await in_thread(self._cache.remove, own)
        await self._try("remove", order)
        self._known.pop(ref, None)

    def _site_of(self, order: Order) -> OtherSite:
        """Return the site of a guest's run, and remember the guest; raises TaskFailed without a way there."""
        assert order.run_site is not None
        if (name := order.run_site.name) not in self._sites:
            raise TaskFailed(
                Cause.REFUSED,
                f"its run has its files at site {name}, in a folder that this worker does not share; give the worker"
                f" WARRENER_OTHER_SITES={name}=ssh://HOST/FOLDER, with the WARRENER_SITE_ROOT of that site",
            )
        self._known[order.ref] = order
        return self._sites[name]

    async def _try(self, step: str, order: Order) -> None:
        """Try a step once. If that fails, the next attempt does it, or the cleaning of that site."""
        with suppress(Unavailable, TaskFailed, OSError, RuntimeError):
            await asyncio.wait_for(self._site_of(order).step(step, order), _LAST_STEP_S)

    async def _patiently(self, order: Order, work: Callable[[], Awaitable[None]], tell: Tell) -> None:
        site = self._site_of(order)
        assert order.run_site is not None
        pauses, began_s = Pauses(longest_s=_LONGEST_PAUSE_S), time.monotonic()
        while True:
            try:
                await site.check(order.run_site.folder)
                return await work()
            except NoRoom as error:
                tell(f"waits for room: {error}")
            except Unavailable as error:
                patience_s = order.run_site.patience_s
                if patience_s is not None and time.monotonic() - max(began_s, site.answered_s) >= patience_s:
                    says = f"site {site.name} has the files of its run, and was out of reach for {patience_s:g} s"
                    raise TaskFailed(Cause.LOST, f"{says}: {error}") from error
                tell(f"waits for site {site.name}: {error}")
            await pauses.rest()

    async def _bring(self, order: Order, names: Sequence[str], folder: Path, tell: Tell) -> None:
        site = self._site_of(order)
        files = _offered(await site.step("begin", order, names), names)
        by_digest = {file.sha256: file for file in files if file.kind == "file"}
        for left in reversed(range(_ROUNDS + 1)):
            if not (missing := [by_digest[one] for one in await in_thread(self._cache.fill, folder, files)]):
                return
            travel = Travel(f"its inputs travel from site {site.name}", missing, tell)
            for file in travel if left else ():
                async with self._flights.setdefault(file.sha256, asyncio.Lock()):
                    await self._fetch(site, order, file, folder, travel)
        raise OSError(f"{missing[0].name} has arrived damaged, or has changed meanwhile")

    async def _fetch(self, site: OtherSite, order: Order, file: JobFile, folder: Path, travel: Travel) -> None:
        if (arrived := await in_thread(self._cache.arrived, folder, file.sha256)) is None:
            return
        for at in _places(arrived, file):
            most = max(0, min(_PIECE_BYTES, file.size_bytes - at))
            async with site.pieces:
                said = await site.step("read", order, file.name, at, most)
                with understood():
                    piece = b64decode(said)[:most]
                await in_thread(self._cache.write, folder, file.sha256, at, piece)
            if len(piece) < most:
                break
            travel.reach(at + most)
        await in_thread(self._cache.finish, folder, file.sha256)

    async def _deliver(
        self, order: Order, names: Sequence[str], files: Sequence[JobFile], folder: Path, tell: Tell
    ) -> None:
        site = self._site_of(order)
        for left in reversed(range(_ROUNDS + 1)):
            said = await site.step("expect", order, files)
            with understood():
                arrived = _ARRIVED.validate_python(said)
            if not (missing := [file for file in files if file.name in arrived]):
                await site.step("move", order, names)
                return
            travel = Travel(f"its outputs travel to site {site.name}", missing, tell)
            for file, at in ((one, at) for one in travel if left for at in _places(arrived[one.name], one)):
                async with site.pieces:
                    piece = await in_thread(fetch, folder, file.name, at, _PIECE_BYTES)
                    await site.step("write", order, file, at, b64encode(piece).decode())
                travel.reach(at + len(piece))
        raise OSError(f"{missing[0].name} has arrived damaged, or has changed meanwhile")


def _places(arrived: int, file: JobFile) -> range:
    """Return where the missing pieces of a file begin; at least one, which may be empty."""
    return range(arrived, max(arrived + 1, file.size_bytes), _PIECE_BYTES)


def _offered(said: object, names: Sequence[str]) -> Sequence[JobFile]:
    """Read the inputs that another site offers. Their digests become names in the cache."""
    with understood():
        files = asked_for(_FILES.validate_python(said), names)
        if any(file.kind == "file" and (file.size_bytes < 0 or not _SHA256.fullmatch(file.sha256)) for file in files):
            raise ValueError(said)
    return files
