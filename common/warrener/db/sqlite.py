"""SQLite: in a file with threads of its own, or in memory without any.

The file of an SQLite database while it is open: after its deletion or replacement, further changes are lost.
"""

from __future__ import annotations

import asyncio
import os
import sqlite3
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any
from weakref import WeakValueDictionary

from sqlalchemy import URL, Connection, Engine, create_engine, event
from sqlalchemy.exc import OperationalError

from warrener.core.errors import StoreRejectedError, StoreUnavailableError
from warrener.db.driver import ChangeProducer, DatabaseDriver, PendingWrite, T, TransactionMode
from warrener.db.transaction import create_transaction
from warrener.fs.threads import await_uninterruptibly

_CORRUPTION_CODES = (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)


class DatabaseFileGuard:
    """Remembers the file at a path, and notices another one in its place."""

    def __init__(self, path: Path) -> None:
        self._path = path.absolute()
        self._identity: tuple[int, int] | None = None

    def record_identity(self) -> None:
        """Remember the file that is there now, the first time."""
        if self._identity is None:
            self._identity = self._read_identity()

    def check(self) -> None:
        """Raise StoreUnavailable if the opened file is not there any more; it may come back."""
        if self._identity is None or (identity := self._read_identity()) == self._identity:
            return
        change = "was deleted or moved" if identity is None else "was replaced by another file"
        raise StoreUnavailableError(
            f"the database {self._path} {change} while Warrener has it open; runs are refused, as they would be lost:"
            " stop Warrener, put the right file there, and start again"
        )

    def _read_identity(self) -> tuple[int, int] | None:
        try:
            found = self._path.stat()
        except OSError:
            return None
        return found.st_dev, found.st_ino


def raise_if_corrupt(description: str, error: StoreUnavailableError) -> None:
    """Raise StoreRefused if a database cannot be read because its file is damaged: waiting does not help."""
    cause = getattr(error.__cause__, "orig", None)
    if getattr(cause, "sqlite_errorcode", 0) & 0xFF in _CORRUPTION_CODES:
        raise StoreRejectedError(
            f"{description} is damaged or no database ({cause}): put a backup in its place, "
            "together with none of the files"
            " that end in -wal and -shm; or move it away to begin with an empty one"
        ) from error


_WAL_TIMEOUT_S = 10.0


_writers: WeakValueDictionary[tuple[int, Path], ThreadPoolExecutor] = WeakValueDictionary()


def _get_writer_thread(path: Path) -> ThreadPoolExecutor:
    """Return the one thread that writes to a file for all stores of this process; it ends with the last of them.

    SQLite's write lock is not fair: a waiting connection only polls for it. A busy scheduler takes the lock again at
    once, and would keep the gateway from committing a submission for many seconds. A shared thread serves them in turn.
    """
    unused = ThreadPoolExecutor(1, thread_name_prefix="sqlite-writer")  # it starts its thread with the first job
    return _writers.setdefault((os.getpid(), path.resolve()), unused)


class SqliteDriver:
    """SQLite in a file, write-ahead log, fsync at every commit; one thread writes, another reads."""

    def __init__(self, path: Path) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        self.description = f"the database {path}"
        self._file = DatabaseFileGuard(path)
        self._engine = create_sqlite_engine(str(path))
        self._writer = _get_writer_thread(path)
        self._reader = ThreadPoolExecutor(1, thread_name_prefix="sqlite-reader")

    async def run(self, work: Callable[[Connection], T], mode: TransactionMode) -> T:
        thread = self._reader if mode == "read" else self._writer
        job = asyncio.get_running_loop().run_in_executor(thread, self._run_checked, work, mode)
        return await await_uninterruptibly(
            job
        )  # the thread cannot be stopped; no other may go on while it still writes

    def _run_checked(self, work: Callable[[Connection], T], mode: TransactionMode) -> T:
        self._file.check()
        result = _run_in_transaction(self._engine, work, mode)
        self._file.record_identity()
        return result

    async def apply(self, read: ChangeProducer[T], previous: PendingWrite | None) -> T:
        return await _apply_after(self, read, previous)

    async def close(self) -> None:
        await asyncio.get_running_loop().run_in_executor(self._writer, self._engine.dispose)
        self._reader.shutdown(wait=False)
        self._writer = self._reader  # refuses further work, and releases the shared thread


class InlineSqliteDriver:
    """SQLite without a thread: the event loop stands still meanwhile. For simulations."""

    description = "the database in memory"

    def __init__(self, engine: Engine) -> None:
        self._engine = engine

    async def run(self, work: Callable[[Connection], T], mode: TransactionMode) -> T:
        return _run_in_transaction(self._engine, work, mode)

    async def apply(self, read: ChangeProducer[T], previous: PendingWrite | None) -> T:
        return await _apply_after(self, read, previous)

    async def close(self) -> None:
        """Close nothing: the engine belongs to its maker, and outlives simulated crashes."""


def create_sqlite_engine(path: str) -> Engine:
    """Make an engine whose transactions begin when told to, and take the write lock at once."""
    engine = create_engine(
        URL.create("sqlite", database=path),
        connect_args={"timeout": 30, "check_same_thread": False},
        hide_parameters=True,  # as above
    )
    enable_explicit_transactions(engine)
    return engine


def _enable_wal(connection: Any) -> None:
    """Let a file have a write-ahead log.

    SQLite does not wait for other programs that ask for one at the same moment.
    """
    until_s = time.monotonic() + _WAL_TIMEOUT_S
    while True:
        try:
            connection.execute("PRAGMA journal_mode = WAL")
        except sqlite3.OperationalError as error:
            if "locked" not in str(error) or time.monotonic() > until_s:
                raise
            time.sleep(0.02)
        else:
            return


def enable_explicit_transactions(engine: Engine) -> None:
    """Let the transactions of an SQLite engine begin as `create_sqlite_engine` says."""

    @event.listens_for(engine, "connect")
    def _connect(connection: Any, _record: object) -> None:
        connection.isolation_level = None  # sqlite3's own BEGIN comes too late; see SQLAlchemy's pysqlite notes
        if connection.execute("PRAGMA page_count").fetchone() == (0,):  # in a file with content it waits for writers
            connection.execute("PRAGMA auto_vacuum = INCREMENTAL")
        _enable_wal(connection)
        connection.execute("PRAGMA synchronous = FULL")

    @event.listens_for(engine, "begin")
    def _begin(connection: Connection) -> None:
        write = connection.get_execution_options().get("write", True)
        connection.exec_driver_sql("BEGIN IMMEDIATE" if write else "BEGIN")


def _run_in_transaction(engine: Engine, work: Callable[[Connection], T], mode: TransactionMode) -> T:
    with engine.connect().execution_options(write=mode != "read") as connection, connection.begin():
        try:
            return work(connection)
        except OperationalError as error:
            if "Could not decode to UTF-8" in str(error):  # from now on, this connection reads such a text all the same
                driver: Any = connection.connection.driver_connection
                driver.text_factory = partial(str, encoding="utf-8", errors="replace")
            raise


async def _apply_after(database: DatabaseDriver, read: ChangeProducer[T], previous: PendingWrite | None) -> T:
    """Let a function read and write in one transaction, after the one before."""
    if previous is not None:
        await previous.wait()

    def read_and_write(connection: Connection) -> T:
        result, changes = read(connection)
        create_transaction(connection).write(changes)
        return result

    return await database.run(read_and_write, "transact")
