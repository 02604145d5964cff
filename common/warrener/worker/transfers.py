"""Connects transfers to the attempt that runs them: when they pause, and when their partial files are removed."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import structlog

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.system.host import get_uptime_s
from warrener.files.transfers.base import TransferOwner
from warrener.fs.threads import run_in_thread
from warrener.model.ids import AttemptRef
from warrener.worker.executor import AssignedAttempt

log = structlog.get_logger("warrener.worker")


class TransferSuspension:
    """Lets an attempt's transfers wait while its lease is expired, by the same rule as a job.

    The worker cannot tell an outage from a network partition. The transfers continue if a scheduler extends the lease,
    and the worker stops them if a scheduler revokes the attempt, or after `max_suspension_s` seconds.
    """

    def __init__(self, assignment: AssignedAttempt, max_suspension_s: float) -> None:
        self._assignment = assignment
        self._extended = asyncio.Event()
        self._lock = asyncio.Lock()
        assignment.is_suspendable = assignment.dispatch.on_lost == "retry"  # Otherwise it has no successor to disturb.
        assignment.max_suspension_s = max_suspension_s
        assignment.on_lease_extended = self._extended.set
        assignment.timeout_start_s = asyncio.get_running_loop().time()

    async def wait_for_lease(self) -> None:
        """Return as soon as the attempt has a valid lease."""
        async with self._lock:  # Concurrent transfers write only one note.
            if self._has_lease():
                return
            since_s = get_uptime_s()
            log.warning("suspended a transfer: no scheduler extended its lease", attempt=str(self._assignment.ref))
            while not self._has_lease():
                self._extended.clear()
                await self._extended.wait()
            pause_s = get_uptime_s() - since_s
            self._assignment.log("stderr", f"note: suspended for {pause_s:.0f} s, while no scheduler responded\n")

    def _has_lease(self) -> bool:
        until_s = self._assignment.lease_until_s
        return not self._assignment.is_suspendable or until_s is None or get_uptime_s() < until_s


def get_owner_id(ref: AttemptRef) -> str:
    """Return the ID of the `TransferOwner` that all attempts of a task share."""
    return hashlib.sha256(f"{ref.run} {ref.n}".encode()).hexdigest()[:16]


@asynccontextmanager
async def keep_partial_files_for_retry(
    assignment: AssignedAttempt, owner: TransferOwner, remove: Callable[[], None]
) -> AsyncIterator[None]:
    """Call `remove` in a thread if the block fails or is cancelled, unless another attempt of the task will follow."""
    retried_causes = assignment.dispatch.retried_causes
    try:
        yield
    except asyncio.CancelledError:
        is_retried = assignment.timed_out and FailureCause.TIMEOUT in retried_causes
        if assignment.stop_reason == "cancelled" and not is_retried:
            await run_in_thread(remove)
        raise
    except Exception as error:
        cause = error.cause if isinstance(error, TaskFailedError) else FailureCause.STAGE
        if cause not in retried_causes:
            await owner.wait_for_lease()  # The files may belong to another attempt by now.
            await run_in_thread(remove)
        raise
