"""The helper that runs at a run's site and serves the run directory to its cross-site jobs.

A cross-site job also gets a private directory at the run's site, as if it ran there. Its outputs are therefore
committed by the same steps as those of any other job, and a later attempt fences it in the same way, no matter where
that attempt runs. Every request is idempotent.

    work/<attempt>/lock          created only by `prepare`, so it is missing once a later attempt has started
    work/<attempt>/.<name>.part  an output that is being uploaded
    work/<attempt>/<name>.source a symlink to an input from the workflow's directory
"""

from __future__ import annotations

import asyncio
import fcntl
import hashlib
import os
import shutil
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path, PurePosixPath
from typing import Any, Final

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.ids import AttemptRef
from warrener.core.sizes import format_binary_size
from warrener.fs.job_files import (
    JobFile,
    StatSignature,
    collect_files,
    copy_if_identical,
    create_entry,
    hash_file,
    is_disk_full,
    open_parent,
    set_mode,
)
from warrener.fs.remote_files import download_remote_files
from warrener.fs.safe_io import open_directory, open_regular_file, read_regular_file
from warrener.fs.site_layout import SITE_ID_FILE, SiteLayout
from warrener.fs.source_copies import is_source_copy
from warrener.fs.work_directory import AttemptWorkDirectory, build_superseded_error
from warrener.targets.base import DiskFullError
from warrener.workflows.job_inputs import answer_source_query
from warrener_plugins.hpc.remote import codec
from warrener_plugins.hpc.remote.file_cache import read_file_chunk
from warrener_plugins.hpc.remote.rpc_server import serve_rpc

_WRITE_FLAGS: Final = os.O_WRONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC


def main(options: dict[str, Any]) -> None:
    """Serve requests on the standard streams."""
    serve_rpc(RunDirectoryRpcHandler(SiteLayout(options["site"], Path(options["root"]))))


class RunDirectoryRpcHandler:
    """Serves a site's run directories to jobs that run at other sites. Each public method is one RPC method."""

    def __init__(self, site: SiteLayout) -> None:
        self._site = site
        self._digests: dict[StatSignature, str] = {}
        self._probe_pool = ThreadPoolExecutor(1)
        """A dedicated thread.

        The shared ones may all be reading large files, and the worker would consider the helper dead.
        """

    async def get_site_dir_id(self) -> str:
        """Return the unique ID of the site directory, or an empty string if it has none.

        Raises:
            TaskFailedError: If the site belongs to a different user.
        """
        return await asyncio.get_running_loop().run_in_executor(self._probe_pool, self._read_site_dir_id)

    async def step(self, name: str, ref: list[Any], project: str, args: list[Any]) -> Any:
        """Run the file operation `name`, such as `read` or `commit`, for an attempt. See `_CrossSiteAttemptFiles`."""
        steps = _CrossSiteAttemptFiles(self._site, codec.decode_ref(ref), project, self._digests)
        try:
            return await asyncio.to_thread(getattr(steps, name), *args)
        except OSError as error:
            if is_disk_full(error):
                raise DiskFullError(
                    f"the disk or the quota of site {self._site.name} is full: {error.strerror or error}"
                ) from error
            raise

    def _read_site_dir_id(self) -> str:
        file = self._site.root / SITE_ID_FILE
        if not file.exists():
            return ""
        if file.stat().st_uid != os.getuid():
            message = (
                f"WARRENER_OTHER_SITES logs in to site {self._site.name} as a different user than the site's "
                "workers run as"
            )
            raise TaskFailedError(FailureCause.REJECTED, message)
        return read_regular_file(file, 100).decode(errors="replace").strip()


class _CrossSiteAttemptFiles:
    """Reads the inputs and stores the outputs of one attempt that runs at another site.

    The methods are listed in the order in which they are called. All of them block on disk I/O.
    """

    def __init__(self, site: SiteLayout, ref: AttemptRef, project: str, digests: dict[StatSignature, str]) -> None:
        self._work_dir, self._run_dir = AttemptWorkDirectory(site.work_dir, ref), site.get_run_dir(ref.run, project)
        self._site, self._digests = site, digests

    def prepare(self, names: list[str], iteration: int) -> list[JobFile]:
        """Create the attempt's private directory, and return its input files with their digests.

        This also prevents the task's earlier attempts from storing their outputs.
        """
        if not os.path.lexists(self._work_dir.directory / "lock"):
            self._work_dir.prepare(self._run_dir, iteration)
            (self._work_dir.directory / "lock").touch(0o600)
        asyncio.run(download_remote_files(self._site, self._run_dir, names))
        files = collect_files(self._run_dir, names, exclude=lambda file: is_source_copy(self._run_dir, file.name))
        return [hash_file(self._run_dir, file, self._digests) for file in files.values()]

    def list_sources(self, query: dict[str, Any]) -> list[JobFile]:
        """Return the job's inputs from the workflow's directory with their digests, and let `read` serve them."""
        sources = answer_source_query(query, self._run_dir, self._site.root)
        for source in sources:
            link = self._get_source_link(source.file.name)
            link.unlink(missing_ok=True)
            link.symlink_to(source.path)
        # Asking the file system for its time would touch the user's directory.
        hashed = (
            hash_file(path.parent, file._replace(name=path.name), self._digests, now_s=time.time())._replace(
                name=file.name
            )
            for file, path, *_ in sources
        )
        return list(hashed)

    def read(self, name: str, at: int, max_bytes: int) -> bytes:
        directory = self._run_dir
        with suppress(FileNotFoundError):
            source = self._get_source_link(name).readlink()
            directory, name = source.parent, source.name
        return read_file_chunk(directory, name, at, max_bytes)

    def _get_source_link(self, name: str) -> Path:
        return self._work_dir.directory / f"{hashlib.sha256(os.fsencode(name)).hexdigest()}.source"

    def list_missing(self, raw_files: list[Any]) -> dict[str, int]:
        """Return the outputs that still have to be uploaded, each with the number of bytes received so far."""
        with self._lock_work_dir():
            files = [] if self._work_dir.is_committing else [JobFile(*file) for file in raw_files]
            missing = {file: at for file in files if (at := self._get_received_bytes(file)) is not None}
            incoming_bytes, disk = (
                sum(file.size_bytes - at for file, at in missing.items()),
                shutil.disk_usage(self._site.work_dir),
            )
        if 0 < disk.total < incoming_bytes:
            raise OSError(
                f"the files need {format_binary_size(incoming_bytes)}, "
                f"but the disk's total size is {format_binary_size(disk.total)}"
            )
        if disk.total and disk.free < incoming_bytes:
            free = format_binary_size(disk.free)
            raise DiskFullError(f"{free} free at site {self._site.name}, {format_binary_size(incoming_bytes)} needed")
        return {file.name: at for file, at in missing.items()}

    def write(self, raw_file: list[Any], at: int, chunk: bytes) -> None:
        """Write a chunk of an output. After the last chunk, keep the file if its digest matches, or else delete it."""
        file = JobFile(*raw_file)
        part = _get_partial_file(file)
        with self._lock_work_dir() as directory:
            try:
                with os.fdopen(os.open(part.name, _WRITE_FLAGS | os.O_CREAT, 0o600, dir_fd=directory), "wb") as opened:
                    opened.seek(at)
                    opened.write(chunk)
            except OSError:
                # Otherwise two partial files could fill the disk and wait for each other forever.
                self._delete_partial(part)
                raise
            if at + len(chunk) < file.size_bytes:
                return
            if hash_file(self._work_dir.directory, part).sha256 == file.sha256:
                self._commit_file(part, file)
            self._delete_partial(part)

    def commit(self, names: list[str], input_names: list[str], iteration: int) -> None:
        with self._lock_work_dir():
            self._work_dir.commit_outputs(names, self._run_dir, inputs=input_names, iteration=iteration)

    def remove(self, with_outputs: bool) -> None:  # noqa: FBT001 - RPC arguments are positional
        with suppress(TaskFailedError), self._lock_work_dir():
            self._work_dir.roll_back_outputs(self._run_dir, include_complete=with_outputs)
            (self._work_dir.directory / "lock").unlink()
        self._work_dir.remove()

    def _get_received_bytes(self, file: JobFile) -> int | None:
        """Return how many bytes of an output have arrived, or `None` if it is complete.

        If the run directory already has an identical file, it is copied from there and counts as complete.
        """
        if file.kind != "file":
            create_entry(self._work_dir.files_dir, file)
        if os.path.lexists(self._work_dir.files_dir / file.name):
            return None
        part = _get_partial_file(file)
        with suppress(FileNotFoundError):
            return min(file.size_bytes, (self._work_dir.directory / part.name).lstat().st_size)
        try:
            if not copy_if_identical(self._run_dir, file.name, self._work_dir.directory, part):
                return 0
            self._commit_file(part, file)
        finally:
            self._delete_partial(part)
        return None

    def _commit_file(self, part: JobFile, file: JobFile) -> None:
        set_mode(self._work_dir.directory, part)
        with open_regular_file(self._work_dir.directory / part.name) as source:
            os.fsync(source.fileno())
        with open_parent(self._work_dir.files_dir, file.name, create=True) as above:
            os.rename(self._work_dir.directory / part.name, PurePosixPath(file.name).name, dst_dir_fd=above)

    def _delete_partial(self, part: JobFile) -> None:
        (self._work_dir.directory / part.name).unlink(missing_ok=True)

    @contextmanager
    def _lock_work_dir(self) -> Iterator[int]:
        """Lock the attempt's directory and yield its descriptor.

        This waits for any operation that is still running from before a disconnect.

        Raises:
            TaskFailedError: If a later attempt has fenced this one.
        """
        try:
            with (
                open_directory(self._work_dir.directory) as directory,
                os.fdopen(os.open("lock", _WRITE_FLAGS, dir_fd=directory), "wb") as lock,
            ):
                with suppress(OSError):  # Some file systems do not support locks.
                    fcntl.flock(lock, fcntl.LOCK_EX)
                os.lstat("lock", dir_fd=directory)
                yield directory
        except FileNotFoundError:
            if (self._work_dir.directory / "lock").exists():
                raise
            raise build_superseded_error() from None


def _get_partial_file(file: JobFile) -> JobFile:
    return file._replace(name=f".{hashlib.sha256(f'{file.sha256} {file.name}'.encode()).hexdigest()[:32]}.part")
