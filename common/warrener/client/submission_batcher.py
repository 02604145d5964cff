"""Combines concurrent submissions of the same workflow into batches.

Runs that are submitted while a request is in flight are sent together in the next request. No run is delayed to fill a
batch, and each caller receives the result or the error of its own run.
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
from warrener.formats.json_utils import Json
from warrener.messages.base import split_into_batches

_MAX_BATCH_CHARS = 256 * 1024
"""The maximum size of a request that contains several runs."""
_RUN_PROBLEM_PREFIX = re.compile(r"runs\[(\d+)\](?:: |\.)")
"""The prefix of an error message that refers to one run of a batch."""


@dataclass(slots=True, eq=False)
class _QueuedRunSubmission:
    run: str
    on_abandoned: Callable[[str], None] | None = None
    future: asyncio.Future[SubmittedRun] = field(default_factory=asyncio.Future)


class RunSubmissionBatcher:
    """Batches the runs that an `AsyncClient` submits individually."""

    def __init__(self, send_request: Callable[[HttpRequest], Awaitable[Json]]) -> None:
        self._send_request = send_request
        self._queues: dict[tuple[str, str | None], list[_QueuedRunSubmission]] = {}
        self._send_tasks: set[asyncio.Task[None]] = set()

    async def submit(self, definition: str, owner: str | None, run: RunRequest) -> SubmittedRun:
        """Submit one run of a definition that is JSON text, and return when it is committed."""
        return await self.submit_text(definition, owner, requests.serialize_run(run))

    async def submit_text(
        self, definition: str, owner: str | None, run: str, on_abandoned: Callable[[str], None] | None = None
    ) -> SubmittedRun:
        """Do what `submit` does for a run that has been serialized.

        `on_abandoned` gets the run's ID if this call is cancelled, but the run is accepted anyway.
        """
        pending = _QueuedRunSubmission(run, on_abandoned)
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
            # The response arrived just before the cancellation.
            if on_abandoned and not pending.future.cancelled() and not pending.future.exception():
                on_abandoned(pending.future.result().id)
            raise

    async def close(self) -> None:
        """Stop sending, and fail all submissions that have not received a response."""
        for task in self._send_tasks:
            task.cancel()
        await asyncio.gather(*self._send_tasks, return_exceptions=True)
        for queue in self._queues.values():
            _fail_batch(queue, _build_closed_error())

    async def _send_all(self, definition: str, owner: str | None, queue: list[_QueuedRunSubmission]) -> None:
        batch: Sequence[_QueuedRunSubmission] = ()
        try:
            while queue:
                batch = next(
                    split_into_batches(
                        queue, lambda one: len(one.run), max_items=MAX_PAGE_SIZE, max_size=_MAX_BATCH_CHARS
                    )
                )
                del queue[: len(batch)]
                await self._send(definition, owner, batch)
        finally:
            del self._queues[definition, owner]
            _fail_batch((*batch, *queue), _build_closed_error())  # This does not affect runs that have a result.

    async def _send(self, definition: str, owner: str | None, batch: Sequence[_QueuedRunSubmission]) -> None:
        """Submit a batch. If the gateway rejects individual runs, resubmit the others."""
        batch = [
            pending for pending in batch if not pending.future.done()
        ]  # Skip the runs that no caller is waiting for.
        if not batch:
            return
        try:
            response = await self._send_request(
                requests.build_raw_submission(definition, owner, [pending.run for pending in batch])
            )
            results = list(zip(batch, responses.parse_view(SubmitResponse, response).runs, strict=True))
        except Exception as error:  # noqa: BLE001 - the exception is passed on to the callers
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


def _fail_batch(batch: Sequence[_QueuedRunSubmission], error: Exception) -> None:
    for pending in batch:
        if not pending.future.done():
            pending.future.set_exception(error)


def _build_closed_error() -> GatewayUnavailableError:
    return GatewayUnavailableError(
        "the client was closed before the gateway responded, so the run may or may not have been accepted; "
        "submit it again with the same key"
    )


def _split_problems_by_run(error: Exception, runs: int) -> dict[int, list[str]]:
    """Group the validation messages of a rejected batch by the index of the run that they refer to.

    The result is empty if the error concerns the whole request.
    """
    by_run: dict[int, list[str]] = {}
    if runs == 1:
        return by_run
    for problem in error.problems if isinstance(error, InvalidWorkflowError) else ():
        found = _RUN_PROBLEM_PREFIX.match(problem)
        if found is None or int(found[1]) >= runs:  # The problem may concern a workflow field named `runs[7]`.
            return {}
        by_run.setdefault(int(found[1]), []).append(problem[found.end() :])
    return by_run
