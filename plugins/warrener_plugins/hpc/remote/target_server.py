"""The remote helper that runs a local or batch target on behalf of a worker, until the channel closes.

The jobs keep running after that, because runners and batch systems need neither the helper nor the worker.
"""

from __future__ import annotations

import asyncio
import fcntl
import json
import os
import sys
import zlib
from collections.abc import Awaitable, Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import cached_property, partial
from pathlib import Path
from typing import Any

from warrener.core.errors import FencedError
from warrener.files.base import AbsoluteInputs
from warrener.files.digests import DigestCache, lock
from warrener.files.local_access import LocalAccess
from warrener.files.manifest import Entry
from warrener.files.patterns import match_source_paths
from warrener.files.workspace import Workspace, WorkspacePlan, open_store
from warrener.fs.safe_io import open_directory, open_regular_file, write_atomically
from warrener.fs.site_format import mark_site_format
from warrener.fs.site_layout import SITE_ID_FILE, SiteLayout
from warrener.maintenance.site_cleanup import SiteCleanupPlan, clean_site, measure_site, register_owner, survey_site
from warrener.model.ids import DEFAULT_PROJECT
from warrener.model.pilots import PilotConfig
from warrener.targets.active_worker_lease import FailoverLeaseDirectory
from warrener.targets.base import JobHandle, JobPostponed
from warrener.targets.host_checks import get_base_env
from warrener.targets.interactive import offer_through_pipe, run_interactively
from warrener.targets.local import LocalTarget
from warrener.targets.output_reader import LocalOutputReader
from warrener.targets.packages import list_packages
from warrener.targets.programs import hash_programs
from warrener.workflows.job_inputs import SourceReader
from warrener_plugins.hpc.batch.adapter_code import unpack_adapter
from warrener_plugins.hpc.batch.command_runner import LocalBatchCommandRunner
from warrener_plugins.hpc.batch.job_array_files import NODE_MODULES
from warrener_plugins.hpc.batch.pilot_target import PilotTarget
from warrener_plugins.hpc.batch.submitter import BatchSystemTimings
from warrener_plugins.hpc.batch.target import BatchTarget
from warrener_plugins.hpc.remote import codec
from warrener_plugins.hpc.remote.rpc_server import serve_rpc
from warrener_plugins.hpc.remote.store_server import StoreRpcHandler

_FUNCTION_VARIABLE = "WARRENER_CALL_0"
"""Marks a job that calls a Python function. See `warrener.sdk.job_protocol`."""


def main(options: dict[str, Any]) -> None:
    """Serve requests on the standard streams. `options` specifies the directory and, optionally, the batch system."""
    root = Path(options["root"])
    timeouts = BatchSystemTimings(**options["timeouts"])
    lease_dir = FailoverLeaseDirectory(root / "failover" / options["worker"], options["orphan_after_s"])
    target: LocalTarget | BatchTarget
    if options["batch_system"]:
        system = unpack_adapter(options["batch_system"])(options["options"], templates=options.get("templates"))
        create = partial(PilotTarget, config=PilotConfig(*options["pilots"])) if options.get("pilots") else BatchTarget
        target = create(
            root / "attempts",
            system,
            LocalBatchCommandRunner(type(system), options["env"]),
            timeouts,
            options["stop_poll_interval_s"],
            lease_dir=lease_dir,
        )
    else:
        target = LocalTarget(root / "attempts", lease_dir=lease_dir)
    serve_rpc(_TargetRpcHandler(root, target, lease_dir))


def run_offered_job(pipe: str) -> None:
    """Run the job of `offer_job` in the SSH session that has the user's terminal."""
    sys.exit(run_interactively(codec.decode_job(json.loads(Path(pipe).read_bytes()))))


class _TargetRpcHandler(StoreRpcHandler):
    """Starts, polls and stops jobs on this host for a remote worker. Each public method is one RPC method."""

    def __init__(self, root: Path, target: LocalTarget | BatchTarget, lease_dir: FailoverLeaseDirectory) -> None:
        super().__init__(SiteLayout("remote", root))
        self._target = target
        self._lease_dir = lease_dir
        self._digests = DigestCache(self._site.digests_dir)
        self._removal_pool = ThreadPoolExecutor(2)
        self._scripts = {path: path.read_bytes() for path in NODE_MODULES.values()}
        """The helper's files that are read again whenever a job starts."""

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
        await asyncio.to_thread(self._restore_scripts, self._site.root)
        result = await self._target.start(codec.decode_ref(ref), parsed_job, metadata=metadata)
        return list(result) if isinstance(result, JobPostponed) else None

    async def offer_job(self, job: dict[str, Any]) -> list[str]:
        """Return the command with which another SSH session runs a job, with the login environment of this one."""
        pipe = Path(job["input_list"]).with_name("job")
        env = get_base_env(inherit_all=True) | job["env"]
        offer_through_pipe(pipe, json.dumps(job | {"env": env}).encode())
        script = f"import sys; sys.path[:0] = sys.argv[2:]; import {__name__} as it; it.run_offered_job(sys.argv[1])"
        libraries = f"LD_LIBRARY_PATH={os.environ.get('LD_LIBRARY_PATH', '')}"  # Python may come from a module.
        return ["env", libraries, sys.executable, "-I", "-c", script, str(pipe), str(Path(__file__).parents[3])]

    def _restore_scripts(self, root: Path) -> None:
        """Write the scripts that a scratch purge has deleted. The bootstrap does so only when a worker connects."""
        for path, text in self._scripts.items():
            with suppress(OSError):  # The job's start reports the problem.
                if not path.exists():
                    root.mkdir(mode=0o700, exist_ok=True)
                    path.parent.mkdir(parents=True, exist_ok=True)
                    with open_directory(path.parent) as dir_fd:
                        write_atomically(dir_fd, path.name, text)

    async def poll(self, jobs: list[Any], timeout_s: float) -> Any:
        handles = [JobHandle(codec.decode_ref(ref), "") for ref in jobs]
        states = await self._target.poll(handles, timeout_s)
        return [codec.encode_state(states[job.ref]) for job in handles]

    async def kill(self, jobs: list[Any]) -> Any:
        return await _gather_errors(
            self._target.kill(JobHandle(codec.decode_ref(ref), ""), reason) for ref, reason in jobs
        )

    async def release_pilots(self) -> None:
        if isinstance(self._target, PilotTarget):
            await self._target.close()

    async def list_jobs(self) -> Any:
        return [(job.ref, job.metadata) for job in await self._target.list_jobs()]

    async def clean_up(self, jobs: list[Any]) -> Any:
        return await _gather_errors(self._target.clean_up(JobHandle(codec.decode_ref(ref), "")) for ref in jobs)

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

    async def inspect(self, inputs: list[Any], roots: list[str] | None, host: str) -> Any:
        reader = SourceReader(self._get_access(roots), self._digests)
        return [entry[:-1] for entry in await self._run(reader.list_absolute, AbsoluteInputs(*inputs), host)]

    async def hash_programs(self, names: list[str], path: str, setup: list[str], first_dir: str) -> Any:
        found = await self._run(hash_programs, names, path, setup, self._digests, first_dir)
        return {name: [*program] for name, program in found.items()}

    async def list_packages(self, prefix: str, *, with_sources: bool) -> Any:
        return await self._run(partial(list_packages, prefix, self._digests, with_sources=with_sources))

    async def match_paths(self, pattern: str, roots: list[str] | None) -> Any:
        def match() -> list[str]:
            access = self._get_access(roots)
            access.resolve(pattern.partition("*")[0].rpartition("/")[0] or "/")  # Do not reveal what exists there.
            paths = match_source_paths(Path("/"), pattern)
            for path in paths:
                access.resolve(path)
            return paths

        return await self._run(match)

    async def find_intact(self, project: str, keys: list[str]) -> Any:
        def is_intact(key: str) -> bool:
            with suppress(FileNotFoundError), open_store(self._site, project).open(key):
                return True
            return False

        return await self._run(lambda: [*filter(is_intact, keys)])

    async def add_host_files(self, project: str, entries: list[Any]) -> None:
        def add() -> None:
            store = open_store(self._site, project)
            files = [*map(Entry._make, entries)]
            for entry in files:
                with suppress(FileNotFoundError), store.open(entry.key):
                    continue
                with open_regular_file(Path(entry.source)) as file:
                    store.add_copy(entry, file.fileno())
            store.sync(entry.key for entry in files)

        await self._run(add)

    def _get_access(self, roots: list[str] | None) -> LocalAccess:
        if roots is None:
            return LocalAccess(trusts_workflows=True)
        forbidden = (self._site.root.resolve(),)
        return LocalAccess(tuple(map(Path, roots)), forbidden=forbidden, setting="WARRENER_STAGE_SFTP")

    async def fill(self, ref: list[Any], project: str, plan: list[Any], owner: str) -> Any:
        def fill() -> list[str]:
            register_owner(self._site, owner)
            if not self._has_own_format:
                mark_site_format(self._site.root)
            with self._open_workspace(ref, project) as workspace:
                try:
                    return [*workspace.fill(WorkspacePlan.from_json(plan))]
                except OSError:
                    workspace.remove()  # On a full disk, jobs that need less space can then go on.
                    raise

        return await self._run(fill)

    async def survey_site(self, project: str, owner: str) -> Any:
        survey = await self._run(survey_site, self._site, project, owner)
        if (self._site.root / SITE_ID_FILE).exists():
            survey.other_owners.append("a site that has workers of its own")
        return survey

    async def clean_site(self, plan: list[Any]) -> Any:
        return await self._run(clean_site, self._site, SiteCleanupPlan(*plan))

    async def measure_site(self, project: str, runs: list[str], *, has_shared: bool) -> Any:
        return await self._run(lambda: measure_site(self._site, project, runs, has_shared=has_shared))

    async def collect(self, ref: list[Any], project: str) -> Any:
        return await self._run(self._use_workspace, ref, project, Workspace.collect)

    async def keep_failed(self, ref: list[Any], project: str, tails: list[str]) -> Any:
        return await self._run(self._use_workspace, ref, project, lambda workspace: workspace.keep_failed(tails))

    async def remove(self, ref: list[Any]) -> None:
        with suppress(FencedError):  # The directory belongs to the worker that has taken over.
            await asyncio.get_running_loop().run_in_executor(
                self._removal_pool, self._use_workspace, ref, DEFAULT_PROJECT, Workspace.remove
            )

    def _use_workspace(self, ref: list[Any], project: str, operation: Callable[[Workspace], Any]) -> Any:
        with self._open_workspace(ref, project) as workspace:
            return operation(workspace)

    @contextmanager
    def _open_workspace(self, fields: list[Any], project: str) -> Iterator[Workspace]:
        """Yield an attempt's directory. Raise `FencedError` if a standby worker has replaced the caller.

        After a disconnect, the previous helper may still be working on the same request, so the directory is locked.
        """
        ref = codec.decode_ref(fields)
        offset = zlib.crc32(ref.file_name.encode()) >> 1
        with lock(ref):
            with suppress(OSError):  # Some cluster file systems have no locks.
                fcntl.lockf(self._lock_file, fcntl.LOCK_EX, 1, offset)
            try:
                self._lease_dir.raise_if_fenced()
                yield Workspace(self._site, ref, project)
            finally:
                with suppress(OSError):
                    fcntl.lockf(self._lock_file, fcntl.LOCK_UN, 1, offset)

    @cached_property
    def _lock_file(self) -> int:
        return os.open(self._site.root / "work.lock", os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)

    def _create_reader(self, ref: list[Any], position: list[Any] | None) -> LocalOutputReader:
        reader = LocalOutputReader(self._target.get_attempt_dir(codec.decode_ref(ref)))
        if position is not None:
            reader.position = position
        return reader


async def _gather_errors(calls: Iterable[Awaitable[None]]) -> list[str | None]:
    """Await calls concurrently, and return the error message of each one, or `None` if it has succeeded."""
    return [None if error is None else str(error) for error in await asyncio.gather(*calls, return_exceptions=True)]
