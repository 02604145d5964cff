"""The stores and the jobs' directories on an SSH host, and the stores of other sites.

The host is not trusted. Its responses are validated, and the contents that it sends are verified. So are the
contents that it is sent, because a job could have replaced their directory with a link to a worker's private files.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
import time
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from io import BufferedReader
from itertools import accumulate, takewhile
from pathlib import Path
from typing import Annotated, Any, TypeVar
from urllib.parse import urlsplit
from weakref import WeakValueDictionary

from pydantic import Field, StrictBytes, TypeAdapter

from warrener.config.settings import Settings
from warrener.core.doctor_findings import DoctorFinding, fault, ok
from warrener.core.errors import FailureCause, TaskFailedError, UnavailableError, WarrenerError
from warrener.files.base import AbsoluteInputs, OtherSites, Program, ProgressReporter, wait_reporter
from warrener.files.directory_store import DigestMismatchError, DirectoryStore, StoredContent
from warrener.files.manifest import KEY_PATTERN, Entry, parse_entry
from warrener.files.workspace import CollectedOutputs, FailedOutputs, WorkspacePlan, open_store
from warrener.fs.project_roots import expand_roots
from warrener.fs.safe_io import open_regular_file, read_regular_file
from warrener.fs.site_layout import SITE_ID_FILE, SiteLayout
from warrener.fs.threads import run_in_thread
from warrener.maintenance.site_cleanup import SiteCleanupPlan, SiteCleanupResult, SiteSurvey, SiteUsage
from warrener.messages.dispatches import RunSite
from warrener.model.ids import AttemptRef, is_run_id
from warrener.ssh.connections import SshConnectionPool
from warrener_plugins.hpc.remote import store_server
from warrener_plugins.hpc.remote.rpc_channel import (
    ProtocolError,
    RemoteHelperRpcChannel,
    call_with_retry,
    translate_protocol_errors,
)
from warrener_plugins.hpc.remote.ssh import build_url_connector
from warrener_plugins.hpc.remote.store_server import CHUNK_BYTES, PartialContent

T = TypeVar("T")
_Count = Annotated[int, Field(ge=0, lt=2**63)]
_Status = tuple[_Count, _Count, Annotated[int, Field(gt=-(2**63), lt=2**63)]]
_BOOL = TypeAdapter(bool)
_OFFSET = TypeAdapter[int | None](_Count | None)
_BYTES = TypeAdapter[bytes](StrictBytes)
_NAMES = TypeAdapter(list[str])
_CONTENTS = TypeAdapter(list[StoredContent])
_ANYTHING = TypeAdapter[Any](Any)
_BATCH = TypeAdapter[list[bytes | tuple[int, int, int] | None]](list[StrictBytes | _Status | None])
_SURVEY = TypeAdapter(SiteSurvey)
_CLEANUP = TypeAdapter(SiteCleanupResult)
_USAGE = TypeAdapter(SiteUsage)
_PROGRAMS = TypeAdapter(dict[str, Program])
_VERSIONS = TypeAdapter(dict[str, str])

_MAX_BATCH_KEYS = 2_000
_MAX_CONCURRENT_CHUNKS = 2
"""On a slow link, more concurrent chunks would delay all other requests, and the worker would appear to be dead."""
_MAX_TRANSFER_ROUNDS = 3
"""How often a large transfer begins. A part that an earlier process has left may be damaged, or may be purged."""
_MAX_EAGER_BYTES = 256 * 1024
"""A job's smallest outputs are downloaded at once, up to this total, so that summaries and logs are at hand."""
_MAX_PATH_CHARS = 4_096
_MAX_TAIL_CHARS = 64 * 1024
_RECONNECT_DELAY_S = 1.0
"""How long after a failed login all jobs get the same error, instead of thousands each trying to log in again."""
_CHECK_TIMEOUT_S = 25.0


class StoreConnection:
    """What all stores on one host share. `call` calls a method of its helper, and waits while that is unreachable."""

    def __init__(self, call: Callable[..., Awaitable[Any]]) -> None:
        self._call = call
        self.chunk_semaphore = asyncio.Semaphore(_MAX_CONCURRENT_CHUNKS)
        self.transfer_locks = WeakValueDictionary[tuple[str, str], asyncio.Lock]()

    async def call(self, result: TypeAdapter[T], method: str, **params: Any) -> T:
        """Call a method, and validate its result."""
        try:
            response = await self._call(method, **params)
        except RuntimeError as error:
            raise ProtocolError(str(error)) from error
        with translate_protocol_errors():
            return result.validate_python(response)


class SshContentStore:
    """Implements `ContentStore` for a directory behind SSH."""

    def __init__(self, connection: StoreConnection, project: str, name: str) -> None:
        self._connection = connection
        self._project = project
        self.name = name

    async def find_missing(self, keys: Collection[str]) -> set[str]:
        return {*keys} & {*await self._call(_NAMES, "find_missing", keys=[*keys])}

    async def list_contents(self) -> Sequence[StoredContent]:
        return [
            content for content in await self._call(_CONTENTS, "list_contents") if KEY_PATTERN.fullmatch(content.key)
        ]

    async def delete(self, keys: Collection[str]) -> None:
        await self._call(_ANYTHING, "delete", keys=[*keys])

    async def put(self, files: Mapping[str, Path], on_progress: ProgressReporter) -> None:
        large: list[str] = []
        batches = _read_batches(files, large)
        while True:
            async with self._connection.chunk_semaphore:
                if not (contents := await run_in_thread(next, batches, dict[str, bytes]())):
                    break
                if not await self._call(_BOOL, "put_batch", contents=contents):
                    raise DigestMismatchError("a file changed while it was uploaded")
            on_progress(sum(map(len, contents.values())))
        for key in large:
            async with self._connection.transfer_locks.setdefault((self._project, key), asyncio.Lock()):
                with open_regular_file(files[key]) as file:
                    if not await self._upload(key, file, on_progress):
                        raise DigestMismatchError(f"{files[key].name} changed while it was uploaded")

    async def _upload(self, key: str, file: BufferedReader, on_progress: ProgressReporter) -> bool:
        stats = os.fstat(file.fileno())
        report_position = _track_position(on_progress)
        for _ in range(_MAX_TRANSFER_ROUNDS):
            if (at := await self._call(_OFFSET, "begin_upload", key=key, size_bytes=stats.st_size)) is None:
                report_position(stats.st_size)
                return True
            await run_in_thread(_verify, key, file)
            is_resumed = at > 0
            previous = -1
            while previous < at < stats.st_size:
                async with self._connection.chunk_semaphore:
                    data = await run_in_thread(os.pread, file.fileno(), CHUNK_BYTES, at)
                    previous, at = at, await self._call(_OFFSET, "write_chunk", key=key, at=at, data=data) or 0
                report_position(at)
            if await self._call(_BOOL, "finish_upload", key=key, mode=stats.st_mode, mtime_ns=stats.st_mtime_ns):
                return True
            if at >= stats.st_size and not is_resumed:
                break
        return False

    async def get(self, keys: Collection[str], into: DirectoryStore, on_progress: ProgressReporter) -> set[str]:
        pending = [*dict.fromkeys(keys)]
        missing = set[str]()
        while pending:
            items = await self.get_batch(pending[:_MAX_BATCH_KEYS], into)
            del pending[: len(items)]
            for key, item in items.items():
                if isinstance(item, int):
                    on_progress(item)
                elif item is None or not await self._download(key, item, into, on_progress):
                    missing.add(key)
        await run_in_thread(into.sync, keys)
        return missing

    async def get_batch(self, keys: Sequence[str], into: DirectoryStore) -> dict[str, int | _Status | None]:
        """Examine at least the first key, and copy the small contents.

        Returns:
            For each examined key, the size of the content that was copied, the status of a large one, or None.
        """

        def receive(key: str, item: bytes | _Status | None) -> int | _Status | None:
            if not isinstance(item, bytes):
                return item
            into.receive(key, [item])
            return len(item)

        async with self._connection.chunk_semaphore:
            if not (items := await self._call(_BATCH, "get_batch", keys=keys)):
                raise ProtocolError("the remote host sent a malformed response")
            return await run_in_thread(
                lambda: {key: receive(key, item) for key, item in zip(keys, items, strict=False)}
            )

    async def _download(self, key: str, status: _Status, into: DirectoryStore, on_progress: ProgressReporter) -> bool:
        (size_bytes, mode, mtime_ns) = status
        report_position = _track_position(on_progress)
        lock = self._connection.transfer_locks.setdefault((str(into.root), key), asyncio.Lock())
        has_waited = lock.locked()
        async with lock:
            if has_waited and not await run_in_thread(into.find_missing, [key]):
                return True
            part = await run_in_thread(PartialContent, into, key)
            for _ in range(_MAX_TRANSFER_ROUNDS):
                previous = -1
                at = await run_in_thread(part.get_size, size_bytes)
                while previous < at < size_bytes:
                    async with self._connection.chunk_semaphore:
                        data = await self._call(_BYTES, "read_chunk", key=key, at=at)
                        previous, at = at, await run_in_thread(part.write, at, data)
                    report_position(at)
                if await run_in_thread(part.finish, mode, mtime_ns):
                    return True
        return False

    async def _call(self, result: TypeAdapter[T], method: str, **params: Any) -> T:
        return await self._connection.call(result, method, project=self._project, **params)


def _verify(key: str, file: BufferedReader) -> None:
    if not key.startswith(hashlib.file_digest(file, "sha256").hexdigest()):
        raise DigestMismatchError("a file changed before it was uploaded")
    file.seek(0)


def _read_batches(files: Mapping[str, Path], large: list[str]) -> Iterator[dict[str, bytes]]:
    """Yield the contents of the small files by key, and append the keys of the others to `large`."""
    batch = dict[str, bytes]()
    size_bytes = 0
    for key, path in files.items():
        with open_regular_file(path) as file:
            if os.fstat(file.fileno()).st_size > CHUNK_BYTES:
                large.append(key)
                continue
            _verify(key, file)
            batch[key] = file.read(CHUNK_BYTES + 1)
        if (size_bytes := size_bytes + len(batch[key])) >= CHUNK_BYTES or len(batch) == _MAX_BATCH_KEYS:
            yield batch
            batch = {}
            size_bytes = 0
    yield batch


def _track_position(on_progress: ProgressReporter) -> Callable[[int], None]:
    """Return a function that reports how far a transfer has come, without counting any byte twice."""
    reached = 0

    def report(at: int) -> None:
        nonlocal reached
        on_progress(max(0, at - reached))
        reached = max(reached, at)

    return report


class SshJobHost:
    """Implements `RemoteJobHost` and `CleanableHost` by calling the helper that also runs the jobs.

    Args:
        call: Calls a method of that helper, and waits while it is unreachable.
        site: Warrener's directories on the host.
        name: The name by which users reach the host.
        store_name: The name of its store.
        own_site: The worker's site.
        roots: The directories on the host in which jobs may have inputs, or None if they may be anywhere.
        owner: The `SiteFiles.owner` of the worker.
    """

    is_local = False

    def __init__(
        self, call: Callable[..., Awaitable[Any]], site: SiteLayout, name: str, *, store_name: str,
        own_site: SiteLayout, roots: Sequence[str] | None, owner: str = "",
    ) -> None:  # fmt: skip
        self.site = site
        self.name = name
        self._connection = StoreConnection(call)
        self._store_name = store_name
        self._own_site = own_site
        self._roots = roots
        self._owner = owner

    def get_store(self, project: str) -> SshContentStore:
        return SshContentStore(self._connection, project, self._store_name)

    def _list_roots(self) -> list[str] | None:
        return None if self._roots is None else expand_roots(self._roots)

    async def survey_site(self, project: str) -> SiteSurvey:
        survey = await self._connection.call(_SURVEY, "survey_site", project=project, owner=self._owner)
        return survey._replace(runs=[*filter(is_run_id, survey.runs)])

    async def clean_site(self, plan: SiteCleanupPlan) -> SiteCleanupResult:
        return await self._connection.call(_CLEANUP, "clean_site", plan=plan)

    async def measure_site(self, project: str, runs: Sequence[str], *, has_shared: bool) -> SiteUsage:
        return await self._connection.call(_USAGE, "measure_site", project=project, runs=runs, has_shared=has_shared)

    async def match_paths(self, pattern: str) -> list[str]:
        return await self._connection.call(_NAMES, "match_paths", pattern=pattern, roots=self._list_roots())

    async def locate(self, project: str, keys: Sequence[str]) -> dict[str, str]:
        intact = {*await self._connection.call(_NAMES, "find_intact", project=project, keys=keys)}
        return {key: str(open_store(self.site, project).get_path(key)) for key in keys if key in intact}

    async def add_host_files(self, project: str, entries: Sequence[Entry]) -> None:
        await self._connection.call(_ANYTHING, "add_host_files", project=project, entries=entries)

    async def inspect(self, project: str, inputs: AbsoluteInputs) -> Sequence[Entry]:
        del project
        found = await self._connection.call(
            _ANYTHING, "inspect", inputs=inputs, roots=self._list_roots(), host=self.name
        )
        with translate_protocol_errors():
            entries = await run_in_thread(lambda: [Entry(*parse_entry(fields)[:6]) for fields in found])
        if not all(entry.path.startswith("/") for entry in entries):
            raise ProtocolError("the remote host sent a malformed response")
        return entries

    async def hash_programs(
        self, names: Sequence[str], path: str, setup: Sequence[str], first_dir: str = ""
    ) -> dict[str, Program]:
        found = await self._connection.call(
            _PROGRAMS, "hash_programs", names=names, path=path, setup=setup, first_dir=first_dir
        )
        return {name: found[name] for name in names if name in found}

    async def list_packages(self, prefix: str, *, with_sources: bool) -> dict[str, str]:
        return await self._connection.call(_VERSIONS, "list_packages", prefix=prefix, with_sources=with_sources)

    async def fill(self, ref: AttemptRef, project: str, plan: WorkspacePlan) -> set[str]:
        inputs, support = ([entry[:-1] for entry in entries] for entries in (plan.inputs, plan.support))
        fields = plan._replace(inputs=inputs, support=support)  # type: ignore[arg-type]
        missing = {
            *await self._connection.call(_NAMES, "fill", ref=ref, project=project, plan=fields, owner=self._owner)
        }
        if missing and not missing <= {entry.key for entry in (*plan.inputs, *plan.support) if entry.path[0] != "/"}:
            raise ProtocolError("the remote host has requested a file that is not an input of the job")
        return missing

    async def collect(self, ref: AttemptRef, project: str) -> CollectedOutputs:
        fields = await self._connection.call(_ANYTHING, "collect", ref=ref, project=project)
        with translate_protocol_errors():
            collected = await run_in_thread(CollectedOutputs.from_json, fields)
        entries = [Entry(*entry[:8]) for entry in collected.entries]
        sizes = {entry.key: entry.size_bytes for entry in entries if entry.kind == "file"}
        keys = sorted(sizes, key=sizes.__getitem__)[:_MAX_BATCH_KEYS]
        local = open_store(self._own_site, project)
        if count := len([*takewhile(_MAX_EAGER_BYTES.__ge__, accumulate(map(sizes.__getitem__, keys)))]):
            with suppress(OSError):  # They are on the host in any case.
                await self.get_store(project).get_batch(keys[:count], local)
        return collected._replace(entries=entries)

    async def keep_failed(self, ref: AttemptRef, project: str, tails: Collection[str]) -> FailedOutputs:
        fields = await self._connection.call(_ANYTHING, "keep_failed", ref=ref, project=project, tails=[*tails])
        with translate_protocol_errors():
            directory, written, ends, _, values, size_bytes, dropped = fields
            return FailedOutputs(
                str(self.site.get_failed_dir(ref)) if directory else "",
                [str(name)[:_MAX_PATH_CHARS] for name in written[:_MAX_BATCH_KEYS]],
                {name: str(ends[name])[-_MAX_TAIL_CHARS:] for name in tails if name in ends},
                values=[Entry(*parse_entry(entry)[:8]) for entry in values],
                size_bytes=int(size_bytes),
                dropped=[str(name)[:_MAX_PATH_CHARS] for name in dropped[:_MAX_BATCH_KEYS]],
            )

    async def remove(self, ref: AttemptRef) -> None:
        with suppress(OSError):  # The collector removes anything that is left.
            await self._connection.call(_ANYTHING, "remove", ref=ref)


class SshOtherSites(OtherSites):
    """Reaches the sites in `WARRENER_OTHER_SITES`, with one connection to each."""

    def __init__(self, settings: Settings) -> None:
        self._own_root = settings.site_dir
        self._sites = {name: _SiteClient(name, url, settings) for name, url in settings.site_urls.items()}

    def open_store(self, project: str, site: RunSite, origin: str = "") -> SshContentStore | None:
        client = self._sites.get(site.name)
        return None if client is None else _SiteStore(client.connection, project, site, origin)

    async def check(self) -> Sequence[DoctorFinding]:
        return await asyncio.gather(*map(self._check_site, self._sites))

    async def _check_site(self, name: str) -> DoctorFinding:
        subject = f"site {name}"
        remedy = "see WARRENER_OTHER_SITES in docs/operating/sites.md"
        try:
            found = str(await asyncio.wait_for(self._sites[name].call_once("get_site_dir_id"), _CHECK_TIMEOUT_S))
        except (WarrenerError, OSError) as error:
            return fault(subject, str(error) or "no response", remedy)
        with suppress(OSError):
            if read_regular_file(self._own_root / SITE_ID_FILE, 100).strip() == found.encode():
                return fault(subject, "the URL points to this worker's own site directory", remedy)
        return ok(subject, f"the URL points to a site directory; that site's workers must have WARRENER_SITE={name}")

    async def close(self) -> None:
        for client in self._sites.values():
            await client.pool.close()


class _SiteStore(SshContentStore):
    """The store of a run's site, which can also get contents from the job host whose store has the name `origin`."""

    def __init__(self, connection: StoreConnection, project: str, site: RunSite, origin: str) -> None:
        super().__init__(connection, project, f"site:{site.name}")
        self._site = site
        self._origin = origin
        self._is_checked = False

    async def get(self, keys: Collection[str], into: DirectoryStore, on_progress: ProgressReporter) -> set[str]:
        if self._origin:
            await self._call(_ANYTHING, "fetch_from_host", store=self._origin, keys=[*keys])
        return await super().get(keys, into, on_progress)

    async def _call(self, result: TypeAdapter[T], method: str, **params: Any) -> T:
        call = partial(self._connection.call, timeout_s=self._site.unreachable_timeout_s)
        if not self._is_checked and not str(await call(_ANYTHING, "get_site_dir_id")).endswith(self._site.site_dir_id):
            raise TaskFailedError(
                FailureCause.REJECTED,
                f"WARRENER_OTHER_SITES points to a different directory at site {self._site.name} than the one that "
                "the run uses",
            )
        self._is_checked = True
        return await call(result, method, project=self._project, **params)


class _SiteClient:
    """The channel to the helper at another site, which is opened on first use and after a disconnect."""

    def __init__(self, name: str, url: str, settings: Settings) -> None:
        self.pool = SshConnectionPool.from_settings(settings, user=urlsplit(url).username or "")
        self.connection = StoreConnection(self._call)
        self._name = name
        self._connect = build_url_connector(
            self.pool,
            url,
            settings.other_sites_python,
            module=store_server.__name__,
            site=name,
            root_must_exist=True,
            python_setting="WARRENER_OTHER_SITES_PYTHON",
        )
        self._channel: RemoteHelperRpcChannel | None = None
        self._connect_lock = asyncio.Lock()
        self._last_error = ""
        self._retry_at_s = 0.0

    async def _call(self, method: str, *, timeout_s: float | None, **params: Any) -> Any:
        """Wait for the site. Raise `TaskFailedError` once it has been unreachable for `timeout_s`."""
        failed_s: float | None = None

        async def call(method: str, **params: Any) -> Any:
            nonlocal failed_s
            try:
                return await self.call_once(method, **params)
            except UnavailableError as error:
                failed_s = failed_s or time.monotonic()
                if timeout_s is not None and time.monotonic() - failed_s >= timeout_s:
                    message = f"gave up waiting for the run's files after {timeout_s:g} s: {error}"
                    raise TaskFailedError(FailureCause.LOST, message) from error
                raise

        return await call_with_retry(call, method, params, wait_reporter.get())

    async def call_once(self, method: str, **params: Any) -> Any:
        try:
            return await (await self._get_channel()).call(method, **params)
        except UnavailableError as error:
            raise UnavailableError(f"site {self._name} cannot be reached: {error}") from error

    async def _get_channel(self) -> RemoteHelperRpcChannel:
        async with self._connect_lock:
            if self._channel is not None and not self._channel.is_closed:
                return self._channel
            if time.monotonic() < self._retry_at_s:
                raise UnavailableError(self._last_error)
            if self._channel is not None:
                self._channel.close()
            try:
                self._channel = await self._connect()
            except UnavailableError as error:
                self._last_error = str(error)
                self._retry_at_s = time.monotonic() + _RECONNECT_DELAY_S
                raise
            return self._channel
