"""Keeps the files of runs on a worker's remote target, and serves them to the rest of the site.

`warrener.fs.remote_files` explains the records and the requests.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
import re
import stat
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from itertools import accumulate
from pathlib import Path, PurePosixPath
from typing import Any
from weakref import WeakValueDictionary

import structlog

from warrener.core.backoff import Backoff
from warrener.core.errors import FailureCause, TaskFailedError, UnavailableError, describe_error
from warrener.core.task_kinds import TaskKind
from warrener.core.task_queues import get_kind_queues
from warrener.fs.file_digests import FileDigestStore
from warrener.fs.job_files import JobFile, TransferProgress, WaitReporter, open_file, set_mode
from warrener.fs.project_roots import current_project, expand_roots
from warrener.fs.remote_files import MAX_EAGER_BYTES, RemoteStore, StoreReply, StoreTarget, install_download
from warrener.fs.remote_links import DOWNLOADS_DIR, RemoteLink, read_remote_link
from warrener.fs.threads import run_in_thread
from warrener.targets.base import DISK_FULL_ADVICE, DiskFullError, RemoteFileTarget, Target
from warrener.targets.provider import TargetProvider
from warrener.transfers.base import TransferSourceFile
from warrener.transfers.confined_paths import confine_path, confine_to_run_dir
from warrener.transfers.local_access import LocalAccess
from warrener.transfers.receiver import receive_file
from warrener.worker.startup import get_site
from warrener.worker.targets import get_served_targets
from warrener.workflows.job_inputs import AbsoluteInputs, match_source_paths, resolve_absolute_inputs

log = structlog.get_logger(__name__)

_POLL_INTERVAL_S, _BUSY_POLL_INTERVAL_S = 0.25, 0.03
_HEARTBEAT_INTERVAL_S = 4.0
_PROGRESS_INTERVAL_S = 1.0
_RELEASE_INTERVAL_S, _MAX_RELEASE_INTERVAL_S = 2.0, 60.0
_RELEASE_BATCH = 1_000
_MAX_CONCURRENT_DOWNLOADS = 4
_MAX_CONCURRENT_LOOKUPS = 32
_SYSTEM_DIRECTORIES = ("/dev/", "/etc/", "/lib/", "/proc/", "/run/", "/sys/", "/usr/")


def select_remote_outputs(files: Sequence[JobFile]) -> list[JobFile]:
    """Return those outputs of a job that are not downloaded at once."""
    ordered = sorted((file for file in files if file.kind == "file"), key=lambda file: file.size_bytes)
    totals = accumulate(file.size_bytes for file in ordered)
    return sorted(file for file, total in zip(ordered, totals, strict=True) if total > MAX_EAGER_BYTES)


class RemoteFileManager:
    """Manages the files that a site has on one remote target.

    Args:
        target: The target.
        store: The site's records of those files.
        roots: The directories on the host in which workflows may have inputs, or None if they may be anywhere.
        access: The paths on the worker's own host that may be sent to the target.
    """

    def __init__(
        self, target: RemoteFileTarget, store: RemoteStore, roots: Sequence[str] | None,
        access: LocalAccess = LocalAccess(),  # noqa: B008 - it is immutable
    ) -> None:  # fmt: skip
        self._access, self._digests = access, FileDigestStore(store.site.digests_dir)
        self.target, self.store, self._configured_roots = target, store, roots
        self._download_locks = WeakValueDictionary[str, asyncio.Lock]()

    @property
    def _roots(self) -> list[str] | None:
        return None if self._configured_roots is None else expand_roots(self._configured_roots)

    async def keep(self, run: str, directory: Path, sources: Mapping[JobFile, str], *, copy: bool = False) -> None:
        """Keep files on the host, and create remote links to them in a local directory that no task reads yet.

        Args:
            run: The ID of the run.
            directory: The directory for the links.
            sources: The path of each file on the host. It is empty for a file that the host should already be keeping.
            copy: Whether the sources are not a job's outputs, and so must be copied.

        Raises:
            OSError: If a file cannot be kept. The caller must then replace or discard the links.
        """
        # The links come first, so that a crash cannot leave files on the host of which the site has no record.
        links = await run_in_thread(lambda: [self.store.create_link(directory, file, run) for file in sources])
        missing = await self.target.keep_files([*zip(links, sources.values(), strict=True)], copy=copy)
        for file in sources:
            if file.sha256 in missing:
                raise OSError(f"{file.name} was deleted or modified on {self.store.host}")

    async def inspect(
        self, inputs: AbsoluteInputs, digest: str, watch: Path | None = None
    ) -> list[tuple[JobFile, str]]:
        """List a job's absolute inputs on the host from which it gets each. See `RemoteFileTarget.inspect_inputs`."""
        local = await self.select_local(inputs)
        found = [item for name in local for item in await run_in_thread(self._inspect_local, name, digest)]
        rest = AbsoluteInputs(sorted({*inputs.declared} - {*local}), sorted({*inputs.named} - {*local}))
        return found + await self._inspect_remote(rest, digest, watch)

    async def select_local(self, inputs: AbsoluteInputs, report_outage: WaitReporter = lambda _: None) -> list[str]:
        """Return those absolute inputs that a job must get from the worker's host.

        These are the ones that the target lacks, and those in the workflow's directory of which it has another version.

        Raises:
            TaskFailedError: If any other declared input differs between the hosts, so that either may be meant.
        """
        declared, project = {*inputs.declared}, f"{inputs.directory}/"

        def is_candidate(name: str) -> bool:
            is_allowed = name in declared or name.startswith(project) or _is_data_file(name)
            return is_allowed and any(file.kind == "file" for file, _ in self._inspect_local(name, "fast"))

        async def is_local(name: str) -> bool:
            if not await self.target.match_paths(name, self._roots):
                return True
            if not (name in declared or name.startswith(project)) or await self._is_same_on_both_hosts(name):
                return False
            if name.startswith(project):
                return True
            raise TaskFailedError(
                FailureCause.REJECTED,
                f"the job's input {name} exists both on {self.store.host} and on the worker's host, with different "
                "content; make them equal, or use a path that exists on only one host, such as a symbolic link",
            )

        names, selected = await run_in_thread(lambda: sorted(filter(is_candidate, {*declared, *inputs.named}))), []
        for start in range(0, len(names), _MAX_CONCURRENT_LOOKUPS):
            await self.wait_for_connection(report_outage)
            batch = names[start : start + _MAX_CONCURRENT_LOOKUPS]
            answers = await asyncio.gather(*map(is_local, batch), return_exceptions=True)
            for name, answer in zip(batch, answers, strict=True):
                if isinstance(answer, BaseException):
                    raise answer
                if answer:
                    selected.append(name)
        return selected

    async def wait_for_connection(self, report_outage: WaitReporter) -> None:
        """Wait until the target is reachable, and report why it is not."""
        backoff = Backoff(initial_s=1.0, max_s=5.0)
        while True:
            try:
                return await self.target.connect()
            except UnavailableError as error:
                report_outage(str(error))
                await backoff.wait()

    async def _is_same_on_both_hosts(self, name: str) -> bool:
        for digest in ("fast", "sha256"):
            here = await run_in_thread(self._inspect_local, name, digest)
            there = await self._inspect_remote(AbsoluteInputs([name], []), digest)
            if {file.name: file.sha256 for file, _ in here} == {file.name: file.sha256 for file, _ in there}:
                return True
            if here != await run_in_thread(self._inspect_local, name, digest):
                return True  # It is being written, presumably by a job on a shared file system.
            if {file.name: file.size_bytes for file, _ in here} != {file.name: file.size_bytes for file, _ in there}:
                break
        return False

    def _inspect_local(self, name: str, digest: str) -> list[tuple[JobFile, str]]:
        """List an absolute input on the worker's host, or nothing if it cannot be used there. This blocks."""
        found = []
        try:
            for file, path, *_ in resolve_absolute_inputs(AbsoluteInputs([name], []), self._access, ""):
                content = status = ""
                if file.kind == "file":
                    with open_file(path.parent, path.name) as opened:
                        stats = os.fstat(opened.fileno())
                        content = f"{stats.st_size} {stats.st_mtime_ns}"
                        status = f"{stats.st_ino} {content} {stats.st_ctime_ns}"
                        content = self._digests.get_digest(opened) if digest == "sha256" else content
                found.append((file._replace(sha256=content), status))
        except (TaskFailedError, OSError):
            return []
        return found

    async def _match(self, pattern: str, directory: str | None) -> list[str]:
        """Return the matches of an absolute glob, on the host from which jobs would get them."""

        def match_locally() -> list[str]:
            with suppress(TaskFailedError):
                self._access.resolve(pattern.partition("*")[0].rpartition("/")[0] or "/")
                paths = [*match_source_paths(Path("/"), pattern)]
                for path in paths:
                    self._access.resolve(path)  # This raises an error if a match is outside the allowed directories.
                return paths
            return []

        here, there = await run_in_thread(match_locally), await self.target.match_paths(pattern, self._roots)
        return (here or there) if pattern.startswith(f"{directory}/") else (there or here)

    async def _inspect_remote(
        self, inputs: AbsoluteInputs, digest: str, watch: Path | None = None
    ) -> list[tuple[JobFile, str]]:
        if not inputs.declared and not inputs.named:
            return []
        query = {**inputs._asdict(), "roots": self._roots, "host": self.store.host}
        return await self.target.inspect_inputs(query, digest, watch)

    async def run(self, server: str) -> None:
        """Answer requests and release unused files until cancelled. `server` tells a worker from its standbys."""
        is_serving, due_s = False, 0.0

        def take_turn() -> bool:
            nonlocal is_serving, due_s
            if time.monotonic() >= due_s:
                due_s = time.monotonic() + _HEARTBEAT_INTERVAL_S
                if is_serving := self.store.get_server() in (None, server):
                    self.store.write_heartbeat(server)
            return is_serving

        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._release_periodically())
                await _serve_requests(self.store, take_turn, self._handle)
        finally:
            if is_serving:
                with suppress(OSError):
                    self.store.write_heartbeat(None)

    async def release_unused(self) -> None:
        """Delete the files on the host to which the site has no links any more. Raises `OSError`."""
        unused = [*(await asyncio.to_thread(self.store.list_unused_links)).items()]
        for start in range(0, len(unused), _RELEASE_BATCH):
            batch = dict(unused[start : start + _RELEASE_BATCH])
            await self.target.release_files([*batch.values()])
            await run_in_thread(_unlink_all, [*batch])

    async def _release_periodically(self) -> None:
        while True:
            started_s = time.monotonic()
            try:
                await self.release_unused()
                delay_s = _RELEASE_INTERVAL_S + 20 * (time.monotonic() - started_s)  # A site may have many links.
            except (OSError, RuntimeError) as error:
                log.warning("cannot delete unused files on a remote target", host=self.store.host, error=str(error))
                delay_s = _MAX_RELEASE_INTERVAL_S
            await asyncio.sleep(min(delay_s, _MAX_RELEASE_INTERVAL_S))

    async def _handle(self, request: Mapping[str, Any], report_wait: WaitReporter) -> Any:
        """Handle a request from `RemoteStore.request`."""
        method, params, backoff = request["method"], request["params"], Backoff()
        current_project.set(request.get("project"))
        while True:
            try:
                await self.target.connect()
                break
            except UnavailableError as error:
                if not request.get("wait_for_host"):
                    raise TaskFailedError(FailureCause.STAGE, f"the data is on {self.store.host}: {error}") from error
                report_wait(f"waiting for the files on {self.store.host}: {error}")
                await backoff.wait()
        match method:
            case "inspect":
                return await self.inspect(AbsoluteInputs(*params["inputs"]), params["digest"])
            case "download":
                return await self._download(self._resolve(params["directory"]), params["names"], report_wait)
            case "locate":
                return await self._locate(params["name"], RemoteLink(*params["link"]))
            case "keep":
                sources = {JobFile(*file): source for file, source in params["sources"]}
                return await self.keep(params["run"], self._resolve(params["directory"]), sources, copy=True)
            case "match":
                return await self._match(params["pattern"], params["directory"])
        raise ValueError(f"unknown request {method!r}")

    def _resolve(self, directory: str) -> Path:
        return confine_path(self.store.site.root, directory).path

    async def _locate(self, name: str, link: RemoteLink) -> str:
        if (path := await self.target.locate_file(link)) is None:
            raise TaskFailedError(
                FailureCause.REJECTED,
                f"{name} was kept on {self.store.host}, but has been deleted or modified there, for example by a purge "
                "of the scratch file system; run the workflow again, or rerun the task that writes this file",
            )
        return path

    async def _download(self, run_dir: Path, names: Sequence[str], report_wait: WaitReporter) -> None:
        links = await run_in_thread(lambda: {name: read_remote_link(run_dir / name) for name in names})
        files = {
            JobFile(name, "file", link.mode, link.size_bytes, link.sha256): link for name, link in links.items() if link
        }
        progress, remaining = TransferProgress(f"downloading from {self.store.host}", files, report_wait), iter(files)

        async def download_remaining() -> None:
            for file in remaining:
                async with self._download_locks.setdefault(files[file].token, asyncio.Lock()):
                    if await run_in_thread(read_remote_link, run_dir / file.name) == files[file]:
                        await self._download_file(run_dir, file, files[file], partial(progress.update, file))

        try:
            async with asyncio.TaskGroup() as group:
                for _ in range(_MAX_CONCURRENT_DOWNLOADS):
                    group.create_task(download_remaining())
        except ExceptionGroup as failures:
            raise failures.exceptions[0] from None

    async def _download_file(
        self, run_dir: Path, file: JobFile, link: RemoteLink, on_progress: Callable[[int], None]
    ) -> None:
        path, name = PurePosixPath(await self._locate(file.name, link)), f"{DOWNLOADS_DIR}/{link.token}"

        async def read(start: int) -> AsyncIterator[bytes]:
            async for chunk in self.target.download(path.parent, file._replace(name=path.name), start):
                on_progress(start := start + len(chunk))
                yield chunk

        source = TransferSourceFile(f"{file.name} from {self.store.host}", read, file.size_bytes, sha256=file.sha256)
        await receive_file(source, confine_to_run_dir(self.store.site.runs_dir, run_dir / name))
        with suppress(FileNotFoundError):
            await run_in_thread(set_mode, run_dir, file._replace(name=name))
        await run_in_thread(install_download, run_dir, file.name, link)


def _is_data_file(name: str) -> bool:
    """Return whether a file may be sent just because a command names it, unlike software, settings and keys."""
    is_excluded = "/." in name or any(path.startswith(_SYSTEM_DIRECTORIES) for path in (name, os.path.realpath(name)))
    try:
        mode = Path(name).stat().st_mode
    except (OSError, ValueError):
        return False
    is_private = not mode & (stat.S_IRGRP | stat.S_IROTH)
    return stat.S_ISREG(mode) and not (is_excluded or is_private or os.access(name, os.X_OK))


def get_store(provider: TargetProvider) -> RemoteStore:
    """Return the records of the files that are kept on a prepared provider's remote target."""
    settings, address = provider.settings, provider.settings.target_address
    location = (address.host, address.port, address.user or settings.account, str(provider.site.root))
    identity = provider.storage_url or repr(location)
    bucket = provider.storage_url.replace("://", "-").partition("/")[0]
    label = re.sub(r"[^\w.-]", "_", bucket or address.host or address.type)[:80]
    return RemoteStore(get_site(settings), f"{label}-{hashlib.sha256(identity.encode()).hexdigest()[:12]}")


def register_store(provider: TargetProvider, target_name: str) -> RemoteStore:
    """Record at the worker's site where a prepared provider's remote target keeps its files. This blocks."""
    settings, address, store = provider.settings, provider.settings.target_address, get_store(provider)
    queues = get_kind_queues(TaskKind.JOB, get_served_targets(settings.model_copy(update={"target_name": target_name})))
    store.register(StoreTarget(address.host, address.port, address.user or settings.account, [*queues]))
    return store


def create_file_manager(provider: TargetProvider, target: RemoteFileTarget) -> RemoteFileManager:
    """Return the manager of the remote files of a provider's target. This blocks."""
    from warrener.transfers.ssh import AllowedSshDirectory, SshLocation

    settings, address = provider.settings, provider.settings.target_address
    store = register_store(provider, settings.target_name)
    access, host = LocalAccess.from_settings(settings), SshLocation(address.host, address.port, "").host_name.lower()
    on_host = [root for root in map(AllowedSshDirectory.parse, settings.stage_sftp) if root.host.lower() == host]
    roots = [*(str(root.absolute()) for root in access.readable), *(root.directory for root in on_host)]
    return RemoteFileManager(target, store, None if access.trusts_workflows else roots, access)


@asynccontextmanager
async def open_file_manager(provider: TargetProvider, target: Target) -> AsyncIterator[RemoteFileManager | None]:
    """Yield a running manager of the remote files of a provider's target, or None if the target does not keep files."""
    if not isinstance(target, RemoteFileTarget):
        yield None
        return
    file_manager = await run_in_thread(create_file_manager, provider, target)
    task = asyncio.create_task(file_manager.run(f"{provider.worker} on {provider.settings.host}"))
    try:
        yield file_manager
    finally:
        task.cancel()
        await asyncio.wait([task])
        if not task.cancelled():
            task.result()


def _unlink_all(paths: Sequence[Path]) -> None:
    for path in paths:
        path.unlink(missing_ok=True)


_RequestHandler = Callable[[Mapping[str, Any], WaitReporter], Awaitable[Any]]


async def _serve_requests(store: RemoteStore, is_responsible: Callable[[], bool], handle: _RequestHandler) -> None:
    """Answer a store's requests, whenever the blocking function `is_responsible` is true, until cancelled."""
    tasks: dict[str, asyncio.Task[None]] = {}
    busy_until_s = 0.0
    async with asyncio.TaskGroup() as group:
        while True:
            with suppress(OSError):  # The site's disk may be full for a while.
                names = await run_in_thread(lambda: {*store.list_requests()} if is_responsible() else set[str]())
                for name in [name for name, task in tasks.items() if name not in names or task.done()]:
                    tasks.pop(name).cancel()
                if names - tasks.keys():  # Requests tend to follow each other.
                    busy_until_s = time.monotonic() + 1
                tasks |= {name: group.create_task(_answer(store, name, handle)) for name in names - tasks.keys()}
            await asyncio.sleep(_BUSY_POLL_INTERVAL_S if time.monotonic() < busy_until_s else _POLL_INTERVAL_S)


async def _answer(store: RemoteStore, name: str, handle: _RequestHandler) -> None:
    progress = f"waiting for {store.host} to provide files; `warrener workers` shows whether it is reachable"

    def report_wait(message: str) -> None:
        nonlocal progress
        progress = message or progress

    async def get_reply() -> StoreReply:
        try:
            return StoreReply(result=await handle(request, report_wait))
        except TaskFailedError as error:
            return StoreReply(error=str(error), cause=error.cause)
        except DiskFullError as error:
            return StoreReply(error=f"{store.host}: {error}; {DISK_FULL_ADVICE}", cause=FailureCause.STAGE)
        except Exception as error:  # noqa: BLE001 - the error is sent to the process that has asked
            return StoreReply(error=f"cannot use the files on {store.host}: {describe_error(error)}")

    if (request := await run_in_thread(store.read_request, name)) is None:
        return
    async with asyncio.TaskGroup() as group:
        task, is_done = group.create_task(get_reply()), False
        while not is_done:
            is_done = bool((await asyncio.wait([task], timeout=_PROGRESS_INTERVAL_S))[0])
            with suppress(OSError):
                await run_in_thread(store.reply, name, task.result() if is_done else StoreReply(progress))
