"""A submission as a row of the caller's own transaction: there is a run if, and only if, that commits."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from pydantic import ValidationError

from warrener.client.address import get_default_owner
from warrener.client.requests import build_run_request, encode_json_body, load_definition
from warrener.config.settings import Settings
from warrener.core.errors import InvalidRequestError, InvalidWorkflowError
from warrener.core.ids import DEFAULT_PROJECT, RunId
from warrener.core.json_utils import Json
from warrener.core.validation import convert_validation_error, format_problems
from warrener.messages.signing import read_submit_key
from warrener.messages.submissions import RunSubmission, SubmitMessage
from warrener.workflow.planning.definition import WorkflowDefinition
from warrener.workflow.planning.plan import RunContext

if TYPE_CHECKING:
    from warrener.workflow.builder import Workflow

    _WorkflowSource = Workflow | Mapping[str, Json] | Path | str

_MAX_SUBMISSION_BYTES = 1024 * 1024
_INSERT = "INSERT INTO warrener_submissions (body, signature) VALUES ({})"
_PLACEHOLDERS = {"sqlite3": "?, ?", "aiosqlite": "?, ?", "asyncpg": "$1, $2"}
"""The placeholders of drivers; psycopg and Django have `%s`."""


class TransactionalSubmitter:
    """Writes submissions into the transactions of its caller. It talks to no server, and never commits."""

    def __init__(self, keys: Path | str | None = None, *, owner: str | None = None) -> None:
        """`keys`: the folder with `submit.key`; default: WARRENER_KEYS. Raises InvalidSettings."""
        self._key = read_submit_key(Settings.read().keys_dir if keys is None else Path(keys))
        self._owner = owner or get_default_owner()

    def submit(
        self,
        connection: Any,
        workflow: _WorkflowSource,
        params: Mapping[str, Json] | None = None,
        *,
        key: str,
        **options: Any,
    ) -> None:
        """Add a submission to the transaction of a connection or cursor (sqlite3, psycopg), or of SQLAlchemy.

        The same owner and key give the same run. `more`: `project`, `priority`, `tags` and so on, as `RunRequest` has
        them. Raises InvalidWorkflow before anything is written; errors of the database are the driver's own.
        """
        result = connection.execute(*_build_statement(connection, *self._build_row(workflow, params, key, options)))
        if hasattr(result, "__await__"):
            result.close()
            raise InvalidRequestError("this connection works on asyncio; write `await submissions.submit_async(…)`")

    async def submit_async(
        self,
        connection: Any,
        workflow: _WorkflowSource,
        params: Mapping[str, Json] | None = None,
        *,
        key: str,
        **options: Any,
    ) -> None:
        """Do the same with a connection on asyncio: asyncpg, psycopg, aiosqlite, or SQLAlchemy."""
        await connection.execute(*_build_statement(connection, *self._build_row(workflow, params, key, options)))

    def _build_row(
        self, workflow: _WorkflowSource, params: Mapping[str, Json] | None, key: str, options: Mapping[str, Any]
    ) -> tuple[str, str]:
        """Return a checked `submit/1`, and its signature."""
        definition, request = (
            WorkflowDefinition.parse(load_definition(workflow)),
            build_run_request(params, key=key, **options),
        )
        if request.strict or request.rescue is not None:
            raise InvalidWorkflowError(["strict and rescue need the gateway's answer; submit this run by a Client"])
        definition.plan(request.params, run=RunContext(RunId("0" * 16), self._owner, request.logical_time))
        run = request.model_dump(
            mode="json", include={*RunSubmission.model_fields} - {"project"}, exclude_defaults=True
        )
        header = {"kind": SubmitMessage.KIND, "owner": self._owner, "project": request.project or DEFAULT_PROJECT}
        body = encode_json_body({**header, "runs": [run], "workflow": definition.definition})
        if len(body) > _MAX_SUBMISSION_BYTES:
            raise InvalidWorkflowError(["the submission has more than 1 MiB; stage data instead of sending it along"])
        try:
            SubmitMessage.model_validate_json(body)
        except ValidationError as error:
            raise InvalidWorkflowError(
                format_problems(problem for problem, _ in convert_validation_error(error, SubmitMessage, ()))
            ) from None
        return body.decode(), self._key.sign(body)


def _build_statement(connection: Any, body: str, signature: str) -> tuple[Any, ...]:
    """Return the arguments of `execute` for the driver of a connection."""
    drivers = {kind.__module__.partition(".")[0] for kind in type(connection).__mro__}
    if "sqlalchemy" in drivers:
        from sqlalchemy import text

        return text(_INSERT.format(":body, :signature")), {"body": body, "signature": signature}
    insert = _INSERT.format(
        next((placeholders for name, placeholders in _PLACEHOLDERS.items() if name in drivers), "%s, %s")
    )
    return (insert, body, signature) if "asyncpg" in drivers else (insert, (body, signature))
