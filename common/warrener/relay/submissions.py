"""A submission as a row of the caller's own transaction: there is a run if, and only if, that commits."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from pydantic import ValidationError

from warrener.client.address import default_owner
from warrener.client.requests import definition_of, json_body, one_run
from warrener.config.settings import Settings
from warrener.core.errors import InvalidWorkflow, Refused
from warrener.core.ids import DEFAULT_PROJECT, RunId
from warrener.core.json_utils import Json
from warrener.core.validation import findings, sentences
from warrener.messages.signing import read_submit_key
from warrener.messages.submissions import RunRequest, Submit
from warrener.workflow.planning.definition import Definition
from warrener.workflow.planning.plan import RunFacts

if TYPE_CHECKING:
    from warrener.workflow.builder import Workflow

    _Given = Workflow | Mapping[str, Json] | Path | str

_MOST_BYTES = 1024 * 1024
_INSERT = "INSERT INTO warrener_submissions (body, signature) VALUES ({})"
_MARKS = {"sqlite3": "?, ?", "aiosqlite": "?, ?", "asyncpg": "$1, $2"}
"""The placeholders of drivers; psycopg and Django have `%s`."""


class Submissions:
    """Writes submissions into the transactions of its caller. It talks to no server, and never commits."""

    def __init__(self, keys: Path | str | None = None, *, owner: str | None = None) -> None:
        """`keys`: the folder with `submit.key`; default: WARRENER_KEYS. Raises InvalidSettings."""
        self._key = read_submit_key(Settings.read().keys_folder if keys is None else Path(keys))
        self._owner = owner or default_owner()

    def submit(
        self, connection: Any, workflow: _Given, params: Mapping[str, Json] | None = None, *, key: str, **more: Any
    ) -> None:
        """Add a submission to the transaction of a connection or cursor (sqlite3, psycopg), or of SQLAlchemy.

        The same owner and key give the same run. `more`: `project`, `priority`, `tags` and so on, as `RunAsked` has
        them. Raises InvalidWorkflow before anything is written; errors of the database are the driver's own.
        """
        done = connection.execute(*_statement(connection, *self._row(workflow, params, key, more)))
        if hasattr(done, "__await__"):
            done.close()
            raise Refused("this connection works on asyncio; write `await submissions.submit_async(…)`")

    async def submit_async(
        self, connection: Any, workflow: _Given, params: Mapping[str, Json] | None = None, *, key: str, **more: Any
    ) -> None:
        """Do the same with a connection on asyncio: asyncpg, psycopg, aiosqlite, or SQLAlchemy."""
        await connection.execute(*_statement(connection, *self._row(workflow, params, key, more)))

    def _row(
        self, workflow: _Given, params: Mapping[str, Json] | None, key: str, more: Mapping[str, Any]
    ) -> tuple[str, str]:
        """Return a checked `submit/1`, and its signature."""
        definition, asked = Definition.parse(definition_of(workflow)), one_run(params, key=key, **more)
        if asked.strict or asked.rescue is not None:
            raise InvalidWorkflow(["strict and rescue need the gateway's answer; submit this run by a Client"])
        definition.plan(asked.params, run=RunFacts(RunId("0" * 16), self._owner, asked.logical_time))
        run = asked.model_dump(mode="json", include={*RunRequest.model_fields} - {"project"}, exclude_defaults=True)
        head = {"kind": Submit.KIND, "owner": self._owner, "project": asked.project or DEFAULT_PROJECT}
        body = json_body({**head, "runs": [run], "workflow": definition.definition})
        if len(body) > _MOST_BYTES:
            raise InvalidWorkflow(["the submission has more than 1 MiB; stage data instead of sending it along"])
        try:
            Submit.model_validate_json(body)
        except ValidationError as error:
            raise InvalidWorkflow(sentences(problem for problem, _ in findings(error, Submit, ()))) from None
        return body.decode(), self._key.sign(body)


def _statement(connection: Any, body: str, signature: str) -> tuple[Any, ...]:
    """Return the arguments of `execute` for the driver of a connection."""
    drivers = {kind.__module__.partition(".")[0] for kind in type(connection).__mro__}
    if "sqlalchemy" in drivers:
        from sqlalchemy import text

        return text(_INSERT.format(":body, :signature")), {"body": body, "signature": signature}
    insert = _INSERT.format(next((marks for name, marks in _MARKS.items() if name in drivers), "%s, %s"))
    return (insert, body, signature) if "asyncpg" in drivers else (insert, (body, signature))
