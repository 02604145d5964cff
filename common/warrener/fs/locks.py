"""flock(2) locks on open files. They are exclusive, except for that of `lock_shared`.

A lock lasts until its last descriptor is closed, and a forked child inherits all descriptors. A holder therefore either
releases the lock explicitly, or uses `close_on_fork`. Otherwise, a `multiprocessing` child that a user's function left
behind would keep the lock of a worker that has exited, and the next worker would wait forever.
"""

from __future__ import annotations

import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress

_close_on_fork_fds: set[int] = set()


def try_lock(descriptor: int) -> bool:
    """Take an exclusive lock on a file without waiting, and return whether that worked."""
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def lock_if_supported(descriptor: int) -> None:
    """Wait for the lock on a file. Errors are ignored, because some cluster file systems have no locks."""
    with suppress(OSError):
        fcntl.flock(descriptor, fcntl.LOCK_EX)


def lock_shared(descriptor: int) -> None:
    """Wait for a lock on a file that others may hold too, and that keeps out an exclusive lock."""
    fcntl.flock(descriptor, fcntl.LOCK_SH)


def unlock(descriptor: int) -> None:
    """Release the lock on a file, even if another process has inherited the descriptor."""
    fcntl.flock(descriptor, fcntl.LOCK_UN)


@contextmanager
def hold_lock(descriptor: int) -> Iterator[None]:
    """Wait for the lock on a file, and release it on exit."""
    fcntl.flock(descriptor, fcntl.LOCK_EX)
    try:
        yield
    finally:
        unlock(descriptor)


@contextmanager
def close_on_fork(descriptor: int) -> Iterator[int]:
    """Close a descriptor on exit, and also in every child process that is forked while the context is active."""
    _close_on_fork_fds.add(descriptor)
    try:
        yield descriptor
    finally:
        _close_on_fork_fds.discard(descriptor)
        os.close(descriptor)


def _close_inherited_fds() -> None:
    while _close_on_fork_fds:
        with suppress(OSError):
            os.close(_close_on_fork_fds.pop())


os.register_at_fork(after_in_child=_close_inherited_fds)
