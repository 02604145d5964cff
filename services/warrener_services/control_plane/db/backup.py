"""Backs up a database while services are using it, and restores a backup under a new restore number.

SQLite is copied with its online backup API, and PostgreSQL with `postgresql_dumps`. In both cases the backup is a
consistent snapshot, and the restore is atomic.
"""

from __future__ import annotations

import asyncio
import os
import re
import shutil
import sqlite3
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

from sqlalchemy import Connection, func, select, text

from warrener.core.errors import InvalidRequestError
from warrener.core.system.processes import has_file_open, list_pids
from warrener.model.task_states import TaskRole
from warrener_services.control_plane.db import migrations
from warrener_services.control_plane.db.postgresql_dumps import iter_dump_rows, load_dump, verify_dump, write_dump
from warrener_services.control_plane.db.sqlite import copy_database
from warrener_services.control_plane.db.store import open_store, parse_database_url
from warrener_services.control_plane.db.tables import (
    format_creation_key,
    restore_points,
    to_microseconds,
)

_EPOCH = datetime(2026, 1, 1, tzinfo=UTC)
_MAX_POLLS = 10
_DUMP_FILE = "store.dump"
_FIRST_REVISION_WITH_STORE = 2
"""An older database has the uploads in its own tables."""
_RESULT_LIST_PATTERN = re.compile(r'"result_list": ?"([0-9a-f]{64})"')
_LAST_NUMBER_QUERY = "SELECT COALESCE(MAX(number), 0) FROM restore_points"
_REVOKE_CREDENTIALS = "DELETE FROM sessions; DELETE FROM login_codes; DELETE FROM api_tokens;"
"""A backup may contain sessions, login codes and API tokens that have since been ended, used or revoked."""


@dataclass(frozen=True, slots=True)
class DatabaseBackupInfo:
    """The origin of a database backup: the database product, its version, and the schema revision."""

    product: str
    version: str
    revision: int


async def back_up_store(url: str, directory: Path) -> DatabaseBackupInfo:
    """Write a snapshot of a database into a directory.

    Raises:
        InvalidRequestError: If the database is missing, corrupt or from a newer version, or if a PostgreSQL tool
            is missing or fails.
        StoreUnavailableError: If the database is unreachable or cannot be read.
    """
    parsed = parse_database_url(url)[0]
    is_file = parsed.get_backend_name() == "sqlite"
    if is_file and not Path(parsed.database or "").is_file():  # noqa: ASYNC240 - a single stat call
        raise InvalidRequestError(f"there is no database {parsed.database}")
    async with open_store(url) as store:
        if not (revision := await store.read_raw(migrations.read_revision)):
            raise InvalidRequestError("the database is empty, so there is nothing to back up; check WARRENER_STORE")
        version = await store.read_raw(_get_server_version)
        if is_file:
            copy_database(Path(parsed.database or ""), directory / "store.db")
            return DatabaseBackupInfo("sqlite", version, revision)
        schema = await store.read_raw(_get_schema)
        server = await store.find_primary()
    write_dump(server, int(re.split(r"\D", version)[0]), schema, revision, directory / _DUMP_FILE)
    return DatabaseBackupInfo("postgresql", version, revision)


class NamedFiles(NamedTuple):
    """The lists of files in the gateway's store that a database refers to, by their digests.

    Attributes:
        uploads: The manifest of each upload, after its project.
        result_lists: The lists of the results that runs have published for clients. A cleanup may have deleted some.
    """

    uploads: list[tuple[str, str]]
    result_lists: set[str]


def read_named_files(directory: Path, revision: int) -> NamedFiles:
    """Return what the database in a backup refers to."""
    named = NamedFiles([], set())
    if revision < _FIRST_REVISION_WITH_STORE:
        return named
    has_chunks = False
    columns = {"uploads": ("project", "digest"), "upload_chunks": ("digest",), "tasks": ("role", "output")}
    for table, values in _iter_backup_rows(directory, revision, columns):
        if table == "uploads":
            named.uploads.append((values[0], values[1]))
        elif table == "upload_chunks":  # No gateway has moved the uploads out of the database yet.
            has_chunks = True
        elif values[0] == TaskRole.PUBLISH:
            named.result_lists.update(_RESULT_LIST_PATTERN.findall(values[1] or ""))
    return named._replace(uploads=[]) if has_chunks else named


def _iter_backup_rows(
    directory: Path, revision: int, columns: Mapping[str, Sequence[str]]
) -> Iterator[tuple[str, Sequence[str]]]:
    if (directory / _DUMP_FILE).exists():
        yield from iter_dump_rows(directory / _DUMP_FILE, revision, columns)
        return
    with closing(sqlite3.connect(f"{(directory / 'store.db').as_uri()}?immutable=1", uri=True)) as database:
        existing = {name for (name,) in database.execute("SELECT name FROM sqlite_schema")}
        for table in existing.intersection(columns):
            for row in database.execute(f"SELECT {', '.join(columns[table])} FROM {table}"):  # noqa: S608 - our own names
                yield table, row


def verify_store_backup(directory: Path, revision: int) -> None:
    """Raise `InvalidRequestError` unless this host can read all that a restore needs from a database's backup."""
    if (directory / _DUMP_FILE).exists():  # An SQLite file is checked when it is copied, and needs no programs.
        verify_dump(directory / _DUMP_FILE, revision)


async def require_store_unused(url: str) -> None:
    """Raise `InvalidRequestError` if a process is using the database, or this version cannot replace it."""
    parsed = parse_database_url(url)[0]
    if parsed.get_backend_name() == "sqlite":
        path = Path(parsed.database or "")
        if (user := next(_find_processes_using(path), None)) is not None:
            raise InvalidRequestError(f"process {user} is using {path}; stop it first")
        return
    async with open_store(url) as store:
        await store.read_raw(migrations.read_revision)  # A restore would leave the tables of a newer version behind.
        for _ in range(_MAX_POLLS):  # The server may still list a connection that was just closed.
            if not (users := await store.read_raw(migrations.list_other_connections)):
                return
            await asyncio.sleep(0.1)
    raise InvalidRequestError(
        f"Warrener's services still have {len(users)} connections to this database; stop the schedulers, "
        "gateways and gossip services first (workers can keep running)"
    )


async def restore_store(url: str, directory: Path, revision: int) -> int:
    """Replace a database with the backup in a directory, which has a schema revision. Return the new restore number.

    Raises:
        InvalidRequestError: If the database is in use, the backup is from the other database product, or
            the database refuses it. Nothing is changed then.
    """
    await require_store_unused(url)
    parsed = parse_database_url(url)[0]
    now = datetime.now(UTC)
    if parsed.get_backend_name() == "sqlite":
        if not (directory / "store.db").is_file():
            raise InvalidRequestError(
                f"{directory} contains a PostgreSQL backup, but WARRENER_STORE is an SQLite file; "
                "set it to a PostgreSQL URL"
            )
        return _restore_sqlite(Path(parsed.database or ""), directory / "store.db", now)
    if not (directory / _DUMP_FILE).is_file():
        raise InvalidRequestError(
            f"{directory} contains an SQLite backup; set WARRENER_STORE to sqlite:///path, or unset it"
        )
    return await _restore_postgresql(url, directory / _DUMP_FILE, revision, now)


# SQLite


def _restore_sqlite(path: Path, copy: Path, now: datetime) -> int:
    """Replace an SQLite database with a backup, and return the new restore number.

    The copy is prepared next to the database and renamed into place. The old file is kept as `<name>.replaced`.
    """
    path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    draft = path.with_name(f".{path.name}.restored")
    shutil.copyfile(copy, draft)
    with closing(sqlite3.connect(draft)) as connection:
        number = _choose_restore_number(
            max(_query_last_restore_number(connection), _read_last_restore_number(path)), now
        )
        connection.execute(_build_restore_point_insert(number, now))
        connection.commit()
        connection.executescript(_REVOKE_CREDENTIALS)
    with draft.open("rb") as file:
        os.fsync(file.fileno())
    if path.exists():
        _checkpoint_wal(path)
        replaced = path.with_name(f"{path.name}.replaced")
        replaced.unlink(missing_ok=True)
        os.link(path, replaced)
    for suffix in ("-wal", "-shm"):
        Path(f"{path}{suffix}").unlink(missing_ok=True)
    draft.replace(path)
    return number


def _checkpoint_wal(path: Path) -> None:
    """Merge the write-ahead log into the database file, as far as the log is readable."""
    with suppress(sqlite3.Error), closing(sqlite3.connect(path, timeout=5)) as connection:
        connection.execute("PRAGMA journal_mode = DELETE")


def _read_last_restore_number(path: Path) -> int:
    if not path.exists():
        return 0
    try:
        with closing(sqlite3.connect(path, timeout=5)) as connection:
            return _query_last_restore_number(connection)
    except sqlite3.Error:
        return 0  # The database is corrupt or empty, which is a normal reason for a restore.


def _query_last_restore_number(connection: sqlite3.Connection) -> int:
    (number,) = connection.execute(_LAST_NUMBER_QUERY).fetchone()
    return int(number)


def _find_processes_using(path: Path) -> Iterator[int]:
    """Yield the IDs of local processes that have the file open, among those that this user may inspect."""
    if not path.exists():
        return
    file_stat = path.stat()
    yield from (pid for pid in list_pids() if has_file_open(pid, file_stat))


# PostgreSQL


async def _restore_postgresql(url: str, dump: Path, revision: int, now: datetime) -> int:
    """Replace all tables in one transaction, and return the new restore number."""
    from asyncpg import InsufficientPrivilegeError, InterfaceError, InvalidSchemaNameError, PostgresError

    from warrener_services.control_plane.db.failover import PrimaryConnector

    async with open_store(url) as store:
        replaced_revision = await store.read_raw(migrations.read_revision)
        replaced_number = await store.read_raw(_get_postgresql_restore_number)
        server = await store.find_primary()
    no_timeouts = dict.fromkeys(("statement_timeout", "idle_in_transaction_session_timeout"), "0")
    try:
        connection = await PrimaryConnector([server]).connect(no_timeouts | {"lock_timeout": "30s"})
        try:
            await connection.execute("BEGIN")
            await load_dump(connection, dump, revision, replaced_revision)
            number = _choose_restore_number(max(replaced_number, await connection.fetchval(_LAST_NUMBER_QUERY)), now)
            await connection.execute(f"{_build_restore_point_insert(number, now)}; {_REVOKE_CREDENTIALS} COMMIT")
        finally:
            connection.terminate()
    except (InsufficientPrivilegeError, InvalidSchemaNameError) as error:
        raise InvalidRequestError(
            f"the database was not restored: {error}; its user must own Warrener's tables, and be allowed to create "
            "tables in the first schema of its search_path"
        ) from error
    except (InterfaceError, PostgresError, OSError) as error:
        raise InvalidRequestError(f"the database was not restored: {error}") from error
    return number


def _get_schema(connection: Connection) -> str:
    query = "SELECT nspname FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace WHERE pg_class.oid = "
    return str(connection.scalar(text(query + "to_regclass('restore_points')")))


def _get_server_version(connection: Connection) -> str:
    if connection.dialect.name == "sqlite":
        return str(connection.scalar(text("SELECT sqlite_version()")))
    return str(connection.scalar(text("SHOW server_version")))


def _get_postgresql_restore_number(connection: Connection) -> int:
    """Return the database's last restore number, or 0 if it has none or has no tables."""
    if connection.scalar(text("SELECT to_regclass('restore_points')")) is None:
        return 0
    return connection.scalar(select(func.max(restore_points.c.number))) or 0


# Restore points


def _choose_restore_number(last_number: int, now: datetime) -> int:
    """Return a number for this restore that is higher than that of any earlier restore.

    It is derived from the current minute, because the lost database may have used numbers above `last_number`.
    """
    return max(last_number + 1, int((now - _EPOCH).total_seconds() // 60))


def _build_restore_point_insert(number: int, now: datetime) -> str:
    # Only numbers and our own SQL are interpolated.
    newest = f"SELECT id FROM runs ORDER BY {format_creation_key('id')} DESC LIMIT 1"  # noqa: S608
    values = f"{number}, COALESCE(({newest}), ''), {to_microseconds(now)}"
    return f"INSERT INTO restore_points (number, last_run, at) VALUES ({values})"  # noqa: S608
