"""Lets every process of a site use the files that are kept on remote targets. See `remote_links.py`.

    <site>/remote/<store>/target                 says where the store is
    <site>/remote/<store>/heartbeat              names the job worker that answers requests, and is rewritten regularly
    <site>/remote/<store>/links/<token>.<inode>  a hard link to each remote link
    <site>/remote/<store>/requests/<id>          a request, which its sender touches while it waits
    <site>/remote/<store>/replies/<id>           its progress, and then its result

The file system counts the references: when an entry of `links` is the last name of its symlink, no run needs the file
any more, and the host may delete it. Reruns, temporary outputs and site cleanup therefore need not know about hosts.

Only a target's job worker has the login for its host. Other workers and the gateway ask it through the site's
directory, which they share in any case. Every request can be repeated, so either side may be killed at any time.
"""

from __future__ import annotations

import asyncio
import glob
import hashlib
import json
import os
import secrets
import time
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import Any, NamedTuple

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.fs.job_files import JobFile, WaitReporter, open_parent
from warrener.fs.project_roots import current_project
from warrener.fs.remote_links import DOWNLOADS_DIR, RemoteLink, get_download_record, lock_remote_link, read_remote_link
from warrener.fs.safe_io import get_filesystem_time_s, open_directory, read_regular_file, write_atomically
from warrener.fs.site_layout import SiteLayout
from warrener.fs.threads import run_in_thread

MAX_EAGER_BYTES = 256 * 1024
"""A job's smallest outputs are downloaded at once, up to this total, so that summaries and logs are at hand."""
_HEARTBEAT_TIMEOUT_S = 20.0
_ABANDONED_AFTER_S = 90.0
_WORKER_TIMEOUT_S, _SHORT_TIMEOUT_S = 600.0, 15.0
_MAX_POLL_INTERVAL_S = 0.5
_MAX_MESSAGE_BYTES = 64 * 1024 * 1024


class StoreTarget(NamedTuple):
    """The host and the account of a store, and the task queues of the jobs that have used it, the latest first."""

    host: str
    port: int | None
    user: str
    task_queues: list[str]


class StoreReply(NamedTuple):
    """The state of a request. `waiting` is its progress, or empty if it has ended with `result` or `error`."""

    waiting: str = ""
    result: Any = None
    error: str = ""
    cause: str = FailureCause.ERROR


class RemoteStore:
    """A site's records of the files that one account keeps on one host. All methods but `ask` block on disk I/O."""

    def __init__(self, site: SiteLayout, name: str) -> None:
        self.site, self.name, self._directory = site, name, site.remote_dir / name
        self.host = name.rpartition("-")[0]

    def register(self, target: StoreTarget) -> None:
        """Create the store's directories, and record where it is."""
        for name in ("links", "requests", "replies"):
            (self._directory / name).mkdir(mode=0o700, parents=True, exist_ok=True)
        earlier = (self.read_target() or target).task_queues
        self._write("target", target._replace(task_queues=[*dict.fromkeys([*target.task_queues, *earlier])]))

    def read_target(self) -> StoreTarget | None:
        """Return where the store is, or None if that is not recorded."""
        found = self._read("target")
        return None if found is None else StoreTarget(*found)

    def get_server(self) -> str | None:
        """Return the worker that answers requests, or None if there is none."""
        return self._read("heartbeat") if self._get_age_s("heartbeat") < _HEARTBEAT_TIMEOUT_S else None

    def is_active(self) -> bool:
        """Return whether a worker answers requests, or is just starting."""
        return self.get_server() is not None or self.get_registration_age_s() < _HEARTBEAT_TIMEOUT_S

    def get_registration_age_s(self) -> float:
        """Return the time since the last call of `register`."""
        return self._get_age_s("target")

    def write_heartbeat(self, server: str | None) -> None:
        """Record which worker answers requests."""
        self._write("heartbeat", server)

    def create_link(self, directory: Path, file: JobFile, run: str) -> RemoteLink:
        """Create a remote link for a file with a digest, replacing any file at its path. Raises `OSError`."""
        link = RemoteLink(self.name, file.sha256, f"{run}-{secrets.token_hex(8)}", file.size_bytes, file.mode)
        base = PurePosixPath(file.name).name
        with open_parent(directory, file.name, create=True) as parent_fd:
            with suppress(FileNotFoundError):
                os.unlink(base, dir_fd=parent_fd)
            os.symlink(str(link), base, dir_fd=parent_fd)
            record = self._directory / "links" / f"{link.token}.{os.lstat(base, dir_fd=parent_fd).st_ino}"
            os.link(base, record, src_dir_fd=parent_fd, follow_symlinks=False)
        return link

    def has_created(self, link: RemoteLink, inode: int) -> bool:
        """Return whether the symlink with this inode comes from `create_link`, and not from a job."""
        return read_remote_link(self._directory / "links" / f"{link.token}.{inode}") == link

    def list_unused_links(self) -> dict[Path, RemoteLink]:
        """Return the records of the links that no longer exist anywhere else."""
        unused = {}
        for record in (self._directory / "links").glob("*"):
            with suppress(FileNotFoundError):
                stats = record.lstat()
                # In a copy of the site, the inode differs, and the number of names means nothing.
                if stats.st_nlink == 1 and record.suffix == f".{stats.st_ino}" and (link := read_remote_link(record)):
                    unused[record] = link
        return unused

    def poll(self, request: Mapping[str, Any]) -> StoreReply | None:
        """Send or renew a request. Return its state, or None if no worker is handling it."""
        name = _get_request_name(request)
        reply = None if (found := self._read(f"replies/{name}")) is None else StoreReply(*found)
        if reply is not None and not reply.waiting:
            self._withdraw(name)
            return reply
        try:
            os.utime(self._directory / "requests" / name)
        except FileNotFoundError:
            self._write(f"requests/{name}", request)
        return reply if self._get_age_s(f"replies/{name}") < _HEARTBEAT_TIMEOUT_S else None

    async def request(
        self, method: str, report_wait: WaitReporter = lambda _: None, *, wait_for_host: bool = True, **params: Any
    ) -> Any:
        """Have the store's job worker do something, and return the result.

        With `wait_for_host`, it waits while the host is unreachable, and for ten minutes if there is no such worker.

        Raises:
            TaskFailedError: If that fails. The cause is `STAGE` if the host is unavailable or full.
        """
        request = {"method": method, "params": params, "wait_for_host": wait_for_host, "nonce": secrets.token_hex(8)}
        request["project"] = current_project.get()
        delay_s, answered_s = 0.01, time.monotonic()
        try:
            while (reply := await run_in_thread(self.poll, request)) is None or reply.waiting:
                answered_s = time.monotonic() if reply else answered_s
                if time.monotonic() - answered_s > (_WORKER_TIMEOUT_S if wait_for_host else _SHORT_TIMEOUT_S):
                    raise TaskFailedError(FailureCause.STAGE, self.describe_absence())
                report_wait(reply.waiting if reply else f"waiting for the job worker of {self.host} to provide files")
                await asyncio.sleep(delay_s := min(1.5 * delay_s, _MAX_POLL_INTERVAL_S))
        except OSError as error:
            raise TaskFailedError(FailureCause.STAGE, f"cannot request files from {self.host}: {error}") from error
        finally:
            report_wait("")
            await run_in_thread(self._withdraw, _get_request_name(request))
        if reply.error:
            raise TaskFailedError(FailureCause(reply.cause), reply.error)
        return reply.result

    def describe_absence(self) -> str:
        """Return the error message for a request that no worker answers."""
        return f"the data is on {self.host}, but the job worker for that host is not running; start it, and try again"

    def list_requests(self) -> list[str]:
        """Return the names of the requests whose senders are waiting, and delete the others."""
        names = [path.name for path in (self._directory / "requests").glob("[!.]*")]
        abandoned = [name for name in names if self._get_age_s(f"requests/{name}") > _ABANDONED_AFTER_S]
        for name in abandoned:
            self._withdraw(name)
        return [name for name in names if name not in abandoned]

    def read_request(self, name: str) -> Any:
        """Return a request, or None if it has been answered or withdrawn."""
        reply = self._read(f"replies/{name}")
        return self._read(f"requests/{name}") if reply is None or StoreReply(*reply).waiting else None

    def reply(self, name: str, reply: StoreReply) -> None:
        """Report the progress or the end of a request."""
        self._write(f"replies/{name}", reply)
        if not (self._directory / "requests" / name).exists():
            self._withdraw(name)

    def _withdraw(self, name: str) -> None:
        for directory in ("requests", "replies"):
            with suppress(OSError):
                (self._directory / directory / name).unlink()

    def _get_age_s(self, name: str) -> float:
        try:
            return -(self._directory / name).lstat().st_mtime + get_filesystem_time_s(self._directory)
        except OSError:
            return float("inf")

    def _read(self, name: str) -> Any:
        try:
            return json.loads(read_regular_file(self._directory / name, _MAX_MESSAGE_BYTES))
        except (OSError, ValueError, RecursionError):
            return None

    def _write(self, name: str, content: object) -> None:
        with open_parent(self._directory, name) as dir_fd:
            write_atomically(dir_fd, PurePosixPath(name).name, json.dumps(content).encode())


def _get_request_name(request: Mapping[str, Any]) -> str:
    return hashlib.sha256(json.dumps(request).encode()).hexdigest()[:32]


def has_stores(site: SiteLayout) -> bool:
    """Return whether a site has ever had a remote target. This is one system call, and needs no thread."""
    return os.path.lexists(site.remote_dir)


def list_stores(site: SiteLayout) -> list[RemoteStore]:
    """Return the stores that a site has used, starting with the one that was registered last."""
    stores = [RemoteStore(site, path.name) for path in site.remote_dir.glob("[!.]*")]
    return sorted(stores, key=RemoteStore.get_registration_age_s)


def find_store(site: SiteLayout, task_queue: str) -> RemoteStore | None:
    """Return the store of the host on which the jobs of a task queue run, or None if they see the site's files."""
    for store in list_stores(site):
        if (target := store.read_target()) is not None and task_queue in target.task_queues:
            # The worker of the default queue, which has no target name, may have been replaced with a local one.
            return store if "." in task_queue or store.is_active() else None
    return None


def iter_remote_links(run_dir: Path, patterns: Iterable[str]) -> Iterator[tuple[str, RemoteLink]]:
    """Yield the remote links at and below some paths of a run directory, and those that symlinks there lead to.

    In `patterns`, `*` matches any characters except `/`, and `.` is the whole directory.
    """
    root, seen = run_dir.parent.resolve() / run_dir.name, set[Path]()
    escaped = ("*".join(map(glob.escape, pattern.split("*"))) for pattern in patterns)
    pending = [root / name for pattern in escaped for name in glob.glob(pattern, root_dir=root)]  # noqa: PTH207
    while pending:
        path = pending.pop()
        path = Path(os.path.normpath(Path(os.path.realpath(path.parent), path.name)))
        if path in seen or not path.is_relative_to(root) or path.name == DOWNLOADS_DIR:
            continue
        seen.add(path)
        if (link := read_remote_link(path)) is not None:
            yield str(path.relative_to(root)), link
            continue
        with suppress(OSError):
            pending += [path.parent / path.readlink()] if path.is_symlink() else path.iterdir()


async def download_remote_files(
    site: SiteLayout, run_dir: Path, patterns: Iterable[str], report_wait: WaitReporter = lambda _: None
) -> None:
    """Replace the remote links that `iter_remote_links` finds with their files.

    Raises:
        TaskFailedError: If a file is no longer on its host, or cannot be downloaded.
    """
    if not has_stores(site):
        return
    names = defaultdict[str, list[str]](list)
    for name, link in await run_in_thread(lambda: sorted(iter_remote_links(run_dir, patterns))):
        names[link.store].append(name)
    for store, wanted in names.items():
        directory = str(run_dir.relative_to(site.root))
        await RemoteStore(site, store).request("download", report_wait, directory=directory, names=wanted)


def install_download(run_dir: Path, name: str, link: RemoteLink) -> None:
    """Replace a remote link with the verified file `DOWNLOADS_DIR/<token>`, or discard that if the link is gone."""
    base, own = PurePosixPath(name).name, secrets.token_hex(8)
    with suppress(FileNotFoundError), open_directory(run_dir / DOWNLOADS_DIR) as downloads:
        # During a failover, a second worker may be downloading the same file.
        os.rename(link.token, own, src_dir_fd=downloads, dst_dir_fd=downloads)
        try:
            with open_parent(run_dir, name) as parent_fd:
                lock_remote_link(parent_fd, base)
                if read_remote_link(base, parent_fd) == link:
                    modified_ns = os.lstat(base, dir_fd=parent_fd).st_mtime_ns
                    os.utime(own, ns=(modified_ns, modified_ns), dir_fd=downloads, follow_symlinks=False)
                    record = get_download_record(run_dir, os.lstat(own, dir_fd=downloads)).name
                    with suppress(FileNotFoundError):
                        os.unlink(record, dir_fd=downloads)
                    os.link(base, record, src_dir_fd=parent_fd, dst_dir_fd=downloads, follow_symlinks=False)
                    os.rename(own, base, src_dir_fd=downloads, dst_dir_fd=parent_fd)
        finally:
            os.unlink(own, dir_fd=downloads)
