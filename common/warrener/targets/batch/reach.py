"""Where the commands of a batch system run."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
from collections.abc import Mapping
from typing import Protocol, TypeVar

from warrener.targets.batch.system import NOT_STARTED, Answer, Question

T = TypeVar("T")
PASSED_ON = ("PATH", "HOME", "USER", "LOGNAME", "LANG", "SLURM_CONF")
"""The variables of this program that the commands get. Batch systems hand them on to jobs, and keep them in logs."""
MOST_BYTES = 64 * 1024 * 1024


class Reach(Protocol):
    """A way to the place where the commands of a batch system run."""

    async def ask(self, question: Question[T]) -> T:
        """Ask, and return what the answer says."""
        ...


class Here:
    """The commands run on this host. `env`: variables that they get besides."""

    def __init__(self, env: Mapping[str, str] | None = None) -> None:
        found = {name: os.environ[name] for name in PASSED_ON if name in os.environ}
        self._env = {"PATH": os.defpath} | found | dict(env or {})

    async def ask(self, question: Question[T]) -> T:
        return question.read(await self._run(question))

    async def _run(self, question: Question[T]) -> Answer:
        pipe = asyncio.subprocess.PIPE
        given = _file_of(question.given)
        try:
            process = await asyncio.create_subprocess_exec(
                *question.argv, stdin=given, stdout=pipe, stderr=pipe, env=self._env, start_new_session=True
            )
        except OSError as error:
            return Answer(NOT_STARTED, err=f"{question.argv[0]} cannot be started: {error.strerror}")
        finally:
            os.close(given)
        try:
            async with asyncio.timeout(question.within_s):
                out, err = await process.communicate()
        except TimeoutError:
            return Answer(None)
        finally:
            if process.returncode is None:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)  # the command may be a site's script around the real one
                await process.wait()
        return Answer(process.returncode, _text(out), _text(err))


def _file_of(text: str) -> int:
    """Return a file in memory with a text, to be read: unlike a pipe, a command may leave it unread."""
    file = os.memfd_create("given", os.MFD_CLOEXEC)
    with os.fdopen(os.dup(file), "wb") as writer:
        writer.write(os.fsencode(text))
    os.lseek(file, 0, os.SEEK_SET)
    return file


def _text(data: bytes) -> str:
    return data[:MOST_BYTES].decode(errors="replace")
