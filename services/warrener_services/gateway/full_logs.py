"""Whole logs from a site: the worker that keeps a log answers over the broker, a page at a time."""

from __future__ import annotations

from collections.abc import Sequence

from warrener.api.admin import WorkerView
from warrener.api.tasks import WholeLogPage, WholeLogPiece
from warrener.broker.base import Delivery
from warrener.core.errors import BrokerUnavailable, Conflict, InvalidMessage, NotFound
from warrener.core.ids import AttemptRef, TaskRef, WorkerName, new_token
from warrener.core.kinds import Kind
from warrener.core.run_states import site_name
from warrener.db.base import Transaction
from warrener.messages.base import decode
from warrener.messages.reports import AskWholeLog, WholeLog
from warrener.runtime.messaging import first_answer
from warrener_services.gateway.context import Gateway
from warrener_services.gateway.queries.runs import find_task_alone

ANSWER_S = 10.0
_ABOUT = "the store has the first and the newest part of the log of {} (without --whole)"


async def whole_log(gateway: Gateway, run: str, name: str, attempt: int | None, start: int) -> WholeLogPage:
    """Return a page; raises NotFound if no more of the log is kept, and Conflict if the site is away."""
    ref, worker, site = await gateway.read(lambda tx: _where(tx, run, name, attempt))
    asked = _who_answers(gateway.roll.call(gateway.clock.now()), worker, site)
    page = None if asked is None else await _ask(gateway, asked, ref, start)
    if page is None:
        raise Conflict(
            f"the whole log of {name} is at site {site or '?'}, and no worker of jobs answers there; `warrener workers`"
            f" shows them. Meanwhile {_ABOUT.format(name)}"
        )
    if not page.kept:
        raise NotFound(
            f"the site keeps no more of attempt {ref.attempt} of {name} than the store has: leave out --whole"
        )
    pieces = [WholeLogPiece(stream=piece.stream, text=piece.text) for piece in page.pieces]
    return WholeLogPage(attempt=ref.attempt, pieces=pieces, next=page.next)


def _where(tx: Transaction, run: str, name: str, attempt: int | None) -> tuple[AttemptRef, str | None, str]:
    """Find the attempt, its worker and its site."""
    row, task = find_task_alone(tx, run, name)
    if task.kind != Kind.JOB:
        raise NotFound(f"{name} is no job, and logs of jobs alone are kept whole: {_ABOUT.format('it')}")
    number = attempt or max(task.attempt, 1)
    earlier = {one.attempt: one.worker for one in tx.tasks.attempts(TaskRef(task.run, task.n))}
    worker = task.worker if number == task.attempt else earlier.get(number)
    return AttemptRef(task.run, task.n, number), worker, site_name(row.site)


def _who_answers(workers: Sequence[WorkerView], worker: str | None, site: str) -> WorkerName | None:
    """Choose the worker that had the attempt, otherwise another one of its site: they share the files."""
    there = [one for one in workers if one.kind == Kind.JOB and one.state not in ("gone", "silent")]
    own = [one.name for one in there if one.name == worker]
    others = [one.name for one in there if one.site == site]
    return WorkerName((own or others)[0]) if own or others else None


async def _ask(gateway: Gateway, worker: WorkerName, ref: AttemptRef, start: int) -> WholeLog | None:
    """Ask one worker; None without an answer in time."""
    question = AskWholeLog(
        to=worker, run=ref.run, n=ref.n, attempt=ref.attempt, worker=worker, start=start, token=new_token(gateway.rng)
    )
    try:
        return await first_answer(gateway.broker, gateway.name, "whole", question, _page, within_s=ANSWER_S)
    except (TimeoutError, BrokerUnavailable, InvalidMessage):
        return None


def _page(answer: Delivery) -> WholeLog:
    return decode(answer.kind, answer.body, WholeLog)
