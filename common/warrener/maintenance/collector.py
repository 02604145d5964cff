"""The collector, which deletes the contents that no kept manifest refers to, from every kind of store.

A gateway decides from the database which runs are kept, and sends their manifests to a job worker of each site and
target. The worker reads the manifests, and then sweeps its site's directory, the bucket, and the store of its job host.

An attempt stores its outputs before the database refers to them. Contents are therefore spared if they were stored
after the oldest attempt in flight was dispatched, and an attempt renews the contents that it finds already stored. If
the collector still wins a race, the content is missing, which never gives a wrong result.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections import defaultdict
from collections.abc import Collection, Sequence
from contextlib import suppress
from functools import partial
from itertools import groupby, islice
from operator import attrgetter
from typing import Protocol, runtime_checkable

from warrener.files.base import ContentStore, JobHost, Storage
from warrener.files.directory_store import StoredContent
from warrener.files.manifest import NO_TASK, UPLOAD_STORE
from warrener.files.run_files import LocalStore, RunFiles, SiteFiles
from warrener.files.workspace import open_store
from warrener.fs.site_layout import SiteLayout
from warrener.fs.threads import run_in_thread
from warrener.maintenance.site_cleanup import (
    SiteCleanupPlan,
    SiteCleanupResult,
    SiteSurvey,
    SiteUsage,
    clean_site,
    delete_stale_records,
    free_copies,
    measure_site,
    survey_site,
)
from warrener.messages.files import Layer
from warrener.messages.run_files import (
    MAX_CLEANED_RUNS,
    PUBLISHED_COPIES,
    CleanupOrder,
    FreedSpace,
    MeasureSite,
    RunFileRequest,
    RunFileResponse,
    SiteAction,
    SurveySite,
)
from warrener.model.ids import RunId

_BATCH_KEYS = 500
_MAX_PROBLEMS = 20
_BUCKET_BYTES = 4 * 10**12
"""The size that a bucket counts as having, for default quotas."""
_OWNERS_OBJECT = "owners"
_EVICTION_INTERVAL_S = 3600.0
_EVICTION_AGE_S = 7 * 86_400.0


@runtime_checkable
class CleanableHost(Protocol):
    """A `JobHost` that has a site directory of its own. The methods call those of `site_cleanup` there."""

    async def survey_site(self, project: str) -> SiteSurvey: ...

    async def clean_site(self, plan: SiteCleanupPlan) -> SiteCleanupResult: ...

    async def measure_site(self, project: str, runs: Sequence[str], *, has_shared: bool) -> SiteUsage: ...


_Place = tuple[str, ContentStore, CleanableHost | None]


class _OwnSite:
    def __init__(self, stores: SiteFiles) -> None:
        self._site = stores.site
        self._owner = stores.owner

    async def survey_site(self, project: str) -> SiteSurvey:
        return await run_in_thread(survey_site, self._site, project, self._owner)

    async def clean_site(self, plan: SiteCleanupPlan) -> SiteCleanupResult:
        return await run_in_thread(clean_site, self._site, plan)

    async def measure_site(self, project: str, runs: Sequence[str], *, has_shared: bool) -> SiteUsage:
        return await run_in_thread(partial(measure_site, self._site, project, runs, has_shared=has_shared))


async def collect(request: RunFileRequest, action: SiteAction, stores: SiteFiles, host: JobHost) -> RunFileResponse:
    """Answer a request with this action. Raise `OSError` if a manifest or a store is unreadable."""
    project = request.project
    files = stores.open(project, _refuse_to_wait)
    places: list[_Place] = [(str(stores.site.root.absolute()), LocalStore(files.local), _OwnSite(stores))]
    if isinstance(host, CleanableHost):
        places.append((f"{host.name}:{host.site.root}", host.get_store(project), host))
    if isinstance(action, SurveySite):
        runs = {run for *_, site in places if site for run in (await site.survey_site(project)).runs}
        return RunFileResponse(runs=random.sample([*runs], min(len(runs), MAX_CLEANED_RUNS)))
    if stores.storage is not None:
        places.append((stores.storage.url, stores.storage.get_store(project), None))
    store = host.get_store(project)
    if store.name not in {known.name for _, known, _ in places}:
        places.append((store.name, store, None))
    if isinstance(action, MeasureSite):
        return await _measure(request, action, files, places)
    return await _clean(request, action, stores, files, places)


async def _clean(
    request: RunFileRequest, order: CleanupOrder, stores: SiteFiles, files: RunFiles, places: Sequence[_Place]
) -> RunFileResponse:
    project = request.project
    response = RunFileResponse()
    kept, response.tasks[:] = await _mark(request.layers, files)
    others = (
        await _OwnSite(stores).survey_site(project)
    ).other_owners  # Their manifests may refer to any of the stores.
    for name, store, site in places:
        owners = others
        offset_s = 0.0
        if site is not None:
            survey = await site.survey_site(project)
            owners = survey.other_owners or others
            offset_s = survey.time_s - time.time()
        elif stores.storage is not None and name == stores.storage.url:
            owners = await register_bucket_owner(stores.storage, order.installation)
        if owners:
            response.warnings.append(f"kept the stored files in {name}, because it is shared with {owners[0]}")
        # The listing comes first, because removing a link from a run directory makes its content look recent.
        listed = () if owners or response.tasks else await store.list_contents()
        unused = [
            one for one in listed if one.key not in kept and _is_before(one.stored_at_s, order.spared_s + offset_s)
        ]
        sizes = {"stored files": [content.size_bytes for content in unused if content.size_bytes]}
        if site is not None:
            result = await site.clean_site(_build_plan(request, order, offset_s, is_shared=bool(owners)))
            sizes |= result.sizes_bytes
            response.problems.extend(result.errors[:_MAX_PROBLEMS])
        await _delete(store, () if order.is_dry_run else unused)
        if isinstance(site, _OwnSite):
            old = [one for one in listed if one.size_bytes and _is_before(one.stored_at_s, order.spared_s + offset_s)]
            sizes[PUBLISHED_COPIES] = await _free_published_copies(request, order, old, stores, files)
        response.freed.extend(FreedSpace(name, kind, len(one), sum(one)) for kind, one in sizes.items() if one)
    return RunFileResponse.model_validate(response.model_dump())


async def _delete(store: ContentStore, contents: Sequence[StoredContent]) -> None:
    for start in range(0, len(contents), _BATCH_KEYS):
        await store.delete([content.key for content in contents[start : start + _BATCH_KEYS]])


async def _free_published_copies(
    request: RunFileRequest, order: CleanupOrder, contents: Sequence[StoredContent], stores: SiteFiles, files: RunFiles
) -> list[int]:
    """Delete the copies of those contents that a task can create again and that are published. Return their sizes."""
    keys = set[str]()
    for role in (CleanupOrder.CACHED, CleanupOrder.UNCACHED, CleanupOrder.UPLOAD):
        apply = keys.update if role == CleanupOrder.CACHED else keys.difference_update
        digests = [layer.manifest for layer in request.layers if layer.task == role]
        for start in range(0, len(digests), _BATCH_KEYS):
            manifests = await files.load_manifests(digests[start : start + _BATCH_KEYS])
            # The entries of a merged manifest have the numbers of the tasks whose own manifests list them too.
            apply(entry.key for one in manifests.values() for entry in one if entry.task == NO_TASK)
    candidates = [content for content in contents if content.key in keys]
    freed = await run_in_thread(lambda: [one for one in candidates if files.local.find_location(one.key)])
    if freed and not order.is_dry_run:
        await run_in_thread(free_copies, stores.site, request.project, [content.key for content in freed])
    return [content.size_bytes for content in freed]


async def _measure(
    request: RunFileRequest, action: MeasureSite, files: RunFiles, places: Sequence[_Place]
) -> RunFileResponse:
    has_shared = action.has_shared
    groups = dict[str, str]()
    sizes = defaultdict[tuple[str, str], list[int]](list)
    disk_sizes = [0]
    for task, group in groupby(request.layers, attrgetter("task")):
        groups |= dict.fromkeys((await _mark([*group], files))[0], str(task))
    for name, store, site in places:
        for content in await store.list_contents() if has_shared else ():
            sizes[name, groups.get(content.key, "")].append(content.size_bytes)
        if site is None:
            disk_sizes.append(_BUCKET_BYTES)
            continue
        usage = await site.measure_site(request.project, [*action.owners], has_shared=has_shared)
        disk_sizes.append(usage.disk_bytes)
        sizes[name, ""].append(usage.shared_bytes)
        for run, size_bytes in usage.bytes_by_run.items():
            sizes[name, str(action.owners.get(RunId(run), ""))].append(size_bytes)
    freed = [FreedSpace(*key, len(one), sum(one)) for key, one in sizes.items()]
    return RunFileResponse.model_validate({"freed": freed, "size_bytes": max(disk_sizes)})


async def _mark(layers: Sequence[Layer], files: RunFiles) -> tuple[set[str], list[int]]:
    """Return the keys of manifests and of all that they list, and the `task` of some missing required ones."""
    kept = {layer.manifest for layer in layers}
    missing = set[int]()
    for start in range(0, len(layers), _BATCH_KEYS):
        batch = layers[start : start + _BATCH_KEYS]
        found = await files.load_manifests({layer.manifest for layer in batch}, are_inputs=True)
        entries = (entry for one in found.values() for entry in one.entries.values())
        # A job's copy of an uploaded input is only a cache. It stays if the manifest of its upload is among the layers.
        await run_in_thread(kept.update, (entry.key for entry in entries if entry.store != UPLOAD_STORE))
        missing.update(layer.task for layer in batch if layer.is_direct and layer.manifest not in found)
    return kept, [*islice(missing, _MAX_PROBLEMS)]


def _build_plan(request: RunFileRequest, order: CleanupOrder, offset_s: float, *, is_shared: bool) -> SiteCleanupPlan:
    runs = {run: verdict for run, verdict in order.runs.items() if not (is_shared and verdict == "unknown")}
    spared_s = 0.0 if is_shared else order.spared_s + offset_s
    code: Collection[str] = [layer.manifest for layer in request.layers if layer.task == order.UPLOAD]
    return SiteCleanupPlan(
        request.project, runs, order.decided_s + offset_s, spared_s, code, order.is_dry_run, order.trimmed
    )


def _is_before(stored_at_s: float, limit_s: float) -> bool:
    return stored_at_s + (1 if stored_at_s % 1 == 0 else 0) < limit_s  # A time in whole seconds was rounded down.


def _refuse_to_wait(reason: str) -> None:
    if reason:
        raise OSError(reason)


async def register_bucket_owner(storage: Storage, installation: str) -> list[str]:
    """Record that an installation keeps files in a bucket, and describe the others that do."""
    owners = {*(await storage.read(_OWNERS_OBJECT) or b"").decode(errors="replace").splitlines()}
    if installation not in owners:
        await storage.write(_OWNERS_OBJECT, "\n".join(sorted({*owners, installation})).encode())
    advice = f"if that is gone, delete {storage.url}/{_OWNERS_OBJECT}"
    return [f"the installation with the database {other} ({advice})" for other in sorted(owners - {installation})]


async def evict_cached_contents(site: SiteLayout) -> None:
    """Delete old copies of a bucket's contents on a host that the collector does not reach, until cancelled."""

    def evict() -> None:
        before_s = time.time() - _EVICTION_AGE_S
        if site.storage and not site.attempts_dir.exists():  # Jobs may have symbolic links to the contents.
            for store in map(partial(open_store, site), [path.name for path in site.stores_dir.iterdir()]):
                store.delete([content.key for content in store.list_contents() if content.stored_at_s < before_s])
            delete_stale_records(site, time.time())

    while True:
        await asyncio.sleep(_EVICTION_INTERVAL_S)
        with suppress(OSError):
            await run_in_thread(evict)
