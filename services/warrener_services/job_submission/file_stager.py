"""The files that a job names: its inputs are there before it begins, and its outputs appear once it has succeeded.

Such a job works in a folder of its own, with copies of its inputs, so whatever it does to them harms nobody. Its
outputs move into the run's folder together, as `OwnFolder` says. A target elsewhere gets the files that it does not
have yet, and of the outputs only what is new travels back. Each file is checked by its SHA-256.
If the run has its folder at another site, `guests` does that part of the way.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Collection, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

from warrener.core.backoff import Pauses
from warrener.core.errors import Cause, TaskFailed
from warrener.core.ids import AttemptRef
from warrener.fs.job_files import Stamp, asked_for, brought, copied, described, found, inputs, make, set_mode
from warrener.fs.site import Site
from warrener.fs.threads import held, in_thread
from warrener.fs.work_directory import OwnFolder
from warrener.messages.dispatches import Order
from warrener.runtime.crash_points import crash_point
from warrener.targets.base import Elsewhere, JobFile, NoRoom, Target
from warrener.transfers.base import Source
from warrener.transfers.local import in_run
from warrener.transfers.paths import open_source
from warrener.transfers.receiver import receive
from warrener.workflow.spec.kinds import JobSection
from warrener_services.job_submission.code_fetcher import JobCode
from warrener_services.job_submission.cross_site import Guests
from warrener_services.job_submission.progress import Tell, Travel

_ROUNDS = 4
"""How often files are sent that vanish from the cache before their job has its copies."""
_ROOM_S = 60.0
"""The longest pause before a full disk is asked again."""


class Carried:
    """The files of jobs on a target. `there` has the folders at the place of the jobs, if that is not this site."""

    def __init__(
        self, target: Target, site: Site, there: Site | None = None, guests: Guests | None = None, gateway: str = ""
    ) -> None:
        self._site, self.there = site, there
        self._code = JobCode(site.packs, gateway)
        self._guests = guests or Guests(site, "", {}, 0)
        self._elsewhere = target if isinstance(target, Elsewhere) else None
        self._digests: dict[Stamp, str] = {}
        self._removing = ThreadPoolExecutor(1, "removing")
        """Its own thread: millions of files may go, and other jobs need the common ones."""

    def folder_of(self, ref: AttemptRef) -> Path:
        """Return the folder where the job of an attempt works, if it names its files."""
        return OwnFolder((self.there or self._site).work, ref).files

    async def bring_code(self, order: Order, section: JobSection, tell: Tell) -> None:
        """Let the code of a job that names no files be in its run's folder; raises TaskFailed."""
        if section.code is None:
            return
        if self.there is not None:
            says = "code travels to a host behind SSH with the files of a job; name its `inputs` or `outputs`"
            raise TaskFailed(Cause.REFUSED, says)
        await self._code.bring(section.code, order.code_at, tell, self._site.run_folder(order.run, order.project))

    async def bring(
        self, order: Order, names: Sequence[str], tell: Tell = lambda _: None, code: str | None = None
    ) -> None:
        """Make that folder, with inputs and code; raises TaskFailed for a missing one. Elsewhere, it waits for room."""
        own, run = OwnFolder(self._site.work, order.ref), self._run_of(order)
        with _told("its inputs cannot be brought"):
            await in_thread(own.begin, run, order.iteration)
            into = own.files if order.run_site is not None and self._elsewhere is None else run
            packed = {*await self._code.bring(code, order.code_at, tell, into)} if code else set()
            if order.run_site is not None:
                await self._guests.bring(order, [name for name in names if name not in packed], into, tell)
                if self._elsewhere is None:
                    return
            files = await in_thread(inputs, run, names)
            if more := packed - {file.name for file in files}:
                files = [*files, *(await in_thread(found, run, more)).values()]
            if self._elsewhere is not None:
                files = [await in_thread(described, run, file, self._digests) for file in files]
                await self._send_when_they_fit(self._elsewhere, order, files, tell)
                return
            pieces = copied(run, files, own.files)
            while not await in_thread(_is_over, pieces):
                pass

    async def fetch(self, order: Order, names: Sequence[str]) -> None:
        """Let the outputs of a job elsewhere be in its folder at this site."""
        own, run = OwnFolder(self._site.work, order.ref), self._run_of(order)
        if self._elsewhere is None or await in_thread(lambda: own.is_moving):
            return
        folder = self.folder_of(order.ref)
        with _told("its outputs cannot be fetched"):
            files = await self._elsewhere.keep(folder, names)
            for file in await in_thread(asked_for, files, names):
                if file.kind != "file":
                    await in_thread(make, own.files, file)
                elif not await in_thread(_is_here, run, own.files, file):
                    coming = Source(
                        file.name, partial(_read, self._elsewhere, folder, file), file.size_bytes, sha256=file.sha256,
                        seeks=False,
                    )  # fmt: skip
                    await receive(coming, in_run(self._site.work, own.files / file.name))
                    await in_thread(set_mode, own.files, file)

    async def hand_over(self, order: Order, names: Sequence[str]) -> None:
        """Let the outputs be in the run's folder; raises TaskFailed if one is missing."""
        own, run = OwnFolder(self._site.work, order.ref), self._run_of(order)
        with _told("its outputs cannot be moved into the run's folder"):
            await asyncio.to_thread(
                own.move_outputs, names, run, lambda: crash_point("worker.moved-output"),
                inputs=order.body.get("inputs", ()), iteration=order.iteration,
            )  # fmt: skip

    async def deliver(self, order: Order, names: Sequence[str], tell: Tell) -> None:
        """Do that for a guest. It may take long, and may be cancelled."""
        with _told("its outputs cannot be taken to the site of its run"):
            await self._guests.deliver(order, names, OwnFolder(self._site.work, order.ref).files, tell)

    async def undo(self, order: Order) -> None:
        """Leave nothing in the run's folder of outputs that an earlier life of the worker has moved in part."""
        if order.run_site is None:
            await asyncio.to_thread(OwnFolder(self._site.work, order.ref).undo, self._run_of(order))
        else:
            await self._guests.undo(order.ref)

    async def forget(self, ref: AttemptRef) -> None:
        """Remove the folder at this site; a target elsewhere does so there."""
        with suppress(OSError):  # the site is cleaned now and then
            await asyncio.get_running_loop().run_in_executor(self._removing, OwnFolder(self._site.work, ref).remove)
        await self._guests.forget(ref)

    async def recover(self, kept: Collection[AttemptRef]) -> None:
        """Give back what guests of earlier lives hold, but for the attempts that go on."""
        await self._guests.recover(kept)

    async def _send_when_they_fit(
        self, elsewhere: Elsewhere, order: Order, files: Sequence[JobFile], tell: Tell
    ) -> None:
        pauses = Pauses(first_s=1.0, longest_s=_ROOM_S)
        while True:
            try:
                return await self._send(elsewhere, order, files, tell)
            except NoRoom as error:
                tell(f"waits for room: {error}; see `warrener targets clean`")
                await pauses.rest()

    async def _send(self, elsewhere: Elsewhere, order: Order, files: Sequence[JobFile], tell: Tell) -> None:
        for _ in range(_ROUNDS):  # each asks for all files: a cut may have hidden that the folder was given back
            if not (missing := _with(await elsewhere.fill(self.folder_of(order.ref), files), files)):
                return
            await self._put(elsewhere, order, missing, tell)
        raise OSError("what has arrived there was changed at once")

    async def _put(self, elsewhere: Elsewhere, order: Order, missing: Sequence[JobFile], tell: Tell) -> None:
        run, folder = self._run_of(order), self.folder_of(order.ref)
        below = self._site.runs if order.run_site is None else self._site.work
        distinct = {file.sha256: file for file in missing}.values()
        travel = Travel("its inputs travel", distinct, tell)
        for file in distinct:
            async with held(partial(open_source, in_run(below, run / file.name)), os.close) as opened:
                await elsewhere.put(folder, file, opened, partial(travel.reach, file))

    def _run_of(self, order: Order) -> Path:
        """Return the folder of a run; for a guest, one that stands for it at this site."""
        if order.run_site is None:
            return self._site.run_folder(order.run, order.project)
        return OwnFolder(self._site.work, order.ref).folder / "run"


def _read(elsewhere: Elsewhere, folder: Path, file: JobFile, _start: int) -> AsyncIterator[bytes]:
    return elsewhere.get(folder, file)


@contextmanager
def _told(what: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise TaskFailed(Cause.ERROR, f"{what}: {error}") from error


def _is_over(pieces: Iterator[None]) -> bool:
    return next(pieces, pieces) is pieces


def _with(digests: Collection[str], files: Sequence[JobFile]) -> Sequence[JobFile]:
    return [file for file in files if file.kind == "file" and file.sha256 in digests]


def _is_here(run: Path, folder: Path, file: JobFile) -> bool:
    """Let a file be in a folder if it has arrived before, or is in the run's folder; return whether it is there."""
    with suppress(OSError):
        if described(folder, file) == file:
            return True
    return brought(run, file.name, folder, file)
