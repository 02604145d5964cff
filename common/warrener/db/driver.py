"""The order of applied changes: each waits for the one before, and none is built on a failure.

A database runs functions on a connection.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from types import TracebackType
from typing import Literal, Protocol, Self, TypeVar

from sqlalchemy import Connection

from warrener.core.errors import DependentWriteError
from warrener.db.base import ChangeSet


class PendingWrite:
    """One application of changes. The context lasts while it is under way; an exception within makes it fail."""

    def __init__(self) -> None:
        self._ended = asyncio.Event()
        self._started = False
        self._failed = False

    @property
    def is_done(self) -> bool:
        """Whether no other has to wait for it: it has ended, or it begins the chain."""
        return self._ended.is_set() or not self._started

    async def wait(self) -> None:
        """Wait for its end; raises Undone if it failed."""
        await self._ended.wait()
        if self._failed:
            raise DependentWriteError("an earlier change, on which this one was built, could not be written")

    def __enter__(self) -> Self:
        self._started = True
        return self

    def __exit__(self, kind: type[BaseException] | None, error: object, traceback: TracebackType | None) -> None:
        self._failed = kind is not None
        self._ended.set()


T = TypeVar("T")
TransactionMode = Literal["transact", "read"]
"""A transaction that may write, or one that only reads."""
ChangeProducer = Callable[[Connection], tuple[T, ChangeSet]]


class DatabaseDriver(Protocol):
    """Runs functions on a connection."""

    description: str

    async def run(self, work: Callable[[Connection], T], mode: TransactionMode) -> T:
        """Run a function in one transaction."""
        ...

    async def apply(self, read: ChangeProducer[T], previous: PendingWrite | None) -> T:
        """Do as `Store.apply` says, behind the one before."""
        ...

    async def close(self) -> None: ...
