"""Runs of one workflow that are submitted while a request is under way travel together in the next one.

No run waits for others, and each caller gets the answer or the error of its own run.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field

from warrener.api.base import LIMIT
from warrener.api.runs import RunAsked, Submitted, SubmittedRun
from warrener.client import requests, responses
from warrener.client.requests import Ask
from warrener.core.errors import GatewayUnavailable, InvalidWorkflow
from warrener.core.json_utils import Json

_MOST_CHARACTERS = 256 * 1024
"""The longest request, if it has several runs."""
_OF_ONE = re.compile(r"runs\[(\d+)\](?:: |\.)")
"""The beginning of a problem that belongs to one run of several."""


@dataclass(slots=True, eq=False)
class _PendingRun:
    run: str
    unwanted: Callable[[str], None] | None = None
    answer: asyncio.Future[SubmittedRun] = field(default_factory=asyncio.Future)


class Together:
    """The runs that a client on asyncio submits one by one."""

    def __init__(self, ask: Callable[[Ask], Awaitable[Json]]) -> None:
        self._ask = ask
        self._lines: dict[tuple[str, str], list[_PendingRun]] = {}
        self._sending: set[asyncio.Task[None]] = set()

    async def submit(
        self, definition: str, owner: str, run: RunAsked, *, unwanted: Callable[[str], None] | None = None
    ) -> SubmittedRun:
        """Submit a run of a definition (JSON); returns when it is committed.

        `unwanted` hears of the run if this was cancelled, and the run is accepted all the same.
        """
        asked = _PendingRun(requests.written(run), unwanted)
        line = self._lines.get((definition, owner))
        if line is None:
            line = self._lines[definition, owner] = []
            task = asyncio.create_task(self._send_all(definition, owner, line))
            self._sending.add(task)
            task.add_done_callback(self._sending.discard)
        line.append(asked)
        try:
            return await asked.answer
        except asyncio.CancelledError:
            if unwanted and not asked.answer.cancelled() and not asked.answer.exception():  # it came just now
                unwanted(asked.answer.result().id)
            raise

    async def close(self) -> None:
        """Give up the runs without an answer."""
        for task in self._sending:
            task.cancel()
        await asyncio.gather(*self._sending, return_exceptions=True)
        for line in self._lines.values():
            _fail(line, _closed())

    async def _send_all(self, definition: str, owner: str, line: list[_PendingRun]) -> None:
        batch: Sequence[_PendingRun] = ()
        try:
            while line:
                batch = _next(line)
                await self._send(definition, owner, batch)
        finally:
            del self._lines[definition, owner]
            _fail((*batch, *line), _closed())  # has no effect on an answered run

    async def _send(self, definition: str, owner: str, batch: Sequence[_PendingRun]) -> None:
        """Submit some runs; a refused run does not keep the others out."""
        batch = [asked for asked in batch if not asked.answer.done()]  # no caller waits for the other runs any more
        if not batch:
            return
        try:
            answer = await self._ask(requests.submission_of(definition, owner, [asked.run for asked in batch]))
            answered = list(zip(batch, responses.read(Submitted, answer).runs, strict=True))
        except Exception as error:  # noqa: BLE001 - whoever asked hears of it
            own = _own_problems(error, len(batch))
            if not own:
                _fail(batch, error)
                return
            for n, problems in own.items():
                _fail([batch[n]], InvalidWorkflow(problems))
            await self._send(definition, owner, batch)
            return
        for asked, run in answered:
            if not asked.answer.done():
                asked.answer.set_result(run)
            elif asked.unwanted:
                asked.unwanted(run.id)


def _next(line: list[_PendingRun]) -> Sequence[_PendingRun]:
    characters = number = 0
    for asked in line[:LIMIT]:
        characters += len(asked.run)
        if number and characters > _MOST_CHARACTERS:
            break
        number += 1
    batch = line[:number]
    del line[:number]
    return batch


def _fail(batch: Sequence[_PendingRun], error: Exception) -> None:
    for asked in batch:
        if not asked.answer.done():
            asked.answer.set_exception(error)


def _closed() -> GatewayUnavailable:
    return GatewayUnavailable(
        "the client was closed before the gateway had answered, so the run may be accepted or not; submit it again with"
        " its key"
    )


def _own_problems(error: Exception, runs: int) -> dict[int, list[str]]:
    """Return the problems of single runs by their place in the request; none if the whole request is at fault."""
    own: dict[int, list[str]] = {}
    if runs == 1:
        return own
    for problem in error.problems if isinstance(error, InvalidWorkflow) else ():
        found = _OF_ONE.match(problem)
        if found is None or int(found[1]) >= runs:  # a workflow may have a field `runs[7]`
            return {}
        own.setdefault(int(found[1]), []).append(problem[found.end() :])
    return own
