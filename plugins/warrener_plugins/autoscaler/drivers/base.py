"""The interface of group drivers, and a helper for running external commands.

A driver starts and stops the workers of one group. Every implementation guarantees the following:

* `list_members` returns all members, including those started by a previous autoscaler process. It does not change the
  size of the group.
* `scale` brings the number of active members to `count`. A member that has only just started may need a second call.
  Surplus members are drained: they accept no new work, and exit after their last attempt. Until then, they are listed
  as draining.
* Both methods are idempotent. On failure, they raise `ScalingDriverError` with a readable message, and the caller
  retries later.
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

from warrener.api.admin import WorkerView
from warrener.core.errors import UnavailableError


class ScalingDriverError(UnavailableError):
    """A driver failed to count, start or stop workers."""


@dataclass(frozen=True, slots=True)
class ScalingGroupMembers:
    """The worker processes or containers (members) of a group, as reported by its driver.

    Attributes:
        active: The names of the members that accept work.
        draining: The names of the members that are finishing their work before they exit.
        find_member: Returns the name of the member that runs a worker, or `None` if the worker is not in this group.
        owns_all_workers: True if the driver cannot identify its own workers. All workers of the group's task queues
            then count as members.
    """

    active: frozenset[str] = frozenset()
    draining: frozenset[str] = frozenset()
    find_member: Callable[[WorkerView], str | None] = field(default=lambda _: None, repr=False, compare=False)
    owns_all_workers: bool = False

    @property
    def count(self) -> int:
        return len(self.active)


class ScalingGroupDriver(Protocol):
    """Starts and stops the workers of one group.

    `lock_name` identifies the resource that the driver manages. Two autoscalers must not manage it at the same time.
    """

    @property
    def lock_name(self) -> str: ...

    async def list_members(self) -> ScalingGroupMembers: ...

    async def scale(self, count: int, load: Mapping[str, int]) -> None:
        """Start workers, or tell some to finish their work and exit, until `count` workers accept work.

        If possible, the workers with the lowest `load` are stopped first.
        """
        ...


_MAX_STDERR_CHARS = 300
_KILL_TIMEOUT_S = 5.0


async def run_command(argv: Sequence[str], *, timeout_s: float, directory: Path | None = None) -> str:
    """Run a command and return its standard output.

    If the command times out or the caller is cancelled, the command's whole process group is killed.

    Raises:
        ScalingDriverError: If the command cannot be started, times out or fails. The error for a failed command
            includes the last lines of its standard error.
    """
    command_text = " ".join(argv)[:120]
    try:
        process = await asyncio.create_subprocess_exec(
            *argv, cwd=directory, stdin=asyncio.subprocess.DEVNULL, stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE, start_new_session=True,
        )  # fmt: skip
    except OSError as error:
        raise ScalingDriverError(f"`{command_text}` cannot be run: {error.strerror or error}") from error
    done = False
    try:
        async with asyncio.timeout(timeout_s):
            stdout, stderr = await process.communicate()
        done = True
    except TimeoutError:
        raise ScalingDriverError(f"`{command_text}` did not finish within {timeout_s:g} s and was killed") from None
    finally:
        if not done:
            await _kill_process_group(process)
    if process.returncode:
        last_lines = stderr.decode(errors="replace").strip().splitlines()[-3:]
        raise ScalingDriverError(
            f"`{command_text}` exited with code {process.returncode}: {' / '.join(last_lines)[:_MAX_STDERR_CHARS]}"
        )
    return stdout.decode(errors="replace")


async def _kill_process_group(process: asyncio.subprocess.Process) -> None:
    """Kill a command and its child processes, which could otherwise keep its output pipes open."""
    with contextlib.suppress(ProcessLookupError, PermissionError):  # A command run with sudo cannot be killed.
        os.killpg(process.pid, signal.SIGKILL)
    with contextlib.suppress(TimeoutError):  # A process outside the command's session may still hold the pipes.
        async with asyncio.timeout(_KILL_TIMEOUT_S):
            await process.communicate()  # `wait` can return while the pipes are still open.
