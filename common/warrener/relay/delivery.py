"""The relay: a committed row goes to the gateway, and is removed after the gateway's commit.

A crash between the two, or a second relay, delivers a row again; its key gives the same run. Each round begins with the
first row, because a transaction with an earlier number may commit later.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import NamedTuple

from pydantic import ValidationError

from warrener.client.on_asyncio import AsyncClient
from warrener.errors import Conflict, Forged, InvalidMessage, InvalidWorkflow, Overloaded
from warrener.messages.keys import SubmitKey
from warrener.messages.submissions import Submit
from warrener.relay.table import SubmissionTable
from warrener.rules.alerts import one_line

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
