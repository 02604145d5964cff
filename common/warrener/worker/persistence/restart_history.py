"""Tracks the instances of a worker, and lets a new instance prove that the earlier ones have ended.

If an earlier instance had attempts that the current one did not recover, those attempts have stopped, and the scheduler
can requeue them immediately. However, any client with access to the broker could make that claim in another worker's
name. Each instance therefore saves one of its claim tokens next to the spool, and a later instance presents that token
as proof. Only the same worker, with the same disk, can do so.

Two processes with the same worker name at one site would corrupt each other's spool and attempts, so the second one
waits for the first to exit. This lock is also what makes it safe for a heartbeat to declare that the unrecovered
attempts of an earlier instance have ended.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import structlog

from warrener.core.system.processes import ProcessStatus, find_lock_holder
from warrener.fs.locks import close_on_fork, try_lock
from warrener.messages.heartbeats import EndedWorkerInstance
from warrener.model.ids import AttemptRef
from warrener.worker.models import WorkerIdentity
from warrener.worker.persistence.running_attempts import RunningAttemptTable
from warrener.worker.persistence.spool import WorkerStorage

ENDED_INSTANCE_ANNOUNCEMENTS = 5
"""The number of heartbeats that announce the earlier instances. One is not enough, because a grant may arrive late."""

log = structlog.get_logger("warrener.worker")


class WorkerRestartHistory:
    """Lets a restarted worker prove to the schedulers that its earlier processes have ended.

    Each process (instance) saves one of the secret tokens that schedulers issued to it. The next process presents that
    token in its heartbeats, so that unfinished attempts are requeued without waiting for their leases to expire.
    """

    def __init__(self, identity: WorkerIdentity, storage: WorkerStorage) -> None:
        self._identity = identity
        self._storage = storage
        self._previous: list[EndedWorkerInstance] = []
        self.attempt_table = RunningAttemptTable()
        self._current: EndedWorkerInstance | None = None
        self.token_saved = asyncio.Event()
        """Set once a token has been saved, with which a later instance could prove that this one has ended."""

    @property
    def needs_token(self) -> bool:
        """Whether this process still has to save a token with which its successor can prove that it has ended."""
        return self._current is None

    async def load(self) -> None:
        """Load the tokens that earlier worker processes saved, and the table of the attempts that they were running.

        Raises:
            OSError: If the storage cannot be read.
        """
        self._previous = [
            instance
            for instance in await self._storage.list_instances()
            if instance.instance_id != self._identity.instance_id
        ]
        self.attempt_table.open(await self._storage.open_attempt_table())
        if self.attempt_table.interrupted:
            tasks = [interrupted.task_name for interrupted in self.attempt_table.interrupted[:10]]
            log.warning("previous worker process died while running tasks", worker=self._identity.name, tasks=tasks)

    async def save_token(self, ref: AttemptRef, token: str) -> None:
        """Save a scheduler-issued token with which the next worker process can prove that this one has ended.

        Only the first call has an effect.
        """
        if not self.needs_token:
            return
        self._current = EndedWorkerInstance(
            run=ref.run, n=ref.n, attempt=ref.attempt, instance_id=self._identity.instance_id, token=token
        )
        try:
            await self._storage.save_instance(self._current)
        # After a restart, this instance's attempts are then requeued only when their leases expire.
        except OSError as error:
            log.warning("cannot save the worker instance token", worker=self._identity.name, error=str(error))
        self.token_saved.set()

    async def mark_graceful_exit(self) -> None:
        """Record for the next instance that this one shut down cleanly."""
        if self._current is not None:
            self._current = self._current.model_copy(update={"graceful": True})
            with suppress(OSError):  # If this fails, the shutdown counts as a crash.
                await self._storage.save_instance(self._current)

    def list_ended(self, *, leaving: bool) -> list[EndedWorkerInstance]:
        """Return the notices of ended worker processes to include in a heartbeat.

        There is one for each earlier process, and one for each attempt that a crash interrupted. With `leaving`, the
        current process is included too.
        """
        previous = [*self._previous, *(interrupted.instance for interrupted in self.attempt_table.interrupted)]
        return [*previous, self._current] if leaving and self._current else previous

    async def delete_previous(self) -> None:
        """Delete the saved records of earlier worker processes, once enough heartbeats have announced their end."""
        self.attempt_table.clear_interrupted()
        announced, self._previous = self._previous, []
        try:
            await self._storage.delete_instances([instance.instance_id for instance in announced])
        except OSError as error:  # The next instance then announces them again.
            log.warning(
                "cannot delete the tokens of earlier worker instances", worker=self._identity.name, error=str(error)
            )


LOCK_POLL_INTERVAL_S = 0.2


@asynccontextmanager
async def hold_instance_lock(directory: Path, name: str) -> AsyncIterator[None]:
    """Lock a worker's name through a file in its spool directory, waiting while another process holds it."""
    with close_on_fork(_open_lock_file(directory)) as descriptor:
        logged = False
        while not try_lock(descriptor):
            if not logged:
                log.warning(
                    "another process is using this worker name, waiting for it to exit; stop it, "
                    "or set a different WARRENER_WORKER for one of them",
                    worker=name,
                    process=_describe_lock_holder(descriptor),
                )
                logged = True
            await asyncio.sleep(LOCK_POLL_INTERVAL_S)
        yield


def _open_lock_file(directory: Path) -> int:
    directory.mkdir(parents=True, exist_ok=True, mode=0o700)
    lock = directory / "lock"
    if lock.is_dir():  # A job has put a directory there.
        lock.rename(directory / f"lock.{os.urandom(4).hex()}")
    return os.open(lock, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NONBLOCK, 0o600)


def _describe_lock_holder(descriptor: int) -> str:
    """Describe the process that holds the lock, which may be a user's job."""
    if (pid := find_lock_holder(os.fstat(descriptor))) is not None:
        return f"{pid} ({ProcessStatus(pid).name})"
    return "unknown (in another container or on another host)"
