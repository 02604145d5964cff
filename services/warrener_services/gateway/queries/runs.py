"""Runs and tasks, found by ids and names, as views.

Results of runs of one task, for clients that wait for many of them at a time.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import fields
from operator import attrgetter
from typing import TypeVar

import structlog
from pydantic import ValidationError

from warrener.api.alerts import ParkedDetail, ParkedView
from warrener.api.runs import InterventionView, RunDetail, RunResult, RunView
from warrener.api.tasks import AttemptView, ItemsView, StrayView, TaskDetail, TaskView
from warrener.core.errors import Conflict, NotFound
from warrener.core.ids import AttemptRef, RunId, TaskRef
from warrener.core.json_utils import Json
from warrener.core.run_states import FINAL, site_name
from warrener.core.task_states import HELD, State
from warrener.core.validation import meant
from warrener.db.base import Transaction
from warrener.db.rows.commands import REOPENING, TICKET, Intervention
from warrener.db.rows.diagnostics import ParkedMessage
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import AttemptRow, TaskRow, UsageRow
from warrener.messages.usage import KnownProgress, read_progress, read_used

R = TypeVar("R")
V = TypeVar("V")

log = structlog.get_logger(__name__)

MIN_PREFIX = 4
_SHOWN_BODY = 64 * 1024
_SHOWN_OUTPUT = 4 * 1024 * 1024
"""How long the outputs of a map's items are together, in characters, if they are shown with it."""
_MOST_OUTPUTS = 32 * 1024 * 1024
"""How long the outputs of a run are together, in characters, in one answer."""
_NEAR = 1_000
"""How many tasks are looked through for a name that somebody may have meant."""
_PREFIX = re.compile(r"[0-9a-hjkmnp-tv-z]{1,16}")
_SECRET_HEADERS = frozenset({"signature"})


def find_run(tx: Transaction, prefix: str) -> RunRow:
    """Return the run of an id or of a unique beginning of one; raises NotFound or Conflict."""
    prefix = prefix.lower()
    if not _PREFIX.fullmatch(prefix):
        raise NotFound(f"{prefix[:40]!r} is no id of a run; `warrener runs` lists them")
    if len(prefix) < MIN_PREFIX:
        raise Conflict(f"{prefix!r} is too short; give at least {MIN_PREFIX} characters of the run's id")
    found = tx.runs.find(prefix)
    if not found:
        raise NotFound(
            f"there is no run {prefix}; `warrener runs` lists them, `warrener archive list` those of the past"
        )
    if len(found) > 1:
        some = ", ".join(run.id for run in found)
        raise Conflict(f"several runs begin with {prefix}: {some}; give more of the id")
    return found[0]


def find_task_alone(tx: Transaction, prefix: str, name: str) -> tuple[RunRow, TaskRow]:
    """Find a task by run and name; return the run and the task. Raises NotFound or Conflict."""
    run = find_run(tx, prefix)
    if not run.tasks:
        raise NotFound(f"run {run.id} is {run.state} and has no tasks yet: no scheduler has taken it up")
    ref = TaskRef(run.id, tx.tasks.numbers_by_name(run.id, [name]).get(name, -1))
    task = tx.tasks.load([ref]).get(ref)
    if task is None:
        near = meant(name, (row.name for row in tx.tasks.first_of_run(run.id, _NEAR)))
        raise NotFound(f"run {run.id} of {run.workflow} has no task {name[:80]!r}{near}")
    return run, task


def find_task(tx: Transaction, prefix: str, name: str) -> tuple[RunRow, TaskRow, Sequence[TaskRow]]:
    """Find a task with its run and the tasks that it needs, which may be all others. Raises NotFound or Conflict."""
    run, task = find_task_alone(tx, prefix, name)
    needs = tx.tasks.load([TaskRef(run.id, need) for need, _ in tx.tasks.needs_of(task.ref)])
    return run, task, sorted(needs.values(), key=attrgetter("n"))


def shown(rows: Iterable[R], view: Callable[[R], V]) -> list[V]:
    """Return the views of all readable rows: a damaged row must not hide the others."""
    found: list[V] = []
    for row in rows:
        try:
            found.append(view(row))
        except ValidationError as error:
            log.warning("left a row out that cannot be shown", row=type(row).__name__, reason=str(error)[:500])
    return found


def _json(text: str | None) -> Json:
    """Read a value of the store; if it is damaged, return its text."""
    if text is None:
        return None
    try:
        return json.loads(text)
    except (ValueError, RecursionError):  # lists nested without end
        return {"damaged": text[:1_000]}


def goes_on(tx: Transaction, run: RunRow) -> bool:
    """Tell whether a run has ended, but has an intent that lets it go on: clients must wait for its next end."""
    return run.state in FINAL and any(one.what in REOPENING for one in tx.intents.of_run(run.id))


def run_view(run: RunRow, *, goes_on: bool = False) -> RunView:
    """Show a run as lists have it."""
    fields = {name: getattr(run, name) for name in _RUN_FIELDS}
    return RunView(task_count=run.tasks, goes_on=goes_on, **{**fields, "site": site_name(run.site) or None})


def run_detail(tx: Transaction, run: RunRow, most: int | None = None) -> RunDetail:
    """Show a run with its tasks, or with a bounded number of them; `seen` changes with each news of it."""
    maps = tx.maps.progress(run.id)
    folded = sum(sum(counts.values()) for _, counts in maps.values())
    if most is None or run.tasks - folded <= most:
        rows = tx.tasks.of_run(run.id, folded=True)
    else:
        rows = tx.tasks.first_of_run(run.id, most)
        if len(rows) < most:  # these are all: the run counts replaced items, too
            rows = sorted(rows, key=attrgetter("n"))
    is_whole = len(rows) == run.tasks
    counts = dict(Counter(row.state.value for row in rows)) if is_whole else tx.tasks.counts_of_run(run.id)
    is_cut = len(rows) == most
    shown_first = sum(row.parent not in maps for row in rows)  # the reader of a map is none of its items
    marks = tx.runs.marks(run.id)
    whole = RunDetail(
        **run_view(run, goes_on=goes_on(tx, run)).model_dump(),
        params=_json(run.params),
        tags=[mark.text for mark in marks if mark.n],
        note="".join(mark.text for mark in marks if not mark.n),
        counts=counts,
        tasks=task_views(tx, rows, maps),
        interventions=shown(tx.intents.interventions(run.id), _intervention),
        left_out=sum(counts.values()) - folded - shown_first if is_cut else 0,
    )
    # Due times move with every lease, which is no news.
    news = whole.model_dump_json(exclude={"tasks": {"__all__": {"due_at"}}})
    return whole.model_copy(update={"seen": hashlib.blake2b(news.encode(), digest_size=8).hexdigest()})


def _intervention(one: Intervention) -> InterventionView:
    kept = {name: getattr(one, name) for name in ("what", "at", "who", "reason", "problem")}
    detail = _json(one.detail) or {}
    ticket = detail.pop(TICKET, None) if isinstance(detail, dict) else None
    return InterventionView(detail=detail, ticket=ticket, **kept)


def task_views(
    tx: Transaction, rows: Sequence[TaskRow], maps: Mapping[int, tuple[int, dict[str, int]]]
) -> list[TaskView]:
    """Show tasks as runs have them; the running ones say how far they are."""
    said = {
        AttemptRef(one.run, one.n, one.attempt): one
        for one in tx.tasks.usage([row.ref for row in rows if row.state in HELD])
    }
    return shown(rows, lambda row: task_view(row, maps.get(row.n), said.get(row.attempt_ref)))


def last_words(tx: Transaction, rows: Sequence[TaskRow]) -> Mapping[int, KnownProgress]:
    """Return what running tasks of a run said last on their progress, by their numbers."""
    attempts = {row.attempt_ref for row in rows if row.state in HELD}
    return {
        one.n: progress
        for one in tx.tasks.usage([row.ref for row in rows if row.state in HELD])
        if AttemptRef(one.run, one.n, one.attempt) in attempts
        and (progress := read_progress(one.progress)) is not None
        and progress.words
    }


def task_view(row: TaskRow, items: tuple[int, dict[str, int]] | None = None, usage: UsageRow | None = None) -> TaskView:
    """Show a task as runs have it; `items`: how many it has, and how many are in each state."""
    return TaskView(
        **{name: getattr(row, name) for name in _TASK_FIELDS},
        items=None if items is None else ItemsView(size=items[0], counts=items[1]),
        progress=None if usage is None else read_progress(usage.progress),
    )


def task_detail(tx: Transaction, row: TaskRow) -> TaskDetail:
    """Show a task in full, with the attempts behind it, and the reports that were not applied."""
    attempts, strays = tx.tasks.attempts(row.ref), tx.evidence.strays(row.ref)
    items = tx.maps.progress(row.run, row.n).get(row.n)
    usage = {one.attempt: one for one in tx.tasks.usage([row.ref])}
    latest = usage.get(row.attempt)
    length = _items_length(tx, row) if items else 0
    output = outputs_of_items(tx, row) if items and length <= _SHOWN_OUTPUT else output_of(row)
    return TaskDetail(
        **task_view(row, items, latest).model_dump(),
        used=None if latest is None else read_used(latest.used),
        run=row.run,
        needs=list(tx.tasks.names_needed(row.ref)),
        output=output,
        output_length=length if length > _SHOWN_OUTPUT else None,
        attempts=shown(attempts, lambda one: _attempt_view(one, usage.get(one.attempt))),
        strays=shown(
            strays, lambda one: StrayView(attempt=one.attempt, worker=one.worker, reason=one.reason, at=one.at)
        ),
    )


def _attempt_view(row: AttemptRow, usage: UsageRow | None) -> AttemptView:
    used, progress = (None, None) if usage is None else (read_used(usage.used), read_progress(usage.progress))
    return AttemptView(**{name: getattr(row, name) for name in _ATTEMPT_FIELDS}, used=used, progress=progress)


def output_of(row: TaskRow) -> object:
    """Return a task's output."""
    return _json(row.output)


def check_outputs(tx: Transaction, run: RunRow) -> None:
    """Raise Conflict if the outputs of a run are too long for one answer."""
    length = tx.tasks.output_length(run.id)
    if length > _MOST_OUTPUTS:
        says = (
            f"the outputs of run {run.id} have {length:,} characters together, and {_MOST_OUTPUTS:,} are sent at most"
        )
        raise Conflict(f"{says}: look at its tasks one by one, or let them write files")


def _items_length(tx: Transaction, row: TaskRow) -> int:
    """Return how long the outputs of a map's items are together, in characters."""
    (one,) = tx.maps.load([row.ref]).values()
    return tx.tasks.output_length(row.run, range(one.first, one.first + one.made))


def outputs_of_items(tx: Transaction, row: TaskRow) -> list[object]:
    """Return the outputs of a map's items in their order, null where there is none."""
    (one,) = tx.maps.load([row.ref]).values()
    return [_json(output) if state is State.SUCCEEDED else None for _, state, output in tx.maps.ends(one)]


def parked_view(message: ParkedMessage) -> ParkedView:
    """Show a parked message as lists have it."""
    return ParkedView(size_bytes=len(message.body), **{name: getattr(message, name) for name in _PARKED_FIELDS})


def parked_detail(message: ParkedMessage) -> ParkedDetail:
    """Show a parked message; proofs that would let a reader speak for others are left out."""
    headers = {name: "(not shown)" if name in _SECRET_HEADERS else value for name, value in message.headers.items()}
    body = message.body[:_SHOWN_BODY].decode(errors="replace")
    return ParkedDetail(**parked_view(message).model_dump(), headers=headers, body=body)


def _shared(view: type[RunView | TaskView | AttemptView | ParkedView], row: type) -> tuple[str, ...]:
    """Return the names of the fields that a view copies from a row."""
    there = {one.name for one in fields(row)}
    return tuple(name for name in view.model_fields if name in there)


_RUN_FIELDS = _shared(RunView, RunRow)
_TASK_FIELDS = _shared(TaskView, TaskRow)
_ATTEMPT_FIELDS = _shared(AttemptView, AttemptRow)
_PARKED_FIELDS = _shared(ParkedView, ParkedMessage)


_AT_ONCE = 64
_MOST_CHARACTERS = 1024 * 1024
"""How long the outputs of one answer may be together, without those of its last `_AT_ONCE` runs."""


def results_of(tx: Transaction, runs: Sequence[RunId]) -> Iterator[RunResult]:
    """Yield the results of those runs that are over or unknown, as many as one answer carries."""
    known = tx.runs.over(runs)
    yield from (RunResult(run=run) for run in runs if run not in known)
    over = [run for run, is_over in known.items() if is_over]
    characters = 0
    for start in range(0, len(over), _AT_ONCE):
        some = over[start : start + _AT_ONCE]
        tasks = tx.tasks.load([TaskRef(run, 0) for run in some])
        yield from (_result(row, tasks.get(TaskRef(run, 0))) for run, row in tx.runs.load(some).items())
        characters += sum(len(task.output or "") for task in tasks.values())
        if characters > _MOST_CHARACTERS:
            return


def _result(run: RunRow, task: TaskRow | None) -> RunResult:
    if task is None:  # the run ended before it had any
        return RunResult(run=run.id, state=run.state)
    return RunResult(
        run=run.id, state=run.state, output=output_of(task), cause=task.cause, message=task.message,
        exit_code=task.exit_code,
    )  # fmt: skip
