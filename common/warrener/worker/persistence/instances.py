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
from warrener.fs.safe_io import owned
from warrener.messages.heartbeats import EndedLife
from warrener.worker.models import Identity
from warrener.worker.persistence.journal import InHand
from warrener.worker.persistence.spool import Keepsakes

TOLD_BEATS = 5
"""How many first heartbeats name the earlier lives: a grant to one of them may have been late."""

log = structlog.get_logger("warrener.worker")


class Lives:
    """The proofs of this life and of those before it."""

    def __init__(self, who: Identity, spool: Keepsakes) -> None:
        self._who, self._spool = who, spool
        self._earlier: list[EndedLife] = []
        self.in_hand = InHand()
        self._own: EndedLife | None = None
        self.proved = asyncio.Event()
        """Set once a later life could prove that this one is over."""

    @property
    def unproved(self) -> bool:
        """Whether this life has no proof yet."""
        return self._own is None

    async def load(self) -> None:
        """Read the proofs of earlier lives; raises OSError."""
        self._earlier = [life for life in await self._spool.lives() if life.boot != self._who.boot]
        self.in_hand.open(await self._spool.notes())
        if self.in_hand.left:
            tasks = [left.what for left in self.in_hand.left[:10]]
            log.warning("the last process died with this in hand", worker=self._who.name, tasks=tasks)

    async def prove(self, ref: AttemptRef, token: str) -> None:
        """Keep a token that this life was granted. Of several at once the first is enough."""
        if not self.unproved:
            return
        self._own = EndedLife(run=ref.run, n=ref.n, attempt=ref.attempt, boot=self._who.boot, token=token)
        try:
            await self._spool.keep_life(self._own)
        except OSError as error:  # a later life then waits for the leases of this one
            log.warning("the proof of this life cannot be kept", worker=self._who.name, error=str(error))
        self.proved.set()

    async def leave(self) -> None:
        """Tell the next life that this one ended as planned."""
        if self._own is not None:
            self._own = self._own.model_copy(update={"planned": True})
            with suppress(OSError):  # then this end counts as a death
                await self._spool.keep_life(self._own)

    def ended(self, *, leaving: bool) -> list[EndedLife]:
        """Return the lives that are over, with their attempts in hand; also this life if it is about to end."""
        earlier = [*self._earlier, *(left.life for left in self.in_hand.left)]
        return [*earlier, self._own] if leaving and self._own else earlier

    async def forget_earlier(self) -> None:
        """Drop the proofs that were told often enough."""
        self.in_hand.forget_left()
        told, self._earlier = self._earlier, []
        try:
            await self._spool.forget_lives([life.boot for life in told])
        except OSError as error:  # the next life tells them once more
            log.warning("the proofs of earlier lives cannot be removed", worker=self._who.name, error=str(error))


LOOK_EVERY_S = 0.2


@asynccontextmanager
async def one_life(folder: Path, name: str) -> AsyncIterator[None]:
    """Hold a worker's name, by a lock in its own folder at the site; wait while another process holds it."""
    with owned(_opened(folder)) as descriptor:
        said = False
        while not _locked(descriptor):
            if not said:
                log.warning(
                    "another process holds this worker's name, and this one waits for its end: end it, or give one of"
                    " them another name with WARRENER_WORKER", worker=name, process=_holder(descriptor),
                )  # fmt: skip
                said = True
            await asyncio.sleep(LOOK_EVERY_S)
        yield


def _opened(folder: Path) -> int:
    folder.mkdir(parents=True, exist_ok=True, mode=0o700)
    lock = folder / "lock"
    if lock.is_dir():  # a job has put it there
        lock.rename(folder / f"lock.{os.urandom(4).hex()}")
    return os.open(lock, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NONBLOCK, 0o600)


def _holder(descriptor: int) -> str:
    """Name the process that has the lock; it may be somebody's job."""
    lock = os.fstat(descriptor)
    with suppress(OSError):
        for line in Path("/proc/locks").read_text().splitlines():
            match line.split():
                case [_, "FLOCK", _, _, pid, place, *_] if place.endswith(f":{lock.st_ino}") and _has_open(pid, lock):
                    return f"{pid} ({Path(f'/proc/{pid}/comm').read_text(errors='replace').strip()})"
    return "not visible from here: in another container, or on another host"


def _has_open(pid: str, file: os.stat_result) -> bool:
    """Tell whether a process has a file open: a lock names the process that took it, which a child may outlive."""
    found = False
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(OSError):  # closed meanwhile
            found = found or os.path.samestat(descriptor.stat(), file)
    return found


def _locked(descriptor: int) -> bool:
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True
