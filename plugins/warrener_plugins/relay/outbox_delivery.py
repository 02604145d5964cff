"""The relay, which delivers the rows of an application's `warrener_submissions` table to a gateway.

The table is in the application's own database, and each statement on it runs in its own transaction. A committed row is
sent to the gateway, and is deleted after the gateway has committed the run. After a crash between these two steps, or
with a second relay, a row is delivered again, and its idempotency key returns the same run.

Each round starts from the first row, because a transaction with a lower row ID may commit later.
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
from warrener.core.redaction import has_unescaped_at_sign
from warrener.messages.signing import SubmissionSigningKey
from warrener.messages.submissions import SubmitMessage
from warrener.scheduling.alerts import to_single_line

_SQLITE_PREFIX = "sqlite:///"
_NO_TABLE_MESSAGE = (
    "the database has no table warrener_submissions; create it with `warrener admin relay DATABASE --init`"
)
_INVALID_URL_MESSAGE = (
    "specify the database as sqlite:///path/to/file or postgresql://user@host/database, with the password in PGPASSWORD"
)


class SubmissionOutboxTable(AsyncCloseable):
    """The outbox table in an application's database, whose rows are runs that still have to be sent to the gateway.

    Its methods raise `InvalidRequestError` if the database is misconfigured, and `UnavailableError` while it is
    unavailable.
    """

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
        """Create the table if it does not exist."""
        if self._file is not None and self._file.parent.is_dir() and not self._file.exists():
            self._file.touch()
        number = "BIGSERIAL PRIMARY KEY" if self._file is None else "INTEGER PRIMARY KEY AUTOINCREMENT"
        columns = f"id {number}, body TEXT NOT NULL, signature TEXT NOT NULL, error TEXT"
        await self._execute(f"CREATE TABLE IF NOT EXISTS warrener_submissions ({columns})")

    async def list_pending(self, after: int) -> Sequence[tuple[int, str, str]]:
        """Return the ID, body and signature of up to 50 rows after the ID `after`, skipping failed rows."""
        rows = await self._execute(
            "SELECT id, body, signature FROM warrener_submissions WHERE error IS NULL AND id > $1 ORDER BY id LIMIT 50",
            after,
        )
        return [(row_id, str(body), str(signature)) for row_id, body, signature in rows]

    async def remove(self, row_id: int, signature: str) -> None:
        """Delete a delivered row. The signature must match too, because without AUTOINCREMENT an ID can be reused."""
        await self._execute("DELETE FROM warrener_submissions WHERE id = $1 AND signature = $2", row_id, signature)

    async def mark_failed(self, row_id: int, error: str) -> None:
        await self._execute("UPDATE warrener_submissions SET error = $1 WHERE id = $2", error, row_id)

    async def retry_failed(self) -> None:
        """Make the failed rows pending again."""
        await self._execute("UPDATE warrener_submissions SET error = NULL WHERE error IS NOT NULL")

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
        except ValueError:  # The error's message may contain the password.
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


_MAX_ERROR_LENGTH = 2_000


class RelayedSubmissionResult(NamedTuple):
    """The result of sending one outbox row to the gateway: its run IDs by key, or the error that rejected it."""

    row_id: int
    runs: dict[str, str]
    error: str = ""


async def deliver_pending(
    table: SubmissionOutboxTable, client: AsyncClient, key: SubmissionSigningKey
) -> AsyncIterator[RelayedSubmissionResult]:
    """Submit each pending row of the outbox table to the gateway, and yield the result for each row.

    An owner who has reached a quota does not delay other owners, provided that the client does not wait and retry.

    Raises:
        UnavailableError: If some rows have to wait for another round.
    """
    row_id, overloaded = 0, dict[str, OverloadedError]()
    while rows := await table.list_pending(row_id):
        for row_id, body, signature in rows:
            try:
                runs = await _submit(client, _parse_submission(body, signature, key), overloaded)
            except (ForgedMessageError, InvalidMessageError, InvalidWorkflowError, ConflictError) as error:
                await table.mark_failed(row_id, message := to_single_line(str(error), _MAX_ERROR_LENGTH))
                yield RelayedSubmissionResult(row_id, {}, message)
                continue
            if runs:
                await table.remove(row_id, signature)
                yield RelayedSubmissionResult(row_id, runs)
    if overloaded:
        raise next(iter(overloaded.values()))


def _parse_submission(body: str, signature: str, key: SubmissionSigningKey) -> SubmitMessage:
    key.verify(body.encode(), signature)
    try:
        return SubmitMessage.model_validate_json(body)
    except ValidationError:
        raise InvalidMessageError(
            "the body is not a valid submit/1 message; write rows with TransactionalSubmitter"
        ) from None


async def _submit(
    client: AsyncClient, message: SubmitMessage, overloaded: dict[str, OverloadedError]
) -> dict[str, str]:
    """Submit the runs of an outbox row and return their IDs by key, or nothing if their owner has to retry later."""
    if message.owner in overloaded:
        return {}
    requests = [{**dict(run), "project": run.project or message.project} for run in message.runs]
    try:
        return {run.key: run.id for run in await client.submit_many(message.workflow, requests, owner=message.owner)}
    except OverloadedError as error:
        overloaded[message.owner] = error
        return {}
