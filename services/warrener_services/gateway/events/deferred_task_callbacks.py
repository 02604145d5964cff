"""Handle callbacks that complete deferred tasks.

A callback token identifies one try of one task, and grants no other access.
"""

from __future__ import annotations

import re
from functools import partial

from warrener.api.datasets_and_events import TaskCallbackRequest, TaskCallbackResponse
from warrener.core.errors import InvalidRequestError, NotFoundError
from warrener.external.base import validate_output
from warrener.formats.json_utils import Json, dump_json
from warrener.messages.signing import is_same_token
from warrener.model.ids import RunId, TaskRef
from warrener.model.task_states import FINAL_TASK_STATES, DeferredWaitType
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.events import TaskWaitRow
from warrener_services.control_plane.db.rows.logs_and_messages import StaleReportRow
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.events.journal import EventJournal
from warrener_services.control_plane.events.topics import (
    compute_short_digest,
    format_deferred_topic,
    format_wait_name,
)
from warrener_services.control_plane.events.wait_conditions import (
    CallbackCondition,
    load_only_condition,
)
from warrener_services.gateway.context import GatewayContext

DEFER_TOKEN = re.compile(r"([0-9a-z]{16})\.([0-9]{1,9})\.[0-9a-f]{32}")


def validate_output_json(value: Json, label: str) -> Json:
    """Return the value if it is valid as a task's output, and otherwise raise `InvalidRequestError`."""
    try:
        return validate_output(value)
    except ValueError as error:
        raise InvalidRequestError(f"{label}: {error}") from None


async def check_token(gateway: GatewayContext, token: str) -> None:
    """Raise `NotFoundError` unless a callback token belongs to a task.

    This check only reads, so that a caller without a valid token cannot take the event journal's lock.
    """
    await gateway.read(lambda tx: _find_task_by_token(tx, token))


async def handle_callback(gateway: GatewayContext, token: str, request: TaskCallbackRequest) -> TaskCallbackResponse:
    """Store the result that an external system has sent for a deferred task, which its callback token identifies.

    Only the first result for a token is stored. An unknown token raises `NotFoundError`.
    """
    body = dump_json({"output": validate_output_json(request.output, "output"), "error": request.error})
    return await gateway.write_journal(partial(_store_callback, token, body))


def _find_task_by_token(tx: Transaction, token: str) -> tuple[TaskRow, bool]:
    """Return the task that a callback token belongs to, and whether the try that issued it is still in progress."""
    found = DEFER_TOKEN.fullmatch(token)
    for row in tx.tasks.load([TaskRef(RunId(found[1]), int(found[2]))] if found else []).values():
        state = row.wait_state
        if any(is_same_token(token, known_token) for known_token in state.defer_tokens):
            is_current_try = token == state.defer_tokens[-1] and state.token_tries == row.tries
            return row, is_current_try and row.state not in FINAL_TASK_STATES
    raise NotFoundError("no task has this callback token; pass the complete token that `warrener tasks defer` printed")


def _store_callback(token: str, body: str, journal: EventJournal) -> TaskCallbackResponse:
    row, is_current = _find_task_by_token(journal.tx, token)
    name = format_deferred_topic(row.ref)
    key = compute_short_digest(token)
    if journal.rows.entries.count(1, topic=name, key=key):
        return TaskCallbackResponse(result="duplicate")
    journal.append(name, key, body)
    journal.changed_keys.add((name, key))
    wait = journal.rows.waits.get_one(format_wait_name(row.ref, DeferredWaitType.CALLBACK))
    if is_current and _can_accept(wait, key):
        return TaskCallbackResponse(result="accepted")
    journal.changes.attempts.stale_reports.append(
        StaleReportRow(
            row.run, row.n, row.attempt, "callback", "the callback arrived too late", body[:16_384], journal.now
        )
    )
    return TaskCallbackResponse(result="late")


def _can_accept(wait: TaskWaitRow | None, key: str) -> bool:
    """Return whether a task can still accept the callback whose token has the digest `key`.

    It can if it has not started waiting for that callback yet, or if it is waiting and is not being cancelled.
    """
    if wait is None or (condition := load_only_condition(wait, CallbackCondition)).key != key:
        return True
    return wait.is_open and condition.progress.cancellation is None
