"""Gives jobs the objects that their `inputs` name by URL.

`s3://bucket/key` becomes `s3/bucket/key` in the job's directory. The symlink `s3:/bucket` makes the URL itself a
valid relative path, so that no command has to be rewritten.

The cache key has the versions that the object store reports, so a cache hit downloads nothing. Otherwise the worker
downloads the objects into the project's store, and remembers the digest of each version. An unchanged object is thus
downloaded again only after the store has lost it. The next attempt of a task resumes an interrupted download.

`https://host/path` likewise becomes `https/host/path`. See `web_inputs.py` for how those files are identified.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cached_property, partial
from typing import TYPE_CHECKING, Final
from weakref import WeakValueDictionary

from warrener.config.settings import SiteSettings
from warrener.core.backoff import retry_while_unavailable
from warrener.core.closeable import AsyncCloseable
from warrener.core.concurrency import map_concurrently
from warrener.core.errors import FailureCause, StorageUnavailableError, TaskFailedError
from warrener.core.shell_and_paths import get_input_path, is_url, is_web_url
from warrener.files.base import WaitReporter
from warrener.files.directory_store import DirectoryStore
from warrener.files.manifest import Entry, iter_stems
from warrener.files.patterns import PathPatterns, is_match
from warrener.files.transfers.base import DirectoryManifestEntry, ObjectStoreTransfer, TransferOwner
from warrener.files.transfers.confined_paths import ConfinedPath
from warrener.files.transfers.receiver import receive_file, remove_partial_files, restart_if_needed
from warrener.formats.json_utils import Json
from warrener.formats.sizes import format_size
from warrener.fs.threads import run_in_thread
from warrener.messages.dispatches import Dispatch
from warrener.worker.executor import AssignedAttempt
from warrener.workflows.spec.task_kinds import JobSpec

if TYPE_CHECKING:
    from warrener.files.transfers.registry import TransferRegistry
    from warrener_services.job_submission.inputs.web_inputs import WebFiles

_CONCURRENT_FILES: Final = 8


class UrlInputFetcher(AsyncCloseable):
    """Lists and downloads the URL inputs of a worker's jobs.

    The methods raise `TaskFailedError` if an input is missing, is not allowed or cannot be read.
    """

    def __init__(self, settings: SiteSettings) -> None:
        self._settings = settings
        self._transfers: TransferRegistry | None = None
        self._locks = WeakValueDictionary[str, asyncio.Lock]()
        self._downloads = asyncio.Semaphore(_CONCURRENT_FILES)
        """Limits the memory for downloads, because a worker may stage a thousand batch jobs at once."""

    @cached_property
    def _web(self) -> WebFiles:
        from warrener_services.job_submission.inputs.web_inputs import WebFiles

        return WebFiles(self._get_registry().get_for_url, self._downloads)

    async def close(self) -> None:
        if self._transfers is not None:
            await self._transfers.close()

    def _get_registry(self) -> TransferRegistry:
        from warrener.files.transfers.registry import TransferRegistry

        self._transfers = self._transfers or TransferRegistry(self._settings)
        return self._transfers

    def get_transfer(self, url: str) -> ObjectStoreTransfer:
        """Return the transfer for a URL in an object store."""
        return self._get_registry().get_object_store(url)

    async def list_versions(
        self, spec: JobSpec, store: DirectoryStore, report_wait: WaitReporter, dispatch: Dispatch,
        predicted: dict[str, str],
    ) -> dict[str, str]:  # fmt: skip
        """Return a text for each of a job's URLs that changes with its content.

        The `dispatch` of a dry run has no run. Its jobs share the texts for web addresses through `predicted` instead.
        """

        async def identify(url: str) -> str:
            if "run" in dispatch.model_fields_set:
                return (await self._web.identify(url, store, dispatch.run, _get_owner(dispatch, report_wait))).digest
            if url not in predicted:
                content = await self._web.predict(url, store)
                predicted[url] = "unknown" if content is None else content.digest
            return predicted[url]

        versions = {file.path: f"{file.size_bytes} {file.version}" for file in await self._list(spec, report_wait)}
        if urls := _list_web_urls(spec):
            versions.update(zip(urls, await map_concurrently(identify, urls, _CONCURRENT_FILES), strict=True))
        return versions

    async def list_sizes(
        self, spec: JobSpec, store: DirectoryStore, report_wait: WaitReporter, dispatch: Dispatch
    ) -> dict[str, int]:
        """Return the size in bytes of each of a job's URLs, by the path under which the job gets it."""

        async def measure(url: str) -> int:
            return (await self._web.identify(url, store, dispatch.run, _get_owner(dispatch, report_wait))).size_bytes

        sizes = {file.path: file.size_bytes or 0 for file in await self._list(spec, report_wait)}
        if urls := _list_web_urls(spec):
            sizes.update(zip(urls, await map_concurrently(measure, urls, _CONCURRENT_FILES), strict=True))
        return {get_input_path(url): size_bytes for url, size_bytes in sizes.items()}

    async def download(
        self, spec: JobSpec, store: DirectoryStore, report_wait: WaitReporter, assignment: AssignedAttempt
    ) -> list[Entry]:
        """Download a job's URLs into a store, and return their entries. This waits while a bucket is unavailable."""
        entries = await self._download_objects(spec, store, report_wait, assignment)
        dispatch = assignment.dispatch
        now_ns = time.time_ns()  # All files get the same time, so that no index seems older than its data.

        async def fetch(url: str) -> Entry:
            content = await self._web.fetch(url, store, dispatch.run, _get_owner(dispatch, report_wait))
            return Entry(get_input_path(url), "file", 0o644, now_ns, content.size_bytes, content.digest)

        if urls := _list_web_urls(spec):
            entries += await map_concurrently(fetch, urls, _CONCURRENT_FILES)
        roots = {tuple(entry.path.split("/")[:2]) for entry in entries}
        return [
            *entries,
            *(Entry(f"{scheme}:/{name}", "link", target=f"../{scheme}/{name}") for scheme, name in roots),
        ]

    async def _download_objects(
        self, spec: JobSpec, store: DirectoryStore, report_wait: WaitReporter, assignment: AssignedAttempt
    ) -> list[Entry]:
        async def fetch(url: str) -> Entry:
            request = partial(restart_if_needed, partial(self._download, store, url, owner))
            return await retry_while_unavailable(request, lambda reason: report_wait(reason or activity))

        if not (files := await self._list(spec, report_wait)):
            return []
        from warrener.worker.transfers import keep_partial_files_for_retry

        activity = f"downloading inputs: {format_size(sum(file.size_bytes for file in files))}"
        report_wait(activity)
        owner = _get_owner(assignment.dispatch, report_wait)
        remove = partial(remove_partial_files, ConfinedPath(store.incoming_dir, (owner.id,)), owner)
        async with keep_partial_files_for_retry(assignment, owner, remove):
            entries = await map_concurrently(fetch, [file.path for file in files], _CONCURRENT_FILES)
        report_wait("")
        return [*entries]

    async def _list(self, spec: JobSpec, report_wait: WaitReporter) -> list[DirectoryManifestEntry]:
        urls = [name for name in spec.inputs if is_url(name) and not is_web_url(name)]
        return await retry_while_unavailable(partial(self._list_urls, urls, spec), report_wait) if urls else []

    async def _list_urls(self, urls: Sequence[str], spec: JobSpec) -> list[DirectoryManifestEntry]:
        files: dict[str, DirectoryManifestEntry] = {}
        outputs = PathPatterns(spec.outputs)

        async def add(url: str) -> None:
            if not (found := await self.get_transfer(url).list_files(url)):
                problem = "matches no file" if "*" in url else "does not exist"
                raise TaskFailedError(FailureCause.ERROR, f"the job's input {url} {problem}")
            files.update((file.path, file) for file in found)
            if matches := {file.path for file in found if is_match(file.path, url) and url[-1] != "/"}:
                for file in await self._list_if_permitted(f"{url}.*"):
                    if not matches.isdisjoint(iter_stems(file.path)) and get_input_path(file.path) not in outputs:
                        files[file.path] = file

        await map_concurrently(add, urls, _CONCURRENT_FILES)
        return [*files.values()]

    async def _list_if_permitted(self, pattern: str) -> Sequence[DirectoryManifestEntry]:
        try:
            return await self.get_transfer(pattern).list_files(pattern)
        except StorageUnavailableError:
            raise
        except TaskFailedError:
            return ()

    async def _download(self, store: DirectoryStore, url: str, owner: TransferOwner) -> Entry:
        async with (
            self._locks.setdefault(url, asyncio.Lock()),
            self._downloads,
            self.get_transfer(url).open(url) as source,
        ):
            version = f"{store.root} {url} {source.size_bytes} {source.version}"
            if (digest := await run_in_thread(_find_download, store, version)) is None:
                path = await run_in_thread(store.get_incoming_path, owner.get_partial_name(url))
                destination = ConfinedPath(path.parent, (path.name,))
                digest = (await receive_file(replace(source, owner=owner), destination, staged=True)).sha256
                await run_in_thread(store.adopt, digest, path)
                await run_in_thread(store.digests.remember_download, version, digest)
        return Entry(get_input_path(url), "file", 0o644, (source.mtime_s or 0) * 10**9, source.size_bytes or 0, digest)


def _list_web_urls(spec: JobSpec) -> list[str]:
    return [*dict.fromkeys(filter(is_web_url, spec.inputs))]


def _get_owner(dispatch: Dispatch, report_wait: WaitReporter) -> TransferOwner:
    from warrener.worker.transfers import get_owner_id

    return TransferOwner(get_owner_id(dispatch.ref), report_wait=report_wait)


def _find_download(store: DirectoryStore, version: str) -> str | None:
    """Return the digest of an object's version if the store has that content intact."""
    with suppress(OSError):
        if (digest := store.digests.find_download(version)) is not None:
            with store.open(digest):
                return digest
    return None


def replace_url_arguments(arguments: Json, inputs: Sequence[str]) -> Json:
    """Return a function's encoded arguments, with local paths instead of the URLs that its inputs cover.

    Libraries such as pandas would otherwise ignore the downloaded file, and contact the server themselves.
    """
    paths = [get_input_path(name) for name in inputs if is_url(name)]

    def convert(node: Json) -> Json:
        if isinstance(node, str) and is_url(node) and ".." not in node.split("/"):
            path = get_input_path(node)
            return path if path.rstrip("/") in PathPatterns(paths) else node
        if isinstance(node, dict):
            return {key: convert(value) for key, value in node.items()}
        return [*map(convert, node)] if isinstance(node, list) else node

    return convert(arguments) if paths else arguments
