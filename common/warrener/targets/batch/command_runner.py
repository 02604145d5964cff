"""How much a batch system is asked for: its controller serves everybody there.

Where the commands of a batch system run.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Final, Protocol, TypeVar

import structlog

from warrener.targets.batch.base import NOT_STARTED, Answer, Question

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


log = structlog.get_logger(__name__)


HALVED_S: Final = 600.0


class Rate:
    """Lets at most so many pass within so many seconds."""

    def __init__(self, most: int, within_s: float) -> None:
        self._most, self._within_s = most, within_s
        self._passed_s: deque[float] = deque(maxlen=most)
        self._halved_until_s = float("-inf")
        self._turn = asyncio.Lock()

    def halve(self) -> None:
        self._halved_until_s = asyncio.get_running_loop().time() + HALVED_S

    async def turn(self) -> None:
        """Wait until one more may pass."""
        async with self._turn:
            await asyncio.sleep(self._left_s())
            self._passed_s.append(asyncio.get_running_loop().time())

    def _left_s(self) -> float:
        """Return how long the next one has to wait."""
        now_s = asyncio.get_running_loop().time()
        most = self._most if now_s >= self._halved_until_s else max(1, self._most // 2)
        return max(0.0, self._passed_s[-most] + self._within_s - now_s) if len(self._passed_s) >= most else 0.0


class Sparing:
    """A way to a batch system that keeps to a budget, and to half of it for ten minutes if the site wants that.

    `wants_fewer` tells it from an answer.
    """

    def __init__(
        self, reach: Reach, wants_fewer: Callable[[Answer], bool], *, looks_a_minute: int, acts_a_second: int
    ) -> None:
        self._reach, self._wants_fewer = reach, wants_fewer
        self._rates = {"look": Rate(looks_a_minute, 60.0), "act": Rate(acts_a_second, 1.0)}

    async def ask(self, question: Question[T]) -> T:
        rate = self._rates.get(question.costs)
        if rate is not None:
            await rate.turn()

        def read(answer: Answer) -> T:
            if self._wants_fewer(answer):
                log.warning(
                    "a batch system wants fewer requests: it gets half as many for ten minutes",
                    command=question.argv[0], said=(answer.err or answer.out).strip()[:300],
                )  # fmt: skip
                for one in self._rates.values():
                    one.halve()
            return question.read(answer)

        return await self._reach.ask(replace(question, read=read))
