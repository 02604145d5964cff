"""Runs, the definitions they execute, and the packs with their code.

Searching runs by their tags, parameters and outputs.

Tags have an index. Parameters and outputs have none: it would cost every run of every workflow, and few are searched
for. So a search looks through a bounded number of runs, and says where the next one goes on. Both are kept as compact
JSON, in which a name and its value stand side by side; so plain text is looked for, which no damaged row can make fail.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from dataclasses import fields
from datetime import datetime
from functools import lru_cache
from typing import Any

from sqlalchemy import (
    ColumnElement,
    Connection,
    Executable,
    Integer,
    Row,
    Select,
    Text,
    and_,
    bindparam,
    case,
    delete,
    exists,
    func,
    or_,
    select,
    union_all,
    update,
)
from sqlalchemy.dialects import postgresql, sqlite

from warrener.core.ids import RunId, RunKey, TaskRef
from warrener.core.json_utils import compact
from warrener.core.run_states import FINAL, RunState, ending, move_run
from warrener.core.task_states import IN_FLIGHT, State
from warrener.db.batch_parameters import Rows, texts
from warrener.db.queries.commands import is_wanted
from warrener.db.queries.maps import IS_REPLACED
from warrener.db.queries.shards import among, owned
from warrener.db.rows.runs import Exclusion, Mark, PackRow, RunFilter, RunRow
from warrener.db.tables import (
    IS_ACCEPTED,
    IS_CONCURRENT,
    IS_QUEUED,
    IS_TAG,
    attempts,
    marks,
    pack_pieces,
    packs,
    runs,
    tasks,
    workflows,
)

MOST_RUNS = 5_000
"""How many runs one search looks through."""
MOST_TASKS = 20_000
"""How many tasks they may have together, if their outputs are looked at; the first run may have more."""


def candidates(which: RunFilter) -> Select[Any]:
    """Select the ids and the numbers of tasks of the next runs to look into, newest first."""
    if not which.tags:
        query = select(runs.c.id, runs.c.tasks).order_by(runs.c.id.desc()).limit(MOST_RUNS)
        return query if which.before is None else query.where(runs.c.id < which.before)
    tagged = select(marks.c.run).where(marks.c.text == which.tags[0], IS_TAG)
    if which.before is not None:
        tagged = tagged.where(marks.c.run < which.before)
    alone = which == RunFilter(tags=which.tags[:1], before=which.before, limit=which.limit)
    found = tagged.order_by(marks.c.run.desc()).limit(which.limit if alone else MOST_RUNS).subquery()
    return select(runs.c.id, runs.c.tasks).join(found, found.c.run == runs.c.id).order_by(runs.c.id.desc())


def conditions_of(which: RunFilter, dialect: str) -> Iterator[ColumnElement[bool]]:
    """Yield the conditions that a run must meet, besides those of its row."""
    place = func.strpos if dialect == "postgresql" else func.instr

    def has(column: ColumnElement[str], name: str, value: str) -> ColumnElement[bool]:
        return or_(*(place(column, written) > 0 for written in _written(name, value)))

    for tag in which.tags[1:]:
        yield exists().where(marks.c.run == runs.c.id, marks.c.text == tag, IS_TAG)
    for name, value in which.params:
        yield has(runs.c.params, name, value)
    for name, value in which.outputs:
        yield exists().where(tasks.c.run == runs.c.id, has(tasks.c.output, name, value), ~IS_REPLACED)


def _written(name: str, value: str) -> Iterator[str]:
    """Yield the forms that a name with this value has within compact JSON: `2012` may be a number, or text."""
    forms = {compact(value)}
    with suppress(ValueError, RecursionError):
        forms.add(compact(json.loads(value)))
    for form in sorted(forms):
        for end in (",", "}"):
            yield f"{compact(name)}:{form}{end}"


_NAMES = tuple(field.name for field in fields(RunRow) if field.init)
_COLUMNS = tuple(runs.c[name] for name in _NAMES)
_CONCURRENT = [
    select(*_COLUMNS)
    .where(IS_CONCURRENT, runs.c.concurrency == bindparam("key"), runs.c.blocked == blocked)
    .where(runs.c.not_before.is_(None), runs.c.waits_for.is_(None))
    .order_by(*([runs.c.queue_priority.desc()] if blocked else []), runs.c.accepted_at, runs.c.id)
    .limit(bindparam("limit", type_=Integer()))
    for blocked in (False, True, None)
]
_HAS_BEGUN = select(
    exists().where(
        tasks.c.run == bindparam("run"), tasks.c.attempt > 0, tasks.c.started_at.is_not(None) | (tasks.c.kind == "call")
    )
    | exists().where(attempts.c.run == bindparam("run"), attempts.c.started_at.is_not(None))
)
_SHORT_DEFINITION = 16 * 1024
_LONG_DEFINITION = 256 * 1024
"""A longer definition is not read with accepted runs, because planning such a run takes too long for a tick."""
_MOST_DEFINITIONS = 8 * 1024 * 1024
"""How long the definitions of accepted runs may be that are read together, without the last one."""


class SqlRuns:
    """Queries over `runs` and `workflows`."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def definition(self, digest: str) -> str | None:
        found: str | None = self._connection.scalar(select(workflows.c.definition).where(workflows.c.digest == digest))
        return found

    def short_definitions(self, digests: Collection[str]) -> dict[str, str]:
        query, given = _by_digests(self._connection.dialect.name)
        return {row[0]: row[1] for row in self._connection.execute(query, given.bind((one,) for one in digests))}

    def known(self, names: Collection[RunKey]) -> dict[RunKey, RunRow]:
        query, given = _known(self._connection.dialect.name)
        rows = [_run(row) for row in self._connection.execute(query, given.bind(names))]
        return {run.name: run for run in rows}

    def accepted(
        self, shards: Collection[int], limit: int, exclude: Exclusion | None = None
    ) -> Sequence[tuple[RunRow, str | None]]:
        query = _accepted(self._connection.dialect.name, owned(shards), excludes=exclude is not None)
        rows = self._connection.execute(query, {"limit": limit, **({} if exclude is None else exclude._asdict())})
        return [(_run(row), row.definition) for row in rows]

    def timed(self, shards: Collection[int], by: datetime, limit: int) -> Sequence[tuple[datetime, RunId]]:
        rows = self._connection.execute(_timed(owned(shards)), {"by": by, "limit": limit})
        return sorted((moment, run) for moment, run in rows)

    def has_begun(self, run: RunId) -> bool:
        return bool(self._connection.scalar(_HAS_BEGUN, {"run": run}))

    def count_accepted(self, most: int) -> int:
        some = select(runs.c.shard).where(IS_ACCEPTED).limit(most)  # as the index `runs_accepted`
        return self._connection.scalar(select(func.count()).select_from(some.subquery())) or 0

    def concurrent(self, key: str, limit: int) -> Sequence[RunRow]:
        given = {"key": key, "limit": limit}
        return [_run(row) for query in _CONCURRENT for row in self._connection.execute(query, given)]

    def queued(self, shards: Collection[int], after: str, limit: int) -> Sequence[RunRow]:
        query = select(*_COLUMNS).where(IS_QUEUED, among(runs.c.shard, owned(shards)), runs.c.id > after)
        return self._select(query.order_by(runs.c.id).limit(limit))

    def is_any_working(self, ids: Collection[RunId]) -> bool:
        is_working = (
            tasks.c.state.in_(sorted({State.READY, *IN_FLIGHT}))
            | ((tasks.c.state == State.WAITING) & (tasks.c.unmet == 0))
            # A deferred task without a cause is a map or has an inner run; its work is in other rows.
            | ((tasks.c.state == State.DEFERRED) & (tasks.c.cause != "awaits"))
        )
        return bool(self._connection.scalar(select(exists().where(tasks.c.run.in_(sorted(ids)), is_working))))

    def open_by_owner(self) -> dict[str, int]:
        query = select(runs.c.owner, func.count()).where(runs.c.finished_at.is_(None), runs.c.parent.is_(None))
        query = query.where(runs.c.waits_for.is_distinct_from("quota"))
        return {row[0]: row[1] for row in self._connection.execute(query.group_by(runs.c.owner))}

    def load(self, ids: Collection[RunId]) -> dict[RunId, RunRow]:
        if not ids:
            return {}
        query, given = _by_ids(self._connection.dialect.name)
        rows = [_run(row) for row in self._connection.execute(query, given.bind((one,) for one in ids))]
        return {run.id: run for run in rows}

    def over(self, ids: Collection[RunId]) -> dict[RunId, bool]:
        given = texts(self._connection.dialect.name)
        is_over = and_(runs.c.finished_at.is_not(None), runs.c.paused_at.is_(None))  # else it is about to go on
        query = select(runs.c.id, is_over).join(given.table, runs.c.id == given.table.c.text)
        return {run: over for run, over in self._connection.execute(query, given.bind((one,) for one in ids))}  # noqa: C416 - dict() of rows is not typed

    def sites(self, shards: Collection[int]) -> dict[RunId, str]:
        rows = self._connection.execute(
            select(runs.c.id, runs.c.site).where(
                runs.c.shard.in_(sorted(shards)), runs.c.finished_at.is_(None), runs.c.site.is_not(None)
            )
        )
        return {RunId(run): site for run, site in rows}

    def child_of(self, ref: TaskRef) -> RunRow | None:
        ours = (runs.c.parent == ref.run, runs.c.parent_n == ref.n)
        row = self._connection.execute(select(*_COLUMNS).where(*ours).order_by(runs.c.id.desc()).limit(1)).one_or_none()
        return None if row is None else _run(row)

    def children_of(self, run: RunId) -> Sequence[RunId]:
        goes_on = runs.c.finished_at.is_(None) | is_wanted()
        return self._connection.scalars(
            select(runs.c.id).where(runs.c.parent == run, goes_on).order_by(runs.c.id)
        ).all()

    def paused(self, shards: Collection[int]) -> Sequence[RunId]:
        return self._connection.scalars(
            select(runs.c.id).where(runs.c.paused_at.is_not(None), runs.c.shard.in_(sorted(shards)))
        ).all()

    def find(self, prefix: str) -> Sequence[RunRow]:
        return self._select(
            select(*_COLUMNS)
            .where(runs.c.id >= prefix.ljust(16, "0"), runs.c.id <= prefix.ljust(16, "z"))
            .order_by(runs.c.id)
            .limit(3)
        )

    def marks(self, run: RunId) -> Sequence[Mark]:
        rows = self._connection.execute(select(marks).where(marks.c.run == run).order_by(marks.c.n))
        return [Mark(*row) for row in rows]

    def search(self, which: RunFilter) -> tuple[Sequence[RunRow], RunId | None]:
        if not which.searches:
            rows = self.list(which)
            return rows, rows[-1].id if len(rows) == which.limit else None
        ids, more = self._candidates(which)
        given = texts(self._connection.dialect.name)
        query = _filtered(which).join(given.table, runs.c.id == given.table.c.text)
        query = query.where(*conditions_of(which, self._connection.dialect.name))
        # Sorted by the given ids: PostgreSQL would go through all newer runs to have them in the order of `runs`.
        query = query.order_by(None).order_by(given.table.c.text.desc())
        rows = [_run(row) for row in self._connection.execute(query, given.bind((one,) for one in ids))]
        if len(rows) == which.limit:
            return rows, rows[-1].id
        return rows, ids[-1] if more else None

    def _candidates(self, which: RunFilter) -> tuple[Sequence[RunId], bool]:
        """Return the next runs to look into, newest first, and whether there may be others behind them."""
        rows = self._connection.execute(candidates(which)).all()
        ids: list[RunId] = []
        tasks_before = 0
        for run, number in rows:
            if which.outputs and ids and tasks_before + number > MOST_TASKS:
                return ids, True
            ids.append(run)
            tasks_before += number
        return ids, len(ids) == MOST_RUNS

    def list(self, which: RunFilter) -> Sequence[RunRow]:
        return self._select(_filtered(which))

    def _select(self, query: Select[Any]) -> Sequence[RunRow]:
        return [_run(row) for row in self._connection.execute(query)]


def _filtered(which: RunFilter) -> Select[Any]:
    """Select a page of runs by what their rows say."""
    query = select(*_COLUMNS).order_by(runs.c.id.desc()).limit(which.limit)
    if which.states:
        query = query.where(runs.c.state.in_(which.states))
    if which.owner is not None:
        query = query.where(runs.c.owner == which.owner)
    if which.workflow is not None:
        query = query.where(runs.c.workflow == which.workflow)
    if which.before is not None:
        query = query.where(runs.c.id < which.before)
    return query


def _run(row: Row[Any]) -> RunRow:
    run = RunRow(*row[: len(_NAMES)])
    run.state = _state_of(run)
    if run.previous_state is not None:
        run.previous_state = RunState(run.previous_state) if run.previous_state in FINAL else RunState.FAILED
    return run


def _state_of(run: RunRow) -> RunState:
    """Return where a run stands. If somebody wrote a state that does not exist, the rest of the row says it."""
    try:
        return RunState(run.state)
    except ValueError:
        if run.finished_at is not None:
            return move_run(RunState.RUNNING, ending(failed=run.failed, cancelled=run.cancelled))
        return RunState.RUNNING if run.tasks else RunState.ACCEPTED


def _length(dialect: str) -> ColumnElement[int]:
    return (func.octet_length if dialect == "postgresql" else func.length)(workflows.c.definition)


@lru_cache
def _accepted(dialect: str, shards: tuple[int, ...], *, excludes: bool = False) -> Select[Any]:
    """Select accepted runs with their definitions, as long as these are short enough; runs at every look."""
    wanted = (
        runs.c.owner.not_in(bindparam("owners", expanding=True)),
        runs.c.workflow.not_in(bindparam("workflows", expanding=True)),
    )
    found = (
        select(*_COLUMNS)
        .where(IS_ACCEPTED, among(runs.c.shard, shards), *(wanted if excludes else ()))
        .order_by(runs.c.id)  # as the index `runs_accepted`
        .limit(bindparam("limit", type_=Integer()))
        .subquery()
    )
    length = _length(dialect)
    short = length <= _LONG_DEFINITION
    before = func.sum(case((short, length), else_=0)).over(order_by=found.c.id, rows=(None, -1))
    definition = case((short, workflows.c.definition)).label("definition")
    sized = (
        select(found, definition, func.coalesce(before, 0).label("before"))
        .join(workflows, workflows.c.digest == found.c.digest)
        .subquery()
    )
    return select(sized).where(sized.c.before < _MOST_DEFINITIONS).order_by(sized.c.id)


@lru_cache
def _timed(shards: tuple[int, ...]) -> Executable:
    ours, limit = among(runs.c.shard, shards), bindparam("limit", type_=Integer())
    firsts = (
        select(moment, runs.c.id).where(moment <= bindparam("by"), ours).order_by(moment).limit(limit).subquery()
        for moment in (runs.c.not_before, runs.c.expires_at)
    )
    return union_all(*(select(one) for one in firsts))


@lru_cache
def _by_ids(dialect: str) -> tuple[Select[Any], Rows]:
    given = texts(dialect)
    return select(*_COLUMNS).join(given.table, runs.c.id == given.table.c.text), given


@lru_cache
def _by_digests(dialect: str) -> tuple[Select[Any], Rows]:
    given = texts(dialect)
    query = select(workflows.c.digest, workflows.c.definition).where(_length(dialect) <= _SHORT_DEFINITION)
    return query.join(given.table, workflows.c.digest == given.table.c.text), given


@lru_cache
def _known(dialect: str) -> tuple[Select[Any], Rows]:
    given = Rows(dialect, {name: Text() for name in RunKey._fields})
    named = and_(*(runs.c[name] == given.table.c[name] for name in RunKey._fields))
    return select(*_COLUMNS).join(given.table, named), given


class SqlPacks:
    """Queries over `packs` and their pieces."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def offer(self, digest: str, key: str, now: datetime) -> None:
        insert = postgresql.insert if self._connection.dialect.name == "postgresql" else sqlite.insert
        new = insert(packs).values(digest=digest, key=key, pieces="", offered_at=now)
        self._connection.execute(new.on_conflict_do_update(index_elements=["digest"], set_={"offered_at": now}))

    def add_piece(self, pack: str, content: bytes) -> None:
        insert = postgresql.insert if self._connection.dialect.name == "postgresql" else sqlite.insert
        row = {"pack": pack, "digest": hashlib.sha256(content).hexdigest(), "content": content}
        self._connection.execute(insert(pack_pieces).on_conflict_do_nothing(), row)

    def pieces(self, pack: str) -> Collection[str]:
        return set(self._connection.scalars(select(pack_pieces.c.digest).where(pack_pieces.c.pack == pack)))

    def piece(self, pack: str, digest: str) -> bytes | None:
        query = select(pack_pieces.c.content).where(pack_pieces.c.pack == pack, pack_pieces.c.digest == digest)
        content: bytes | None = self._connection.scalar(query)
        return content

    def complete(self, digest: str, pieces: Sequence[str]) -> None:
        unfinished = update(packs).where(packs.c.digest == digest, packs.c.pieces == "")
        self._connection.execute(unfinished.values(pieces=" ".join(pieces)))

    def whole(self, digest: str) -> PackRow | None:
        row = self._connection.execute(select(packs).where(packs.c.digest == digest, packs.c.pieces != "")).first()
        return None if row is None else PackRow(digest, row.key, row.pieces.split())

    def drop_unused(self, before: datetime) -> int:
        unused = (packs.c.offered_at < before) & ~exists().where(workflows.c.pack == packs.c.digest)
        digest = self._connection.scalar(select(packs.c.digest).where(unused).limit(1).with_for_update())
        if digest is None:
            return 0
        self._connection.execute(delete(pack_pieces).where(pack_pieces.c.pack == digest))
        return self._connection.execute(delete(packs).where(packs.c.digest == digest)).rowcount
