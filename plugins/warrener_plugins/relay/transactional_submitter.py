"""Writes a submission as a row in the caller's own transaction, so that a run starts if and only if it commits."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from pydantic import ValidationError

from warrener.client.gateway_address import get_default_owner
from warrener.client.requests import build_run_request, encode_json_body, load_definition
from warrener.config.settings import Settings
from warrener.core.errors import InvalidRequestError, InvalidWorkflowError
from warrener.core.ids import DEFAULT_PROJECT, RunId
from warrener.core.json_utils import Json
from warrener.core.validation_messages import convert_validation_error, format_problems
from warrener.messages.signing import read_submit_key
from warrener.messages.submissions import RunSubmission, SubmitMessage
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunAttributes

if TYPE_CHECKING:
    from warrener.client.requests import WorkflowSource

_MAX_SUBMISSION_BYTES = 1024 * 1024
_INSERT = "INSERT INTO warrener_submissions (body, signature) VALUES ({})"
_PLACEHOLDERS = {"sqlite3": "?, ?", "aiosqlite": "?, ?", "asyncpg": "$1, $2"}
"""The parameter placeholders by database driver. Other drivers, such as psycopg and Django, use `%s`."""


class TransactionalSubmitter:
    """Writes submissions into the caller's database transactions. It never commits, and contacts no other server."""

    def __init__(self, keys: Path | str | None = None, *, owner: str | None = None) -> None:
        """Create a submitter.

        Args:
            keys: The directory that contains `submit.key`. Defaults to the setting `WARRENER_KEYS`.
            owner: The owner of the submitted runs. If omitted, the client's default owner is used.

        Raises:
            InvalidSettingsError: If the key cannot be read.
        """
        self._key = read_submit_key(Settings.read().keys_dir if keys is None else Path(keys))
        self._owner = owner or get_default_owner()

    def submit(
        self,
        connection: Any,
        workflow: WorkflowSource,
        params: Mapping[str, Json] | None = None,
        *,
        key: str,
        **options: Any,
    ) -> None:
        """Add a submission to the current transaction. Database errors are raised unchanged from the driver.

        Args:
            connection: A sqlite3 or psycopg connection or cursor, or a SQLAlchemy connection or session.
            workflow: The workflow to run.
            params: The parameters of the run.
            key: The idempotency key. Submissions with the same owner and key result in the same run.
            **options: Further fields of `RunRequest`, such as `project`, `priority` and `tags`.

        Raises:
            InvalidWorkflowError: If the submission is invalid. Nothing has been written then.
            InvalidRequestError: If the connection is asynchronous. Use `submit_async` instead.
        """
        result = connection.execute(*_build_statement(connection, *self._build_row(workflow, params, key, options)))
        if hasattr(result, "__await__"):
            result.close()
            raise InvalidRequestError("this connection is asynchronous; use `await submissions.submit_async(…)`")

    async def submit_async(
        self,
        connection: Any,
        workflow: WorkflowSource,
        params: Mapping[str, Json] | None = None,
        *,
        key: str,
        **options: Any,
    ) -> None:
        """Like `submit`, for an asynchronous connection from asyncpg, psycopg, aiosqlite or SQLAlchemy."""
        await connection.execute(*_build_statement(connection, *self._build_row(workflow, params, key, options)))

    def _build_row(
        self, workflow: WorkflowSource, params: Mapping[str, Json] | None, key: str, options: Mapping[str, Any]
    ) -> tuple[str, str]:
        """Return the body of a validated `submit/1` message, and its signature."""
        definition, request = (
            WorkflowDefinition.parse(load_definition(workflow)),
            build_run_request(params, key=key, **options),
        )
        if request.strict or request.rescue is not None:
            raise InvalidWorkflowError(
                ["strict and rescue need a response from the gateway; submit this run with a Client"]
            )
        definition.plan(request.params, run=RunAttributes(RunId("0" * 16), self._owner, request.logical_time))
        run = request.model_dump(
            mode="json", include={*RunSubmission.model_fields} - {"project"}, exclude_defaults=True
        )
        header = {"kind": SubmitMessage.KIND, "owner": self._owner, "project": request.project or DEFAULT_PROJECT}
        body = encode_json_body({**header, "runs": [run], "workflow": definition.definition})
        if len(body) > _MAX_SUBMISSION_BYTES:
            raise InvalidWorkflowError(["the submission is larger than 1 MiB; stage the data instead of including it"])
        try:
            SubmitMessage.model_validate_json(body)
        except ValidationError as error:
            raise InvalidWorkflowError(
                format_problems(problem for problem, _ in convert_validation_error(error, SubmitMessage, ()))
            ) from None
        return body.decode(), self._key.sign(body)


def _build_statement(connection: Any, body: str, signature: str) -> tuple[Any, ...]:
    """Return the arguments for `execute` in the form that the connection's driver expects."""
    drivers = {kind.__module__.partition(".")[0] for kind in type(connection).__mro__}
    if "sqlalchemy" in drivers:
        from sqlalchemy import text

        return text(_INSERT.format(":body, :signature")), {"body": body, "signature": signature}
    insert = _INSERT.format(
        next((placeholders for name, placeholders in _PLACEHOLDERS.items() if name in drivers), "%s, %s")
    )
    return (insert, body, signature) if "asyncpg" in drivers else (insert, (body, signature))
