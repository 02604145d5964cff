"""The table `warrener_submissions` in the database of another program. Each statement is a transaction of its own.

The relay: a committed row goes to the gateway, and is removed after the gateway's commit.

A crash between the two, or a second relay, delivers a row again; its key gives the same run. Each round begins with the
first row, because a transaction with an earlier number may commit later.
"""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import AsyncIterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any, NamedTuple

import asyncpg
from pydantic import ValidationError

from warrener.client.async_client import AsyncClient
from warrener.core.closeable import Closing
from warrener.core.credentials import is_cut_short
from warrener.core.errors import (
    Conflict,
    Forged,
    InvalidMessage,
    InvalidWorkflow,
    Overloaded,
    Refused,
    Unavailable,
    in_short,
    plain_words,
)
from warrener.messages.signing import SubmitKey
from warrener.messages.submissions import Submit
from warrener.scheduling.alerts import one_line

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


_LONGEST_PROBLEM = 2_000


class Relayed(NamedTuple):
    """The outcome of a row: the ids of its runs by their keys, or the problem for which it is set aside."""

    row: int
    runs: dict[str, str]
    problem: str = ""


async def deliver(table: SubmissionTable, client: AsyncClient, key: SubmitKey) -> AsyncIterator[Relayed]:
    """Go once through the waiting rows; raises Unavailable if some have to wait for another round.

    An owner at the end of a quota delays no other, if the client has no patience.
    """
    number, busy = 0, dict[str, Overloaded]()
    while rows := await table.waiting(number):
        for number, body, signature in rows:
            try:
                runs = await _submit(client, _read(body, signature, key), busy)
            except (Forged, InvalidMessage, InvalidWorkflow, Conflict) as error:
                await table.set_aside(number, problem := one_line(str(error), _LONGEST_PROBLEM))
                yield Relayed(number, {}, problem)
                continue
            if runs:
                await table.remove(number, signature)
                yield Relayed(number, runs)
    if busy:
        raise next(iter(busy.values()))


def _read(body: str, signature: str, key: SubmitKey) -> Submit:
    key.check(body.encode(), signature)
    try:
        return Submit.model_validate_json(body)
    except ValidationError:
        raise InvalidMessage("its body is no submit/1; write it by warrener.Submissions") from None


async def _submit(client: AsyncClient, message: Submit, busy: dict[str, Overloaded]) -> dict[str, str]:
    """Return the runs of a submission; none while its owner has to wait."""
    if message.owner in busy:
        return {}
    asked = [{**dict(run), "project": run.project or message.project} for run in message.runs]
    try:
        return {run.key: run.id for run in await client.submit_many(message.workflow, asked, owner=message.owner)}
    except Overloaded as error:
        busy[message.owner] = error
        return {}
