"""Copies of a whole database: taken while programs use it, and brought back as a new incarnation.

SQLite is copied by its online backup. PostgreSQL is copied by its own tools, of the server's version or a newer one.
Either way a copy is one moment of the store, and comes back whole or not at all.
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

from warrener.core.errors import Refused, StoreUnavailable
from warrener.db import migrations
from warrener.db.store import open_store, read_url
from warrener.db.tables import incarnations, metadata, to_microseconds

_EPOCH = datetime(2026, 1, 1, tzinfo=UTC)
_LOOKS = 10


@dataclass(frozen=True, slots=True)
class Copied:
    """The source of a copy: the product, its version, and the migration of its tables."""

    product: str
    version: str
    migration: str


async def copy_store(url: str, folder: Path) -> Copied:
    """Write the present state of a database into a folder, and check the copy.

    Raises Refused if that is impossible here, and StoreUnavailable.
    """
    parsed = read_url(url)
    migrations.prepare()
    newest, _ = migrations.of_this_version()
    is_file = parsed.get_backend_name() == "sqlite"
    if is_file and not Path(parsed.database or "").is_file():  # noqa: ASYNC240 - one look
        raise Refused(f"there is no database {parsed.database}")
    async with open_store(url) as store:
        migration, version = await store.look(lambda connection: (migrations.current(connection), _version(connection)))
    if migration != newest:
        raise Refused(
            f"the tables are at migration {migration}, and this version of Warrener knows those of {newest}: start a"
            " program of this version first, or use the command of the version that runs"
        )
    if is_file:
        _copy_sqlite(Path(parsed.database or ""), folder / "store.db")
        return Copied("sqlite", version, newest)
    tools = _Tools(parsed, int(version.partition(".")[0]))
    tools.run("pg_dump", "--format=custom", "--no-owner", "--no-privileges", f"--file={folder / 'store.dump'}")
    tools.run("pg_restore", "--list", str(folder / "store.dump"))
    return Copied("postgresql", version, newest)


async def refuse_used(url: str) -> None:
    """Raise Refused while programs use the database of a URL."""
    parsed = read_url(url)
    if parsed.get_backend_name() == "sqlite":
        path = Path(parsed.database or "")
        if (user := next(_users_of(path), None)) is not None:
            raise Refused(f"process {user} uses {path}: stop it first")
        return
    async with open_store(url) as store:
        for _ in range(_LOOKS):  # the server still shows a connection that was just closed
            if not (users := await store.look(_users)):
                return
            await asyncio.sleep(0.1)
    raise Refused(
        f"{users} connections of Warrener's programs use this database: stop schedulers, gateways and gossip"
        " programs first; workers may go on"
    )


async def bring_store_back(url: str, folder: Path) -> int:
    """Replace the database of a URL by the copy in a folder, as a new incarnation; return its number.

    Raises Refused while programs use the database.
    """
    await refuse_used(url)
    parsed = read_url(url)
    now = datetime.now(UTC)
    if parsed.get_backend_name() == "sqlite":
        if not (folder / "store.db").is_file():
            raise Refused(
                f"{folder} has a copy of PostgreSQL, and WARRENER_STORE is a file; set it to a PostgreSQL server"
            )
        return _bring_sqlite_back(Path(parsed.database or ""), folder / "store.db", now)
    if not (folder / "store.dump").is_file():
        raise Refused(f"{folder} has a copy of SQLite; set WARRENER_STORE to sqlite:///path, or leave it out")
    async with open_store(url) as store:
        version, known = await store.look(lambda one: (_version(one), _known(one)))
    return _bring_postgresql_back(_Tools(parsed, int(version.partition(".")[0])), folder / "store.dump", known, now)


# ── SQLite ──────────────────────────────────────────────────────────────────────────────────────────────────────


def _copy_sqlite(path: Path, copy: Path) -> None:
    try:
        with closing(sqlite3.connect(path, timeout=30)) as source, closing(sqlite3.connect(copy)) as target:
            source.backup(target)
            target.execute("PRAGMA journal_mode = DELETE")  # one file, without others beside it
            (found,) = target.execute("PRAGMA integrity_check(1)").fetchone()
    except sqlite3.Error as error:
        raise StoreUnavailable(f"the database {path} cannot be copied: {error}") from error
    if found != "ok":
        raise Refused(f"the database {path} is damaged: {found}")


def _bring_sqlite_back(path: Path, copy: Path, now: datetime) -> int:
    """Make the copy ready beside the database, and put it in its place; the old one stays as `<name>.replaced`."""
    path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    draft = path.with_name(f".{path.name}.restored")
    shutil.copyfile(copy, draft)
    with closing(sqlite3.connect(draft)) as connection:
        number = _next_number(max(_greatest(connection), _greatest_of(path)), now)
        connection.execute(_begin_incarnation(number, now))
        connection.commit()
    with draft.open("rb") as file:
        os.fsync(file.fileno())
    if path.exists():
        _gather(path)
        replaced = path.with_name(f"{path.name}.replaced")
        replaced.unlink(missing_ok=True)
        os.link(path, replaced)
    for beside in ("-wal", "-shm"):
        Path(f"{path}{beside}").unlink(missing_ok=True)
    draft.replace(path)
    return number


def _gather(path: Path) -> None:
    """Bring the changes in the log beside a database into it, as far as they are readable."""
    with suppress(sqlite3.Error), closing(sqlite3.connect(path, timeout=5)) as connection:
        connection.execute("PRAGMA journal_mode = DELETE")


def _greatest_of(path: Path) -> int:
    if not path.exists():
        return 0
    try:
        with closing(sqlite3.connect(path, timeout=5)) as connection:
            return _greatest(connection)
    except sqlite3.Error:
        return 0  # damaged, or empty: backups are made for that


def _greatest(connection: sqlite3.Connection) -> int:
    (number,) = connection.execute("SELECT COALESCE(MAX(number), 0) FROM incarnations").fetchone()
    return int(number)


def _users_of(path: Path) -> Iterator[int]:
    """Yield the processes of this host that have a file open, as far as we may know."""
    if not path.exists():
        return
    wanted = path.stat()
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            for handle in (process / "fd").iterdir():
                with suppress(OSError):
                    found = handle.stat()
                    if (found.st_dev, found.st_ino) == (wanted.st_dev, wanted.st_ino):
                        yield int(process.name)


# ── PostgreSQL ──────────────────────────────────────────────────────────────────────────────────────────────────


class _Tools:
    """PostgreSQL's client programs, for one database. Its password stands in no command line."""

    def __init__(self, url: URL, version: int) -> None:
        self._version = version
        given = {
            "PGHOST": url.host, "PGPORT": url.port, "PGUSER": url.username, "PGPASSWORD": url.password,
            "PGDATABASE": url.database, **{f"PG{name.upper()}": value for name, value in url.query.items()},
        }  # fmt: skip
        self._env = {name: str(value) for name, value in given.items() if value is not None}

    def run(self, name: str, *words: str) -> None:
        """Run a program; raises Refused with the end of its output."""
        done = subprocess.run(
            [self._find(name), *words], env={**os.environ, **self._env}, capture_output=True, check=False
        )
        if done.returncode:
            said = done.stderr.decode(errors="replace").strip().splitlines() or [f"exit code {done.returncode}"]
            raise Refused(f"{name} failed: {said[-1]}")

    def _find(self, name: str) -> str:
        """Return the program of the server's version, else the oldest of the newer ones."""
        found: dict[int, str] = {}
        on_path = shutil.which(name)
        for path in (*Path("/usr/lib/postgresql").glob(f"*/bin/{name}"), *([Path(on_path)] if on_path else [])):
            said = subprocess.run([path, "--version"], capture_output=True, text=True, check=False).stdout
            if (number := re.search(r"\d+", said)) is not None:
                found.setdefault(int(number[0]), str(path))
        fitting = [number for number in found if number >= self._version]
        if not fitting:
            raise Refused(
                f"this needs {name} of PostgreSQL {self._version} or newer on this host; on Debian:"
                f" apt-get install postgresql-client-{self._version}"
            )
        return found[min(fitting)]


def _bring_postgresql_back(tools: _Tools, dump: Path, known: int, now: datetime) -> int:
    """Replace all tables in one transaction."""
    number = _next_number(known, now)
    tables = ", ".join(f'"{name}"' for name in ("alembic_version", *metadata.tables))
    with TemporaryDirectory(prefix="warrener-restore-") as name:
        folder = Path(name)
        (folder / "before.sql").write_text(f"DROP TABLE IF EXISTS {tables} CASCADE;\n")
        tools.run("pg_restore", "--no-owner", "--no-privileges", f"--file={folder / 'tables.sql'}", str(dump))
        begun = _begin_incarnation(number, now)
        (folder / "after.sql").write_text(f"SELECT set_config('search_path', 'public', false);\n{begun};\n")
        parts = [f"--file={folder / part}.sql" for part in ("before", "tables", "after")]
        tools.run("psql", "--no-psqlrc", "--quiet", "--single-transaction", "--set=ON_ERROR_STOP=1", *parts)
    return number


def _version(connection: Connection) -> str:
    if connection.dialect.name == "sqlite":
        return str(connection.scalar(text("SELECT sqlite_version()")))
    return str(connection.scalar(text("SHOW server_version")))


def _known(connection: Connection) -> int:
    """Return the number of the last incarnation that a database knows, if it has tables."""
    if connection.scalar(text("SELECT to_regclass('incarnations')")) is None:
        return 0
    return connection.scalar(select(func.max(incarnations.c.number))) or 0


def _users(connection: Connection) -> int:
    """Count the connections of other programs of ours."""
    query = """SELECT COUNT(*) FROM pg_stat_activity WHERE application_name = 'warrener'
               AND datname = current_database() AND pid <> pg_backend_pid()"""
    return int(connection.scalar(text(query)) or 0)


# ── incarnations ────────────────────────────────────────────────────────────────────────────────────────────────


def _next_number(known: int, now: datetime) -> int:
    """Number an incarnation by its minute: a lost database may have had later ones."""
    return max(known + 1, int((now - _EPOCH).total_seconds() // 60))


def _begin_incarnation(number: int, now: datetime) -> str:
    values = f"{number}, COALESCE(MAX(id), ''), {to_microseconds(now)}"
    return f"INSERT INTO incarnations (number, last_run, at) SELECT {values} FROM runs"  # noqa: S608 - numbers
