"""Gives jobs the objects that their `inputs` name by URL.

`s3://bucket/key` becomes `s3/bucket/key` in the job's directory. The symlink `s3:/bucket` makes the URL itself a
valid relative path, so that no command has to be rewritten. It also tells `expand_glob` to skip these files.

The cache key has the versions that the object store reports, so a cache hit downloads nothing. Otherwise the worker
downloads the objects into the attempt's directory, from where they are staged like any source file. Large ones also get
a hard link in the site's input cache, so that the items of a map do not each download a shared reference. A cached file
keeps the modification time of its object, which reveals a job that has written to it.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING, Final
from weakref import WeakValueDictionary

from warrener.config.settings import SiteSettings
from warrener.core.closeable import AsyncCloseable
from warrener.core.concurrency import map_concurrently
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.json_utils import Json
from warrener.core.shell_and_paths import get_input_path, is_url
from warrener.core.sizes import format_size
from warrener.fs.cache_eviction import evict_files
from warrener.fs.job_files import MAX_JOB_FILES, JobFile, WaitReporter, filter_by_names
from warrener.fs.project_roots import current_project
from warrener.fs.safe_io import open_regular_file
from warrener.fs.site_layout import SiteLayout
from warrener.fs.threads import run_in_thread
from warrener.storage.base import retry_while_unavailable
from warrener.transfers.base import DirectoryManifestEntry, ObjectStoreTransfer, TransferSourceFile
from warrener.transfers.confined_paths import confine_to_run_dir
from warrener.transfers.receiver import receive_file
from warrener.workflows.job_inputs import JobInput
from warrener.workflows.spec.task_kinds import JobSpec

if TYPE_CHECKING:
    from warrener.transfers.registry import TransferRegistry

_CONCURRENT_FILES: Final = 8
_MIN_CACHED_BYTES: Final = 1024 * 1024
_DEFAULT_CACHE_BYTES: Final = 10**10


class UrlInputFetcher(AsyncCloseable):
    """Lists and downloads the URL inputs of a worker's jobs. Without settings, it rejects all URLs.

    The methods raise `TaskFailedError` if an input is missing, is not allowed or cannot be read.
    """

    def __init__(self, site: SiteLayout, settings: SiteSettings | None = None) -> None:
        self._site, self._settings = site, settings
        cache_bytes = settings.input_cache_size if settings else None
        self._cache_bytes = _DEFAULT_CACHE_BYTES if cache_bytes is None else cache_bytes
        self._transfers: TransferRegistry | None = None
        self._locks = WeakValueDictionary[str, asyncio.Lock]()
        self._downloads = asyncio.Semaphore(_CONCURRENT_FILES)
        """Limits the memory for downloads, because a worker may stage a thousand batch jobs at once."""

    async def close(self) -> None:
        if self._transfers is not None:
            await self._transfers.close()

    def get_transfer(self, url: str) -> ObjectStoreTransfer:
        """Return the transfer for a URL."""
        from warrener.transfers.registry import TransferRegistry

        if self._settings is None:
            raise TaskFailedError(FailureCause.REJECTED, f"this worker cannot read {url}; use a stage task")
        self._transfers = self._transfers or TransferRegistry(self._settings)
        return self._transfers.get_object_store(url)

    async def inspect(self, spec: JobSpec) -> list[tuple[JobFile, str]]:
        """Return a job's objects with their versions as digests, each with a text that changes when it is written."""
        return [
            (JobFile(file.path, "file", 0o644, sha256=f"{file.size_bytes} {file.version}"), str(file.mtime_s))
            for file in await self._list(spec)
        ]

    async def add_to(
        self, inputs: list[JobInput], spec: JobSpec, directory: Path, report_wait: WaitReporter
    ) -> list[JobInput]:
        """Download a job's objects into a directory of its attempt, and return all of its inputs, sorted by name.

        This waits while the object store is unavailable.
        """

        async def fetch(url: str) -> JobInput:
            request = partial(self._download, directory, url)
            return await retry_while_unavailable(request, lambda reason: report_wait(reason or activity))

        if not (files := await retry_while_unavailable(partial(self._list, spec), report_wait)):
            return inputs
        report_wait(activity := f"downloading inputs: {format_size(sum(file.size_bytes for file in files))}")
        urls = [file.path for file in files]
        downloads = await map_concurrently(fetch, urls, _CONCURRENT_FILES)
        report_wait("")
        parents = {str(path) for download in downloads for path in PurePosixPath(download.file.name).parents[:-1]}
        entries = [JobFile(name, "directory", 0o755) for name in parents]
        for scheme, bucket in (name.split("/") for name in parents if name.count("/") == 1):
            entries.append(JobFile(f"{scheme}:", "directory", 0o755))
            entries.append(JobFile(f"{scheme}:/{bucket}", "link", link=f"../{scheme}/{bucket}"))
        found = {i.file.name: i for i in (*inputs, *downloads, *(JobInput(file, directory, "url") for file in entries))}
        return [found[name] for name in sorted(found)]

    async def _list(self, spec: JobSpec) -> list[DirectoryManifestEntry]:
        files: dict[str, DirectoryManifestEntry] = {}

        async def add(url: str) -> None:
            if not (found := await self.get_transfer(url).list_files(url)):
                problem = "matches no file" if "*" in url else "does not exist"
                raise TaskFailedError(FailureCause.ERROR, f"the job's input {url} {problem}")
            files.update((file.path, file) for file in found)
            if len(files) > MAX_JOB_FILES:
                message = f"there are more than {MAX_JOB_FILES:,} files in the job's inputs; put them into an archive"
                raise TaskFailedError(FailureCause.ERROR, message)

        if urls := [*filter(is_url, spec.inputs)]:
            await map_concurrently(add, urls, _CONCURRENT_FILES)
        return [*files.values()]

    async def _download(self, directory: Path, url: str) -> JobInput:
        name = get_input_path(url)
        to = confine_to_run_dir(self._site.work_dir, directory / name)
        async with (
            self._locks.setdefault(url, asyncio.Lock()),
            self._downloads,
            self.get_transfer(url).open(url) as source,
        ):
            key = hashlib.sha256(ascii((current_project.get(), url, source.version)).encode()).hexdigest()
            cached = self._site.input_cache_dir / f"url-{key}"
            if not await run_in_thread(_link_from_cache, cached, to.path, source):
                await receive_file(source, to, staged=True)
                if (source.size_bytes or 0) >= _MIN_CACHED_BYTES and self._cache_bytes:
                    await run_in_thread(self._add_to_cache, to.path, cached)
        return JobInput(JobFile(name, "file", 0o644, source.size_bytes or 0), to.path, "url")

    def _add_to_cache(self, path: Path, cached: Path) -> None:
        with suppress(OSError), open_regular_file(path) as file:
            os.fsync(file.fileno())
            cached.parent.mkdir(parents=True, exist_ok=True)
            cached.unlink(missing_ok=True)
            cached.hardlink_to(path)
            evict_files(cached.parent, 0, self._cache_bytes)


def _link_from_cache(cached: Path, path: Path, source: TransferSourceFile) -> bool:
    path.unlink(missing_ok=True)  # A restarted worker must not write through an earlier link.
    with suppress(OSError):
        stats = cached.lstat()
        if (stats.st_size, stats.st_mtime) == (source.size_bytes, source.mtime_s):
            path.parent.mkdir(parents=True, exist_ok=True)
            path.hardlink_to(cached)
            return True
    return False


def replace_url_arguments(arguments: Json, inputs: Sequence[str]) -> Json:
    """Return a function's encoded arguments, with local paths instead of the URLs that its inputs cover.

    Libraries such as pandas would otherwise ignore the downloaded file, and contact the server themselves.
    """
    paths = [get_input_path(name) for name in inputs if is_url(name)]

    def convert(node: Json) -> Json:
        if isinstance(node, str) and is_url(node) and ".." not in node.split("/"):
            path = get_input_path(node)
            return path if filter_by_names([JobFile(path.rstrip("/"), "file")], paths) else node
        if isinstance(node, dict):
            return {key: convert(value) for key, value in node.items()}
        return [*map(convert, node)] if isinstance(node, list) else node

    return convert(arguments) if paths else arguments
