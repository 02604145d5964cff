"""The remote helper that runs a local or batch target on behalf of a worker, until the channel closes.

The jobs keep running after that, because runners and batch systems need neither the helper nor the worker.
"""

from __future__ import annotations

import asyncio
import secrets
import sys
from collections.abc import Awaitable, Callable, Collection, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from warrener.core import system
from warrener.core.ids import AttemptRef
from warrener.fs.job_files import JobFile
from warrener.fs.remote_links import RemoteLink
from warrener.fs.safe_io import open_directory, write_atomically
from warrener.fs.shared_files import find_changes
from warrener.fs.site_layout import SiteLayout
from warrener.fs.written_files import WrittenFileTracker
from warrener.targets.active_worker_lease import FailoverLeaseDirectory
from warrener.targets.base import JobHandle, JobPostponed
from warrener.targets.host_checks import get_base_env
from warrener.targets.local import FORK_SERVER_SCRIPT, LocalTarget
from warrener.targets.output_reader import LocalOutputReader
from warrener_plugins.hpc.batch import compute_node_script
from warrener_plugins.hpc.batch.call_batcher import CallBatcher, run_in_one_thread
from warrener_plugins.hpc.batch.command_runner import LocalBatchCommandRunner
from warrener_plugins.hpc.batch.slurm import SlurmBatchSystem
from warrener_plugins.hpc.batch.submitter import BatchSystemTimings
from warrener_plugins.hpc.batch.target import BatchTarget
from warrener_plugins.hpc.remote import codec
from warrener_plugins.hpc.remote.file_cache import (
    DEFAULT_CACHE_BYTES,
    JobFileCache,
    copy_run_files,
    hash_outputs,
    read_file_chunk,
)
from warrener_plugins.hpc.remote.remote_files import list_changed_inputs
from warrener_plugins.hpc.remote.rpc_server import serve_rpc
from warrener_plugins.hpc.remote.synced_run_dir import ListingCache, SyncedRunDirectory

_FUNCTION_VARIABLE = "WARRENER_CALL_0"
"""Marks a job that calls a Python function. See `warrener.sdk.job`."""
_PAGE_CHARACTERS = 4 * 1024 * 1024
_JOB_SCRIPTS = (
    FORK_SERVER_SCRIPT,
    Path(system.__file__),
    *map(FORK_SERVER_SCRIPT.with_name, ("runner.py", "container_runner.py")),
    Path(str(compute_node_script.__file__)),
)
"""The helper's files that are read again whenever a job starts."""


def main(options: dict[str, Any]) -> None:
    """Serve requests on the standard streams. `options` specifies the directory and, optionally, the batch system."""
    root, timeouts = Path(options["root"]), BatchSystemTimings(**options["timeouts"])
    lease_dir = FailoverLeaseDirectory(root / "failover" / options["worker"], options["orphan_after_s"])
    target: LocalTarget | BatchTarget
    if options["batch_system"]:
        system = SlurmBatchSystem(options["options"])
        target = BatchTarget(
            root / "attempts",
            system,
            LocalBatchCommandRunner(options["env"]),
            timeouts,
            options["stop_poll_interval_s"],
            lease_dir=lease_dir,
        )
    else:
        target = LocalTarget(root / "attempts", lease_dir=lease_dir)
    files = JobFileCache(root / "inputs", options["worker"], options.get("cache_bytes", DEFAULT_CACHE_BYTES))
    serve_rpc(_TargetRpcHandler(root, target, lease_dir, files))


class _TargetRpcHandler:
    """Starts, polls and stops jobs on this host for a remote worker. Each public method is one RPC method."""

    def __init__(
        self, root: Path, target: LocalTarget | BatchTarget, lease_dir: FailoverLeaseDirectory, files: JobFileCache
    ) -> None:
        self._target, self._lease_dir, self._files = target, lease_dir, files
        self._root, self._listings = root, ListingCache()
        self._removals = CallBatcher(run_in_one_thread, concurrency=2)
        self._scripts = {path: path.read_bytes() for path in _JOB_SCRIPTS}
        self._slow_pool = ThreadPoolExecutor(8)
        """The threads that may read whole files. They must not hold up polls and the worker's heartbeat."""

    async def read_active_record(self, host: str) -> Any:
        return await self._lease_dir.read_active_record(host)

    async def acquire(self, token: int) -> bool:
        return await self._lease_dir.acquire(token)

    async def set_lease_token(self, token: int) -> None:
        """After a reconnect, restore the number (fencing token) that marks the calling worker as the active one."""
        self._lease_dir.token = token

    async def write_active_record(self, payload: str) -> Any:
        return await self._lease_dir.write_active_record(payload)

    async def start(self, ref: list[Any], job: dict[str, Any], metadata: str) -> Any:
        parsed_job = codec.decode_job(job)
        if isinstance(self._target, LocalTarget):
            parsed_job = replace(parsed_job, env={**get_base_env(inherit_all=True), **parsed_job.env})
        if _FUNCTION_VARIABLE in parsed_job.env and parsed_job.argv[0] == "python3" and parsed_job.container is None:
            # This is `python3`, unless that is too old.
            parsed_job = replace(parsed_job, argv=(sys.executable, *parsed_job.argv[1:]))
        if parsed_job.directory == self._create_tracker(codec.decode_ref(ref)).job_dir:
            await asyncio.to_thread(self._record_inputs, codec.decode_ref(ref))
        await asyncio.to_thread(self._restore_scripts, self._target.get_attempt_dir(codec.decode_ref(ref)).parents[1])
        result = await self._target.start(codec.decode_ref(ref), parsed_job, metadata=metadata)
        return list(result) if isinstance(result, JobPostponed) else None

    def _restore_scripts(self, root: Path) -> None:
        """Write the scripts that a scratch purge has deleted. The bootstrap does so only when a worker connects."""
        for path, text in self._scripts.items():
            with suppress(OSError):  # The job's start reports the problem.
                if not path.exists():
                    root.mkdir(mode=0o700, exist_ok=True)
                    path.parent.mkdir(parents=True, exist_ok=True)
                    with open_directory(path.parent) as dir_fd:
                        write_atomically(dir_fd, path.name, text)

    def _record_inputs(self, ref: AttemptRef) -> None:
        with suppress(OSError):  # Without the record, a failed job's inputs are kept too.
            if not self._target.get_attempt_dir(ref).exists():  # A repeated request may find the job running.
                self._create_tracker(ref).start()

    async def keep_written_files(self, ref: list[Any], inline_files: list[str]) -> bool:
        await asyncio.to_thread(self._lease_dir.raise_if_fenced)
        return await asyncio.to_thread(self._create_tracker(codec.decode_ref(ref), inline_files).keep)

    def _create_tracker(self, ref: AttemptRef, inline_files: Collection[str] = ()) -> WrittenFileTracker:
        return WrittenFileTracker(SiteLayout("remote", self._target.get_attempt_dir(ref).parents[1]), ref, inline_files)

    async def poll(self, jobs: list[Any], timeout_s: float) -> Any:
        handles = [JobHandle(codec.decode_ref(ref), "") for ref in jobs]
        states = await self._target.poll(handles, timeout_s)
        return [codec.encode_state(states[job.ref]) for job in handles]

    async def kill(self, jobs: list[Any]) -> Any:
        return await _gather_errors(
            self._target.kill(JobHandle(codec.decode_ref(ref), ""), reason) for ref, reason in jobs
        )

    async def list_jobs(self, after: str) -> Any:
        """Return one page of the jobs on this host: the next ones whose directory names sort after `after`.

        The list is split into pages because each job's metadata can be long.

        An offset would not be safe: other workers may remove their directories in the meantime, and a job that is
        skipped would run twice.
        """
        page, size = [], 0
        remaining = (job for job in await self._target.list_jobs() if job.ref.file_name > after)
        for job in sorted(remaining, key=lambda job: job.ref.file_name):
            page.append((job.ref, job.metadata))
            size += len(job.metadata)
            if size > _PAGE_CHARACTERS:
                break
        return page

    async def clean_up(self, jobs: list[Any]) -> Any:
        return await _gather_errors(map(self._clean_up_job, jobs))

    async def _clean_up_job(self, ref: list[Any]) -> None:
        await self._target.clean_up(JobHandle(codec.decode_ref(ref), ""))
        attempt = self._target.get_attempt_dir(codec.decode_ref(ref))
        if not await self._lease_dir.is_fenced_now():
            await self._removals.run(partial(self._files.remove, attempt.parent.with_name("work") / attempt.name))

    async def read(self, ref: list[Any], position: list[Any] | None, max_bytes: int) -> Any:
        reader = self._create_reader(ref, position)
        pieces = await asyncio.to_thread(reader.read, max_bytes)
        return [(piece.stream, piece.data, piece.missing_bytes) for piece in pieces], reader.position

    async def skip_to_tail(self, ref: list[Any], position: list[Any] | None, tail_bytes: int) -> Any:
        reader = self._create_reader(ref, position)
        await asyncio.to_thread(reader.skip_to_tail, tail_bytes)
        return reader.position

    async def read_result(self, ref: list[Any], max_bytes: int) -> Any:
        return await asyncio.to_thread(self._create_reader(ref, None).read_result, max_bytes)

    async def read_progress(self, ref: list[Any]) -> str:
        return await asyncio.to_thread(self._create_reader(ref, None).read_progress)

    async def fill_from_cache(self, directory: str, files: list[Any], shared: list[str]) -> Any:
        return await self._apply_fenced(
            self._files.fill_from_cache, directory, [JobFile(*file) for file in files], {*shared}
        )

    async def cache_outputs(self, directory: str, names: list[str]) -> Any:
        return await self._apply_fenced(self._files.cache_outputs, directory, names)

    async def get_received_bytes(self, directory: str, sha256: str) -> Any:
        return await self._apply_fenced(self._files.get_received_bytes, directory, sha256)

    async def write(self, directory: str, sha256: str, at: int, data: bytes) -> None:
        await self._apply_fenced(self._files.write, directory, sha256, at, data)

    async def finish(self, directory: str, sha256: str) -> Any:
        return await self._apply_fenced(self._files.finish, directory, sha256)

    async def fetch(self, directory: str, name: str, at: int, max_bytes: int) -> bytes:
        return await asyncio.to_thread(read_file_chunk, Path(directory), name, at, max_bytes)

    async def list_outputs(self, directory: str, names: list[str]) -> Any:
        return await self._run_slow(hash_outputs, Path(directory), names)

    async def keep_files(self, files: list[Any], *, copy: bool) -> Any:
        sources, keep = {RemoteLink(*link): source for link, source in files}, self._files.remote_files.keep
        return await self._run_slow(
            lambda: [link.sha256 for link in sources if not keep(link, sources[link], copy=copy)]
        )

    async def locate_file(self, link: list[Any]) -> Any:
        return await self._run_slow(self._files.remote_files.locate, RemoteLink(*link))

    async def release_files(self, links: list[Any]) -> None:
        await self._run_slow(self._files.remote_files.release, [RemoteLink(*link) for link in links])

    async def inspect_inputs(self, query: dict[str, Any], digest: str, watch: str | None) -> Any:
        return await self._run_slow(self._files.remote_files.inspect_inputs, query, digest, watch)

    async def list_changed_inputs(self, directory: str) -> Any:
        return await asyncio.to_thread(list_changed_inputs, Path(directory).parent)

    async def list_run_files(self, run_dir: str, known_id: str, *, is_complete: bool) -> Any:
        """Return a new listing's ID, whether it is relative to the one that the worker knows, and its entries."""
        directory = SyncedRunDirectory(self._root, Path(run_dir))
        versions = await asyncio.to_thread(directory.list_versions, is_complete=is_complete)
        (old_id, old), new_id = self._listings.get(run_dir), secrets.token_hex(8)
        self._listings.put(run_dir, new_id, versions)
        return (new_id, True, find_changes(old, versions)) if old_id == known_id else (new_id, False, versions)

    async def copy_run_files(self, directory: str, run_dir: str, names: list[str]) -> Any:
        return await self._run_slow(copy_run_files, Path(directory), Path(run_dir), names)

    async def update_run_files(self, directory: str, run_dir: str, changes: dict[str, str]) -> Any:
        return await self._apply_fenced(SyncedRunDirectory(self._root, Path(run_dir)).apply_changes, directory, changes)

    async def match_paths(self, pattern: str, roots: list[str] | None) -> Any:
        return await asyncio.to_thread(self._files.remote_files.match_paths, pattern, roots)

    async def _run_slow(self, function: Callable[..., Any], *args: Any) -> Any:
        return await asyncio.get_running_loop().run_in_executor(self._slow_pool, function, *args)

    async def _apply_fenced(self, change: Callable[..., Any], directory: str, *args: Any) -> Any:
        """Run a file operation in a thread. Raise `FencedError` instead if a standby worker has replaced the caller."""
        await asyncio.to_thread(self._lease_dir.raise_if_fenced)
        return await asyncio.to_thread(change, Path(directory), *args)

    def _create_reader(self, ref: list[Any], position: list[Any] | None) -> LocalOutputReader:
        reader = LocalOutputReader(self._target.get_attempt_dir(codec.decode_ref(ref)))
        if position is not None:
            reader.position = position
        return reader


async def _gather_errors(calls: Iterable[Awaitable[None]]) -> list[str | None]:
    """Await calls concurrently, and return the error message of each one, or `None` if it has succeeded."""
    return [None if error is None else str(error) for error in await asyncio.gather(*calls, return_exceptions=True)]
