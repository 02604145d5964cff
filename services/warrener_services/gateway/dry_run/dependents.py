"""Tells the jobs that may run from those that will, among the jobs that use the result of a task that runs.

Such a job is cached after all if that result comes out the same, and keeps its `depends_on`. It loses that if something
else differs from each of its cached results: its command, a file that no running task writes, or a new input.
What cannot be compared without running a task counts as unchanged.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from warrener.files.patterns import PathPatterns
from warrener.formats.json_utils import Json
from warrener.messages.file_requests import DigestQuery
from warrener.model.task_states import NO_RESULT_REASON
from warrener_services.control_plane.cache.cache_keys import (
    WorkKey,
    describe_key_change,
    list_file_parts,
    list_work_parts,
)
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.results import ResultCacheEntryRow
from warrener_services.gateway.dry_run.context import DryRunContext
from warrener_services.gateway.dry_run.predictions import Prediction
from warrener_services.gateway.storage.site_files import NoWorkerError

_MAX_JOBS_PER_READ = 200
_MAX_COMPARED_RESULTS = 100
_COMBINED_PARTS = ("a file in ", "an input file")
"""How the names of the parts begin that stand for many files."""


class Dependent(NamedTuple):
    """A job that uses the result of a task that runs.

    Attributes:
        query: Asks about its other inputs, if there is a way to.
        planned: What the tasks that run may write among its inputs.
        expected: Those of these paths that it is certain to get.
    """

    prediction: Prediction
    key: WorkKey
    queue: str
    query: DigestQuery | None
    planned: Sequence[str]
    expected: Sequence[str]


def omit_inputs(body: Mapping[str, Json], planned: Sequence[str]) -> dict[str, Json]:
    """Return a rendered spec without the inputs that some paths and patterns overlap."""
    written = PathPatterns(planned)
    return {**body, "inputs": [path for path in body.get("inputs", ()) if not ("*" in path or written.overlaps(path))]}


async def check_dependents(dry_run: DryRunContext, jobs: Sequence[Dependent]) -> None:
    """Give those of some jobs a reason of their own that run whatever their upstream tasks write."""
    files: dict[int, Mapping[str, str]] = {}
    for queue in dict.fromkeys(job.queue for job in jobs if job.query):
        queries = [job.query for job in jobs if job.query and job.queue == queue]
        with suppress(NoWorkerError):
            files |= {one.n: one.parts for one in await dry_run.files.query_inputs(queries, queue, dry_run.near)}

    def check(batch: Sequence[Dependent], tx: Transaction) -> None:
        for job in batch:
            if reason := _find_own_reason(tx, job, files.get(job.query.n, {}) if job.query else {}):
                job.prediction.reason = reason
                job.prediction.depends_on = None

    for start in range(0, len(jobs), _MAX_JOBS_PER_READ):
        await dry_run.gateway.read(partial(check, jobs[start : start + _MAX_JOBS_PER_READ]))


def _find_own_reason(tx: Transaction, job: Dependent, files: Mapping[str, str]) -> str:
    """Return why none of a job's cached results can match, or an empty string if one may."""
    written = PathPatterns(job.planned)
    known = {name: value for name, value in files.items() if not (name in written or name.startswith(_COMBINED_PARTS))}
    latest = tx.events.get_latest_result(job.key.task_id)
    reason = NO_RESULT_REASON if latest is None else _describe_change(job, known, latest)
    others = tx.events.list_work_entries([job.key.digest], _MAX_COMPARED_RESULTS) if reason else []
    if len(others) == _MAX_COMPARED_RESULTS or not all(_describe_change(job, known, other) for other in others):
        return ""
    return reason


def _describe_change(job: Dependent, known: Mapping[str, str], result: ResultCacheEntryRow) -> str:
    """Name what is certain to differ between a job and a result, given the digests of the `known` inputs."""
    before: dict[str, str] = json.loads(result.parts)
    work = list_work_parts(before)
    files = {name: value for name, value in before.items() if name not in work}
    after = files | {name: value for name, value in list_file_parts(known).items() if name in files}
    names = [name.partition(":")[2] for name in files]
    if names and not any(name.startswith(_COMBINED_PARTS) for name in names):
        read = PathPatterns(names)
        after |= list_file_parts({path: "" for path in job.expected if not read.overlaps(path)})
    return describe_key_change(before, after | (work if result.work_key == job.key.digest else job.key.parts))
