"""The interface to a database backend, and `PendingDatabaseWrite`, which orders overlapping `Store.apply` calls.

Each write waits for the previous one, and fails if that one failed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from types import TracebackType
from typing import Literal, Protocol, Self, TypeVar

from sqlalchemy import Connection

from warrener.core.errors import DependentWriteError
from warrener_services.control_plane.db.changes import ChangeSet


class PendingDatabaseWrite:
    """Lets a database write wait for the previous one, and learn whether that one failed.

    It stands for one `Store.apply` call. The call runs inside this context, and an exception marks it as failed.
    """

    def __init__(self) -> None:
        self._ended = asyncio.Event()
        self._started = False
        self._failed = False

    @property
    def is_done(self) -> bool:
        """Whether the next write can proceed without waiting, because this one has finished or was never started."""
        return self._ended.is_set() or not self._started

    async def wait(self) -> None:
        """Wait until this write has finished, and raise `DependentWriteError` if it failed."""
        await self._ended.wait()
        if self._failed:
            raise DependentWriteError("this write depends on an earlier write that failed")

    def __enter__(self) -> Self:
        self._started = True
        return self

    def __exit__(self, kind: type[BaseException] | None, error: object, traceback: TracebackType | None) -> None:
        self._failed = kind is not None
        self._ended.set()


T = TypeVar("T")
TransactionMode = Literal["transact", "read"]
"""Selects a read-write transaction (`transact`) or a read-only one (`read`)."""
ChangeProducer = Callable[[Connection], tuple[T, ChangeSet]]


class DatabaseBackend(Protocol):
    """Runs synchronous functions on a connection to one kind of database."""

    description: str

    async def run(self, work: Callable[[Connection], T], mode: TransactionMode) -> T:
        """Run a function in one transaction of the given mode, and return its result."""
        ...

    async def apply(self, read: ChangeProducer[T], previous: PendingDatabaseWrite | None) -> T:
        """Call `read` and write the changes that it returns, after the `previous` write, if any, has committed."""
        ...

    async def close(self) -> None: ...
