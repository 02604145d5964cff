"""Backs up a database while services are using it, and restores a backup under a new restore number.

SQLite is copied with its online backup API. PostgreSQL is copied with its client tools, which must be at least as new
as the server. In both cases the backup is a consistent snapshot, and the restore is atomic.
"""

# ruff: noqa: S603 - PostgreSQL's own programs, with words that we choose

from __future__ import annotations

import asyncio
import os
import re
import shutil
import sqlite3
import subprocess
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from tempfile import TemporaryDirectory

from sqlalchemy import URL, Connection, func, select, text

from warrener.core import system
from warrener.core.errors import InvalidRequestError
from warrener.db import migrations
from warrener.db.sqlite import copy_database
from warrener.db.store import open_store, parse_database_url
from warrener.db.tables import format_creation_key, metadata, restore_points, to_microseconds

_EPOCH = datetime(2026, 1, 1, tzinfo=UTC)
_MAX_POLLS = 10
_REVOKE_CREDENTIALS = "DELETE FROM sessions; DELETE FROM login_codes; DELETE FROM api_tokens;"
"""A backup may contain sessions, login codes and API tokens that have since been ended, used or revoked."""


@dataclass(frozen=True, slots=True)
class DatabaseBackupInfo:
    """The origin of a database backup: the database product, its version, and the schema revision."""

    product: str
    version: str
    revision: int


async def back_up_store(url: str, directory: Path) -> DatabaseBackupInfo:
    """Write a snapshot of a database into a directory, and verify it.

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
        server = parsed if is_file else await store.find_primary()
    if is_file:
        copy_database(Path(parsed.database or ""), directory / "store.db")
        return DatabaseBackupInfo("sqlite", version, revision)
    tools = _PostgresqlTools(server, int(version.partition(".")[0]))
    tools.run("pg_dump", "--format=custom", "--no-owner", "--no-privileges", f"--file={directory / 'store.dump'}")
    tools.run("pg_restore", "--list", str(directory / "store.dump"))
    return DatabaseBackupInfo("postgresql", version, revision)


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


async def restore_store(url: str, directory: Path) -> int:
    """Replace a database with the backup in a directory, and return the new restore number.

    Raises:
        InvalidRequestError: If the database is in use, or the backup is from the other database product.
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
    if not (directory / "store.dump").is_file():
        raise InvalidRequestError(
            f"{directory} contains an SQLite backup; set WARRENER_STORE to sqlite:///path, or unset it"
        )
    async with open_store(url) as store:
        version, known = await store.read_raw(
            lambda connection: (_get_server_version(connection), _get_postgresql_restore_number(connection))
        )
        server = await store.find_primary()
    return _restore_postgresql(
        _PostgresqlTools(server, int(version.partition(".")[0])), directory / "store.dump", known, now
    )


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
    (number,) = connection.execute("SELECT COALESCE(MAX(number), 0) FROM restore_points").fetchone()
    return int(number)


def _find_processes_using(path: Path) -> Iterator[int]:
    """Yield the IDs of local processes that have the file open, among those that this user may inspect."""
    if not path.exists():
        return
    file_stat = path.stat()
    yield from (pid for pid in system.list_pids() if system.has_file_open(pid, file_stat))


# PostgreSQL


class _PostgresqlTools:
    """Runs PostgreSQL's client programs against one database. The password never appears on a command line."""

    def __init__(self, url: URL, version: int) -> None:
        self._version = version
        given = {
            "PGHOST": url.host, "PGPORT": url.port, "PGUSER": url.username, "PGPASSWORD": url.password,
            "PGDATABASE": url.database, **{f"PG{name.upper()}": value for name, value in url.query.items()},
        }  # fmt: skip
        self._env = {name: str(value) for name, value in given.items() if value is not None}

    def run(self, name: str, *arguments: str) -> None:
        """Run a client program. If it fails, raise `InvalidRequestError` with its last line of error output."""
        process = subprocess.run(
            [self._find(name), *arguments], env={**os.environ, **self._env}, capture_output=True, check=False
        )
        if process.returncode:
            error_lines = process.stderr.decode(errors="replace").strip().splitlines() or [
                f"exit code {process.returncode}"
            ]
            raise InvalidRequestError(f"{name} failed: {error_lines[-1]}")

    def _find(self, name: str) -> str:
        """Return the path of the oldest installed version of a client program that is not older than the server."""
        found: dict[int, str] = {}
        on_path = shutil.which(name)
        for path in (*Path("/usr/lib/postgresql").glob(f"*/bin/{name}"), *([Path(on_path)] if on_path else [])):
            version_output = subprocess.run([path, "--version"], capture_output=True, text=True, check=False).stdout
            if (number := re.search(r"\d+", version_output)) is not None:
                found.setdefault(int(number[0]), str(path))
        compatible = [number for number in found if number >= self._version]
        if not compatible:
            raise InvalidRequestError(
                f"{name} from PostgreSQL {self._version} or newer is required on this host; on Debian, run: "
                f"apt-get install postgresql-client-{self._version}"
            )
        return found[min(compatible)]


def _restore_postgresql(tools: _PostgresqlTools, dump: Path, last_number: int, now: datetime) -> int:
    """Replace all tables in one transaction, and return the new restore number."""
    number = _choose_restore_number(last_number, now)
    tables = ", ".join(f'"{name}"' for name in metadata.tables)
    with TemporaryDirectory(prefix="warrener-restore-") as name:
        directory = Path(name)
        (directory / "before.sql").write_text(f"DROP TABLE IF EXISTS {tables} CASCADE;\n")
        tools.run("pg_restore", "--no-owner", "--no-privileges", f"--file={directory / 'tables.sql'}", str(dump))
        insert_statement = _build_restore_point_insert(number, now)
        (directory / "after.sql").write_text(
            f"SELECT set_config('search_path', 'public', false);\n{insert_statement};\n{_REVOKE_CREDENTIALS}\n"
        )
        parts = [f"--file={directory / part}.sql" for part in ("before", "tables", "after")]
        tools.run("psql", "--no-psqlrc", "--quiet", "--single-transaction", "--set=ON_ERROR_STOP=1", *parts)
    return number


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
