"""Another site, as a worker reaches it for its guests: by one channel, which is made anew after a cut.

The register of a worker's guests: an empty file for each, until its folder at the site of its run is gone.

So that folder is removed, and outputs that moved in part go back, also after an outage or in the worker's next life.
"""

from __future__ import annotations

import asyncio
import os
import re
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import structlog

from warrener.core.backoff import Pauses
from warrener.core.errors import Cause, Fenced, TaskFailed, Unavailable
from warrener.core.ids import AttemptRef, RunId
from warrener.fs.job_files import parent
from warrener.fs.safe_io import append_regular
from warrener.targets.remote.channel import Channel, Connect, Nonsense

log = structlog.get_logger(__name__)

_AGAIN_S = 1.0
"""How long a failed login holds for all guests: thousands may wait, and each would try one."""
PIECES_AT_ONCE = 8
ANSWER_S = 20.0
_CAUSES = (Cause.REFUSED, Cause.LOST)
_SAID = 1_000


class Guest(NamedTuple):
    """An attempt, with the project and the site of its run."""

    ref: AttemptRef
    project: str
    site: str


class OtherSite:
    """Asks the program `run_folders` there. All methods raise Unavailable, TaskFailed and OSError."""

    def __init__(self, name: str, connect: Connect) -> None:
        self.name, self._connect = name, connect
        self.pieces = asyncio.Semaphore(PIECES_AT_ONCE)
        """Taken for each piece of a file, which is in memory meanwhile."""
        self.answered_s = 0.0
        """When it last answered, on the monotonic clock."""
        self._channel: Channel | None = None
        self._turn = asyncio.Lock()
        self._trouble, self._again_s = "", 0.0

    async def folder_id(self) -> str:
        """Return the id of the folder that the way leads to."""
        found = await self._ask("folder_id")
        if not found or not isinstance(found, str):
            raise Unavailable("WARRENER_OTHER_SITES leads to a folder that is no WARRENER_SITE_ROOT, or is not mounted")
        return found

    async def step(self, name: str, guest: Guest, *given: Any) -> Any:
        """Do a step of an attempt there."""
        return await self._ask("step", name=name, ref=guest.ref, project=guest.project, given=given)

    async def _ask(self, do: str, **said: Any) -> Any:
        """Ask. An answer may take hours, as long as the site can still read its disk."""
        channel = await self._connected()
        asking = asyncio.create_task(channel.ask(do, **said))
        try:
            while not (await asyncio.wait({asking}, timeout=ANSWER_S))[0]:
                await asyncio.wait_for(channel.ask("folder_id"), ANSWER_S)
                self.answered_s = time.monotonic()
            answer = asking.result()
        except TimeoutError:
            channel.close()
            raise Unavailable(f"it has not answered for {2 * ANSWER_S:g} s") from None
        except TaskFailed as error:  # another site does not decide whose fault it is
            raise TaskFailed(error.cause if error.cause in _CAUSES else Cause.ERROR, str(error)[:_SAID]) from None
        except (Fenced, RuntimeError, LookupError, ValueError, TypeError) as error:
            raise Nonsense(f"site {self.name} answers: {str(error)[:_SAID]}") from None
        finally:
            asking.cancel()
        if answer != "":  # the host of a site may answer without its disk
            self.answered_s = time.monotonic()
        return answer

    async def _connected(self) -> Channel:
        async with self._turn:
            if self._channel is not None and not self._channel.is_cut:
                return self._channel
            if time.monotonic() < self._again_s:
                raise Unavailable(self._trouble)
            if self._channel is not None:
                self._channel.close()
            try:
                self._channel, self._trouble = await self._connect(), ""
            except Unavailable as error:
                if str(error) != self._trouble:
                    log.warning("another site cannot be reached", site=self.name, reason=str(error))
                self._trouble, self._again_s = str(error), time.monotonic() + _AGAIN_S
                raise
            return self._channel


_ENTRY = re.compile(r"([0-9a-z]{16})-([0-9]{1,10})-([0-9]{1,10})\.([a-z0-9-]+)\.([a-z0-9-]+)")
_FIRST_TRY_S = 5.0
_LONGEST_PAUSE_S = 20.0


class Register:
    """The guests of one worker, in a folder of its site."""

    def __init__(self, folder: Path, sites: Mapping[str, OtherSite]) -> None:
        self._folder, self._sites = folder, sites
        self.guests: dict[AttemptRef, Guest] = {}
        self._leaving: dict[AttemptRef, asyncio.Task[None]] = {}

    async def load(self) -> None:
        """Read what earlier lives have entered."""
        with suppress(OSError):
            for found in map(_ENTRY.fullmatch, await asyncio.to_thread(os.listdir, self._folder)):
                if found and found[5] in self._sites:
                    ref = AttemptRef(RunId(found[1]), int(found[2]), int(found[3]))
                    self.guests[ref] = Guest(ref, found[4], found[5])

    async def enter(self, guest: Guest) -> None:
        """Note a guest, before anything is done for it. On a full disk, only this life knows it."""
        self.guests[guest.ref] = guest
        with suppress(OSError):
            await asyncio.to_thread(self._write, guest)

    async def leave(self, ref: AttemptRef, *, with_outputs: bool = False, wait: bool = True) -> None:
        """Remove the folder of a guest at the site of its run; while that site is away, in the background.

        `with_outputs`: they go back even if all of them have moved.
        """
        if ref in self.guests and ref not in self._leaving:
            self._leaving[ref] = asyncio.create_task(self._remove(self.guests[ref], with_outputs=with_outputs))
            await asyncio.wait({self._leaving[ref]}, timeout=_FIRST_TRY_S if wait else 0)

    def close(self) -> None:
        """Leave the rest to the next life."""
        for task in self._leaving.values():
            task.cancel()

    async def _remove(self, guest: Guest, *, with_outputs: bool) -> None:
        site, pauses = self._sites[guest.site], Pauses(longest_s=_LONGEST_PAUSE_S)
        with suppress(TaskFailed, OSError):  # then the cleaning of that site does it
            while True:
                with suppress(Unavailable):
                    await site.folder_id()
                    await site.step("remove", guest, with_outputs)
                    break
                await pauses.rest()
        with suppress(OSError):
            await asyncio.to_thread((self._folder / _name_of(guest)).unlink)
        del self.guests[guest.ref], self._leaving[guest.ref]

    def _write(self, guest: Guest) -> None:
        with parent(self._folder, _name_of(guest), create=True) as folder:
            os.close(append_regular(_name_of(guest), folder=folder))


def _name_of(guest: Guest) -> str:
    return f"{guest.ref.file_name}.{guest.project}.{guest.site}"
