"""Requests of people for the course of a run: rerun, skip, pause, resume."""

from __future__ import annotations

from fastapi import APIRouter

from warrener.api.runs import AnswerAsked, Intervened, InterventionAsked, RerunAsked, SkipAsked
from warrener.core.errors import Conflict, InvalidWorkflow, NotFound
from warrener.core.ids import TaskRef
from warrener.core.json_utils import Json
from warrener.core.kinds import Kind
from warrener.core.run_states import FINAL, RunState
from warrener.core.validation import meant
from warrener.db.base import Transaction
from warrener.db.rows.commands import What
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener.workflow.planning.unresolved_spec import asked_of
from warrener.workflow.spec.params import fill_params, read_params
from warrener_services.gateway.context import Gateway
from warrener_services.gateway.queries.runs import find_run
from warrener_services.gateway.rescue_files import too_long_output
from warrener_services.gateway.routes.dependencies import TheCaller, TheGateway, TheRun
from warrener_services.gateway.routes.revisions import rerun_with
from warrener_services.gateway.run_commands import intend

router = APIRouter(prefix="/runs/{run}", tags=["interventions"])


@router.post("/rerun", status_code=202, summary="Run tasks of a run again")
async def rerun(run: TheRun, asked: RerunAsked, caller: TheCaller, gateway: TheGateway) -> Intervened:
    """Unless tasks are named, those run again that failed, and all behind them."""
    if asked.alone and not asked.tasks:
        raise Conflict("alone: name the tasks that are to run again")
    if asked.workflow is not None:
        if asked.fresh_items:
            raise Conflict("fresh_items: leave it out with a mended workflow, whose changed maps find their items anew")
        if asked.alone or asked.cancel:
            raise Conflict("workflow: a run with a mended workflow goes on with all that follows, once it has stopped")
        await gateway.read(lambda tx: _check_names(tx, find_run(tx, run), asked.tasks))
        return await rerun_with(gateway, caller, run, asked)
    detail: dict[str, Json] = {"tasks": asked.tasks, "alone": asked.alone, "cancel": asked.cancel}
    if asked.fresh_items:
        detail["fresh_items"] = True
    return await _intend(gateway, run, "rerun", asked, detail, asked.tasks)


@router.post("/skip", status_code=202, summary="Pass over a task of a run")
async def skip(run: TheRun, asked: SkipAsked, gateway: TheGateway) -> Intervened:
    """The run goes on as if the task had been skipped, or had succeeded."""
    if asked.output is not None and not asked.succeeded:
        raise Conflict("output: only a task that counts as succeeded has one; add succeeded: true")
    _check_length(asked.output, "output")
    output = await gateway.read(lambda tx: _output(tx, find_run(tx, run), asked)) if asked.succeeded else None
    detail: dict[str, Json] = {"tasks": [asked.task], "succeeded": asked.succeeded, "output": output}
    return await _intend(gateway, run, "skip", asked, detail, [asked.task])


@router.post("/pause", status_code=202, summary="Pause a run")
async def pause(run: TheRun, asked: InterventionAsked, gateway: TheGateway) -> Intervened:
    """Nothing new begins; what runs goes on."""
    return await _intend(gateway, run, "pause", asked)


@router.post("/resume", status_code=202, summary="Let a paused run go on")
async def resume(run: TheRun, asked: InterventionAsked, gateway: TheGateway) -> Intervened:
    """The tasks that the pause has held become ready."""
    return await _intend(gateway, run, "resume", asked)


@router.post("/approve", status_code=202, summary="Approve or reject a task that waits for a person")
async def approve(run: TheRun, asked: AnswerAsked, gateway: TheGateway) -> Intervened:
    """A rejected task has failed."""
    what: What = "reject" if asked.rejected else "approve"
    detail: dict[str, Json] = {"tasks": [asked.task]}
    if asked.rejected and asked.answer:
        raise Conflict("answer: a task that is rejected has none; say why in reason")
    if not asked.rejected:
        answer = await gateway.read(lambda tx: _filled(tx, find_run(tx, run), asked))
        _check_length(answer, "answer")
        detail |= {} if answer is None else {"answer": answer}
    return await _intend(gateway, run, what, asked, detail, [asked.task])


def _filled(tx: Transaction, run: RunRow, asked: AnswerAsked) -> dict[str, Json] | None:
    """Return the answer with its defaults; None if the task only wants to be approved. Raises InvalidWorkflow."""
    row = _task(tx, run, asked.task)
    if row.kind != Kind.APPROVE:
        if asked.answer:
            raise Conflict(f"answer: {asked.task} asks for nothing but to be approved")
        return None
    return fill_params(read_params(asked_of(row.section), []), asked.answer, ("answer",), "field")


def _output(tx: Transaction, run: RunRow, asked: SkipAsked) -> Json:
    """Return the output of a skipped task; that of a question keeps the rules of its fields. Raises InvalidWorkflow."""
    if problem := _problem(run, "skip"):
        raise Conflict(problem)
    row = _task(tx, run, asked.task)
    if row.kind != Kind.APPROVE:
        return asked.output
    if not isinstance(asked.output, dict | None):
        raise InvalidWorkflow([f"output: {asked.task} asks for fields; give a mapping of their names to values"])
    return fill_params(read_params(asked_of(row.section), []), asked.output or {}, ("output",), "field")


def _task(tx: Transaction, run: RunRow, name: str) -> TaskRow:
    _check_names(tx, run, [name])
    ref = TaskRef(run.id, tx.tasks.numbers_by_name(run.id, [name])[name])
    return tx.tasks.load([ref])[ref]


def _check_length(output: Json, name: str) -> None:
    if says := too_long_output(output):
        raise InvalidWorkflow([f"{name}: {says}"])


async def _intend(  # noqa: PLR0917 - the parts of an intent
    gateway: Gateway, prefix: str, what: What, asked: InterventionAsked, detail: dict[str, Json] | None = None,
    tasks: list[str] | None = None,
) -> Intervened:  # fmt: skip
    def prepare(tx: Transaction) -> RunRow:
        run = find_run(tx, prefix)
        if problem := _problem(run, what):
            raise Conflict(problem)
        _check_names(tx, run, tasks or [])
        return run

    return await intend(gateway, what, asked, detail or {}, prepare)


def _problem(run: RunRow, what: What) -> str:
    """Return why the state of a run does not allow this; empty if it does."""
    is_paused = run.paused_at is not None and not run.reopens
    if what == "pause" and run.state in FINAL and not run.reopens:
        return f"run {run.id} is over ({run.state}); there is nothing left to pause"
    if what == "pause" and is_paused:
        return f"run {run.id} is paused already"
    if what == "resume" and not is_paused:
        return f"run {run.id} is not paused"
    state = run.previous_state or run.state  # a queued restart takes further requests
    if what in ("rerun", "skip") and (state in (RunState.ACCEPTED, RunState.CANCELLING) or not run.tasks):
        return f"run {run.id} is {run.state}; wait until it runs or has ended"
    return ""


def _check_names(tx: Transaction, run: RunRow, names: list[str]) -> None:
    known = tx.tasks.numbers_by_name(run.id, names)
    for name in names:
        if name not in known:
            near = meant(name, (row.name for row in tx.tasks.first_of_run(run.id, 1_000)))
            raise NotFound(f"run {run.id} of {run.workflow} has no task {name[:80]!r}{near}")
