"""Another site, as a worker reaches it for its guests: by one channel, which is made anew after a cut."""

from __future__ import annotations

import asyncio
import time
from typing import Any, NamedTuple

import structlog

from warrener.errors import Cause, Fenced, TaskFailed, Unavailable
from warrener.ids import AttemptRef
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
