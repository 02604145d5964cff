"""Running a user's command, within a time; a failure has its last words.

A driver starts and stops the workers of one pool.

The promises of an implementation:

* `look` returns the members, also those that an earlier life of this program started; it changes only its memory.
* `scale` brings the number of working members to `count`; a member that has only just begun may need another call. A
  superfluous member is drained: it takes no more work, and ends after its last attempt. Meanwhile it counts as leaving.
* Both raise DriverFailed, with a sentence for people; the caller tries again later. Repeating either does no harm.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Protocol

from warrener.core.errors import Unavailable
from warrener.messages.heartbeats import Heartbeat


class DriverFailed(Unavailable):
    """Workers could not be counted, started or stopped."""


@dataclass(frozen=True, slots=True)
class Crew:
    """The members of a pool: how many work, and how many are on their way out.

    `member_of` returns the name of the member that sent a heartbeat; None if it is not of this pool. `whole_lane`: the
    driver cannot tell its own members from others, so that all workers of the lanes count as its own.
    """

    working: frozenset[str] = frozenset()
    leaving: frozenset[str] = frozenset()
    member_of: Callable[[Heartbeat], str | None] = field(default=lambda _: None, repr=False, compare=False)
    whole_lane: bool = False

    @property
    def count(self) -> int:
        return len(self.working)


class Driver(Protocol):
    """The driver of a pool's workers. `exclusive_to` names a thing that two programs must not drive at once."""

    @property
    def exclusive_to(self) -> str: ...

    async def look(self) -> Crew: ...

    async def scale(self, count: int, load: Mapping[str, int]) -> None:
        """Start or drain members; if there is a choice, those with the least load go first."""
        ...


_LAST_WORDS = 300
_DYING_WITHIN_S = 5.0


async def ask(argv: Sequence[str], *, within_s: float, folder: Path | None = None) -> str:
    """Run a command and return its output; raises DriverFailed.

    A command that takes too long, or that is not waited for any more, is killed with all its processes.
    """
    shown = " ".join(argv)[:120]
    try:
        process = await asyncio.create_subprocess_exec(
            *argv, cwd=folder, stdin=asyncio.subprocess.DEVNULL, stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE, start_new_session=True,
        )  # fmt: skip
    except OSError as error:
        raise DriverFailed(f"`{shown}` cannot be run: {error.strerror or error}") from error
    done = False
    try:
        async with asyncio.timeout(within_s):
            printed, complained = await process.communicate()
        done = True
    except TimeoutError:
        raise DriverFailed(f"`{shown}` did not end within {within_s:g} s and was ended") from None
    finally:
        if not done:
            await _kill(process)
    if process.returncode:
        words = complained.decode(errors="replace").strip().splitlines()[-3:]
        raise DriverFailed(f"`{shown}` ended with {process.returncode}: {' / '.join(words)[:_LAST_WORDS]}")
    return printed.decode(errors="replace")


async def _kill(process: asyncio.subprocess.Process) -> None:
    """Kill a command and its processes, which may hold its output open after its end."""
    with contextlib.suppress(ProcessLookupError, PermissionError):  # started by sudo, so it is not ours to kill
        os.killpg(process.pid, signal.SIGKILL)
    with contextlib.suppress(TimeoutError):  # a process outside the command's session still has its output
        async with asyncio.timeout(_DYING_WITHIN_S):
            await process.wait()
