"""Sends requests about files to a job worker. A gateway that can reach the files answers them in its own process."""

from __future__ import annotations

import hashlib
import json
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from datetime import timedelta
from functools import partial
from typing import Any

from warrener.core.errors import BrokerUnavailableError, ConflictError, InvalidMessageError
from warrener.formats.json_utils import Json
from warrener.fs.threads import run_in_thread
from warrener.messages.base import split_into_batches
from warrener.messages.dispatches import UploadDownloadLink
from warrener.messages.file_requests import (
    InputQuery,
    JobQuery,
)
from warrener.messages.files import MAX_LAYERS, MAX_QUERIES, InputDigests, Layer
from warrener.messages.run_files import (
    LAYER_PAGE,
    AnswerQueries,
    FileAction,
    ListFiles,
    RememberPages,
    RunFileRequest,
    RunFileResponse,
)
from warrener.model.ids import new_token
from warrener.model.task_kinds import TaskKind
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.workers import WorkerRow
from warrener_services.control_plane.worker_requests import request_reply
from warrener_services.gateway.context import GatewayContext

REPLY_TIMEOUT_S = 10.0
"""A worker replies sooner than this, if only to say that the result is pending."""
_MAX_INLINE_LAYERS = 100
_LAYERS_PER_REQUEST = 1_000
_MAX_BATCH_BYTES = 256 * 1024
_MAX_SILENT_WORKERS = 2
_MAX_PAGE_ROUNDS = 3
_UPLOAD_URL_TTL = timedelta(hours=1)

_Sender = Callable[[RunFileRequest], Awaitable[RunFileResponse]]


class NoWorkerError(ConflictError):
    """No job worker has answered a request about files."""


class SiteFileClient:
    """Sends the requests of one operation. A worker that fails to answer one is not asked again.

    Args:
        gateway: The gateway.
        project: The project whose files are used.
        env_id: Identifies the variables of the local command that asks, which its jobs would inherit.
    """

    def __init__(self, gateway: GatewayContext, project: str, env_id: str | None = None) -> None:
        self._gateway = gateway
        self._project = project
        self._env_id = env_id
        self._pages: dict[str, list[Layer]] = {}
        self._silent: set[str] = set()

    def pack(self, layers: Sequence[Layer]) -> list[Layer]:
        """Return layers that fit into a message, and stand for these in the requests of this client."""
        if len(layers) <= _MAX_INLINE_LAYERS:
            return [*layers]
        pages = [[*layers[start : start + MAX_LAYERS]] for start in range(0, len(layers), MAX_LAYERS)]
        digests = [hashlib.sha256(json.dumps(page).encode()).hexdigest() for page in pages]
        self._pages.update(zip(digests, pages, strict=True))
        return [Layer(LAYER_PAGE, digest) for digest in digests]

    async def query_inputs(
        self, queries: Sequence[InputQuery], task_queue: str, near: RunRow | None = None
    ) -> list[InputDigests]:
        """Return the digests of what each of some jobs would read, as a worker computes them for the scheduler.

        Args:
            queries: Any number of queries. Use `pack` for their layers if there may be many.
            task_queue: The queue of the jobs.
            near: A run whose site has the manifests of the layers.

        Raises:
            NoWorkerError: If no job worker responds.
        """
        answers: dict[int, InputDigests] = {}
        by_code: dict[str | None, list[InputQuery]] = {}
        for index, query in enumerate(queries):
            code = query.job.get("code") if isinstance(query, JobQuery) else None
            by_code.setdefault(code, []).append(query.model_copy(update={"n": index}))
        for code, group in by_code.items():
            address = await self.sign_upload(code)
            for batch in split_into_batches(
                group, lambda query: len(query.model_dump_json()), max_items=MAX_QUERIES, max_size=_MAX_BATCH_BYTES
            ):
                while pending := [query for query in batch if query.n not in answers]:
                    response = await self.request(
                        near, task_queue, AnswerQueries(queries=pending), code_address=address
                    )
                    found = {answer.n: answer for answer in response.answers}
                    if pending[0].n not in found:
                        problem = response.error or "its inputs could not be examined"
                        found = {query.n: InputDigests(n=query.n, problem=problem) for query in pending}
                    answers |= {query.n: found[query.n] for query in pending if query.n in found}
        return [answers[index].model_copy(update={"n": query.n}) for index, query in enumerate(queries)]

    async def list_files(self, run: RunRow, layers: Sequence[Layer]) -> AsyncIterator[RunFileResponse]:
        """Yield the pages of the files in some manifests, which may be those of inputs."""
        for first in range(0, len(layers), _LAYERS_PER_REQUEST):
            batch = layers[first : first + _LAYERS_PER_REQUEST]
            start: int | None = 0
            while start is not None:
                page = await self.request(run, "", ListFiles(start=start), layers=batch)
                yield page
                start = page.next

    async def sign_upload(self, digest: Json) -> UploadDownloadLink | None:
        """Return the link with which a worker can download a workflow's uploaded files, if it has any."""
        project = self._project
        gateway = self._gateway
        if not digest or (row := await gateway.read(lambda tx: tx.uploads.get_manifest(project, digest))) is None:
            return None
        until_s = int((gateway.clock.now() + _UPLOAD_URL_TTL).timestamp())
        return UploadDownloadLink(manifest=digest, until_s=until_s, signature=row.sign(until_s))

    async def request(
        self,
        run: RunRow | None,
        task_queue: str,
        action: FileAction,
        /,
        *,
        wait: bool = True,
        only: WorkerRow | None = None,
        **fields: Any,
    ) -> RunFileResponse:
        """Send one `RunFileRequest`, and return the response.

        Args:
            run: The run whose site has the files.
            task_queue: The queue whose workers must answer, for a request about jobs. Otherwise it is empty.
            action: What to ask for.
            wait: Whether to repeat the request while its result is pending.
            only: The only worker to ask.
            **fields: The other fields of the request.

        Raises:
            NoWorkerError: If no job worker responds.
        """
        gateway = self._gateway
        response = None
        request = RunFileRequest(project=self._project, action=action, **{"id": new_token(gateway.rng), **fields})
        if not only and gateway.files and (gateway.examine_jobs or (not task_queue and await self._is_at_site(run))):
            examine = gateway.examine_jobs and partial(gateway.examine_jobs, task_queue, self._env_id)
            response = await self._exchange(partial(gateway.files.handle, examine_jobs=examine), request, wait=wait)
            if not response.is_unreachable or task_queue:
                return response
        for worker in [only] if only else await gateway.read(lambda tx: self._list_workers(tx, run, task_queue)):
            if len(self._silent) >= _MAX_SILENT_WORKERS and not only:
                break
            is_elsewhere = request.all_layers and run is not None and run.site not in (None, worker.site)
            own = request.model_copy(update={"to": worker.name, "run_site": run.site if run and is_elsewhere else ""})
            try:
                response = await self._exchange(partial(self._send, worker), own, wait=wait)
            except (TimeoutError, BrokerUnavailableError, InvalidMessageError):
                self._silent.add(worker.name)
                continue
            if not response.is_unreachable:
                break
        if response is None:
            where = f"at site {run.site}" if run and run.site and not task_queue else f"for {task_queue or 'the run'}"
            raise NoWorkerError(
                f"only a job worker can read the files, but none {where} is responding; see `warrener workers`"
            )
        return response

    async def _is_at_site(self, run: RunRow | None) -> bool:
        assert self._gateway.files is not None
        stores = self._gateway.files.stores
        is_same = run is not None and run.site == stores.site.name
        return bool(stores.storage) or (
            is_same and await run_in_thread(stores.site.get_store_dir(self._project).is_dir)
        )

    def _list_workers(self, tx: Transaction, run: RunRow | None, task_queue: str) -> list[WorkerRow]:
        """Return the job workers that can answer, best first, and at most two that serve the same queues."""
        now = self._gateway.clock.now()
        location = None if run is None else run.location
        similar: dict[object, list[WorkerRow]] = {}
        for worker in sorted(
            tx.workers.list_serving(self._project, now), key=lambda w: (not w.is_at(location), w.name)
        ):
            is_suitable = task_queue in worker.task_queues if task_queue else not location or worker.is_at(location)
            if worker.kind == TaskKind.JOB and worker.is_responsive(now) and is_suitable:
                similar.setdefault(frozenset(worker.task_queues), []).append(worker)
        return [worker for group in similar.values() for worker in group[:2] if worker.name not in self._silent]

    async def _exchange(self, send: _Sender, request: RunFileRequest, *, wait: bool) -> RunFileResponse:
        for _ in range(_MAX_PAGE_ROUNDS):
            while (response := await send(request)).is_pending and wait:
                pass
            if not response.unknown_pages:
                return response
            for digest in {*response.unknown_pages} & self._pages.keys():
                action = RememberPages(pages={digest: self._pages[digest]})
                await send(RunFileRequest(to=request.to, project=self._project, action=action))
        return RunFileResponse(error="the list of the run's outputs is too long")

    async def _send(self, worker: WorkerRow, request: RunFileRequest) -> RunFileResponse:
        gateway = self._gateway
        return await request_reply(
            gateway.broker,
            gateway.name,
            worker.name,
            request.model_copy(update={"token": new_token(gateway.rng)}),
            RunFileResponse,
            pools=await gateway.read(lambda tx: tx.pools.load()),
            timeout_s=REPLY_TIMEOUT_S,
        )
