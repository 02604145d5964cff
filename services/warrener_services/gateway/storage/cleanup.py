"""Decides which runs keep their files, and has `warrener.maintenance.collector` delete the rest."""

from __future__ import annotations

import asyncio
import json
import os
import time
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from functools import partial
from itertools import product
from operator import attrgetter

import structlog

from warrener.api.run_files import CleanupView, FreedSpaceView
from warrener.config.dynamic import get_effective_settings
from warrener.config.settings import Settings
from warrener.core.errors import ConflictError, NotFoundError, WarrenerError
from warrener.core.shell_and_paths import is_url
from warrener.files.manifest import NO_TASK
from warrener.formats.field_types import MAX_INT32
from warrener.formats.json_utils import parse_json_object
from warrener.formats.timezones import MIN_DATETIME
from warrener.fs.threads import run_in_thread
from warrener.maintenance.collector import register_bucket_owner
from warrener.maintenance.site_cleanup import RunVerdict
from warrener.messages.files import UNKNOWN_MANIFEST, Layer, parse_task_files
from warrener.messages.run_files import (
    MAX_CLEANED_RUNS,
    PUBLISHED_COPIES,
    CleanupOrder,
    MeasureSite,
    RunFileResponse,
    SurveySite,
)
from warrener.model.ids import RunId
from warrener.model.run_states import RunState
from warrener.model.task_kinds import TaskKind
from warrener.model.task_queues import get_job_queue, get_queue_target
from warrener.scheduling.wait_state import parse_wait_state
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.queries.file_references import RunSummary
from warrener_services.control_plane.db.rows.retention import DIGEST_CACHE_TTL
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.workers import WorkerRow
from warrener_services.control_plane.events.journal import EventJournal
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.state.contents import explain_store_errors
from warrener_services.gateway.storage.run_reader import load_result_list
from warrener_services.gateway.storage.site_files import NoWorkerError, SiteFileClient
from warrener_services.gateway.storage.stored_logs import delete_logs, measure_logs

_MAX_MEASURED_OWNERS = 200
_BUSY_MEASURE_INTERVAL_S = 10.0
_IDLE_MEASURE_INTERVAL_S = 1800.0
_RESTS_PER_MEASUREMENT = 20
"""A project with many files is measured for at most this fraction of the time."""
_PROJECTS_PER_DISK = 4
"""The default quota is this fraction of the largest disk on which a project's jobs run."""
_CLOCK_MARGIN = timedelta(seconds=10)
MAX_MARGIN = timedelta(days=1)
"""How long a cleanup that keeps recent runs also spares what no run uses yet, such as a user's first uploads."""
_MIN_INTERVAL_S = 60.0
_MAX_INTERVAL_S = 6 * 3600.0
_NO_WORKER_ERROR = "only a job worker can delete stored files, but none is responding; see `warrener workers`"
_FREED_WARNING = "without its stored copy, a published result that you edit or delete has to be computed again"

log = structlog.get_logger(__name__)


def select_kept_runs(runs: Sequence[RunSummary], publishers: Collection[RunId] = ()) -> set[RunId]:
    """Return the unfinished runs, each workflow's latest and latest successful runs, and the runs that those need.

    Both the start and the end count, and so does the start of a chain, by which its results rank. A run for some
    requested files replaces no other run, and is kept until the whole workflow has succeeded after it. The
    `publishers`, whose results are still in their places, are kept too.
    """
    by_id = {run.id: run for run in runs}
    kept = {run.id for run in runs if run.is_active or run.id in publishers}
    finished = [run for run in runs if run.finished_at is not None and not run.is_selection]
    succeeded = [run for run in finished if run.state == RunState.SUCCEEDED]
    latest = {run.workflow: run.accepted_at for run in sorted(succeeded, key=attrgetter("accepted_at"))}
    kept.update(
        run.id for run in runs if run.is_selection and run.accepted_at >= latest.get(run.workflow, run.accepted_at)
    )
    for candidates in (finished, succeeded):
        for moment in ("accepted_at", "finished_at", "chain_accepted_at"):
            kept.update({run.workflow: run.id for run in sorted(candidates, key=attrgetter(moment))}.values())

    # A linked run takes results from the earlier runs of its chain, until all of its own tasks have succeeded.
    incomplete = {run for run in kept if by_id[run].is_active or by_id[run].state != RunState.SUCCEEDED}
    return kept | {run.id for run in runs if run.latest_run in incomplete}


def select_publishers(publications: Iterable[tuple[RunId, str]]) -> set[RunId]:
    """Return the runs that were the last to publish a file that still exists. A file in a bucket is assumed to exist.

    Args:
        publications: The runs with the outputs of their publish tasks, newest first.
    """
    seen = set[str]()
    publishers = set[RunId]()
    for run, text in publications:
        output = json.loads(text)
        if isinstance(output, dict) and "directory" in output:
            paths = {f"{output['directory']}/{file['path']}" for file in output["files"]} - seen
            seen |= paths
            if any(is_url(path) or os.path.lexists(path) for path in paths):
                publishers.add(run)
    return publishers


async def _find_publishers(gateway: GatewayContext, project: str) -> set[RunId]:
    publications = await gateway.read(lambda tx: tx.file_references.list_publications(project))
    return await asyncio.to_thread(select_publishers, publications)


@dataclass
class _Roots:
    """What the database refers to at one moment.

    Attributes:
        spared_at: The time from which new contents may belong to attempts that have not been committed.
        runs: All runs of the project.
        kept: The runs that keep their files.
        manifests: The manifests of those runs, and of the cache entries that are kept.
        outputs: The outputs of the tasks of the kept runs.
        cached: The outputs of the cache entries that are kept.
        required: The outputs of the runs of `select_kept_runs`, each with one such run.
        uploads: The uploads of the kept runs and of deployments.
        active_uploads: The uploads of the unfinished runs.
        cache_keys: The cache entries whose files are not kept.
        deleted: The runs that are being deleted.
    """

    spared_at: datetime
    runs: dict[RunId, RunSummary]
    kept: set[RunId]
    manifests: set[str] = field(default_factory=set)
    outputs: set[str] = field(default_factory=set)
    cached: set[str] = field(default_factory=set)
    required: dict[str, RunId] = field(default_factory=dict)
    uploads: set[str] = field(default_factory=set)
    active_uploads: set[str] = field(default_factory=set)
    cache_keys: list[str] = field(default_factory=list)
    deleted: Collection[RunId] = ()

    def list_outputs(self) -> list[Layer]:
        """Return the manifests of the kept outputs, as layers that say whether their tasks are cached."""
        cached = [Layer(CleanupOrder.CACHED, digest) for digest in self.outputs & self.cached & self.manifests]
        others = [Layer(CleanupOrder.UNCACHED, digest) for digest in (self.outputs - self.cached) & self.manifests]
        return cached + others

    def find_old(self, time: datetime) -> set[RunId]:
        """Return the runs whose whole chain has finished by a time."""
        old = {run.id for run in self.runs.values() if not run.is_active and (run.finished_at or time) <= time}
        return {run for run in old if (self.runs[run].latest_run or run) in old}

    def judge(self, found: Iterable[RunId], known: set[str]) -> dict[RunId, RunVerdict]:
        """Return the verdicts on some runs, of which the database has `known`."""
        verdicts: dict[RunId, RunVerdict] = {}
        for run in found:
            if run in self.runs and not self.runs[run].is_active:
                verdicts[run] = "finished" if run in self.kept else "deleted" if run in self.deleted else "expired"
            elif run not in known:
                verdicts[run] = "unknown"
        return verdicts


def _load_roots(
    project: str,
    now: datetime,
    keep_since: datetime,
    deleted: Collection[RunId],
    tx: Transaction,
    *,
    publishers: Collection[RunId],
) -> _Roots:
    runs = tx.file_references.list_runs(project)
    essential = select_kept_runs(runs)
    dispatched_at = tx.file_references.get_oldest_dispatch_time(project)
    spared_at = min(now, dispatched_at or now) - _CLOCK_MARGIN if any(run.is_active for run in runs) else now
    kept = select_kept_runs(runs, publishers)  # An earlier cleanup may have left these incomplete.
    kept |= {run.id for run in runs if run.finished_at and run.finished_at > keep_since}
    kept -= {run.id for run in runs if run.id in deleted and not run.is_active}
    roots = _Roots(spared_at, {run.id: run for run in runs}, kept, deleted=deleted)
    roots.uploads = {run.package for run in runs if run.package and run.id in kept}
    roots.active_uploads = {run.package for run in runs if run.package and run.is_active}
    roots.uploads |= tx.file_references.list_deployed_packages(project)
    for run, text, wait_state in tx.file_references.iter_task_files(kept):
        files = parse_task_files(text)
        roots.manifests.update((files.outputs, files.inputs))
        roots.outputs.add(files.outputs)
        if wait_state:
            state = parse_wait_state(wait_state)
            owners = (state.merged_inputs, state.merged_outputs, state.call)
            roots.manifests.update(one.manifest for one in owners if one and one.manifest)
        if run in essential and files.outputs not in ("", UNKNOWN_MANIFEST):
            roots.required[files.outputs] = run
    for entry in tx.events.results.find(MAX_INT32, project=project):
        files = parse_task_files(entry.files)
        if entry.run in deleted:
            roots.cache_keys.append(entry.key)
        elif entry.used_at > keep_since or entry.holder_run in kept:
            roots.manifests.update((files.outputs, files.inputs))
            roots.cached.add(files.outputs)
        elif entry.output is not None and not {files.outputs, files.inputs} - {""} <= roots.manifests:
            roots.cache_keys.append(entry.key)
        else:
            roots.cached.add(files.outputs)
    roots.manifests.discard("")
    return roots


async def clean_project(
    gateway: GatewayContext, project: str, keep_since: datetime, *, is_dry_run: bool = False, force: bool = False,
    margin: timedelta = timedelta(), deleted: Collection[RunId] = (), checks_published: bool = False,
    trims: bool = False,
) -> CleanupView:  # fmt: skip
    """Delete a project's unused files everywhere, and return what they took.

    Args:
        gateway: The gateway.
        project: The project.
        keep_since: Runs that have finished after this time keep their files too.
        is_dry_run: Whether to measure only.
        force: Whether to delete contents although the manifest of a kept run is missing.
        margin: Contents that are this much older than the attempts in flight are spared too.
        deleted: Finished runs that keep nothing.
        checks_published: Whether the results that are published on this host count. Their runs keep their files, apart
            from the stored copies of cached results that are intact in their places.
        trims: Whether old runs lose their logs, and those that are kept despite their age lose all but their results.
            Otherwise, a project whose last run has exceeded its quota could never start another.
    """

    def release(journal: EventJournal) -> _Roots:  # No task gets a cache hit between the decision and the deletion.
        roots = load(journal.tx)
        journal.rows.results.delete(roots.cache_keys)
        return roots

    client = SiteFileClient(gateway, project)
    now = gateway.clock.now()
    publishers = await _find_publishers(gateway, project) if checks_published else ()
    load = partial(_load_roots, project, now, keep_since, deleted, publishers=publishers)
    roots = await gateway.read(load)
    if roots.cache_keys and not is_dry_run:
        roots = await gateway.write_journal(release)
    transact = gateway.read if is_dry_run else gateway.write
    uploads = await transact(
        lambda tx: tx.uploads.delete_unused(project, roots.uploads, now - margin, is_dry_run=is_dry_run)
    )
    uploads |= roots.uploads
    freed = await _clean_own_store(gateway, project, roots, uploads, margin, is_dry_run=is_dry_run)
    trimmed = roots.find_old(keep_since) if trims else set()
    freed |= await delete_logs(gateway, project, trimmed, is_dry_run=is_dry_run)
    owners = sorted({*roots.required.values()})
    warnings = list[str]()
    if any((roots.runs[run].finished_at or now) > roots.spared_at for run in deleted if run in roots.runs):
        warnings.append("stored files that are newer than a running task are deleted only by the next cleanup")
    numbers = {run: n for n, run in enumerate(owners)}

    async def sweep(task_queue: str, worker: WorkerRow | None) -> RunFileResponse:
        survey = await client.request(None, task_queue, SurveySite(), only=worker)
        if survey.error:
            return survey
        known = await gateway.read(lambda tx: tx.file_references.find_known_runs(survey.runs))
        order = CleanupOrder(
            runs=roots.judge(survey.runs, known),
            decided_s=now.timestamp(),
            spared_s=(roots.spared_at - margin).timestamp(),
            installation=gateway.installation,
            is_dry_run=is_dry_run,
            trimmed=sorted(trimmed & roots.kept & {*survey.runs}),
        )
        # Workers with a store of their own download the other uploads again when they need them.
        kept_uploads = uploads if gateway.contents.is_shared_with_workers else roots.active_uploads
        layers = [Layer(CleanupOrder.UPLOAD, digest) for digest in kept_uploads]
        for digest in roots.manifests:
            run = None if force else roots.required.get(digest)
            is_here = run is not None and (worker is None or roots.runs[run].site == worker.site)
            layers.append(Layer(NO_TASK if run is None else numbers[run], digest, is_here))
        layers += roots.list_outputs() if checks_published else ()
        packed = await asyncio.to_thread(client.pack, layers)
        return await client.request(None, task_queue, order, only=worker, layers=packed)

    recipients = await _list_recipients(gateway, project)
    errors = [] if recipients else [_NO_WORKER_ERROR]
    for task_queue, worker in recipients:
        try:
            response = await sweep(task_queue, worker)
        except NoWorkerError:
            response = RunFileResponse(error="it does not respond")
        freed = {(one.place, one.kind): (one.items, one.size_bytes) for one in response.freed} | freed
        if response.error:
            where = f"worker {worker.name}" if worker else f"target {get_queue_target(task_queue) or 'local'}"
            errors.append(f"cannot clean up for the {where}: {response.error}")
        errors += response.problems
        warnings += response.warnings
        warnings += (
            f"kept the stored files, because a list of the outputs of run {owners[n]} is missing; if that run's files "
            "are lost anyway, use `warrener clean --force`"
            for n in response.tasks
            if 0 <= n < len(owners)
        )
    warnings += (_FREED_WARNING for _, kind in freed if kind == PUBLISHED_COPIES)
    if not is_dry_run:
        await _update_stored_bytes(gateway, project)
    return CleanupView(
        kept_runs=len(roots.kept),
        cache_entries=len(roots.cache_keys),
        items=[
            FreedSpaceView(place=place, kind=kind, count=count, size_bytes=size_bytes)
            for (place, kind), (count, size_bytes) in sorted(freed.items())
        ],
        warnings=[*dict.fromkeys(warnings)],
        errors=[*dict.fromkeys(errors)],
    )


async def _clean_own_store(
    gateway: GatewayContext,
    project: str,
    roots: _Roots,
    uploads: Collection[str],
    margin: timedelta,
    *,
    is_dry_run: bool,
) -> dict[tuple[str, str], tuple[int, int]]:
    """Delete what the gateway's directory no longer needs, and return the count and the size by place and kind."""
    store = gateway.contents
    if store.is_workers_site:
        return {}
    kept = set[str]()
    if store.storage is None:
        for digest in uploads:
            with suppress(NotFoundError):
                kept.update([digest], (entry.digest for entry in await store.read_manifest(project, digest)))
        for run, text in await gateway.read(lambda tx: tx.file_references.list_publications(project)):
            if run in roots.kept and (listing := parse_json_object(text).get("result_list")):
                kept.update(entry.digest for entry in (await load_result_list(gateway, project, listing)).files)
    age = gateway.clock.now() - roots.spared_at + margin
    with explain_store_errors():
        sizes = await run_in_thread(
            store.clean, project, kept, time.time() - age.total_seconds(), is_dry_run=is_dry_run
        )
    return {("the gateway", kind): (len(found), sum(found)) for kind, found in sizes.items() if found}


async def delete_run(gateway: GatewayContext, run: RunRow) -> CleanupView:
    """Delete all runs of a chain, with their logs, cached results, files and code.

    Raises:
        ConflictError: If one of them has not finished.
    """
    runs = await gateway.read(lambda tx: tx.file_references.list_runs(run.project))
    chain = await gateway.read(lambda tx: tx.runs.list_chain(run))
    ids = {member.id for member in chain}
    if active := [other.id for other in runs if other.is_active and other.id in ids]:
        raise ConflictError(f"run {active[0]} has not finished; wait for it, or use `warrener cancel {active[0]}`")
    done = await clean_project(gateway, run.project, MIN_DATETIME, deleted=ids)
    cached_until = chain[-1].accepted_at + DIGEST_CACHE_TTL
    await asyncio.sleep(min(DIGEST_CACHE_TTL, cached_until - gateway.clock.now()).total_seconds())

    def delete(tx: Transaction) -> None:
        if len(tx.runs.list_chain(chain[-1])) > len(chain) or not tx.retention.delete_runs(ids, gateway.clock.now()):
            raise ConflictError(f"run {run.id} has just been continued or deleted; see `warrener status {run.id}`")
        tx.retention.delete_definitions([member.digest for member in chain])

    await gateway.write(delete)
    packages = {other.package for other in runs if other.id in ids and other.package}
    if sharing := [other.id for other in runs if other.package in packages and other.id not in ids]:
        done.warnings.append(f"kept its uploaded files, because other runs use them: {', '.join(sharing[:10])}")
    return done


async def measure_storage(
    gateway: GatewayContext, project: str, *, by_owner: bool = True
) -> tuple[Counter[str], list[str]]:
    """Return the bytes that a project keeps, by the owner of a run that uses them, and what could not be measured.

    Each content counts once for each store that has it. Uploads, code, environments, and contents that no run uses
    have the owner "". So does everything without `by_owner`, which reads no manifests. The total is recorded for the
    project's quota.
    """

    def load(tx: Transaction) -> tuple[list[str], list[tuple[RunId, int]], list[Layer]]:
        owners = tx.file_references.get_owners(project)
        names = [name for name, _ in Counter(owners.values()).most_common(_MAX_MEASURED_OWNERS if by_owner else 0)]
        numbers = {name: n for n, name in enumerate(names)}
        layers = {
            Layer(numbers[owners[run]], digest)
            for run, text, _ in tx.file_references.iter_task_files(owners.keys() if by_owner else ())
            for digest in attrgetter("outputs", "inputs")(parse_task_files(text))
            if digest and owners[run] in numbers
        }
        runs = [(run, numbers.get(owner, NO_TASK)) for run, owner in owners.items()]
        return names, runs, sorted(layers)

    names, runs, layers = await gateway.read(load)
    uploaded_bytes = await gateway.contents.measure(project)
    client = SiteFileClient(gateway, project)
    recipients = await _list_recipients(gateway, project)
    sizes = dict[tuple[str, str, int], int]()
    disk_bytes = 0
    errors = [] if recipients else ["no job worker is responding"]
    for (task_queue, worker), start in product(recipients, range(0, len(runs) or 1, MAX_CLEANED_RUNS)):
        packed = [] if start else await asyncio.to_thread(client.pack, layers)
        page = dict(runs[start : start + MAX_CLEANED_RUNS])
        try:
            response = await client.request(
                None, task_queue, MeasureSite(owners=page, has_shared=not start), only=worker, layers=packed
            )
        except NoWorkerError:
            response = RunFileResponse(error="a job worker does not respond")
        # Sites may use the same path on different hosts, but a bucket is the same everywhere.
        site = worker.site if worker else ""
        for one in response.freed:
            sizes[one.place if is_url(one.place) else f"{site} {one.place}", one.kind, start] = one.size_bytes
        disk_bytes = max(disk_bytes, response.size_bytes)
        errors += filter(None, [response.error])
    totals = Counter({"": uploaded_bytes})
    by_kind = {str(n): name for n, name in enumerate(names)}
    for (_, kind, _), size_bytes in sizes.items():
        totals[by_kind.get(kind, "")] += size_bytes
    log_sizes = await measure_logs(gateway, project)
    for run, number in runs:
        totals[by_kind.get(str(number), "")] += log_sizes.get(run, 0)
    await _record_storage(gateway, project, totals.total(), disk_bytes, is_complete=not errors)
    return +totals, errors


async def _record_storage(
    gateway: GatewayContext, project: str, total_bytes: int, disk_bytes: int, *, is_complete: bool
) -> None:
    """Store a project's size, and its default quota. A store that has not responded makes neither smaller."""
    row = await gateway.read(lambda tx: tx.projects.load_limited().get(project))
    if row is None:
        return
    default_bytes = disk_bytes // _PROJECTS_PER_DISK or None
    if not is_complete:
        total_bytes = max(total_bytes, row.stored_bytes)
        default_bytes = row.max_stored_bytes or default_bytes
    if total_bytes != row.stored_bytes or (row.has_auto_quota and default_bytes != row.max_stored_bytes):
        await gateway.write(lambda tx: tx.projects.set_stored_bytes(project, total_bytes, default_bytes))
        gateway.invalidate_admin_files()


async def _update_stored_bytes(gateway: GatewayContext, project: str) -> None:
    row = await gateway.read(lambda tx: tx.projects.get(project))
    if row is not None and row.has_storage_quota:
        await measure_storage(gateway, project, by_owner=False)


async def measure_periodically(gateway: GatewayContext) -> None:
    """Measure the files of the projects that have a storage quota, until cancelled.

    A project is measured often while it has runs, and once more after they have finished.
    """
    loop = asyncio.get_running_loop()
    due_at_s = dict[str, float]()
    rests_until_s = dict[str, float]()
    checked_at = gateway.clock.now()
    while True:
        await asyncio.sleep(_BUSY_MEASURE_INTERVAL_S)
        with suppress(WarrenerError):
            rows = [row for row in (await gateway.get_active_policy()).projects.values() if row.has_storage_quota]
            now = gateway.clock.now()
            if rows:
                due_at_s |= dict.fromkeys(await gateway.read(partial(_list_busy_projects, checked_at)), 0.0)
            checked_at = now
            for row in rows:
                started_s = loop.time()
                is_due = row.max_stored_bytes is None or started_s >= due_at_s.get(row.name, 0.0)
                if is_due and started_s >= rests_until_s.get(row.name, 0.0):
                    await measure_storage(gateway, row.name, by_owner=False)
                    due_at_s[row.name] = started_s + _IDLE_MEASURE_INTERVAL_S * gateway.rng.uniform(0.5, 1)
                    rest_s = _RESTS_PER_MEASUREMENT * (loop.time() - started_s)
                    rests_until_s[row.name] = started_s + rest_s


def _list_busy_projects(since: datetime, tx: Transaction) -> set[str]:
    finished = tx.file_references.list_projects_finished_since(since - _CLOCK_MARGIN)
    return {*finished, *tx.runs.count_unfinished_by("project")}


async def _list_recipients(gateway: GatewayContext, project: str) -> list[tuple[str, WorkerRow | None]]:
    """Return a task queue of each target of a local server, and one job worker for each other directory and target."""
    recipients: dict[object, tuple[str, WorkerRow | None]] = {}
    if gateway.local_server is not None:
        for queue in map(get_job_queue, (None, *sorted(gateway.local_server.targets))):
            recipients[queue] = queue, None
    if gateway.local_access is None:
        now = gateway.clock.now()
        for worker in await gateway.read(lambda tx: tx.workers.list_serving(project, now)):
            if worker.kind == TaskKind.JOB and worker.is_responsive(now):
                has_own_disk = worker.site_dir_id.startswith("0" * 12)  # See `get_run_location_id`.
                place = (worker.site, worker.site_dir_id, worker.host if has_own_disk else "", *worker.task_queues)
                recipients[place] = "", worker
    return [*recipients.values()]


async def clean_periodically(gateway: GatewayContext, settings: Settings) -> None:
    """Delete the files of runs that have left the database or are older than `run_dir_retention`, until cancelled."""
    if gateway.files is not None and gateway.files.stores.storage is not None:
        with suppress(OSError):
            await register_bucket_owner(gateway.files.stores.storage, gateway.installation)
    while True:
        retention = get_effective_settings(settings).run_dir_retention
        interval_s = min(_MAX_INTERVAL_S, max(_MIN_INTERVAL_S, (retention or timedelta.max).total_seconds() / 24))
        await asyncio.sleep(interval_s * gateway.rng.uniform(0.5, 1))
        current = get_effective_settings(settings)
        if (retention := current.run_dir_retention) is None and current.run_retention is None and gateway.local_server:
            continue  # It would log in to every target that its user has ever used.
        keep_since = MIN_DATETIME if retention is None else gateway.clock.now() - retention
        margin = min(MAX_MARGIN, retention or MAX_MARGIN)
        with suppress(WarrenerError):
            # A gateway with an empty database deletes nothing, because that may be the wrong one.
            projects = {*await gateway.read(lambda tx: tx.file_references.list_projects())}
            if projects and not gateway.contents.is_workers_site:
                projects.update(await run_in_thread(gateway.contents.list_projects))
            for project in sorted(projects):
                done = await clean_project(gateway, project, keep_since, margin=margin)
                for item in done.items:
                    log.info("deleted unused files", project=project, **item.model_dump())
                for problem in (*done.warnings, *done.errors):
                    log.warning("cleanup is incomplete", project=project, reason=problem)
