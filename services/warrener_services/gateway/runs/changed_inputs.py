"""Describes how the inputs of a run's tasks have changed since they read them. Job workers compute the digests.

A linked run makes its own comparison, task by task. This one is for the questions that start nothing: whether an active
or a succeeded run is still up to date.
"""

from __future__ import annotations

import asyncio
import json
from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from warrener.config.state_directory import find_project_state
from warrener.core.errors import ConflictError, TaskFailedError
from warrener.messages.file_requests import (
    ChangeQuery,
)
from warrener.messages.files import InputDigests, parse_task_files
from warrener.model.ids import AttemptRef
from warrener.model.task_kinds import TaskKind
from warrener.model.task_queues import get_job_queue
from warrener.model.task_states import HELPER_ROLES, TaskRole, TaskState
from warrener.workflows.embedded_files import check_embedded_files, suggest_linked_run
from warrener.workflows.source_digests import get_local_path
from warrener.workflows.spec.task_kinds import DIRECTORY_FIELDS
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.tasks import WORK_STATES, TaskRow
from warrener_services.control_plane.runs.finished_work import load_record_flags
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.explanation_formatting import format_list
from warrener_services.gateway.queries.tasks import render_task_spec
from warrener_services.gateway.runs.command_variables import list_unknown_variables
from warrener_services.gateway.storage.site_files import NoWorkerError, SiteFileClient

_MAX_NAMED_CHANGES = 3
_STARTED_STATES = (TaskState.SUCCEEDED, TaskState.FAILED, TaskState.CANCELLED, TaskState.DEFERRED)


class _Check(NamedTuple):
    """A query about a task."""

    name: str
    task_queue: str
    query: ChangeQuery


async def describe_changed_inputs(
    gateway: GatewayContext, run: RunRow, env_id: str | None = None, only: Collection[int] = ()
) -> str:
    """Name the first few changes to what the succeeded or running tasks of a run have read, or return nothing.

    `env_id` identifies the variables of a local command. They apply if the run has finished, or has lost its own.
    `only` limits the check to the tasks with these numbers.

    Raises:
        ConflictError: If that cannot be determined, or the run cannot continue with its definition.
    """
    await check_definition(gateway, run, check_files=not only)
    if not (only or run.is_finished) and (unclear := await gateway.read(lambda tx: describe_unclear_change(tx, run))):
        return unclear
    checks = await gateway.read(lambda tx: [*_iter_checks(tx, run)])
    checks = [check for check in checks if not only or check.query.n in only]
    is_lost = bool(run.env_id and gateway.local_server and gateway.local_server.find_env(run.env_id) is None)
    env_id = env_id if env_id and run.env_id and (is_lost or run.is_finished) else run.env_id
    if (server := gateway.local_server) is not None and run.used_variables and not (run.is_finished or only):
        supplied = await server.wait_for_env(env_id) if env_id and env_id != run.env_id else server.find_env(env_id)
        if unknown := list_unknown_variables(run, supplied):
            return f"the value of {format_list([f'${name}' for name in unknown])} from its command is no longer known"
    changes = defaultdict[str, list[_Check]](list)
    for check, answer in await _run_checks(gateway, run, checks, env_id):
        if answer.problem:
            raise _build_error(run, check, answer.problem)
        if answer.change and "source" in check.query.job and await gateway.read(partial(_is_selection, run)):
            advice = "ask for the files again with `warrener run`"
            raise ConflictError(f"{answer.change}, so the files of run {run.id} may need other items now; {advice}")
        if answer.change:
            changes[answer.change].append(check)
    named = [
        f"{change} (read by {found[0].name}{f' and {len(found) - 1:,} more' if found[1:] else ''})"
        for change, found in [*changes.items()][:_MAX_NAMED_CHANGES]
    ]
    more = [f"and {len(changes) - len(named):,} more"] if len(changes) > len(named) else []
    return "; ".join(named + more)


async def find_doubts(gateway: GatewayContext, run: RunRow, work: Sequence[TaskRow]) -> dict[str, list[str]]:
    """Return the changes that may have outdated some `work` of a finished chain, each with the names of its tasks.

    The result is empty if no worker can answer now.
    """

    def list_checks(tx: Transaction) -> list[_Check]:
        jobs = [row for row in work if row.kind == TaskKind.JOB and parse_task_files(row.files).input_digest]
        checks = []
        for row in jobs:
            if check := _build_check(tx, row, row.n, row.name):
                fields = {"has_side_effects": True, **load_record_flags(tx, row)}
                checks.append(check._replace(query=check.query.model_copy(update=fields)))
        return checks

    doubts = defaultdict[str, list[str]](list)
    with suppress(ConflictError):
        for check, answer in await _run_checks(gateway, run, await gateway.read(list_checks), run.env_id):
            if answer.doubt:
                doubts[answer.doubt].append(check.name)
    return doubts


async def _run_checks(
    gateway: GatewayContext, run: RunRow, checks: Sequence[_Check], env_id: str | None
) -> list[tuple[_Check, InputDigests]]:
    """Return each check with its answer. Raise `ConflictError` if no worker responds."""
    queues = sorted({check.task_queue for check in checks if check.task_queue})
    local = get_job_queue(None)
    fallback = local if local in queues or gateway.local_server or not queues else queues[0]
    groups: dict[str, list[_Check]] = defaultdict(list)
    for check in checks:
        groups[check.task_queue or fallback].append(check)
    client = SiteFileClient(gateway, run.project, env_id)
    answered = list[tuple[_Check, InputDigests]]()
    for task_queue, group in groups.items():
        queries = [check.query.model_copy(update={"chain": run.first_run or run.id}) for check in group]
        try:
            answered += zip(group, await client.query_inputs(queries, task_queue, run), strict=True)
        except NoWorkerError as error:
            raise _build_error(run, group[0], str(error)) from error
    return answered


def describe_unclear_change(tx: Transaction, run: RunRow) -> str:
    """Name an input that either a succeeded call of this very run or a person has changed, or return nothing."""
    for row in tx.tasks.list_by_run(run.id):
        if row.attempt and row.state is TaskState.SUCCEEDED and (path := parse_task_files(row.files).unclear_input):
            return f"{path} changed while {row.name} was using it"
    return ""


async def check_requested_files(gateway: GatewayContext, run: RunRow) -> None:
    """Raise `ConflictError` if a run is for some requested files, and these may need other items now."""
    if await gateway.read(partial(_is_selection, run)):
        await describe_changed_inputs(gateway, run)


async def check_definition(gateway: GatewayContext, run: RunRow, *, check_files: bool = True) -> None:
    """Raise `ConflictError` if the workflow's directory is gone, or a file that its definition embeds has changed.

    Only a local server sees the files as the client did. A deployment is meant to keep its files.
    """
    if gateway.local_server is None:
        return
    text = await gateway.read(lambda tx: tx.runs.require_definition(run.digest))

    def check() -> None:
        definition = json.loads(text)
        if (inode := definition.get("directory_inode")) is not None:
            directory = Path(definition.get("directory") or "/")
            if not directory.is_dir() or directory.stat().st_ino != inode:
                problem = f"the directory {directory} of run {run.id} has been moved, replaced or deleted"
                raise ConflictError(f"{problem}; {suggest_linked_run(run.id)}")
            if _is_copy(gateway.state_dir, find_project_state(directory)):
                problem = f"run {run.id} belongs to {directory}, of which this project is a copy"
                raise ConflictError(f"{problem}; {suggest_linked_run(run.id)}")
        if check_files:
            check_embedded_files(definition, run.id)

    if run.origin_type is None and not run.is_backfill:
        await asyncio.to_thread(check)


def _is_copy(state_dir: Path, other: Path | None) -> bool:
    """Return whether one state directory is a copy of another. Each one generates its own keys."""
    key = "keys/dispatch.pub"
    with suppress(OSError):
        if other is not None and not other.samefile(state_dir):
            return (state_dir / key).read_bytes() == (other / key).read_bytes()
    return False


def _build_error(run: RunRow, check: _Check, problem: str) -> ConflictError:
    return ConflictError(
        f"cannot check whether the inputs of {check.name} in run {run.id} have changed: {problem}. Correct that, "
        "start over with `warrener run --force`, or rerun single tasks without this check with `warrener rerun --only`"
    )


def _is_selection(run: RunRow, tx: Transaction) -> bool:
    return bool(json.loads(tx.runs.require_definition(run.digest)).get("selection", {}).get("items"))


def _iter_checks(tx: Transaction, run: RunRow) -> Iterator[_Check]:
    """Yield the checks for a run."""
    rows = {row.n: row for row in tx.tasks.list_by_run(run.id) if row.role not in HELPER_ROLES}
    readers = {row.parent: row for row in rows.values() if row.role is TaskRole.READER}  # The latest of each map.
    for n in sorted(rows.keys() & tx.tasks.get_all_numbers(run.id).values()):
        row = rows[n]
        name = row.name
        if row.policy.is_finally:  # A change to its inputs alone is no reason for a rerun.
            continue
        if row.kind == TaskKind.JOB and row.state in (*_STARTED_STATES, *WORK_STATES) and row.wait_state.awaited:
            users = [row, *(item for item in rows.values() if item.parent == n)] if row.for_each else [row]
            yield from (_Check(name, "", query) for query in _build_sensor_queries(n, users))
        if row.for_each and row.state in _STARTED_STATES and n in readers:
            row = readers[n]
        if check := _build_check(tx, row, n, name):
            yield check


def _build_check(tx: Transaction, row: TaskRow, n: int, name: str) -> _Check | None:
    """Return the check for a task that has succeeded or is running, if it has read any files."""
    files = parse_task_files(row.files)
    is_job = row.kind == TaskKind.JOB
    recorded = files if row.state is TaskState.SUCCEEDED and files.input_digest else None
    time = row.finished_at if recorded else row.dispatched_at if is_job and row.state in WORK_STATES else None
    if time is None:
        return None
    try:
        job = render_task_spec(tx, row)
    except TaskFailedError:  # An upstream task has run again on its own, and has failed.
        return None
    query = ChangeQuery(
        n=n,
        job=job,
        is_fast=row.spec.has_fast_inputs,
        time_s=time.timestamp(),
        recorded=recorded,
        attempt="" if recorded else AttemptRef(row.run, row.n, row.attempt).file_name,
    )
    return _Check(name, row.task_queue if is_job else "", query)


def _build_sensor_queries(n: int, users: Sequence[TaskRow]) -> Iterator[ChangeQuery]:
    """Yield a query for new matches of the file sensors of a job or a map, which `users` has with its items."""
    spec = users[0].spec
    values = json.loads(users[0].wait_state.awaited or "[]")
    urls = (
        value["url"]
        for condition, value in zip(spec.awaits, values, strict=False)
        if "file" in condition and isinstance(value, dict) and "files" in value
    )
    patterns = [get_local_path(url) for url in urls if url.startswith("file:")]
    if patterns and (times := [time for row in users if (time := row.dispatched_at or row.finished_at)]):
        directory = {name: value for name, value in spec.body.items() if name in DIRECTORY_FIELDS}
        yield ChangeQuery(n=n, job={"argv": ["true"], "inputs": patterns, **directory}, time_s=min(times).timestamp())
