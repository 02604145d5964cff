"""The register of a worker's guests: an empty file for each, until its folder at the site of its run is gone.

So that folder is removed, and outputs that moved in part go back, also after an outage or in the worker's next life.
"""

from __future__ import annotations

import asyncio
import os
import re
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from warrener.errors import TaskFailed, Unavailable
from warrener.files.regular import append_regular
from warrener.files.trees import parent
from warrener.ids import AttemptRef, RunId
from warrener.patience import Pauses

from .other_site import Guest, OtherSite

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
