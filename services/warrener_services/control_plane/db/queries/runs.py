"""SQL queries for runs and workflow definitions.

A search for runs has two steps. It reads the next candidates from one index, and then checks the other criteria on
them. The candidates are the runs of a tag, workflow, owner or project, whichever has the fewest, or the runs in order
of their creation or their end. An index on parameters and outputs, or on each combination of criteria, would slow down
every run. A search therefore checks a bounded number of candidates, and returns a cursor for the next search.

A run ID starts with random characters, so thousands of candidates would be on as many different pages of an index on
IDs. They are looked up by their creation keys instead, which are close together.

Parameters and outputs are stored as compact JSON, in which a name is directly followed by its value. The search looks
for that substring instead of parsing the JSON.
"""

from __future__ import annotations

import json
from bisect import bisect_right
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from functools import lru_cache
from itertools import accumulate, islice
from typing import Any, Literal, NamedTuple

from sqlalchemy import (
    ColumnElement,
    Executable,
    Select,
    Text,
    and_,
    bindparam,
    case,
    exists,
    func,
    literal_column,
    or_,
    select,
    true,
    tuple_,
    union_all,
)

from warrener.core.errors import InvalidRequestError, NotFoundError
from warrener.formats.json_utils import dump_json
from warrener.model.ids import RunId, RunIdempotencyKey, get_creation_key, is_run_id
from warrener.model.run_states import FINAL_RUN_STATES, RunState
from warrener.model.site_location import SiteLocation
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import FINAL_TASK_STATES, IN_FLIGHT_STATES, DeferredWaitType, TaskState
from warrener_services.control_plane.db.queries.base import (
    LIMIT_PARAMETER,
    AnySelect,
    BaseQueries,
    OwnRuns,
    SqlRowListParameter,
    build_in_condition,
    build_shard_condition,
    build_text_parameter,
    to_shard_tuple,
)
from warrener_services.control_plane.db.queries.map_tasks import IS_REPLACED
from warrener_services.control_plane.db.queries.monitoring import MonitoringQueries
from warrener_services.control_plane.db.rows.monitoring import RunEndPosition
from warrener_services.control_plane.db.rows.runs import (
    RunCompletionRow,
    RunExclusionFilter,
    RunFilter,
    RunRow,
    RunTagOrNoteRow,
)
from warrener_services.control_plane.db.tables import (
    IS_ACCEPTED,
    IS_CONCURRENT,
    IS_LINKED,
    IS_QUEUED,
    IS_TAG,
    attempts,
    build_creation_key,
    build_filter_key,
    get_field_names,
    run_annotations,
    run_commands,
    runs,
    tasks,
    workflows,
)

MAX_SEARCHED_RUNS = 3_000
"""The maximum number of runs that one search scans."""
MAX_SEARCHED_TASKS = 20_000
"""The maximum total number of tasks in the scanned runs when outputs are searched. The first run may exceed it."""
_CREATED = build_creation_key(runs.c.id)


class _CandidateIndex(NamedTuple):
    """A range of an index that lists runs by age: a query for their IDs, and the expression by which it is sorted.

    With `projects`, it stands for one range of the index `runs_project` for each of them.
    """

    ids: AnySelect
    created: ColumnElement[str]
    projects: Collection[str] = ()

    def select_newest(self, limit: int, before: str | None = None) -> AnySelect:
        """Return a query for the IDs of the newest runs that are older than the run `before`."""
        query = self.ids.order_by(self.created.desc()).limit(limit)
        query = query if before is None else query.where(self.created < get_creation_key(before))
        if not self.projects:
            return query
        ranges = (query.where(build_filter_key(runs.c.project) == name).subquery() for name in sorted(self.projects))
        merged = union_all(*(select(part) for part in ranges)).subquery()
        return select(merged.c.id).order_by(build_creation_key(merged.c.id).desc()).limit(limit)

    def select_entries(self, limit: int) -> AnySelect:
        """Return a query with a row for each of the newest runs. Unlike their IDs, it needs only the index."""
        return self.select_newest(limit).with_only_columns(literal_column("1"), maintain_column_froms=True)


_ALL_RUNS = _CandidateIndex(select(runs.c.id), _CREATED)


def _list_candidate_indexes(criteria: RunFilter) -> list[_CandidateIndex]:
    """Return an index range for each tag, workflow, owner and parent in the criteria."""
    tagged = select(run_annotations.c.run.label("id")).where(IS_TAG)
    indexes = [
        _CandidateIndex(tagged.where(run_annotations.c.text == tag), build_creation_key(run_annotations.c.run))
        for tag in criteria.tags
    ]
    for column, value in ((runs.c.workflow, criteria.workflow), (runs.c.owner, criteria.owner)):
        if value is not None:
            ids = select(runs.c.id).where(build_filter_key(column) == value)
            indexes.append(_CandidateIndex(ids, build_filter_key(_CREATED)))
    return indexes


def build_search_conditions(criteria: RunFilter, dialect: str) -> Iterator[ColumnElement[bool]]:
    """Yield the conditions on a run's parameters, tags and outputs, cheapest first."""
    find_position = func.strpos if dialect == "postgresql" else func.instr

    def contains(column: ColumnElement[str], name: str, value: str) -> ColumnElement[bool]:
        return or_(*(find_position(column, fragment) > 0 for fragment in _iter_json_fragments(name, value)))

    for name, value in criteria.params:
        yield contains(runs.c.params, name, value)
    for tag in criteria.tags:
        # Unlike EXISTS, a count is never answered by reading all runs that have the tag.
        has_tag = IS_TAG, run_annotations.c.text == tag, build_creation_key(run_annotations.c.run) == _CREATED
        yield select(func.count()).select_from(run_annotations).where(*has_tag).scalar_subquery() > 0
    for name, value in criteria.outputs:
        has_output = tasks.c.run == runs.c.id, contains(tasks.c.output, name, value), ~IS_REPLACED
        yield select(tasks.c.n).where(*has_output).limit(1).scalar_subquery().is_not(None)


def _iter_json_fragments(name: str, value: str) -> Iterator[str]:
    """Yield each way in which a name and value can appear in compact JSON. `2012` may be a number or a string."""
    forms = {dump_json(value)}
    with suppress(ValueError, RecursionError):
        forms.add(dump_json(json.loads(value)))
    for form in sorted(forms):
        for end in (",", "}"):
            yield f"{dump_json(name)}:{form}{end}"


_COLUMN_NAMES = get_field_names(RunRow)
_COLUMNS = tuple(runs.c[name] for name in _COLUMN_NAMES)
_SELECT_BY_CONCURRENCY_KEY = [
    select(*_COLUMNS)
    .where(IS_CONCURRENT, runs.c.concurrency == bindparam("key"), runs.c.blocked == blocked)
    .where(runs.c.not_before.is_(None), runs.c.waits_for.is_(None))
    .order_by(*([runs.c.queue_priority.desc()] if blocked else []), runs.c.accepted_at, runs.c.id)
    .limit(LIMIT_PARAMETER)
    for blocked in (False, True, None)
]
_SELECT_BY_ID_RANGE = (
    select(*_COLUMNS)
    .where(runs.c.id >= bindparam("first"), runs.c.id <= bindparam("last"))
    .order_by(runs.c.id)
    .limit(LIMIT_PARAMETER)
)
_SELECT_ANNOTATIONS = (
    select(run_annotations).where(run_annotations.c.run == bindparam("run")).order_by(run_annotations.c.n)
)
_MAX_NEWER_RUNS = 1_000
_HAS_STARTED = select(
    exists().where(
        tasks.c.run == bindparam("run"),
        tasks.c.attempt > 0,
        tasks.c.started_at.is_not(None) | tasks.c.instance_id.is_not(None) | (tasks.c.kind == "call"),
    )
    | exists().where(attempts.c.run == bindparam("run"), attempts.c.started_at.is_not(None))
)
_SELECT_DEFINITION: Select[str] = select(workflows.c.definition).where(workflows.c.digest == bindparam("digest"))
_SELECT_PLAN: Select[str] = _SELECT_DEFINITION.with_only_columns(workflows.c.plan)
_SHORT_DEFINITION_BYTES = 16 * 1024
_SHORT_PLAN_BYTES = 64 * 1024
_LONG_DEFINITION_BYTES = 256 * 1024
"""A longer definition is not loaded with its accepted run, because planning that run takes too long for one tick."""
_MAX_DEFINITION_BATCH_BYTES = 8 * 1024 * 1024
"""The maximum total size of the definitions loaded with one batch of accepted runs, not counting the last one."""


class RunQueries(BaseQueries):
    """Queries for runs and workflow definitions."""

    visible_own_runs: OwnRuns | None = None
    """The runs that are visible although their projects are not. See `Transaction.limit_to_projects`."""

    def _is_run_visible(self, run: RunRow) -> bool:
        own = self.visible_own_runs
        is_own = own is not None and run.owner == own.owner and run.project in own.projects
        return self.is_visible(run.project) or bool(is_own and run.is_application)

    def _filter_visible_runs(self, query: AnySelect) -> AnySelect:
        """Limit a query to the runs for which `_is_run_visible` is true."""
        own = self.visible_own_runs
        if own is None:
            return self._filter_visible(query, runs.c.project)
        is_own = (runs.c.owner == own.owner) & runs.c.is_application & runs.c.project.in_(sorted(own.projects))
        return query.where(is_own | runs.c.project.in_(sorted(self.visible_projects or ())))

    def get_definition(self, digest: str) -> str | None:
        return self._connection.scalar(_SELECT_DEFINITION, {"digest": digest})

    def require_definition(self, digest: str) -> str:
        """Return a definition's text, or raise `NotFoundError`."""
        if (text := self.get_definition(digest)) is None:
            raise NotFoundError(
                f"the definition {digest[:12]} is no longer stored; submit or deploy the workflow's file"
            )
        return text

    def get_plan(self, digest: str) -> str | None:
        """Return the plan that is stored with a definition, if there is one."""
        return self._connection.scalar(_SELECT_PLAN, {"digest": digest})

    def get_short_definitions(self, digests: Collection[str]) -> dict[str, tuple[str, str | None]]:
        """Return those of the definitions that are at most a few thousand characters long, each with its plan."""
        query, bound = _build_select_by_digests(self._dialect)
        rows = self._connection.execute(query, bound.bind_values(digests))
        return {digest: (definition, plan) for digest, definition, plan in rows}

    def get_by_keys(self, keys: Collection[RunIdempotencyKey]) -> dict[RunIdempotencyKey, RunRow]:
        """Return the existing runs with these idempotency keys."""
        query, bound = _build_select_by_keys(self._dialect)
        rows = self._fetch_all(_to_run_row, query, bound.bind(keys))
        return {run.run_key: run for run in rows}

    def list_accepted(
        self, shards: Collection[int], limit: int, exclude: RunExclusionFilter | None = None
    ) -> Sequence[tuple[RunRow, str | None]]:
        """Return runs whose tasks have not been created yet, oldest first, each with its definition.

        A long definition is returned as `None`. The list is shorter than `limit` if the definitions are large in total.
        """
        query = _build_select_accepted(self._dialect, to_shard_tuple(shards), excludes=exclude is not None)
        rows = self._connection.execute(query, {"limit": limit, **({} if exclude is None else exclude._asdict())})
        return [(_to_run_row(*row), row.definition) for row in rows]

    def list_timers(self, shards: Collection[int], by: datetime, limit: int) -> Sequence[tuple[datetime, RunId]]:
        """Return the runs whose delayed start or expiry is due by `by`, as sorted pairs of the time and the run ID."""
        rows = self._connection.execute(_build_select_timers(to_shard_tuple(shards)), {"by": by, "limit": limit})
        return sorted((moment, run) for moment, run in rows)

    def has_started(self, run: RunId) -> bool:
        """Return whether a worker has taken an attempt of the run, or one of its function calls has been dispatched."""
        return bool(self._connection.scalar(_HAS_STARTED, {"run": run}))

    def count_accepted(self, maximum: int) -> int:
        """Count the runs in all shards whose tasks have not been created yet, stopping at `maximum`."""
        return self._count(select(runs.c.shard).where(IS_ACCEPTED).limit(maximum))  # Matches the index `runs_accepted`.

    def list_by_concurrency_key(self, key: str, limit: int) -> Sequence[RunRow]:
        """Return the runs with this `concurrency` key: those allowed to run, those waiting, and those undecided.

        At most `limit` runs of each category are returned, oldest first. Waiting runs are sorted by priority first.
        """
        bound = {"key": key, "limit": limit}
        return [
            _to_run_row(*row) for query in _SELECT_BY_CONCURRENCY_KEY for row in self._connection.execute(query, bound)
        ]

    def list_queued(self, shards: Collection[int], after: str, limit: int) -> Sequence[RunRow]:
        """Return the linked runs that wait for admission, and the waiting runs of schedules and triggers.

        They are sorted oldest first, starting after the run `after`.
        """
        query = select(*_COLUMNS).where(
            IS_QUEUED, build_shard_condition(runs.c.shard, to_shard_tuple(shards)), get_creation_key(after) < _CREATED
        )
        return self._fetch_all(_to_run_row, query.order_by(_CREATED).limit(limit))

    def is_working(self, run: RunId) -> bool:
        """Return whether a run has a task that is in progress, or can start without a further event."""
        is_working = (
            tasks.c.state.in_(sorted({TaskState.READY, *IN_FLIGHT_STATES}))
            | ((tasks.c.state == TaskState.WAITING) & (tasks.c.unmet_needs == 0))
            | tasks.c.wait_type.in_([DeferredWaitType.CACHE, DeferredWaitType.CALLBACK])
            # The work of a map is in other rows, so its task counts only while it is being stopped.
            | ((tasks.c.state == TaskState.DEFERRED) & tasks.c.cause.is_not(None))
        )
        return bool(self._connection.scalar(select(exists().where(tasks.c.run == run, is_working))))

    def list_unfinished_with_tag(self, project: str, tag: str) -> list[RunId]:
        """Return the unfinished runs of a project that have a tag, in the order of their acceptance."""
        tagged = select(run_annotations.c.run).where(IS_TAG, run_annotations.c.text == tag)
        query = select(runs.c.id).where(runs.c.id.in_(tagged), runs.c.project == project, runs.c.finished_at.is_(None))
        return [*self._connection.scalars(query.order_by(runs.c.accepted_at))]

    def list_chain(self, run: RunRow) -> Sequence[RunRow]:
        """Return all runs of the chain to which a run belongs, oldest first."""
        if run.first_run is None and run.latest_run is None:
            return [run]
        linked = self._fetch_all(_to_run_row, select(*_COLUMNS).where(IS_LINKED, runs.c.first_run == run.chain_id))
        successors = {row.continues: row for row in linked}
        chain = [*self.load([run.chain_id]).values()]
        # Retention deletes the oldest runs first.
        chain = chain or [row for row in linked if row.continues not in {other.id for other in linked}]
        while chain and chain[-1].id in successors:
            chain.append(successors[chain[-1].id])
        return chain or [run]

    def list_latest_ids(self, ids: Collection[RunId]) -> list[RunId]:
        """Return the latest runs of the chains to which these runs belong."""
        query = select(func.coalesce(runs.c.latest_run, runs.c.id)).where(self._is_in(runs.c.id, ids))
        return [*self._connection.scalars(query)]

    def is_any_active(self, ids: Collection[RunId] | None = None) -> bool:
        """Return whether any of these runs, or any run at all, still needs a scheduler.

        A paused run needs one only while it has an attempt in flight.
        """
        is_unfinished = runs.c.finished_at.is_(None)
        is_paused = runs.c.paused_at.is_not(None)
        is_in_flight = exists().where(tasks.c.run == runs.c.id, tasks.c.state.in_(sorted(IN_FLIGHT_STATES)))
        queries = [
            (runs.c.id, select(runs.c.id).where(is_unfinished, ~is_paused | is_in_flight)),
            (run_commands.c.run, select(run_commands.c.run)),
        ]
        if ids is None:
            conditions = [query.exists() for _, query in queries]
        else:
            conditions = [query.where(column.in_(sorted(ids))).exists() for column, query in queries]
        return bool(self._connection.scalar(select(or_(*conditions))))

    def is_any_unfinished(self) -> bool:
        """Return whether any run is unfinished, even a paused one, or has a command that may start it again."""
        unfinished = select(runs.c.id).where(runs.c.finished_at.is_(None))
        return bool(self._connection.scalar(select(or_(unfinished.exists(), select(run_commands.c.run).exists()))))

    def has_unfinished_besides_calls(self) -> bool:
        """Return whether any task is unfinished that is not the call of a function on a user's own worker."""
        is_open = tasks.c.state.not_in(sorted(FINAL_TASK_STATES)) & (tasks.c.kind != TaskKind.CALL)
        has_other = exists().where(tasks.c.run == runs.c.id, is_open)
        return bool(self._connection.scalar(select(exists().where(runs.c.finished_at.is_(None), has_other))))

    def list_active_targets(self) -> set[str]:
        """Return the names of the targets that unfinished runs have chosen for their jobs."""
        query = select(runs.c.target).where(runs.c.finished_at.is_(None), runs.c.target.is_not(None)).distinct()
        return set(self._connection.scalars(query))

    def list_active_env_ids(self) -> set[str]:
        """Return the values of `env_id` among the unfinished runs."""
        query = select(runs.c.env_id).where(runs.c.finished_at.is_(None), runs.c.env_id.is_not(None)).distinct()
        return set(self._connection.scalars(query))

    def list_needing_env(self) -> Sequence[RunRow]:
        """Return the active runs of local commands that may still start jobs on the target `local`."""
        may_start_jobs = select(tasks.c.n).where(
            tasks.c.run == runs.c.id,
            tasks.c.kind == TaskKind.JOB,
            tasks.c.state.not_in(sorted(FINAL_TASK_STATES)),
        )
        query = select(runs.c.id).where(
            runs.c.finished_at.is_(None),
            runs.c.paused_at.is_(None),
            runs.c.state != RunState.CANCELLING,
            runs.c.env_id.is_not(None),
            runs.c.target.is_(None),
            or_(runs.c.state == RunState.ACCEPTED, may_start_jobs.exists()),
        )
        return [*self.load(self._connection.scalars(query).all()).values()]

    def list_waiting_for_env(self, env_id: str) -> Sequence[RunRow]:
        """Return the unfinished runs that were paused for lack of these variables."""
        query = select(runs.c.id).where(runs.c.finished_at.is_(None), runs.c.env_id == env_id, runs.c.waits_for_env)
        return [*self.load(self._connection.scalars(query).all()).values()]

    def set_env(self, run: RunId, env_id: str | None, *, is_waiting: bool) -> None:
        """Set a run's `env_id` and `waits_for_env`, which schedulers never change."""
        self._connection.execute(runs.update().where(runs.c.id == run).values(env_id=env_id, waits_for_env=is_waiting))

    def set_paused(self, run: RunId, now: datetime) -> None:
        """Mark a run as paused. This is only allowed while no scheduler is running."""
        self._connection.execute(
            runs.update().where(runs.c.id == run, runs.c.paused_at.is_(None)).values(paused_at=now)
        )

    def count_unfinished_by_state(self) -> dict[str, int]:
        """Return the number of unfinished runs in each state."""
        query = select(runs.c.state, func.count()).where(runs.c.finished_at.is_(None))
        return self._fetch_dict(self._filter_visible(query, runs.c.project).group_by(runs.c.state))

    def count_unfinished_by(self, column: Literal["owner", "project"]) -> dict[str, int]:
        """Count the unfinished runs of each owner or project."""
        query = select(runs.c[column], func.count()).where(runs.c.finished_at.is_(None))
        return self._fetch_dict(query.group_by(runs.c[column]))

    def load(self, ids: Collection[RunId]) -> dict[RunId, RunRow]:
        if not ids:
            return {}
        query, bound = _build_select_by_ids(self._dialect)
        rows = self._fetch_all(_to_run_row, query, bound.bind_values(ids))
        return {run.id: run for run in rows if self._is_run_visible(run)}

    def list_completions(self, ids: Collection[RunId]) -> Sequence[RunCompletionRow]:
        """Return whether and how each run has ended, as `RunView.is_finished` would. Unknown IDs are left out."""
        query, bound = _build_select_completions(self._dialect)
        found = []
        rows = self._connection.execute(query, bound.bind_values(ids)).all()
        for run, project, state, output_chars in rows:
            if not self.is_visible(project):
                continue
            final_state = state if state in FINAL_RUN_STATES else None
            found.append(RunCompletionRow(run, final_state, output_chars if state == RunState.SUCCEEDED else None))
        return found

    def get_finished_flags(self, ids: Collection[RunId]) -> dict[RunId, bool]:
        """Return whether each of these runs has finished. This costs a third as much as `load`."""
        bound = build_text_parameter(self._dialect)
        query = select(runs.c.id, runs.c.finished_at.is_not(None)).join(bound.table, runs.c.id == bound.table.c.text)
        return self._fetch_dict(query, bound.bind_values(ids))

    def get_sites(self, shards: Collection[int]) -> dict[RunId, tuple[str, SiteLocation]]:
        """Return the project and the location of each unfinished run in these shards that is bound to a site."""
        query = select(runs.c.id, runs.c.project, runs.c.site, runs.c.site_directory).where(
            runs.c.shard.in_(sorted(shards)), runs.c.finished_at.is_(None), runs.c.site.is_not(None)
        )
        rows = self._connection.execute(query)
        # SQLite allows binary values in text columns, and they could not be written into a scheduling key.
        return {run: (project, SiteLocation(str(site), str(directory or ""))) for run, project, site, directory in rows}

    def list_paused(self, shards: Collection[int]) -> Sequence[RunId]:
        """Return the IDs of the paused runs in these shards."""
        return self._connection.scalars(
            select(runs.c.id).where(runs.c.paused_at.is_not(None), runs.c.shard.in_(sorted(shards)))
        ).all()

    def find_by_prefix(self, prefix: str, limit: int = 3) -> Sequence[RunRow]:
        """Return up to `limit` runs whose ID starts with the prefix, sorted by ID."""
        bound = {"first": prefix.ljust(16, "0"), "last": prefix.ljust(16, "z"), "limit": limit}
        return self._fetch_all(_to_run_row, self._filter_visible_runs(_SELECT_BY_ID_RANGE), bound)

    def get_latest(self, owner: str | None = None, project: str | None = None) -> RunRow | None:
        """Return the newest run, optionally of one owner or project, if there is one."""
        query = self._filter_visible_runs(select(*_COLUMNS))
        if owner is None and project is None:
            return self._fetch_first(_to_run_row, query.order_by(_CREATED.desc()))
        for column, value in ((runs.c.owner, owner), (runs.c.project, project)):
            query = query if value is None else query.where(build_filter_key(column) == value)
        return self._fetch_first(_to_run_row, query.order_by(build_filter_key(_CREATED).desc()))

    def list_launched(self, owner: str, before: RunId | None, limit: int) -> Sequence[RunRow]:
        """Return an owner's newest runs of applications that are older than the run `before`. A chain counts once."""
        is_launched = build_filter_key(runs.c.owner) == owner, runs.c.is_application, runs.c.latest_run.is_(None)
        query = self._filter_visible_runs(select(*_COLUMNS).where(*is_launched))
        created = build_filter_key(_CREATED)
        if before is not None:
            query = query.where(created < get_creation_key(before))
        return self._fetch_all(_to_run_row, query.order_by(created.desc()).limit(limit))

    def get_latest_finished(self) -> RunRow | None:
        """Return the newest finished run, unless very many unfinished ones are newer."""
        query = select(*runs.c["id", "finished_at"]).order_by(_CREATED.desc())
        newest = self._fetch_dict(self._filter_visible(query, runs.c.project).limit(_MAX_NEWER_RUNS))
        return next((self.load([run]).get(run) for run, finished_at in newest.items() if finished_at), None)

    def list_annotations(self, run: RunId) -> Sequence[RunTagOrNoteRow]:
        """Return a run's note, followed by its tags."""
        return self._fetch_all(RunTagOrNoteRow, _SELECT_ANNOTATIONS, {"run": run})

    def search(self, criteria: RunFilter) -> tuple[Sequence[RunRow], str | None]:
        """Scan a bounded number of runs, and return the matches and the `before` cursor for the next search.

        Further matches may exist even if this search finds none.

        Raises:
            InvalidRequestError: If `before` does not fit the other criteria.
        """
        if criteria.before is not None and not criteria.is_by_end_time and not is_run_id(criteria.before):
            raise InvalidRequestError("before: this cursor belongs to a list with other filters; repeat those filters")
        if self.visible_projects == frozenset():
            return [], None
        if not criteria.has_conditions and self.visible_projects is None:
            rows = self.list(criteria)
            return rows, rows[-1].id if len(rows) == criteria.limit else None
        index = self._choose_index(criteria)
        # Most searches fill their page at once, so a short scan comes first.
        is_single_scan = criteria.outputs or (criteria.is_by_end_time and index is not _ALL_RUNS)
        first_size = MAX_SEARCHED_RUNS if is_single_scan else min(2 * criteria.limit, MAX_SEARCHED_RUNS)
        page, cursor = self._scan(criteria, index, first_size)
        if cursor is not None and len(page) < criteria.limit and first_size < MAX_SEARCHED_RUNS:
            rest = replace(criteria, before=cursor, limit=criteria.limit - len(page))
            more, cursor = self._scan(rest, index, MAX_SEARCHED_RUNS - first_size)
            page = [*page, *more]
        found = self.load(page)
        return [found[run] for run in page if run in found], cursor

    def _choose_index(self, criteria: RunFilter) -> _CandidateIndex:
        """Return the index range from which a search takes its candidates.

        For a search by end time, a range is chosen only if it is so short that all of its runs can be sorted.
        """
        indexes = _list_candidate_indexes(criteria)
        if self.visible_projects is not None:
            indexes.append(_CandidateIndex(select(runs.c.id), build_filter_key(_CREATED), self.visible_projects))
        if not indexes or (len(indexes) == 1 and not criteria.is_by_end_time):
            return next(iter(indexes), _ALL_RUNS)
        sizes = [self._count(index.select_entries(MAX_SEARCHED_RUNS)) for index in indexes]
        if criteria.is_by_end_time and min(sizes) == MAX_SEARCHED_RUNS:
            return _ALL_RUNS
        index = indexes[sizes.index(min(sizes))]
        if self.visible_projects is None or index.projects:
            return index
        # All candidates must be visible, because the last one becomes the cursor.
        candidate = runs.alias("candidate")
        project = select(candidate.c.project).where(candidate.c.id == index.ids.selected_columns.id).scalar_subquery()
        return index._replace(ids=self._filter_visible(index.ids, project))

    def _scan(self, criteria: RunFilter, index: _CandidateIndex, size: int) -> tuple[Sequence[RunId], str | None]:
        """Check the next `size` candidates. Return the IDs of the matches, and the cursor for the next scan."""
        if criteria.is_by_end_time:
            positions = {position.run: position for position in self._list_by_end_time(criteria, index, size)}
            ids = [*positions]
        else:
            positions = {}
            ids = [*self._connection.scalars(index.select_newest(size, criteria.before))]
        has_more = len(ids) == size
        if criteria.outputs and (affordable := self._count_affordable(ids)) < len(ids):
            ids = ids[:affordable]
            has_more = True
        # Select by ID only, so that the database cannot prefer the index of another condition, such as the workflow.
        conditions = [_build_select_filtered(replace(criteria, before=None)).whereclause]
        conditions += build_search_conditions(criteria, self._dialect)
        is_match = and_(true(), *(condition for condition in conditions if condition is not None))
        # Outside of CASE and WHERE, SQLite evaluates every operand of AND.
        is_matching = self._fetch_dict(select(runs.c.id, case((is_match, 1))).where(self._is_candidate(ids)))
        page = [run for run in ids if is_matching.get(run)][: criteria.limit]
        last = page[-1] if len(page) == criteria.limit else ids[-1] if has_more else None
        return page, positions[last].format() if last in positions else last

    def _is_candidate(self, ids: Sequence[RunId]) -> ColumnElement[bool]:
        """Return the condition that a run has one of these IDs. It uses the index `runs_created`."""
        return self._is_in(_CREATED, map(get_creation_key, ids))

    def _count_affordable(self, ids: Sequence[RunId]) -> int:
        """Return how many of these runs have at most `MAX_SEARCHED_TASKS` tasks together, but at least 1."""
        sizes = self._fetch_dict(select(runs.c.id, runs.c.tasks).where(self._is_candidate(ids)))
        return max(1, bisect_right([*accumulate(sizes.get(run, 0) for run in ids)], MAX_SEARCHED_TASKS))

    def _list_by_end_time(self, criteria: RunFilter, index: _CandidateIndex, size: int) -> Sequence[RunEndPosition]:
        """Return the next candidates that are within the time range, latest end first."""
        before = None if criteria.before is None else self._get_end_position(criteria.before)
        since = criteria.since
        until = criteria.until
        monitoring = MonitoringQueries(self._connection)
        monitoring.visible_projects = self.visible_projects
        if index is _ALL_RUNS:
            found = monitoring.iter_by_end_time(criteria.states, since, until, before, size)
            return [*islice(found, size)]
        ids = self._connection.scalars(index.select_newest(size)).all()
        query = select(*runs.c["id", "accepted_at", "finished_at"]).where(self._is_candidate(ids))
        as_of = before.as_of if before is not None and before.is_unfinished else monitoring.get_latest_end()
        positions = [
            RunEndPosition(True, accepted_at, run, as_of)
            if finished_at is None or finished_at > as_of
            else RunEndPosition(False, finished_at, run)
            for run, accepted_at, finished_at in self._connection.execute(query)
            if (until is None or (finished_at is not None and finished_at < until))
            and (since is None or finished_at is None or finished_at >= since)
        ]
        return sorted((position for position in positions if before is None or position < before), reverse=True)

    def _get_end_position(self, before: str) -> RunEndPosition:
        """Return the position that a cursor or a run ID stands for."""
        if position := RunEndPosition.parse(before):
            return position
        for run in self.load([RunId(before)]).values():
            if run.finished_at is not None:
                return RunEndPosition(False, run.finished_at, run.id)
            return RunEndPosition(True, run.accepted_at, run.id, MonitoringQueries(self._connection).get_latest_end())
        raise InvalidRequestError(f"before: there is no run {before}; pass `next` from the previous page")

    def list(self, criteria: RunFilter) -> Sequence[RunRow]:
        """Return the newest runs with the given states, owner and workflow. Unlike `search`, it may read all runs."""
        return self._fetch_all(_to_run_row, self._filter_visible(_build_select_filtered(criteria), runs.c.project))

    def list_by_logical_time(self, workflow: str, before: RunRow | None, limit: int) -> Sequence[RunRow]:
        """Return a workflow's runs, the latest logical time first. A run without one has the time of its submission.

        Args:
            workflow: The name of the workflow.
            before: The last run of the previous page.
            limit: The maximum number of runs.
        """
        latest = select(*_COLUMNS).where(runs.c.workflow == workflow, runs.c.latest_run.is_(None)).limit(limit)
        found: Sequence[RunRow] = []
        # Unlike one query that sorts by `coalesce`, each of these can use an index.
        for time, condition in (
            (runs.c.logical_time, runs.c.logical_time.is_not(None)),
            (runs.c.accepted_at, runs.c.logical_time.is_(None)),
        ):
            query = latest.where(condition).order_by(time.desc(), runs.c.accepted_at.desc(), runs.c.id.desc())
            if before is not None:
                query = query.where(tuple_(time, runs.c.accepted_at, runs.c.id) < _get_logical_position(before))
            found = [*found, *self._fetch_all(_to_run_row, self._filter_visible_runs(query))]
        return sorted(found, key=_get_logical_position, reverse=True)[:limit]


def _get_logical_position(run: RunRow) -> tuple[datetime, datetime, RunId]:
    return run.logical_time or run.accepted_at, run.accepted_at, run.id


def _build_select_filtered(criteria: RunFilter) -> AnySelect:
    """Return a query for a page of runs, filtered only by the columns of the `runs` table."""
    query = select(*_COLUMNS).order_by(_CREATED.desc()).limit(criteria.limit)
    if not criteria.with_continued:
        query = query.where(runs.c.latest_run.is_(None))
    if criteria.states:
        query = query.where(runs.c.state.in_(criteria.states))
    if criteria.owner is not None:
        query = query.where(runs.c.owner == criteria.owner)
    if criteria.workflow is not None:
        query = query.where(runs.c.workflow == criteria.workflow)
    if criteria.before is not None:
        query = query.where(get_creation_key(criteria.before) > _CREATED)
    return query


def _to_run_row(*values: Any) -> RunRow:
    run = RunRow(*values[: len(_COLUMN_NAMES)])
    run.state = RunState(run.state)
    return run


def _get_length(column: ColumnElement[str], dialect: str) -> ColumnElement[int]:
    return (func.octet_length if dialect == "postgresql" else func.length)(column)


@lru_cache
def _build_select_accepted(dialect: str, shards: tuple[int, ...], *, excludes: bool = False) -> AnySelect:
    """Return a query for accepted runs, with the definitions that are short enough. It runs on every poll."""
    not_excluded = (
        runs.c.owner.not_in(bindparam("owners", expanding=True)),
        runs.c.workflow.not_in(bindparam("workflows", expanding=True)),
    )
    found = (
        select(*_COLUMNS)
        .where(IS_ACCEPTED, build_shard_condition(runs.c.shard, shards), *(not_excluded if excludes else ()))
        .order_by(_CREATED)  # Matches the index `runs_accepted`.
        .limit(LIMIT_PARAMETER)
        .subquery()
    )
    length = _get_length(workflows.c.definition, dialect)
    short = length <= _LONG_DEFINITION_BYTES
    before = func.sum(case((short, length), else_=0)).over(order_by=build_creation_key(found.c.id), rows=(None, -1))
    definition = case((short, workflows.c.definition)).label("definition")
    sized = (
        select(found, definition, func.coalesce(before, 0).label("before"))
        .join(workflows, workflows.c.digest == found.c.digest)
        .subquery()
    )
    return select(sized).where(sized.c.before < _MAX_DEFINITION_BATCH_BYTES).order_by(build_creation_key(sized.c.id))


@lru_cache
def _build_select_timers(shards: tuple[int, ...]) -> Executable:
    condition = build_shard_condition(runs.c.shard, shards)
    limit = LIMIT_PARAMETER
    earliest = (
        select(moment, runs.c.id).where(moment <= bindparam("by"), condition).order_by(moment).limit(limit).subquery()
        for moment in (runs.c.not_before, runs.c.expires_at)
    )
    return union_all(*(select(query) for query in earliest))


@lru_cache
def _build_select_completions(dialect: str) -> tuple[AnySelect, SqlRowListParameter]:
    is_wanted, bound = build_in_condition(runs, dialect, ("id",))
    other_states = [literal_column(f"'{state}'", Text) for state in RunState if state != RunState.SUCCEEDED]
    length = select(func.coalesce(func.sum(func.length(tasks.c.output)), 0))
    length = length.where(tasks.c.run == runs.c.id, ~IS_REPLACED)
    query = select(
        runs.c.id,
        runs.c.project,
        runs.c.state,
        case((runs.c.state.not_in(other_states), length.scalar_subquery())),
    )
    return query.where(is_wanted), bound


@lru_cache
def _build_select_by_ids(dialect: str) -> tuple[AnySelect, SqlRowListParameter]:
    bound = build_text_parameter(dialect)
    return select(*_COLUMNS).join(bound.table, runs.c.id == bound.table.c.text), bound


@lru_cache
def _build_select_by_digests(dialect: str) -> tuple[AnySelect, SqlRowListParameter]:
    bound = build_text_parameter(dialect)
    query = select(workflows.c.digest, workflows.c.definition, workflows.c.plan).where(
        _get_length(workflows.c.definition, dialect) <= _SHORT_DEFINITION_BYTES,
        func.coalesce(_get_length(workflows.c.plan, dialect), 0) <= _SHORT_PLAN_BYTES,
    )
    return query.join(bound.table, workflows.c.digest == bound.table.c.text), bound


@lru_cache
def _build_select_by_keys(dialect: str) -> tuple[AnySelect, SqlRowListParameter]:
    bound = SqlRowListParameter(dialect, {name: Text() for name in RunIdempotencyKey._fields})
    named = and_(*(runs.c[name] == bound.table.c[name] for name in RunIdempotencyKey._fields))
    return select(*_COLUMNS).join(bound.table, named), bound
