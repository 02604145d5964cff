"""Tasks: one in full, its log, and the reason why it waits."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Annotated, Literal

from fastapi import APIRouter, Query
from starlette.convertors import PathConvertor, register_url_convertor

from warrener.api.base import LIMIT
from warrener.api.tasks import LogPage, LogPieceView, TaskDetail, Waiting, WholeLogPage
from warrener.core.errors import NotFound
from warrener.core.field_types import LARGEST
from warrener.core.ids import ITEM_NAME, TaskRef
from warrener.core.task_states import FINAL, State
from warrener.db.base import Transaction
from warrener.db.rows.diagnostics import LogPiece
from warrener_services.gateway.explain.blocked_tasks import around_of, map_before
from warrener_services.gateway.explain.tasks import why
from warrener_services.gateway.full_logs import whole_log
from warrener_services.gateway.queries.limits import limits_of
from warrener_services.gateway.queries.runs import find_run, find_task, find_task_alone, last_words, task_detail
from warrener_services.gateway.queries.tasks import section_of
from warrener_services.gateway.routes.dependencies import TheGateway, TheRun, TheTask


class _TaskName(PathConvertor):
    """A step of a path; the key of an item may have slashes, as it ends with a bracket."""

    regex = f"{ITEM_NAME}|[^/]+"


register_url_convertor("task", _TaskName())
router = APIRouter(prefix="/runs/{run}/tasks/{name:task}", tags=["tasks"])

_PIECES = 200

WhichAttempt = Annotated[int | None, Query(ge=1, le=LARGEST, description="Which attempt; the latest unless given.")]


@router.get("", operation_id="task", summary="Look at a task with its output and history")
async def show(
    run: TheRun,
    name: TheTask,
    gateway: TheGateway,
    attempt: Annotated[
        int | None, Query(ge=1, le=LARGEST, description="Show what this attempt was told to do.")
    ] = None,
) -> TaskDetail:
    """Return the task, the attempts behind it, and reports that were not applied."""

    def look(tx: Transaction) -> TaskDetail:
        _, task = find_task_alone(tx, run, name)
        detail = task_detail(tx, task)
        return detail if attempt is None else detail.model_copy(update={"section": section_of(tx, task, attempt)})

    return await gateway.read(look)


@router.get("/why", operation_id="why_task", summary="Explain why a task waits")
async def why_of_task(run: TheRun, name: TheTask, gateway: TheGateway) -> Waiting:
    """Explain in one sentence why the task waits, and what would release it."""
    now = gateway.clock.now()
    outlook_in = await gateway.outlook()

    def look(tx: Transaction) -> Waiting:
        its_map = map_before(tx, find_run(tx, run), name)
        row, task, needs = find_task(tx, run, its_map or name)
        deaths = sum(death.task == task.ref for death in tx.restraints.deaths([task.shard]))
        outlook, limits = outlook_in(tx), limits_of(tx, [task])
        says, attempts = last_words(tx, [task]).get(task.n), tx.tasks.attempts(task.ref)
        around = around_of(tx, row, [task])
        sentence = why(
            task,
            row,
            needs,
            attempts,
            outlook.workers,
            now,
            deaths=deaths,
            limits=limits,
            says=says,
            around=around,
            outlook=outlook,
        )
        if its_map is not None:
            return Waiting(task=name, state=State.WAITING, why=f"{its_map} has made no such item yet. {sentence}")
        return Waiting(task=task.name, state=task.state, why=sentence)

    return await gateway.read(look)


@router.get("/logs", summary="Read the log of a task")
async def logs(  # noqa: PLR0917 - FastAPI passes them by name
    run: TheRun,
    name: TheTask,
    gateway: TheGateway,
    stream: Literal["stdout", "stderr"] = "stdout",
    attempt: WhichAttempt = None,
    start: Annotated[int, Query(ge=0, le=LARGEST, description="From which offset: `next` of the page before.")] = 0,
    limit: Annotated[int, Query(ge=1, le=LIMIT, description="How many pieces at most.")] = _PIECES,
) -> LogPage:
    """Return pieces of the log as they came, unfiltered: strip control characters before you show them.

    When `open` is false, the log was returned to its end, from one page to the next.
    """

    def look(tx: Transaction) -> LogPage:
        _, task = find_task_alone(tx, run, name)
        if attempt is not None and attempt > max(task.attempt, 1):
            tried = f"its latest attempt is number {task.attempt}" if task.attempt else "it has not been tried yet"
            raise NotFound(f"{name} of run {run} has no attempt {attempt}: {tried}")
        number = attempt or max(task.attempt, 1)
        pieces = tx.evidence.logs(TaskRef(task.run, task.n), number, stream, start, limit)
        views = list(_unfolded(pieces, start))
        return LogPage(
            attempt=number,
            stream=stream,
            pieces=views,
            next=views[-1].start + len(views[-1].text) if views else start,
            open=len(pieces) == limit or (number >= task.attempt and _may_print(task.state)),
        )

    return await gateway.read(look)


@router.get("/logs/whole", summary="Read everything that a job printed, from its site")
async def whole(
    run: TheRun,
    name: TheTask,
    gateway: TheGateway,
    attempt: WhichAttempt = None,
    start: Annotated[int, Query(ge=0, le=2**40, description="From where: `next` of the page before.")] = 0,
) -> WholeLogPage:
    """Return a page of a log that is too long for the store; its site keeps it for `WARRENER_KEEP_LOGS`."""
    return await whole_log(gateway, run, name, attempt, start)


def _unfolded(pieces: Sequence[LogPiece], start: int) -> Iterator[LogPieceView]:
    """Yield pieces without the text of earlier ones: a worker's next life cuts the log anew."""
    for piece in pieces:
        known = max(0, start - piece.start)
        if known < len(piece.text):
            at = None if piece.at is None else piece.at + known
            yield LogPieceView(start=piece.start + known, text=piece.text[known:], at=at)
            start = piece.start + len(piece.text)


def _may_print(state: State) -> bool:
    return state not in FINAL
