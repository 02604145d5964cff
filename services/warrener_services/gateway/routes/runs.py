"""Runs: submit, list, look, wait, cancel, retry."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Sequence
from datetime import datetime
from functools import partial
from typing import Annotated, Any, Literal

from fastapi import APIRouter, Query, Response
from pydantic import AfterValidator, Field, PlainValidator

from warrener.api.base import LIMIT, Asked
from warrener.api.runs import (
    CancelAsked,
    Intended,
    Intervened,
    InterventionAsked,
    ResultsAsked,
    RunDetail,
    RunPage,
    RunResult,
    RunsNamed,
    RunView,
    Submission,
    Submitted,
)
from warrener.api.tasks import NeedsPage, NeedView, Waiting, WaitingPage
from warrener.core.errors import Conflict
from warrener.core.field_types import MANY, Storable
from warrener.core.ids import RunId, is_run_id, new_token, shard_of
from warrener.core.json_utils import Json, compact
from warrener.core.run_states import FINAL, RunState
from warrener.core.task_states import FINAL as FINAL_TASKS
from warrener.core.task_states import State
from warrener.core.validation import show as show_value
from warrener.db.base import Changes, Transaction
from warrener.db.rows.commands import TICKET, Wish, operator_cancel
from warrener.db.rows.runs import RunFilter, RunRow
from warrener.db.rows.tasks import TaskRow
from warrener.maintenance.run_status import ends_of
from warrener.messages.base import MOST_TAGS, TagText
from warrener.messages.control import RunEnd
from warrener.scheduling.joins import SUCCEEDED
from warrener_services.gateway.context import Gateway
from warrener_services.gateway.explain.blocked_tasks import around_of
from warrener_services.gateway.explain.tasks import why, why_run
from warrener_services.gateway.queries.limits import limits_of
from warrener_services.gateway.queries.runs import (
    check_outputs,
    find_run,
    goes_on,
    last_words,
    output_of,
    outputs_of_items,
    results_of,
    run_detail,
    run_view,
    shown,
)
from warrener_services.gateway.routes.dependencies import TheCaller, TheGateway, TheRun
from warrener_services.gateway.run_commands import await_outcomes, intend
from warrener_services.gateway.submissions.admission import accept

router = APIRouter(tags=["runs"])

_MANY_TASKS = 1_000
_SETTLE_S = 0.05
"""How long to wait for more news of a run after the first, so that one picture shows them all."""
_SETTLE_EACH_S = 0.0001
"""The same for results, times the runs that are asked for: a single result comes at once, others come together."""
_EXPLAINED = 100
"""For how many tasks of a run the waiting is explained."""


def _pair(text: Any) -> tuple[str, str]:
    name, equals, value = str(text).partition("=")
    if not name or not equals:
        raise ValueError(f"expected NAME=VALUE, got {show_value(str(text))}")
    return name, value


NamedValue = Annotated[
    tuple[str, str], PlainValidator(_pair, json_schema_input_type=Annotated[str, Field(max_length=1_000)])
]


def _validate_cursor(text: str) -> str:
    if not is_run_id(text):
        raise ValueError("expected the full id of a run (16 characters), such as `next` of the previous page")
    return text


class RunsAsked(Asked):
    """The runs to list."""

    state: list[RunState] = Field(default=[], description="Only runs in one of these states.")
    owner: Annotated[str, Storable] | None = Field(default=None, description="Only runs of this owner.")
    workflow: Annotated[str, Storable] | None = Field(default=None, description="Only runs of this workflow.")
    tag: list[TagText] = Field(default=[], max_length=MOST_TAGS, description="Only runs with all of these tags.")
    param: list[NamedValue] = Field(
        default=[], max_length=MOST_TAGS, description="Only runs that were given this parameter, as NAME=VALUE."
    )
    output: list[NamedValue] = Field(
        default=[], max_length=MOST_TAGS, description="Only runs with this in the output of a task, as NAME=VALUE."
    )
    before: Annotated[str, AfterValidator(_validate_cursor)] | None = Field(
        default=None, description="Only runs older than the run with this full id: `next` of the previous page."
    )
    limit: int = Field(default=50, ge=1, le=LIMIT)


@router.post("/runs", status_code=202, summary="Submit runs of a workflow")
async def submit(asked: Submission, caller: TheCaller, gateway: TheGateway) -> Submitted:
    """Answer once the runs are committed. The same owner and key always give the same run, so repeating is safe."""
    return await accept(gateway, caller, asked.model_dump_json(exclude_unset=True).encode())


@router.get("/runs", summary="List runs, newest first")
async def runs(asked: Annotated[RunsAsked, Query()], gateway: TheGateway) -> RunPage:
    """Return a page of runs; give its `next` as `before` for the following one."""
    before = RunId(asked.before) if asked.before else None
    which = RunFilter(
        tuple(asked.state), asked.owner, asked.workflow, before, asked.limit,
        tags=tuple(asked.tag), params=tuple(asked.param), outputs=tuple(asked.output),
    )  # fmt: skip
    rows, following = await gateway.read(lambda tx: tx.runs.search(which))
    return RunPage(runs=shown(rows, run_view), next=following)


@router.get(
    "/runs/{run}", operation_id="run", response_model=RunDetail,
    summary="Look at a run and its tasks, or wait until they change",
)  # fmt: skip
async def show(  # noqa: PLR0917 - FastAPI passes them by name
    run: TheRun,
    gateway: TheGateway,
    response: Response,
    wait: Annotated[
        float, Query(ge=0, le=60, allow_inf_nan=False, description="Wait up to so many seconds for a change.")
    ] = 0,
    seen: Annotated[str, Query(description="`seen` of the picture that you have; wait for another one.")] = "",
    most: Annotated[
        int | None, Query(ge=0, le=MANY, description="Show at most so many tasks: the failed and the running first.")
    ] = None,
) -> Any:
    """Return the run; with `wait` and `seen`, once it has changed or the time is over."""
    detail = await gateway.read(lambda tx: run_detail(tx, find_run(tx, run), most))
    if wait and detail.seen == seen:
        detail = await _changed(gateway, detail, wait, most)
    etag = f'"{detail.seen}"'
    if len(detail.tasks) > _MANY_TASKS:  # writing them takes seconds, in which the gateway would answer nobody else
        body = await asyncio.to_thread(detail.model_dump_json)
        return Response(body, media_type="application/json", headers={"ETag": etag})
    response.headers["ETag"] = etag
    return detail


async def _changed(gateway: Gateway, seen: RunDetail, wait_s: float, most: int | None) -> RunDetail:
    clock = asyncio.get_running_loop().time
    until = clock() + wait_s
    with gateway.watch.of(seen.id) as watcher:
        while True:
            detail = await gateway.read(lambda tx: run_detail(tx, find_run(tx, seen.id), most))
            left_s = until - clock()
            if detail.seen != seen.seen or left_s <= 0 or gateway.watch.closed:
                return detail
            await watcher.next(left_s)
            await asyncio.sleep(_SETTLE_S)


@router.get("/runs/{run}/outputs", summary="Collect the outputs of a run's tasks")
async def outputs(run: TheRun, gateway: TheGateway) -> dict[str, Json]:
    """Return the outputs of the succeeded tasks, by name; a task that ran for each item has a list."""

    def look(tx: Transaction) -> dict[str, Json]:
        row = find_run(tx, run)
        check_outputs(tx, row)
        maps = tx.maps.progress(row.id)
        rows = [one for one in tx.tasks.of_run(row.id, folded=True) if one.state is State.SUCCEEDED]
        return {one.name: outputs_of_items(tx, one) if one.n in maps else output_of(one) for one in rows}

    return await gateway.read(look)


@router.get("/runs/{run}/needs", operation_id="needs", summary="Say which tasks of a run need which")
async def needs(run: TheRun, gateway: TheGateway) -> NeedsPage:
    """Return each need with its condition: the graph of the run. Items of maps are left out."""

    def look(tx: Transaction) -> NeedsPage:
        row = find_run(tx, run)
        names = {task.n: task.name for task in tx.tasks.of_run(row.id, folded=True)}
        edges = [edge for edge in tx.tasks.needs_of_run(row.id) if edge[0] in names and edge[1] in names]

        def view(edge: tuple[int, int, str | None]) -> NeedView:
            upstream, n, condition = edge
            return NeedView(task=names[n], needs=names[upstream], condition=condition or SUCCEEDED)

        return NeedsPage(needs=shown(edges[:MANY], view))

    return await gateway.read(look)


@router.get("/runs/{run}/why", operation_id="why", summary="Explain why a run waits")
async def why_of_run(run: TheRun, gateway: TheGateway) -> WaitingPage:
    """Explain in one sentence each why the run and its unfinished tasks wait."""
    now = gateway.clock.now()
    outlook_in = await gateway.outlook()

    def look(tx: Transaction) -> WaitingPage:
        outlook = outlook_in(tx)
        row = find_run(tx, run)
        tasks = tx.tasks.of_run(row.id)
        by_n = {task.n: task for task in tasks}
        upstream: dict[int, list[int]] = {}
        for need, n, _ in tx.tasks.needs_of_run(row.id):
            upstream.setdefault(n, []).append(need)
        deaths = Counter(death.n for death in tx.restraints.deaths([row.shard]) if death.run == row.id)
        unfinished = [task for task in tasks if task.state not in FINAL_TASKS]
        limits, words = limits_of(tx, unfinished), last_words(tx, unfinished[:_EXPLAINED])
        around = around_of(tx, row, unfinished[:_EXPLAINED])

        def sentence_of(task: TaskRow) -> str:
            needs, attempts = [by_n[n] for n in upstream.get(task.n, ())], tx.tasks.attempts(task.ref)
            told: dict[str, Any] = {"deaths": deaths[task.n], "limits": limits, "says": words.get(task.n)}
            return why(task, row, needs, attempts, outlook.workers, now, around=around, outlook=outlook, **told)

        sentences = [
            Waiting(task=task.name, state=task.state, why=sentence_of(task)) for task in unfinished[:_EXPLAINED]
        ]
        says = why_run(row, len(unfinished), now, goes_on=goes_on(tx, row), others=_competitors(tx, row))
        if row.state == RunState.CANCELLED:
            reasons = [one.reason for one in tx.intents.interventions(row.id) if one.what == "cancel" and one.reason]
            says += f" The reason: {reasons[-1]}." if reasons else ""
        return WaitingPage(run=row.id, state=row.state, why=says, tasks=sentences)

    return await gateway.read(look)


def _competitors(tx: Transaction, run: RunRow) -> Sequence[RunRow]:
    """Return the first runs that hold or want the slots which a blocked run waits for."""
    if run.blocked and run.waits_for == "origin":
        slots = tx.schedules.slots([run.origin_schedule])
        holders = {one.run for one in slots if one.origin == run.origin and (one.is_granted or not one.waits_for)}
        return [*tx.runs.load(sorted(holders - {run.id})[:LIMIT]).values()]
    return tx.runs.concurrent(run.concurrency, LIMIT) if run.concurrency and run.blocked else ()


What = Literal["cancel", "retry"]


@router.post("/runs/{run}/cancel", status_code=202, summary="Cancel a run")
async def cancel(
    run: TheRun,
    gateway: TheGateway,
    wait: Annotated[
        float, Query(ge=0, le=60, allow_inf_nan=False, description="Wait up to so many seconds for the end.")
    ] = 0,
    reason: Annotated[str, Query(max_length=500, description="Why; the run's tasks show it."), Storable] = "",
) -> RunView:
    """Answer once the intent is committed; the run is `cancelling`, and `cancelled` after its workers have stopped."""
    asked = await _cancel(gateway, run, reason)
    return await _ended(gateway, asked, wait) if wait else asked


@router.post("/runs/{run}/retry", status_code=202, summary="Give a failed or cancelled run another go")
async def retry(run: TheRun, gateway: TheGateway) -> Intervened:
    """Succeeded tasks stay; all others are tried again."""
    return await intend(gateway, "retry", InterventionAsked(), {}, lambda tx: _allowing(tx, run, "retry"))


@router.post("/runs/cancel", status_code=202, summary="Cancel many runs")
async def cancel_many(asked: CancelAsked, gateway: TheGateway) -> list[Intended]:
    """Answer once the intents are committed, in one transaction; runs that have ended are named as problems."""
    return await _intend_many(gateway, asked, "cancel", asked.reason)


@router.post("/runs/retry", status_code=202, summary="Give many failed or cancelled runs another go")
async def retry_many(asked: RunsNamed, gateway: TheGateway) -> list[Intended]:
    """Wait a moment for the schedulers. A refused retry has a `problem`; a queued or undecided one has `pending`."""
    ticket = new_token(gateway.rng)
    owned = await gateway.read(lambda tx: {one.shard for one in tx.shards.all() if one.owner})
    stored = await _intend_many(gateway, asked, "retry", detail=compact({TICKET: ticket}))
    runs = [RunId(one.run) for one in stored if not one.problem]
    outcomes = await await_outcomes(gateway, runs, ticket, has_scheduler=not owned.isdisjoint(map(shard_of, runs)))
    return [outcomes.get(RunId(one.run), one) for one in stored]


@router.post("/runs/ends", summary="Say which of many runs are over")
async def ends(asked: RunsNamed, gateway: TheGateway) -> list[RunEnd]:
    """Return the end of each run in the store. Runs that were archived or purged are left out."""
    return await gateway.read(lambda tx: ends_of(tx, [RunId(run) for run in asked.runs], gateway.clock.now()))


@router.post("/runs/results", summary="Collect the results of many runs of one task, as they end")
async def results(asked: ResultsAsked, gateway: TheGateway) -> list[RunResult]:
    """Answer as soon as one of the runs is over, with all results that are there; ask again for the others.

    An answer carries some megabytes at most: results beyond that come with the next one.
    """
    runs = [RunId(run) for run in dict.fromkeys(asked.runs)]
    settle_s = min(_SETTLE_S, _SETTLE_EACH_S * (len(runs) - 1))
    clock = asyncio.get_running_loop().time
    until = clock() + asked.wait
    with gateway.watch.of(*runs) as watcher:
        await asyncio.sleep(min(settle_s, asked.wait))
        news = runs
        while True:
            found = await gateway.read(partial(_results, news))
            left_s = until - clock()
            if found or left_s <= 0 or gateway.watch.closed:
                return found
            news = [RunId(run) for run in await watcher.next(left_s, settle_s=settle_s)] or runs


def _results(runs: Sequence[RunId], tx: Transaction) -> list[RunResult]:
    return list(results_of(tx, runs))


def _allowing(tx: Transaction, prefix: str, what: What) -> RunRow:
    """Return a run whose state allows this; raises NotFound or Conflict."""
    run = find_run(tx, prefix)
    if problem := _problem(run, what):
        raise Conflict(problem)
    return run


async def _cancel(gateway: Gateway, prefix: str, reason: str) -> RunView:
    now = gateway.clock.now()

    def write(tx: Transaction) -> RunRow:
        run = _allowing(tx, prefix, "cancel")
        tx.write(Changes(wanted=[_wish(run, "cancel", now, reason)]))
        return run

    run = await gateway.write(write)
    gateway.wake({run.shard})
    return run_view(run)


async def _intend_many(
    gateway: Gateway, asked: RunsNamed, what: What, reason: str = "", detail: str | None = None
) -> list[Intended]:
    now = gateway.clock.now()
    ids = [RunId(run) for run in dict.fromkeys(asked.runs)]

    def write(tx: Transaction) -> dict[RunId, str]:
        there = tx.runs.load(ids)
        problems = {run: _problem(there[run], what) if run in there else _NO_RUN.format(run) for run in ids}
        tx.write(Changes(wanted=[_wish(there[run], what, now, reason, detail) for run in ids if not problems[run]]))
        return problems

    problems = await gateway.write(write)
    if wanted := {shard_of(run) for run, problem in problems.items() if not problem}:
        gateway.wake(wanted)
    return [Intended(run=run, problem=problem) for run, problem in problems.items()]


def _wish(run: RunRow, what: What, now: datetime, reason: str, detail: str | None = None) -> Wish:
    detail = operator_cancel(run) if what == "cancel" else detail
    return Wish(run.id, what, now, reason or None, detail)


async def _ended(gateway: Gateway, run: RunView, wait_s: float) -> RunView:
    """Return the run once it has ended, or the time is over."""
    clock = asyncio.get_running_loop().time
    until = clock() + wait_s
    with gateway.watch.of(run.id) as watcher:
        while True:
            found = await gateway.read(lambda tx: run_view(find_run(tx, run.id)))
            if found.is_over or clock() >= until or gateway.watch.closed:
                return found
            await watcher.next(until - clock())


def _problem(run: RunRow, what: What) -> str:
    """Return why the state of a run does not allow this; empty if it does."""
    if what == "cancel" and run.state in FINAL and not run.reopens:
        return f"run {run.id} has already {_ENDED[run.state]}; there is nothing left to cancel"
    if what == "retry" and run.state == RunState.SUCCEEDED:
        return f"run {run.id} has succeeded; submit it again under another key to run it once more"
    if what == "retry" and run.previous_state is not None:
        return f"run {run.id} is already queued to restart; `warrener why {run.id}` says what it waits for"
    if what == "retry" and run.state not in FINAL:
        return f"run {run.id} is still {run.state}; only a failed or cancelled run can be retried"
    return ""


_NO_RUN = "there is no run {}; `warrener runs` lists them, `warrener archive list` those of the past"
_ENDED: dict[str, str] = {
    RunState.SUCCEEDED: "succeeded",
    RunState.FAILED: "failed",
    RunState.CANCELLED: "been cancelled",
}
