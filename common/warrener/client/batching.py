"""Runs of one workflow that are submitted while a request is under way travel together in the next one.

No run waits for others, and each caller gets the answer or the error of its own run.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field

from warrener.api.base import MAX_PAGE_SIZE
from warrener.api.runs import RunRequest, SubmitResponse, SubmittedRun
from warrener.client import requests, responses
from warrener.client.requests import HttpRequest
from warrener.core.errors import GatewayUnavailableError, InvalidWorkflowError
from warrener.core.json_utils import Json

_MAX_BATCH_CHARS = 256 * 1024
"""The longest request, if it has several runs."""
_RUN_PROBLEM_PREFIX = re.compile(r"runs\[(\d+)\](?:: |\.)")
"""The beginning of a problem that belongs to one run of several."""


@dataclass(slots=True, eq=False)
class _PendingRun:
    run: str
    on_abandoned: Callable[[str], None] | None = None
    future: asyncio.Future[SubmittedRun] = field(default_factory=asyncio.Future)


class SubmissionBatcher:
    """The runs that a client on asyncio submits one by one."""

    def __init__(self, send_request: Callable[[HttpRequest], Awaitable[Json]]) -> None:
        self._send_request = send_request
        self._queues: dict[tuple[str, str], list[_PendingRun]] = {}
        self._send_tasks: set[asyncio.Task[None]] = set()

    async def submit(
        self, definition: str, owner: str, run: RunRequest, *, on_abandoned: Callable[[str], None] | None = None
    ) -> SubmittedRun:
        """Submit a run of a definition (JSON); returns when it is committed.

        `unwanted` hears of the run if this was cancelled, and the run is accepted all the same.
        """
        pending = _PendingRun(requests.serialize_run(run), on_abandoned)
        queue = self._queues.get((definition, owner))
        if queue is None:
            queue = self._queues[definition, owner] = []
            task = asyncio.create_task(self._send_all(definition, owner, queue))
            self._send_tasks.add(task)
            task.add_done_callback(self._send_tasks.discard)
        queue.append(pending)
        try:
            return await pending.future
        except asyncio.CancelledError:
            if on_abandoned and not pending.future.cancelled() and not pending.future.exception():  # it came just now
                on_abandoned(pending.future.result().id)
            raise

    async def close(self) -> None:
        """Give up the runs without an answer."""
        for task in self._send_tasks:
            task.cancel()
        await asyncio.gather(*self._send_tasks, return_exceptions=True)
        for queue in self._queues.values():
            _fail_batch(queue, _build_closed_error())

    async def _send_all(self, definition: str, owner: str, queue: list[_PendingRun]) -> None:
        batch: Sequence[_PendingRun] = ()
        try:
            while queue:
                batch = _take_batch(queue)
                await self._send(definition, owner, batch)
        finally:
            del self._queues[definition, owner]
            _fail_batch((*batch, *queue), _build_closed_error())  # has no effect on an answered run

    async def _send(self, definition: str, owner: str, batch: Sequence[_PendingRun]) -> None:
        """Submit some runs; a refused run does not keep the others out."""
        batch = [
            pending for pending in batch if not pending.future.done()
        ]  # no caller waits for the other runs any more
        if not batch:
            return
        try:
            response = await self._send_request(
                requests.build_raw_submission(definition, owner, [pending.run for pending in batch])
            )
            results = list(zip(batch, responses.parse_view(SubmitResponse, response).runs, strict=True))
        except Exception as error:  # noqa: BLE001 - whoever asked hears of it
            by_run = _split_problems_by_run(error, len(batch))
            if not by_run:
                _fail_batch(batch, error)
                return
            for n, problems in by_run.items():
                _fail_batch([batch[n]], InvalidWorkflowError(problems))
            await self._send(definition, owner, batch)
            return
        for pending, run in results:
            if not pending.future.done():
                pending.future.set_result(run)
            elif pending.on_abandoned:
                pending.on_abandoned(run.id)


def _take_batch(queue: list[_PendingRun]) -> Sequence[_PendingRun]:
    characters = count = 0
    for pending in queue[:MAX_PAGE_SIZE]:
        characters += len(pending.run)
        if count and characters > _MAX_BATCH_CHARS:
            break
        count += 1
    batch = queue[:count]
    del queue[:count]
    return batch


def _fail_batch(batch: Sequence[_PendingRun], error: Exception) -> None:
    for pending in batch:
        if not pending.future.done():
            pending.future.set_exception(error)


def _build_closed_error() -> GatewayUnavailableError:
    return GatewayUnavailableError(
        "the client was closed before the gateway had answered, so the run may be accepted or not; submit it again with"
        " its key"
    )


def _split_problems_by_run(error: Exception, runs: int) -> dict[int, list[str]]:
    """Return the problems of single runs by their place in the request; none if the whole request is at fault."""
    by_run: dict[int, list[str]] = {}
    if runs == 1:
        return by_run
    for problem in error.problems if isinstance(error, InvalidWorkflowError) else ():
        found = _RUN_PROBLEM_PREFIX.match(problem)
        if found is None or int(found[1]) >= runs:  # a workflow may have a field `runs[7]`
            return {}
        by_run.setdefault(int(found[1]), []).append(problem[found.end() :])
    return by_run
