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

from warrener.core.errors import UnavailableError
from warrener.messages.heartbeats import Heartbeat


class PoolDriverError(UnavailableError):
    """Workers could not be counted, started or stopped."""


@dataclass(frozen=True, slots=True)
class PoolMembers:
    """The members of a pool: how many work, and how many are on their way out.

    `find_member` returns the name of the member that sent a heartbeat; None if it is not of this pool. `owns_all_workers`: the
    driver cannot tell its own members from others, so that all workers of the lanes count as its own.
    """

    active: frozenset[str] = frozenset()
    draining: frozenset[str] = frozenset()
    find_member: Callable[[Heartbeat], str | None] = field(default=lambda _: None, repr=False, compare=False)
    owns_all_workers: bool = False

    @property
    def count(self) -> int:
        return len(self.active)


class PoolDriver(Protocol):
    """The driver of a pool's workers. `lock_name` names a thing that two programs must not drive at once."""

    @property
    def lock_name(self) -> str: ...

    async def list_members(self) -> PoolMembers: ...

    async def scale(self, count: int, load: Mapping[str, int]) -> None:
        """Start or drain members; if there is a choice, those with the least load go first."""
        ...


_MAX_STDERR_CHARS = 300
_KILL_TIMEOUT_S = 5.0


async def run_command(argv: Sequence[str], *, timeout_s: float, directory: Path | None = None) -> str:
    """Run a command and return its output; raises DriverFailed.

    A command that takes too long, or that is not waited for any more, is killed with all its processes.
    """
    command_text = " ".join(argv)[:120]
    try:
        process = await asyncio.create_subprocess_exec(
            *argv, cwd=directory, stdin=asyncio.subprocess.DEVNULL, stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE, start_new_session=True,
        )  # fmt: skip
    except OSError as error:
        raise PoolDriverError(f"`{command_text}` cannot be run: {error.strerror or error}") from error
    done = False
    try:
        async with asyncio.timeout(timeout_s):
            stdout, stderr = await process.communicate()
        done = True
    except TimeoutError:
        raise PoolDriverError(f"`{command_text}` did not end within {timeout_s:g} s and was ended") from None
    finally:
        if not done:
            await _kill_process_group(process)
    if process.returncode:
        last_lines = stderr.decode(errors="replace").strip().splitlines()[-3:]
        raise PoolDriverError(
            f"`{command_text}` ended with {process.returncode}: {' / '.join(last_lines)[:_MAX_STDERR_CHARS]}"
        )
    return stdout.decode(errors="replace")


async def _kill_process_group(process: asyncio.subprocess.Process) -> None:
    """Kill a command and its processes, which may hold its output open after its end."""
    with contextlib.suppress(ProcessLookupError, PermissionError):  # started by sudo, so it is not ours to kill
        os.killpg(process.pid, signal.SIGKILL)
    with contextlib.suppress(TimeoutError):  # a process outside the command's session still has its output
        async with asyncio.timeout(_KILL_TIMEOUT_S):
            await process.wait()
