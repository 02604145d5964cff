"""Questions and answers with the program on another host, many at a time, over one pair of streams."""

from __future__ import annotations

import asyncio
import itertools
import json
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Any, Protocol

import structlog

from warrener.core.errors import Cause, Fenced, TaskFailed, Unavailable, in_short
from warrener.targets.base import NoRoom
from warrener.targets.remote import codec
from warrener.targets.remote.bootstrap import packed

log = structlog.get_logger(__name__)

_BEGIN_S = 60.0


class Cut(Unavailable):
    """The channel was cut, and the question may have been heard or not."""


class Reading(Protocol):
    """The stream of answers."""

    async def readexactly(self, n: int, /) -> bytes: ...
    async def readuntil(self, separator: bytes, /) -> bytes: ...


class Writing(Protocol):
    """The stream of questions."""

    def write(self, data: bytes, /) -> object: ...
    async def drain(self) -> None: ...


Connect = Callable[[], Awaitable["Channel"]]
"""Makes a channel that has begun, or raises Unavailable with the reason."""


class Nonsense(OSError):
    """The host has answered what nobody understands."""


@contextmanager
def understood() -> Iterator[None]:
    """Read an answer; raises Nonsense if it is none."""
    try:
        yield
    except (ValueError, TypeError, KeyError, OverflowError) as error:
        raise Nonsense("the other host answers what nobody understands") from error


class Channel:
    """A program that answers. `begin` makes it; `close` of the caller ends the streams."""

    def __init__(self, answers: Reading, questions: Writing, close: Callable[[], object]) -> None:
        self._answers, self._questions, self._close = answers, questions, close
        self._numbers = itertools.count()
        self._asked: dict[int, asyncio.Future[Mapping[str, Any]]] = {}
        self._reading: asyncio.Task[None] | None = None
        self.is_cut = False
        self.noise_bytes = 0
        """How much the host has printed before its program began."""

    async def begin(self, said: Mapping[str, Any]) -> None:
        """Let the other side become the program; raises Unavailable with the reason if it cannot."""
        program, digest, modules = packed()
        try:
            async with asyncio.timeout(_BEGIN_S):
                self._questions.write(json.dumps({**said, "digest": digest, "modules": modules}).encode() + b"\n")
                word = await self._word()
                if word == "send":
                    self._questions.write(b"%d\n" % len(program) + program)
                    await self._questions.drain()
                    word = await self._word()
        except Exception as error:
            self.close()
            setting = said.get("python_setting", "WARRENER_JOBS_PYTHON")
            raise Unavailable(f"Python 3.11 or newer does not answer there; {setting} names it") from error
        if word != "ready":
            self.close()
            old, why = word.removeprefix("old "), word.removeprefix("broken ")
            raise Unavailable(f"Python 3.11 or newer is needed there, and it is {old}" if old != word else why[:500])
        self._reading = asyncio.create_task(self._read())

    async def ask(self, do: str, **said: Any) -> Any:
        """Ask, and return the answer; raises what the target there raised, or Cut."""
        if self.is_cut:
            raise Cut("the channel is cut")
        number = next(self._numbers)
        answered = self._asked[number] = asyncio.get_running_loop().create_future()
        try:
            self._questions.write(codec.frame({"id": number, "do": do, "with": said}))
            answer = await answered
        except OSError as error:
            raise Cut("the channel is cut") from error
        except asyncio.CancelledError:
            if do == "look":  # it would go on there, and take the news that the next one waits for; changes do go on
                with suppress(OSError):
                    self._questions.write(codec.frame({"id": number}))
            raise
        finally:
            self._asked.pop(number, None)
        if "failed" in answer:
            cause, message, blames_host = answer["failed"]
            raise TaskFailed(Cause(cause), str(message), blames_host=bool(blames_host))
        if "fenced" in answer:
            raise Fenced(str(answer["fenced"])[:500])
        if "no_room" in answer:
            raise NoRoom(str(answer["no_room"])[:500])
        if "broke" in answer:
            raise (OSError if answer.get("os_error") else RuntimeError)(f"on the other host: {answer['broke']}")
        return answer["is"]

    def close(self) -> None:
        """End the channel; jobs there go on."""
        self.is_cut = True
        if self._reading is not None:
            self._reading.cancel()
        self._fail()
        self._close()

    async def _word(self) -> str:
        """Return the next word of the other side, behind whatever its host says to everybody."""
        self.noise_bytes += len(await self._answers.readuntil(codec.MARK)) - len(codec.MARK)
        return (await self._answers.readuntil(b"\n")).decode(errors="replace").strip()

    async def _read(self) -> None:
        """Take the answers until the channel is cut, in whatever way that shows."""
        try:
            while True:
                (length,) = codec.LENGTH.unpack(await self._answers.readexactly(codec.LENGTH.size))
                if length > codec.MOST_BYTES:
                    break
                self._hand_on(json.loads(await self._answers.readexactly(length)))
        except Exception as error:  # noqa: BLE001 - each way to a host has errors of its own
            log.info("the channel to another host was cut", reason=in_short(error))
        finally:
            self.is_cut = True
            self._fail()

    def _hand_on(self, answer: Mapping[str, Any]) -> None:
        answered = self._asked.get(answer["id"])
        if answered is not None and not answered.done():
            answered.set_result(answer)

    def _fail(self) -> None:
        for answered in self._asked.values():
            if not answered.done():
                answered.set_exception(Cut("the channel was cut"))
