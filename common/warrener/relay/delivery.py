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
from warrener.core.closeable import AsyncCloseable
from warrener.core.credentials import has_unescaped_at_sign
from warrener.core.errors import (
    ConflictError,
    ForgedMessageError,
    InvalidMessageError,
    InvalidRequestError,
    InvalidWorkflowError,
    OverloadedError,
    UnavailableError,
    describe_error,
    explain_connection_error,
)
from warrener.messages.signing import SubmitKey
from warrener.messages.submissions import SubmitMessage
from warrener.scheduling.alerts import to_single_line

_SQLITE_PREFIX = "sqlite:///"
_NO_TABLE_MESSAGE = "the database has no table warrener_submissions; make it once, by `warrener relay DATABASE --init`"
_INVALID_URL_MESSAGE = (
    "name the database as sqlite:///path/to/file or postgresql://user@host/database, with PGPASSWORD beside it"
)


class SubmissionTable(AsyncCloseable):
    """The rows that wait for the relay. Raises Refused for a wrong database, and Unavailable while it is away."""

    def __init__(self, url: str) -> None:
        self._file = Path(url.removeprefix(_SQLITE_PREFIX)).absolute() if url.startswith(_SQLITE_PREFIX) else None
        if self._file is None and (not url.startswith(("postgresql://", "postgres://")) or has_unescaped_at_sign(url)):
            raise InvalidRequestError(_INVALID_URL_MESSAGE)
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
        await self._execute(f"CREATE TABLE IF NOT EXISTS warrener_submissions ({columns})")

    async def list_pending(self, after: int) -> Sequence[tuple[int, str, str]]:
        """Return some rows without a problem behind a number: id, body and signature."""
        rows = await self._execute(
            "SELECT id, body, signature FROM warrener_submissions WHERE problem IS NULL AND id > $1"
            " ORDER BY id LIMIT 50",
            after,
        )
        return [(row_id, str(body), str(signature)) for row_id, body, signature in rows]

    async def remove(self, row_id: int, signature: str) -> None:
        """Remove a delivered row. In a table without AUTOINCREMENT, another row may have its number by now."""
        await self._execute("DELETE FROM warrener_submissions WHERE id = $1 AND signature = $2", row_id, signature)

    async def mark_failed(self, row_id: int, problem: str) -> None:
        await self._execute("UPDATE warrener_submissions SET problem = $1 WHERE id = $2", problem, row_id)

    async def retry_failed(self) -> None:
        """Let the rows that were set aside wait again."""
        await self._execute("UPDATE warrener_submissions SET problem = NULL WHERE problem IS NOT NULL")

    async def _execute(self, statement: str, *values: object) -> Sequence[Any]:
        if self._file is not None:
            return await asyncio.to_thread(_execute_sqlite, self._file, statement, values)
        try:
            self._connection = self._connection or await asyncpg.connect(self._url, timeout=10, command_timeout=30)
            return list(await self._connection.fetch(statement, *values))
        except asyncpg.UndefinedTableError:
            raise InvalidRequestError(_NO_TABLE_MESSAGE) from None
        except (OSError, asyncpg.PostgresError, asyncpg.InterfaceError, asyncpg.InternalClientError) as error:
            await self.close()
            raise UnavailableError(
                f"the database cannot be used: {explain_connection_error(describe_error(error))}"
            ) from error
        except ValueError:  # its text may quote the password
            raise InvalidRequestError(_INVALID_URL_MESSAGE) from None


def _execute_sqlite(file: Path, statement: str, values: Sequence[object]) -> Sequence[Any]:
    if not file.is_file():
        raise InvalidRequestError(
            f"there is no database {file}; an absolute path has four slashes, as in sqlite:////srv/shop.db"
        )
    try:
        with closing(sqlite3.connect(file, isolation_level=None)) as connection:
            connection.text_factory = lambda raw: raw.decode(errors="replace")
            return connection.execute(statement, {str(n): value for n, value in enumerate(values, start=1)}).fetchall()
    except sqlite3.Error as error:
        if "no such table" in str(error):
            raise InvalidRequestError(_NO_TABLE_MESSAGE) from None
        raise UnavailableError(f"the database {file} cannot be used: {error}") from error


_MAX_PROBLEM_LENGTH = 2_000


class RelayResult(NamedTuple):
    """The outcome of a row: the ids of its runs by their keys, or the problem for which it is set aside."""

    row_id: int
    runs: dict[str, str]
    problem: str = ""


async def deliver_pending(table: SubmissionTable, client: AsyncClient, key: SubmitKey) -> AsyncIterator[RelayResult]:
    """Go once through the waiting rows; raises Unavailable if some have to wait for another round.

    An owner at the end of a quota delays no other, if the client has no patience.
    """
    row_id, overloaded = 0, dict[str, OverloadedError]()
    while rows := await table.list_pending(row_id):
        for row_id, body, signature in rows:
            try:
                runs = await _submit(client, _parse_submission(body, signature, key), overloaded)
            except (ForgedMessageError, InvalidMessageError, InvalidWorkflowError, ConflictError) as error:
                await table.mark_failed(row_id, problem := to_single_line(str(error), _MAX_PROBLEM_LENGTH))
                yield RelayResult(row_id, {}, problem)
                continue
            if runs:
                await table.remove(row_id, signature)
                yield RelayResult(row_id, runs)
    if overloaded:
        raise next(iter(overloaded.values()))


def _parse_submission(body: str, signature: str, key: SubmitKey) -> SubmitMessage:
    key.verify(body.encode(), signature)
    try:
        return SubmitMessage.model_validate_json(body)
    except ValidationError:
        raise InvalidMessageError("its body is no submit/1; write it by warrener.TransactionalSubmitter") from None


async def _submit(
    client: AsyncClient, message: SubmitMessage, overloaded: dict[str, OverloadedError]
) -> dict[str, str]:
    """Return the runs of a submission; none while its owner has to wait."""
    if message.owner in overloaded:
        return {}
    requests = [{**dict(run), "project": run.project or message.project} for run in message.runs]
    try:
        return {run.key: run.id for run in await client.submit_many(message.workflow, requests, owner=message.owner)}
    except OverloadedError as error:
        overloaded[message.owner] = error
        return {}
