"""The lives of a worker, and the proof that it may speak for those that are over.

Attempts of an earlier life that this one did not take back have stopped: the scheduler may place them anew at once. But
any program that may write to the broker could claim the same in another worker's name. So a life keeps one of its
tokens beside its spool, and a later life shows it. Only this worker, on this disk, can do that.

One life at a time: two processes of one worker's name at one site would spoil each other's spool and attempts.

The second process waits for the end of the first. So a worker's heartbeat may say that attempts of its earlier life are
over, unless this life took them back.
"""

from __future__ import annotations

import asyncio
import fcntl
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import structlog

from warrener.core.ids import AttemptRef
from warrener.fs.safe_io import close_on_fork
from warrener.messages.heartbeats import EndedInstance
from warrener.worker.models import WorkerIdentity
from warrener.worker.persistence.journal import AttemptJournal
from warrener.worker.persistence.spool import WorkerStateStore

ENDED_INSTANCE_ANNOUNCEMENTS = 5
"""How many first heartbeats name the earlier lives: a grant to one of them may have been late."""

log = structlog.get_logger("warrener.worker")


class InstanceHistory:
    """The proofs of this life and of those before it."""

    def __init__(self, identity: WorkerIdentity, state_store: WorkerStateStore) -> None:
        self._identity, self._state_store = identity, state_store
        self._previous: list[EndedInstance] = []
        self.journal = AttemptJournal()
        self._current: EndedInstance | None = None
        self.token_saved = asyncio.Event()
        """Set once a later life could prove that this one is over."""

    @property
    def needs_token(self) -> bool:
        """Whether this life has no proof yet."""
        return self._current is None

    async def load(self) -> None:
        """Read the proofs of earlier lives; raises OSError."""
        self._previous = [
            instance
            for instance in await self._state_store.list_instances()
            if instance.boot != self._identity.instance_id
        ]
        self.journal.open(await self._state_store.open_journal())
        if self.journal.interrupted:
            tasks = [interrupted.task_name for interrupted in self.journal.interrupted[:10]]
            log.warning("the last process died with this in hand", worker=self._identity.name, tasks=tasks)

    async def save_token(self, ref: AttemptRef, token: str) -> None:
        """Keep a token that this life was granted. Of several at once the first is enough."""
        if not self.needs_token:
            return
        self._current = EndedInstance(
            run=ref.run, n=ref.n, attempt=ref.attempt, boot=self._identity.instance_id, token=token
        )
        try:
            await self._state_store.save_instance(self._current)
        except OSError as error:  # a later life then waits for the leases of this one
            log.warning("the proof of this life cannot be kept", worker=self._identity.name, error=str(error))
        self.token_saved.set()

    async def mark_graceful_exit(self) -> None:
        """Tell the next life that this one ended as planned."""
        if self._current is not None:
            self._current = self._current.model_copy(update={"planned": True})
            with suppress(OSError):  # then this end counts as a death
                await self._state_store.save_instance(self._current)

    def list_ended(self, *, leaving: bool) -> list[EndedInstance]:
        """Return the lives that are over, with their attempts in hand; also this life if it is about to end."""
        previous = [*self._previous, *(interrupted.instance for interrupted in self.journal.interrupted)]
        return [*previous, self._current] if leaving and self._current else previous

    async def delete_previous(self) -> None:
        """Drop the proofs that were told often enough."""
        self.journal.clear_interrupted()
        announced, self._previous = self._previous, []
        try:
            await self._state_store.delete_instances([instance.boot for instance in announced])
        except OSError as error:  # the next life tells them once more
            log.warning("the proofs of earlier lives cannot be removed", worker=self._identity.name, error=str(error))


LOCK_POLL_INTERVAL_S = 0.2


@asynccontextmanager
async def hold_instance_lock(directory: Path, name: str) -> AsyncIterator[None]:
    """Hold a worker's name, by a lock in its own folder at the site; wait while another process holds it."""
    with close_on_fork(_open_lock_file(directory)) as descriptor:
        logged = False
        while not _try_lock(descriptor):
            if not logged:
                log.warning(
                    "another process holds this worker's name, and this one waits for its end: end it, or give one of"
                    " them another name with WARRENER_WORKER", worker=name, process=_describe_lock_holder(descriptor),
                )  # fmt: skip
                logged = True
            await asyncio.sleep(LOCK_POLL_INTERVAL_S)
        yield


def _open_lock_file(directory: Path) -> int:
    directory.mkdir(parents=True, exist_ok=True, mode=0o700)
    lock = directory / "lock"
    if lock.is_dir():  # a job has put it there
        lock.rename(directory / f"lock.{os.urandom(4).hex()}")
    return os.open(lock, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NONBLOCK, 0o600)


def _describe_lock_holder(descriptor: int) -> str:
    """Name the process that has the lock; it may be somebody's job."""
    lock = os.fstat(descriptor)
    with suppress(OSError):
        for line in Path("/proc/locks").read_text().splitlines():
            match line.split():
                case [_, "FLOCK", _, _, pid, lock_id, *_] if lock_id.endswith(f":{lock.st_ino}") and _has_file_open(
                    pid, lock
                ):
                    return f"{pid} ({Path(f'/proc/{pid}/comm').read_text(errors='replace').strip()})"
    return "not visible from here: in another container, or on another host"


def _has_file_open(pid: str, file: os.stat_result) -> bool:
    """Tell whether a process has a file open: a lock names the process that took it, which a child may outlive."""
    found = False
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(OSError):  # closed meanwhile
            found = found or os.path.samestat(descriptor.stat(), file)
    return found


def _try_lock(descriptor: int) -> bool:
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True
