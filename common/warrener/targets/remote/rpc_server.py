"""The loop of a program on the other host: questions come on the standard input, and each method answers one."""

from __future__ import annotations

import asyncio
import json
import os
import sys
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from warrener.core.errors import Fenced, TaskFailed
from warrener.targets.base import NoRoom
from warrener.targets.remote import codec

_MOST_WAITING_BYTES = 1024 * 1024


def answer_by(served: object) -> None:
    """Answer questions by the methods of their names, until the channel is cut."""
    answers = os.dup(1)
    os.dup2(2, 1)  # the log of this program is no answer
    asyncio.run(_serve(served, answers))


async def _serve(served: object, answers: int) -> None:
    """Answer all questions at a time. The number of a question, sent again by itself, takes it back."""
    loop = asyncio.get_running_loop()
    asked = asyncio.StreamReader(limit=_MOST_WAITING_BYTES)
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(asked), sys.stdin)
    transport, protocol = await loop.connect_write_pipe(asyncio.streams.FlowControlMixin, os.fdopen(answers, "wb"))
    writer = asyncio.StreamWriter(transport, protocol, None, loop)
    working: dict[int, asyncio.Task[None]] = {}
    while True:
        try:
            (length,) = codec.LENGTH.unpack(await asked.readexactly(codec.LENGTH.size))
            question = json.loads(await asked.readexactly(length))
        except asyncio.IncompleteReadError:
            break
        number = question["id"]
        if "do" in question:
            working[number] = asyncio.create_task(_answer(getattr(served, question["do"]), question, writer))
            working[number].add_done_callback(partial(working.pop, number))
        elif number in working:
            working[number].cancel()
    for task in working.values():
        task.cancel()


async def _answer(act: Callable[..., Awaitable[Any]], question: dict[str, Any], writer: asyncio.StreamWriter) -> None:
    try:
        answer = {"is": await act(**question["with"])}
    except TaskFailed as error:
        answer = {"failed": [error.cause, str(error), error.blames_host]}
    except Fenced as error:
        answer = {"fenced": str(error)}
    except NoRoom as error:
        answer = {"no_room": str(error)}
    except Exception as error:  # noqa: BLE001 - told over there
        is_plain = isinstance(error, OSError)
        answer = {"broke": str(error) if is_plain else f"{type(error).__name__}: {error}", "os_error": is_plain}
    writer.write(codec.frame({"id": question["id"], **answer}))
    await writer.drain()
