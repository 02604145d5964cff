"""The answers to deferred tasks. A token names one try of one task, and can do nothing else."""

from __future__ import annotations

import json
import re
from functools import partial

from warrener.api.data import CallbackAsked, CallbackView
from warrener.core.errors import NotFound, Refused
from warrener.core.ids import RunId, TaskRef
from warrener.core.json_utils import Json, compact
from warrener.core.task_states import FINAL
from warrener.db.base import Transaction
from warrener.db.rows.diagnostics import Stray
from warrener.db.rows.tasks import TaskRow
from warrener.events.journal import Journal
from warrener.events.topics import ANSWER, answers_topic, short_digest, task_name
from warrener.external.base import check_output
from warrener.messages.signing import same_token
from warrener_services.gateway.context import Gateway

DEFER_TOKEN = re.compile(r"([0-9a-z]{16})\.([0-9]{1,9})\.[0-9a-f]{32}")


def checked_json(value: Json, what: str) -> Json:
    """Return a value that can be the output of a task; raises Refused."""
    try:
        return check_output(value)
    except ValueError as error:
        raise Refused(f"{what}: {error}") from None


async def check_token(gateway: Gateway, token: str) -> None:
    """Raise NotFound for the token of a stranger, who never waits for the lock."""
    await gateway.read(lambda tx: _task_of(tx, token))


async def answer(gateway: Gateway, token: str, asked: CallbackAsked) -> CallbackView:
    """Keep the first answer for a token; raises NotFound."""
    body = compact({"output": checked_json(asked.output, "output"), "error": asked.error})
    return await gateway.turn(partial(_keep, token, body))


def _task_of(tx: Transaction, token: str) -> tuple[TaskRow, bool]:
    """Return the task of a token, and whether the try of that token goes on."""
    found = DEFER_TOKEN.fullmatch(token)
    for row in tx.tasks.load([TaskRef(RunId(found[1]), int(found[2]))] if found else []).values():
        passed = json.loads(row.section).get("passed", {}) if row.templated else {}
        if any(same_token(token, one) for one in passed.get("tokens", ())):
            return row, token == passed["tokens"][-1] and passed["tries"] == row.tries and row.state not in FINAL
    raise NotFound("no task has this token; give it whole, as `warrener defer` has printed it")


def _keep(token: str, body: str, journal: Journal) -> CallbackView:
    row, goes_on = _task_of(journal.tx, token)
    name, key = answers_topic(row.ref), short_digest(token)
    if journal.rows.entries.count(1, topic=name, key=key):
        return CallbackView(fate="double")
    journal.append(name, key, body)
    journal.news.add((name, key))
    wait = journal.rows.waits.one(f"{task_name(row.ref)}/{ANSWER}")
    if goes_on and (wait is None or key not in wait.conditions or (wait.is_open and '"ends"' not in wait.progress)):
        return CallbackView(fate="taken")
    journal.changes.strays.append(
        Stray(row.run, row.n, row.attempt, "callback", "its answer came too late", body[:16_384], journal.now)
    )
    return CallbackView(fate="late")
