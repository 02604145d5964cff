"""Asks a job worker about files on behalf of a dry run, because the gateway shares no files with the workers."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import timedelta

from warrener.core.errors import BrokerUnavailableError, InvalidMessageError
from warrener.core.ids import AttemptRef, RunId, new_token
from warrener.core.json_utils import Json
from warrener.core.task_kinds import TaskKind
from warrener.core.task_queues import TaskQueue
from warrener.db.base import Transaction
from warrener.db.rows.workers import WorkerRow
from warrener.messages.base import AttemptScopedModel
from warrener.messages.cache import CacheProbeRequest, CacheProbeResponse
from warrener.messages.dispatches import CodePackageDownloadLink
from warrener.runtime.messaging import request_reply
from warrener_services.gateway.context import GatewayContext

REPLY_TIMEOUT_S = 10.0
"""A worker replies sooner than this, if only to say that it is still reading files."""
_PACKAGE_URL_TTL = timedelta(hours=1)


class NoWorkerError(Exception):
    """No job worker has answered a question about files."""


class CacheProbeClient:
    """Sends the questions of one dry run. A worker that fails to answer one is not asked again."""

    def __init__(self, gateway: GatewayContext, project: str) -> None:
        self._gateway, self._project = gateway, project
        self._silent: set[str] = set()

    async def probe(
        self, task_queue: TaskQueue, holders: Sequence[AttemptRef], *, near: RunId | None = None, **fields: Json
    ) -> CacheProbeResponse:
        """Send one `CacheProbeRequest`, and return the final response.

        Args:
            task_queue: The queue of the task that the question is about. Its workers are preferred.
            holders: The attempts whose outputs the question is about.
            near: A run whose site has the files. The default is the run of the first holder.
            **fields: The other fields of the request.

        Raises:
            NoWorkerError: If no job worker answers.
        """
        gateway, code = self._gateway, (fields.get("job") or {}).get("code")
        request = CacheProbeRequest(
            token=new_token(gateway.rng),
            probe=new_token(gateway.rng),
            project=self._project,
            task_queue=task_queue,
            holders=[AttemptScopedModel(**holder._asdict()) for holder in holders],
            code_address=await gateway.read(lambda tx: self._sign_package(tx, code)) if code else None,
            **fields,
        )
        if gateway.probe_cache is not None:
            return await gateway.probe_cache(request)
        run = near or next((holder.run for holder in holders), None)
        for worker in await gateway.read(lambda tx: self._list_workers(tx, task_queue, run)):
            try:
                return await self._send_probe(worker, request)
            except (TimeoutError, BrokerUnavailableError, InvalidMessageError):
                self._silent.add(worker.name)
        raise NoWorkerError

    def _sign_package(self, tx: Transaction, digest: str) -> CodePackageDownloadLink | None:
        if (package := tx.packages.get_complete(self._project, digest)) is None:
            return None
        until_s = int((self._gateway.clock.now() + _PACKAGE_URL_TTL).timestamp())
        return CodePackageDownloadLink(chunks=len(package.chunks), until_s=until_s, signature=package.sign(until_s))

    def _list_workers(self, tx: Transaction, task_queue: TaskQueue, near: RunId | None) -> list[WorkerRow]:
        """Return the two best job workers to ask."""
        now, location = self._gateway.clock.now(), None
        if near is not None and (run := tx.runs.load([near]).get(near)) is not None:
            location = run.location
        workers = [
            worker
            for worker in tx.workers.list_serving(self._project, now)
            if worker.kind == TaskKind.JOB and worker.is_responsive(now)
        ]
        workers.sort(key=lambda worker: (not worker.is_at(location), task_queue not in worker.task_queues, worker.name))
        return [worker for worker in workers[:2] if worker.name not in self._silent]

    async def _send_probe(self, worker: WorkerRow, request: CacheProbeRequest) -> CacheProbeResponse:
        gateway = self._gateway
        while True:
            response = await request_reply(
                gateway.broker,
                gateway.name,
                worker.name,
                request.model_copy(update={"token": new_token(gateway.rng)}),
                CacheProbeResponse,
                pools=await gateway.read(lambda tx: tx.pools.load()),
                timeout_s=REPLY_TIMEOUT_S,
            )
            if not response.is_pending:
                return response
