"""The table `warrener_submissions` in the database of another program. Each statement is a transaction of its own."""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

import asyncpg

from warrener.closing import Closing
from warrener.errors import Refused, Unavailable, in_short, plain_words
from warrener.values.logins import is_cut_short

_FILE = "sqlite:///"
_NO_TABLE = "the database has no table warrener_submissions; make it once, by `warrener relay DATABASE --init`"
_NO_URL = "name the database as sqlite:///path/to/file or postgresql://user@host/database, with PGPASSWORD beside it"


class SubmissionTable(Closing):
    """The rows that wait for the relay. Raises Refused for a wrong database, and Unavailable while it is away."""

    def __init__(self, url: str) -> None:
        self._file = Path(url.removeprefix(_FILE)).absolute() if url.startswith(_FILE) else None
        if self._file is None and (not url.startswith(("postgresql://", "postgres://")) or is_cut_short(url)):
            raise Refused(_NO_URL)
        self._url = url
        self._connection: Any = None

    async def close(self) -> None:
        if self._connection is not None:
            self._connection.terminate()
            self._connection = None

    async def create(self) -> None:
        """Make the table, unless it is there."""
        if self._file is not None and self._file.parent.is_dir() and not self._file.exists():
            self._file.touch()
        number = "BIGSERIAL PRIMARY KEY" if self._file is None else "INTEGER PRIMARY KEY AUTOINCREMENT"
        columns = f"id {number}, body TEXT NOT NULL, signature TEXT NOT NULL, problem TEXT"
        await self._run(f"CREATE TABLE IF NOT EXISTS warrener_submissions ({columns})")

    async def waiting(self, after: int) -> Sequence[tuple[int, str, str]]:
        """Return some rows without a problem behind a number: id, body and signature."""
        rows = await self._run(
            "SELECT id, body, signature FROM warrener_submissions WHERE problem IS NULL AND id > $1"
            " ORDER BY id LIMIT 50",
            after,
        )
        return [(number, str(body), str(signature)) for number, body, signature in rows]

    async def remove(self, number: int, signature: str) -> None:
        """Remove a delivered row. In a table without AUTOINCREMENT, another row may have its number by now."""
        await self._run("DELETE FROM warrener_submissions WHERE id = $1 AND signature = $2", number, signature)

    async def set_aside(self, number: int, problem: str) -> None:
        await self._run("UPDATE warrener_submissions SET problem = $1 WHERE id = $2", problem, number)

    async def try_again(self) -> None:
        """Let the rows that were set aside wait again."""
        await self._run("UPDATE warrener_submissions SET problem = NULL WHERE problem IS NOT NULL")

    async def _run(self, statement: str, *values: object) -> Sequence[Any]:
        if self._file is not None:
            return await asyncio.to_thread(_in_sqlite, self._file, statement, values)
        try:
            self._connection = self._connection or await asyncpg.connect(self._url, timeout=10, command_timeout=30)
            return list(await self._connection.fetch(statement, *values))
        except asyncpg.UndefinedTableError:
            raise Refused(_NO_TABLE) from None
        except (OSError, asyncpg.PostgresError, asyncpg.InterfaceError, asyncpg.InternalClientError) as error:
            await self.close()
            raise Unavailable(f"the database cannot be used: {plain_words(in_short(error))}") from error
        except ValueError:  # its text may quote the password
            raise Refused(_NO_URL) from None


def _in_sqlite(file: Path, statement: str, values: Sequence[object]) -> Sequence[Any]:
    if not file.is_file():
        raise Refused(f"there is no database {file}; an absolute path has four slashes, as in sqlite:////srv/shop.db")
    try:
        with closing(sqlite3.connect(file, isolation_level=None)) as connection:
            connection.text_factory = lambda raw: raw.decode(errors="replace")
            return connection.execute(statement, {str(n): one for n, one in enumerate(values, start=1)}).fetchall()
    except sqlite3.Error as error:
        if "no such table" in str(error):
            raise Refused(_NO_TABLE) from None
        raise Unavailable(f"the database {file} cannot be used: {error}") from error
