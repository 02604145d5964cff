"""The worker's side of leases, which stops an attempt in time if no scheduler extends its lease.

A lease counts from when the answered message was sent, on a clock that keeps running while the host is suspended. It
therefore expires on the worker before it expires on the scheduler, no matter how long the reply took.
"""

from __future__ import annotations

import asyncio
import math

import structlog

from warrener.core.concurrency import wait_for_event
from warrener.fs.threads import LoopCallback
from warrener.messages.dispatches import LeaseExtension
from warrener.model.ids import AttemptRef
from warrener.worker.executor import RecoverableExecutor, TaskExecutor
from warrener.worker.instance_context import WorkerInstanceContext
from warrener.worker.models import ActiveAttempt
from warrener.worker.persistence.restart_history import WorkerRestartHistory

log = structlog.get_logger("warrener.worker")


def get_lease_margin_s(lease_s: float) -> float:
    """Return how long before its lease expires an attempt is stopped: 5 s, or less for short leases."""
    return min(5.0, max(0.5, lease_s / 6))


class AttemptLeaseTracker:
    """Tracks the leases of the attempts that this worker holds."""

    def __init__(self, instance: WorkerInstanceContext, executor: TaskExecutor, history: WorkerRestartHistory) -> None:
        self._instance = instance
        self._history = history
        self._recoverable_executor = executor if isinstance(executor, RecoverableExecutor) else None
        self._changed = asyncio.Event()
        self.held: dict[AttemptRef, ActiveAttempt] = {}
        self.shortened = asyncio.Event()
        """Set when a new attempt has a shorter lease or there is news, so that heartbeats may be needed sooner."""
        self.has_news = False
        """Whether an attempt has requested a heartbeat since the last one."""
        self._shortest_s = math.inf
        self._next_check_s = math.inf
        """When `enforce_expiry` checks next. A check scans all attempts, so new ones trigger it only if needed."""

    def hold(self, attempt: ActiveAttempt) -> None:
        """Start tracking an attempt's lease."""
        self.held[attempt.ref] = attempt
        attempt.assignment.request_heartbeat = LoopCallback(self._request_heartbeat)
        if self._history.needs_token and attempt.assignment.instance_id == self._instance.identity.instance_id:
            self._instance.spawn(self._history.save_token(attempt.ref, attempt.assignment.token))
        if attempt.dispatch.lease_s < self._shortest_s:
            self.shortened.set()
        self._wake_if_due_sooner(attempt)

    def _request_heartbeat(self) -> None:
        if not self.has_news:
            self.has_news = True
            self.shortened.set()

    def _wake_if_due_sooner(self, attempt: ActiveAttempt) -> None:
        if (fence_s := self._get_fence_time_s(attempt)) is not None and fence_s < self._next_check_s:
            self._changed.set()

    def get_shortest_lease_s(self) -> float:
        """Return the shortest lease duration among this worker's attempts, or infinity if it has none.

        The `shortened` event is set when an attempt with a shorter lease is added later.
        """
        self._shortest_s = min((attempt.dispatch.lease_s for attempt in self.held.values()), default=math.inf)
        return self._shortest_s

    async def wait_for_instance_token(self) -> None:
        """If this worker's jobs outlive it, wait until it has saved a token that can later prove that it has exited.

        Such jobs have no lease that expires. Without the token, an attempt that is granted just before this worker dies
        would stay assigned to it forever.
        """
        if self._instance.identity.detached_jobs:
            await self._history.token_saved.wait()

    def release(self, attempt: ActiveAttempt) -> None:
        if self.held.get(attempt.ref) is attempt:
            del self.held[attempt.ref]

    def has_time_left(self, lease_until_s: float, lease_s: float) -> bool:
        """Return whether enough of a lease remains for work to start or continue."""
        return self._instance.clock.uptime_s() < lease_until_s - get_lease_margin_s(lease_s)

    def extend(self, extension: LeaseExtension, sent_s: float) -> None:
        """Renew the leases that a scheduler's reply lists, counting from when the answered heartbeat was sent."""
        for part in extension.attempts:
            attempt = self.held.get(part.ref)
            if attempt is not None:
                self._extend(attempt, sent_s + attempt.dispatch.lease_s)

    def _extend(self, attempt: ActiveAttempt, until_s: float) -> None:
        known_s = attempt.assignment.lease_until_s
        if known_s is None or until_s > known_s:
            now_s = self._instance.clock.uptime_s()
            if attempt.assignment.is_suspendable and known_s is not None and known_s < now_s:
                attempt.assignment.timeout_start_s += min(now_s, until_s) - known_s
            attempt.assignment.lease_until_s = until_s
            self._wake_if_due_sooner(attempt)  # A recovered job may not have had a lease so far.
            if attempt.assignment.on_lease_extended is not None:
                attempt.assignment.on_lease_extended()
            if self._recoverable_executor is not None:
                self._instance.spawn(self._notify_extended(self._recoverable_executor, attempt))

    async def _notify_extended(self, executor: RecoverableExecutor, attempt: ActiveAttempt) -> None:
        try:
            await executor.extend_lease(attempt.assignment)
        except Exception as error:
            log.exception("executor failed to extend a lease", attempt=str(attempt.ref), error=str(error))

    async def enforce_expiry(self) -> None:
        """Stop each attempt whose lease is about to expire. Runs until cancelled.

        Attempts that would not be retried elsewhere (`on_lost` is `hold` or `fail`) keep running. Suspended jobs
        and transfers stay in the heartbeats, until a scheduler extends their leases or revokes them.
        """
        while True:
            self._changed.clear()
            remaining_s = self._expire_leases()
            # Check every second, because the loop's clock stops while the host is suspended but leases do not.
            pause_s = None if remaining_s is None else max(0.01, min(remaining_s, 1.0))
            self._next_check_s = math.inf if pause_s is None else self._instance.clock.uptime_s() + pause_s
            await wait_for_event(self._changed, pause_s)

    def _expire_leases(self) -> float | None:
        now_s = self._instance.clock.uptime_s()
        nearest_s: float | None = None
        for attempt in list(self.held.values()):
            fence_s = self._get_fence_time_s(attempt)
            if fence_s is None:
                continue
            if fence_s <= now_s:
                log.warning("stopped an attempt: no scheduler extended its lease", attempt=str(attempt.ref))
                del self.held[attempt.ref]
                attempt.stop("revoked")
            else:
                nearest_s = fence_s - now_s if nearest_s is None else min(nearest_s, fence_s - now_s)
        return nearest_s

    def _get_fence_time_s(self, attempt: ActiveAttempt) -> float | None:
        until_s = attempt.assignment.lease_until_s
        if until_s is None or attempt.dispatch.on_lost != "retry":
            return None
        if attempt.assignment.is_suspendable:
            max_suspension_s = attempt.assignment.max_suspension_s
            return None if max_suspension_s is None else until_s + max_suspension_s
        return max(until_s - get_lease_margin_s(attempt.dispatch.lease_s), attempt.fence_from_s)
