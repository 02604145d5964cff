"""Collect the events of the audit log, and write them to the database in batches.

`middleware/audit.py` creates an event for every request that may change something, so a route needs no code for it.
Code that learns more about a request, such as the project of its object, adds that with the functions in this module.
They have no effect inside a transaction, which may run in another thread.

No request waits for its event to be written. A gateway that is killed therefore loses the events of its last moment.

Anyone who can reach the gateway can have requests rejected at any rate. Rejections beyond an hourly limit are therefore
only counted. Each user has their own limit, so that nobody can hide the attempts of another user.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from contextvars import ContextVar
from dataclasses import asdict, dataclass, field
from datetime import datetime, timedelta

import structlog

from warrener.core.errors import StoreRejectedError, UnavailableError
from warrener.runtime.component_restarts import run_with_restarts
from warrener_services.control_plane.db.rows.audit import MIN_REJECTED_STATUS, AuditEventRow

log = structlog.get_logger(__name__)

MAX_REJECTIONS_PER_USER = 1_000
"""The number of rejected requests that are recorded per hour. All anonymous clients count as one user."""
MAX_REJECTIONS_PER_ADDRESS = 250
"""The part of the anonymous clients' limit that one address can use."""
MAX_PENDING_EVENTS = 20_000
"""The number of events that are kept in memory while the database is unavailable. Further ones are only counted."""
_REJECTION_WINDOW = timedelta(hours=1)
_SUMMARY_INTERVAL = timedelta(minutes=1)
_BATCHING_S = 0.5
_STOP_TIMEOUT_S = 2.0


@dataclass(slots=True)
class AuditedRequest:
    """What the gateway has learned about a request while handling it.

    Attributes:
        user: The user who has logged in with the request.
        runs: The projects that the request concerns, each with the IDs of the runs that it concerns there.
        forbidden_runs: Likewise, the runs that a bulk command has left out because the caller may not change them.
        objects: The objects that a file has created or changed, as `KIND/NAME`, by project.
        workflow: The name of the workflow that the request has deployed.
    """

    user: str = ""
    workflow: str = ""
    runs: dict[str, list[str]] = field(default_factory=dict)
    objects: dict[str, list[str]] = field(default_factory=dict)
    forbidden_runs: dict[str, list[str]] = field(default_factory=dict)


audited_request: ContextVar[AuditedRequest | None] = ContextVar("audited_request", default=None)


def add_audit_project(project: str, runs: Iterable[str] = (), *, is_forbidden: bool = False) -> None:
    """Show the current request in a project's audit log, with the IDs of the project's runs that it concerns."""
    if (request := audited_request.get()) is not None:
        (request.forbidden_runs if is_forbidden else request.runs).setdefault(project, []).extend(runs)


def add_audit_objects(project: str, objects: Iterable[str]) -> None:
    """Record the objects that the current request has changed in a project, which is empty for the installation."""
    if (request := audited_request.get()) is not None:
        request.objects.setdefault(project, []).extend(objects)


def set_audit_user(user: str) -> None:
    """Attribute the current request to the user who has logged in with it."""
    if (request := audited_request.get()) is not None:
        request.user = user


def set_audit_workflow(workflow: str) -> None:
    """Record which workflow the current request has deployed. Its name is known only after parsing."""
    if (request := audited_request.get()) is not None:
        request.workflow = workflow


class AuditWriter:
    """Buffers the audit events of one gateway, and writes them in batches."""

    def __init__(
        self, write: Callable[[Sequence[AuditEventRow]], Awaitable[None]], now: Callable[[], datetime]
    ) -> None:
        """Create a writer. `write` commits a batch, or raises `UnavailableError`."""
        self._write = write
        self.now = now
        self._pending: list[AuditEventRow] = []
        self._omitted: Counter[tuple[str, int]] = Counter()
        self._user_rejections: Counter[str] = Counter()
        self._address_rejections: Counter[str] = Counter()
        self._window_ends_at: datetime | None = None
        self._summary_due_at: datetime | None = None
        self._has_work = asyncio.Event()
        self._lock = asyncio.Lock()

    def record(self, user: str, address: str, status: int, build: Callable[[], Iterable[AuditEventRow]]) -> None:
        """Queue the events that `build` returns for one request, or only count the request if it exceeds a limit."""
        is_full = len(self._pending) >= MAX_PENDING_EVENTS
        if is_full or (status >= MIN_REJECTED_STATUS and not self._admit_rejection(user, address)):
            self._omitted[user, status] += 1
            self._summary_due_at = self._summary_due_at or self.now() + _SUMMARY_INTERVAL
        else:
            self._pending.extend(build())
        self._has_work.set()

    def _admit_rejection(self, user: str, address: str) -> bool:
        if self._window_ends_at is None or self.now() >= self._window_ends_at:
            self._window_ends_at = self.now() + _REJECTION_WINDOW
            self._user_rejections.clear()
            self._address_rejections.clear()
        if self._user_rejections[user] >= MAX_REJECTIONS_PER_USER:
            return False
        if not user:
            if self._address_rejections[address] >= MAX_REJECTIONS_PER_ADDRESS:
                return False
            self._address_rejections[address] += 1
        self._user_rejections[user] += 1
        return True

    async def flush(self) -> None:
        """Write the queued events. Raise `UnavailableError`, and keep them, if the database is unavailable."""
        async with self._lock:
            is_summary_due = self._summary_due_at is not None and self.now() >= self._summary_due_at
            if is_summary_due and len(self._pending) < MAX_PENDING_EVENTS:
                self._queue_summaries()
            if batch := self._pending.copy():
                try:
                    await self._write(batch)
                except StoreRejectedError:  # A retry would fail too, and would hold back all later events.
                    _log_events(batch)
                del self._pending[: len(batch)]

    def _queue_summaries(self) -> None:
        for (user, status), requests in self._omitted.items():
            self._pending.append(AuditEventRow(self.now(), user, "", "", "", "", "", status, requests=requests))
        self._omitted.clear()
        self._summary_due_at = None

    @asynccontextmanager
    async def start(self) -> AsyncIterator[None]:
        """Write batches in the background within the context, and the remaining events at its end."""
        writing = asyncio.create_task(run_with_restarts("audit log writer", self._write_forever))
        try:
            yield
        finally:
            try:
                await self._close()  # Cancelling a write first would leave it unknown whether its batch was stored.
            finally:
                writing.cancel()
                await asyncio.wait([writing])

    async def _write_forever(self) -> None:
        while True:
            await self._has_work.wait()
            await asyncio.sleep(_BATCHING_S)
            with suppress(UnavailableError):
                await self.flush()
            if not self._pending and not self._omitted:
                self._has_work.clear()

    async def _close(self) -> None:
        """Write the remaining events, to the gateway's log if the database is unavailable."""
        self._queue_summaries()
        with suppress(UnavailableError, TimeoutError):
            async with asyncio.timeout(_STOP_TIMEOUT_S):
                await self.flush()
        _log_events(self._pending)
        self._pending.clear()


def _log_events(rows: Iterable[AuditEventRow]) -> None:
    for row in rows:
        log.warning("cannot store an audit event", **asdict(row) | {"at": row.at.isoformat()})
