"""The SQLite backend, and snapshots of a database file.

If the file is deleted or replaced while it is open, all further changes would be lost. `DatabaseFileGuard` detects
this.
"""

from __future__ import annotations

import asyncio
import os
import sqlite3
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Any, ClassVar
from weakref import WeakValueDictionary

from sqlalchemy import URL, Connection, Engine, create_engine, event
from sqlalchemy.exc import OperationalError
from sqlalchemy.util import LRUCache

from warrener.core.errors import StoreRejectedError, StoreUnavailableError
from warrener.fs.threads import await_uninterruptibly
from warrener_services.control_plane.db.backend import (
    ChangeProducer,
    DatabaseBackend,
    PendingDatabaseWrite,
    T,
    TransactionMode,
)
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.change_writer import execute_on_sqlite

_CORRUPTION_CODES = (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)


class DatabaseFileGuard:
    """Detects that the database file has been deleted or replaced."""

    def __init__(self, path: Path) -> None:
        self._path = path.absolute()
        self._identity: tuple[int, int] | None = None

    def record_identity(self) -> None:
        """Record the device and inode of the file, unless they are already recorded."""
        if self._identity is None:
            self._identity = self._read_identity()

    def check(self) -> None:
        """Raise `StoreUnavailableError` if the opened file is no longer at its path. It may be moved back later."""
        if self._identity is None or (identity := self._read_identity()) == self._identity:
            return
        change = "was deleted or moved" if identity is None else "was replaced by another file"
        raise StoreUnavailableError(
            f"the database {self._path} {change} while Warrener had it open; new runs are rejected because they "
            "would be lost. Stop Warrener, restore the correct file, and start Warrener again"
        )

    def _read_identity(self) -> tuple[int, int] | None:
        try:
            found = self._path.stat()
        except OSError:
            return None
        return found.st_dev, found.st_ino


def raise_if_corrupt(description: str, error: StoreUnavailableError) -> None:
    """Raise `StoreRejectedError` if the error was caused by a corrupt file, because retrying would not help."""
    cause = getattr(error.__cause__, "orig", None)
    if getattr(cause, "sqlite_errorcode", 0) & 0xFF in _CORRUPTION_CODES:
        raise StoreRejectedError(
            f"{description} is corrupt or is not a database ({cause}); replace it with a backup and delete its "
            "-wal and -shm files, or move it away to start with an empty database"
        ) from error


def copy_database(path: Path, copy: Path) -> None:
    """Write a verified snapshot of a database, which may be in use. The copy appears only when it is complete.

    Raises:
        StoreRejectedError: If the database is corrupt.
        StoreUnavailableError: If it cannot be copied.
    """
    draft = copy.with_name(f".{copy.name}.unfinished")
    try:
        draft.unlink(missing_ok=True)
        draft.touch(0o600)
        with closing(sqlite3.connect(path, timeout=30)) as source, closing(sqlite3.connect(draft)) as target:
            source.backup(target)
            target.execute("PRAGMA journal_mode = DELETE")  # Keep the copy in one file, without WAL files.
            (found,) = target.execute("PRAGMA integrity_check(1)").fetchone()
        if found != "ok":
            raise StoreRejectedError(f"the database {path} is corrupt: {found}")
        draft.replace(copy)
    except sqlite3.Error as error:
        raise StoreUnavailableError(f"the database {path} cannot be backed up: {error}") from error
    finally:
        draft.unlink(missing_ok=True)


def execute_script(connection: Connection, script: str) -> None:
    """Execute several statements in the current transaction, which sqlite3's own `executescript` would commit."""
    statement = ""
    for part in script.split(";"):
        statement += f"{part};"
        if sqlite3.complete_statement(statement):  # A semicolon may be part of a string or a comment.
            connection.exec_driver_sql(statement)
            statement = ""
    connection.exec_driver_sql(statement)


_PAGE_CACHE_KIB = 64 * 1024
"""Enough for the results of 30,000 cached jobs, which are used in random order. A smaller database uses less."""
_WAL_TIMEOUT_S = 10.0


_writers: WeakValueDictionary[tuple[int, Path], ThreadPoolExecutor] = WeakValueDictionary()


def _get_writer_thread(path: Path) -> ThreadPoolExecutor:
    """Return the writer thread that all stores in this process share for a file. It ends with the last store.

    SQLite's write lock is not fair, because a waiting connection only polls for it. A busy scheduler reacquires the
    lock immediately, and could keep the gateway from committing a submission for many seconds. A shared thread serves
    the writers in order.
    """
    unused = ThreadPoolExecutor(1, thread_name_prefix="sqlite-writer")  # Its thread starts only with the first job.
    return _writers.setdefault((os.getpid(), path.resolve()), unused)


class SqliteBackend:
    """A `DatabaseBackend` for an SQLite file in WAL mode, with an fsync on every commit.

    It uses one thread for writing and another for reading. Each keeps its connection until a transaction fails.
    """

    def __init__(self, path: Path) -> None:
        is_already_open = (os.getpid(), path.resolve()) in _writers
        if not is_already_open:  # A running server must not recreate a directory that was moved.
            path.parent.mkdir(parents=True, exist_ok=True)
        self.description = f"the database {path}"
        self._file = DatabaseFileGuard(path)
        self._engine = create_sqlite_engine(str(path))
        self._writer = _get_writer_thread(path)
        self._reader = ThreadPoolExecutor(1, thread_name_prefix="sqlite-reader")
        self._connections: dict[TransactionMode, Connection] = {}

    async def run(self, work: Callable[[Connection], T], mode: TransactionMode) -> T:
        # In a local variable, the writer would be kept alive by the traceback of any error or cancellation.
        job = asyncio.get_running_loop().run_in_executor(
            self._reader if mode == "read" else self._writer, self._run_checked, work, mode
        )
        return await await_uninterruptibly(job)  # The thread cannot be stopped, so wait for its write.

    def _run_checked(self, work: Callable[[Connection], T], mode: TransactionMode) -> T:
        self._file.check()
        connection = self._connections.pop(mode, None) or self._engine.connect()
        try:
            result = _run_in_transaction(connection, work, mode)
        except BaseException:
            connection.close()  # This also rolls back a transaction whose commit has failed.
            raise
        self._connections[mode] = connection
        self._file.record_identity()
        return result

    async def apply(self, read: ChangeProducer[T], previous: PendingDatabaseWrite | None) -> T:
        return await _apply_after(self, read, previous)

    async def close(self) -> None:
        loop = asyncio.get_running_loop()
        try:
            # Only the last connection merges the write-ahead log. Two that close at once each leave that to the other.
            await loop.run_in_executor(self._reader, self._disconnect, "read")
            await loop.run_in_executor(self._writer, self._disconnect, "transact")
        finally:
            self._reader.shutdown(wait=False)
            self._writer = self._reader  # Reject further work, and release the shared writer thread.

    def _disconnect(self, mode: TransactionMode) -> None:
        if connection := self._connections.pop(mode, None):
            connection.invalidate()  # Otherwise it would stay open in the pool.
            connection.close()
        self._engine.dispose()


class _StatementCache:
    """Lets all engines share their compiled statements, because a local server opens a store for every command.

    SQLAlchemy's keys start with the engine's own dialect object, which this cache ignores.
    """

    _compiled: ClassVar[LRUCache[tuple[Any, ...], Any]] = LRUCache(1_000)

    def get(self, key: tuple[Any, ...]) -> Any:
        return self._compiled.get(key[1:])

    def __setitem__(self, key: tuple[Any, ...], compiled: Any) -> None:
        self._compiled[key[1:]] = compiled


def create_sqlite_engine(path: str) -> Engine:
    """Create an engine for a database file."""
    engine = create_engine(
        URL.create("sqlite", database=path),
        connect_args={"timeout": 30, "check_same_thread": False, "cached_statements": 256},
        execution_options={"compiled_cache": _StatementCache()},
        hide_parameters=True,  # Errors are logged, and submitted values must not appear in the log.
    )
    configure_connections(engine)
    return engine


def _enable_wal(connection: Any) -> None:
    """Enable write-ahead logging, and retry while the database is locked.

    SQLite's busy timeout does not apply when several processes enable it at the same time.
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


def _make_private(connection: Any) -> None:
    """Keep other users out of a new database. Its write-ahead log gets the same mode."""
    (path,) = connection.execute("SELECT CAST(file AS BLOB) FROM pragma_database_list").fetchone()
    if path:
        with suppress(OSError):  # Some file systems have no permissions.
            Path(os.fsdecode(path)).chmod(0o600)


def configure_connections(engine: Engine) -> None:
    """Make an engine's connections use WAL mode, flush each commit, and leave `BEGIN` to the driver."""

    @event.listens_for(engine, "connect")
    def _connect(connection: Any, _record: object) -> None:
        # sqlite3's implicit BEGIN comes too late. See SQLAlchemy's notes on pysqlite.
        connection.isolation_level = None
        # On a non-empty file, this pragma would wait for writers.
        if connection.execute("PRAGMA page_count").fetchone() == (0,):
            _make_private(connection)
            connection.execute("PRAGMA auto_vacuum = INCREMENTAL")
        _enable_wal(connection)
        connection.execute(f"PRAGMA cache_size = -{_PAGE_CACHE_KIB}")
        connection.execute("PRAGMA synchronous = FULL")
        connection.execute("PRAGMA fullfsync = ON")  # On macOS, a plain sync leaves data in the drive's cache.


def _run_in_transaction(connection: Connection, work: Callable[[Connection], T], mode: TransactionMode) -> T:
    with connection.begin():
        execute_on_sqlite(connection, "BEGIN" if mode == "read" else "BEGIN IMMEDIATE")
        try:
            return work(connection)
        except OperationalError as error:
            # From now on, this connection replaces invalid UTF-8 instead of failing.
            if "Could not decode to UTF-8" in str(error):
                driver: Any = connection.connection.driver_connection
                driver.text_factory = partial(str, encoding="utf-8", errors="replace")
            raise


async def _apply_after(database: DatabaseBackend, read: ChangeProducer[T], previous: PendingDatabaseWrite | None) -> T:
    """Wait for the previous write, then run `read` and write its changes in one transaction."""
    if previous is not None:
        await previous.wait()

    def read_and_write(connection: Connection) -> T:
        result, changes = read(connection)
        Transaction(connection).write(changes)
        return result

    return await database.run(read_and_write, "transact")
