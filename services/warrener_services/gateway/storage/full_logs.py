"""Fetch a job's complete log from its site, one page at a time, by sending requests to a worker over the broker."""

from __future__ import annotations

import asyncio
from datetime import datetime

from warrener.api.tasks import FullLogChunkView, FullLogPageView
from warrener.core.errors import BrokerUnavailableError, ConflictError, InvalidMessageError, NotFoundError
from warrener.messages.reports import FullLogPage, FullLogRequest
from warrener.model.ids import AttemptRef, WorkerName, new_token
from warrener.model.task_kinds import TaskKind
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.worker_requests import request_reply
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.queries.runs import LogSource, find_log_source, find_task

REPLY_TIMEOUT_S = 10.0
_STORED_LOG_HINT = "omit --full to see the start and the end of the log of {}"


async def fetch_full_log_page(
    gateway: GatewayContext, run: str, name: str, attempt: int | None, start: int
) -> FullLogPageView:
    """Fetch one page of the complete log of an attempt.

    Raises:
        NotFoundError: If the site keeps no more of the log than the database does.
        ConflictError: If no job worker at the site responds.
    """
    (ref, number, *_), worker, row = await gateway.read(lambda tx: _locate_attempt(tx, run, name, attempt))
    if gateway.read_full_log is not None and not gateway.has_scheduler:
        page = await asyncio.to_thread(gateway.read_full_log, ref, start)
    else:
        chosen_worker = await gateway.read(lambda tx: choose_job_worker(tx, worker, row, gateway.clock.now()))
        page = None if chosen_worker is None else await _request_page(gateway, chosen_worker, ref, start)
        if page is None:
            raise ConflictError(
                f"the full log of {name} is at site {row.site or '?'}, but no job worker there is responding; "
                f"see `warrener workers`. In the meantime, {_STORED_LOG_HINT.format(name)}"
            )
    if page is None or not page.available:
        raise NotFoundError(
            f"the site has no fuller log for attempt {number} of {name} than the database has; omit --full"
        )
    chunks = [FullLogChunkView.from_row(chunk) for chunk in page.chunks]
    return FullLogPageView(attempt=number, chunks=chunks, next=page.next)


def _locate_attempt(tx: Transaction, run: str, name: str, attempt: int | None) -> tuple[LogSource, str | None, RunRow]:
    """Return the attempt, the worker that ran it, and its run."""
    row, task = find_task(tx, run, name)
    if task.kind != TaskKind.JOB:
        raise NotFoundError(
            f"{name} is not a job, and full logs are kept only for jobs; {_STORED_LOG_HINT.format('this task')}"
        )
    source = find_log_source(tx, task, attempt)
    earlier = {item.attempt: item.worker for item in tx.tasks.list_attempts(task.ref)}
    worker = task.worker if source.is_cached or source.ref.attempt == task.attempt else earlier.get(source.ref.attempt)
    return source, worker, row


def choose_job_worker(tx: Transaction, worker: str | None, run: RunRow, now: datetime) -> WorkerName | None:
    """Choose the worker that ran the attempt, or else another worker at its site, which shares the same files."""
    live_workers = [
        item
        for item in tx.workers.list_serving(run.project, now)
        if item.kind == TaskKind.JOB and item.is_responsive(now)
    ]
    own = [item for item in live_workers if item.name == worker]
    others = [item for item in live_workers if item.is_at(run.location)]
    return (own or others)[0].name if own or others else None


async def _request_page(gateway: GatewayContext, worker: WorkerName, ref: AttemptRef, start: int) -> FullLogPage | None:
    """Request a page from a worker. Return `None` if no valid reply arrives in time."""
    request = FullLogRequest(
        to=worker, run=ref.run, n=ref.n, attempt=ref.attempt, worker=worker, start=start, token=new_token(gateway.rng)
    )
    pools = await gateway.read(lambda tx: tx.pools.load())
    try:
        return await request_reply(
            gateway.broker, gateway.name, worker, request, FullLogPage, pools=pools, timeout_s=REPLY_TIMEOUT_S
        )
    except (TimeoutError, BrokerUnavailableError, InvalidMessageError):
        return None
