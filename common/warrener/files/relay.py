"""Lets every process of a site use the store of a job host, for which only that host's job worker has a login.

    <site>/remote/<store>/requests/<id>   a request; the job worker that deletes it handles it
    <site>/remote/<store>/replies/<id>    its progress, which changes every second, and then its result
    <site>/remote/<queue>.queue           the `HostRecord` of the host on which the jobs of a task queue run

Contents pass through the site's own store. Every request can be repeated, so either side may be killed at any time.
The sender withdraws a request by deleting its reply. This module also runs on SSH hosts, for cross-site jobs.
"""

from __future__ import annotations

import asyncio
import json
import os
import re
import secrets
import time
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.files.base import ProgressReporter, wait_reporter
from warrener.files.digests import read_chunks
from warrener.files.directory_store import DirectoryStore, StoredContent
from warrener.files.manifest import Entry
from warrener.files.workspace import open_store
from warrener.fs.safe_io import open_directory, open_regular_file, read_regular_file, write_atomically
from warrener.fs.site_layout import SiteLayout
from warrener.fs.threads import run_in_thread

_NAME_PATTERN = re.compile(r"\w[\w.-]*-[0-9a-f]{8}", re.ASCII)
_RESEND_AFTER_S = 10.0
_WORKER_TIMEOUT_S = 600.0
_SHORT_TIMEOUT_S = 15.0
_NOTICE_AFTER_S = 3.0
_MAX_POLL_INTERVAL_S = 0.25
_MAX_MESSAGE_BYTES = 256 * 1024 * 1024


class HostRecord(NamedTuple):
    """A job host: the name of its store, and its SSH address."""

    store: str
    host: str
    port: int | None
    user: str


class Reply(NamedTuple):
    """The state of a request.

    Attributes:
        version: Differs between any two replies, which shows that the worker is alive.
        is_final: Whether the request has ended, with `result` or `error`.
        done_bytes: How much has been transferred.
        waiting: Why the host cannot be reached at the moment.
        cause: The `FailureCause` of `error`, unless that is an `OSError`.
    """

    version: str
    is_final: bool = False
    done_bytes: int = 0
    waiting: str = ""
    result: Any = None
    error: str = ""
    cause: str = ""


class RelayedStore:
    """A `ContentStore` whose operations the job worker of its host performs.

    The methods wait while the host is unreachable, and raise `OSError` after ten minutes without that worker. Without
    `can_wait`, they raise it at once in the first case, and after a few seconds in the second.
    """

    def __init__(self, site: SiteLayout, project: str, name: str, *, can_wait: bool = True) -> None:
        self.name = name
        self.host = name.rpartition("-")[0]
        self._directory = site.remote_dir / name
        self._project = project
        self._local = open_store(site, project)
        self._can_wait = can_wait

    async def find_missing(self, keys: Collection[str]) -> set[str]:
        return {*await self._request("find_missing", [*keys])}

    async def put(self, files: Mapping[str, Path], on_progress: ProgressReporter) -> None:
        def copy() -> None:
            for key, path in files.items():
                with open_regular_file(path) as file:
                    if path != self._local.get_path(key):
                        self._local.receive(key, read_chunks(file.fileno()))

        await run_in_thread(copy)
        await self._request("put", [*files], on_progress)

    async def get(self, keys: Collection[str], into: DirectoryStore, on_progress: ProgressReporter) -> set[str]:
        def copy() -> None:
            for key in {*keys} - missing:
                with self._local.open(key) as descriptor:
                    into.receive(key, read_chunks(descriptor))

        missing = {*await self._request("get", [*keys], on_progress)}
        if into.root != self._local.root:
            await run_in_thread(copy)
        return missing

    async def list_contents(self) -> Sequence[StoredContent]:
        return [*map(StoredContent._make, await self._request("list_contents", []))]

    async def delete(self, keys: Collection[str]) -> None:
        await self._request("delete", [*keys])

    async def match_paths(self, pattern: str) -> list[str]:
        """Return the paths on the host that match an absolute pattern. Raise `TaskFailedError` for a forbidden one."""
        return [*await self._request("match_paths", [pattern])]

    async def locate(self, keys: Collection[str]) -> dict[str, str]:
        """Return the path on the host of each content that is intact there."""
        return dict(await self._request("locate", [*keys]))

    async def add_host_files(self, entries: Sequence[Entry]) -> None:
        """Store copies of files that are on the host, at the `source` of each entry."""
        await self._request("add_host_files", [*entries])

    async def _request(self, method: str, args: list[Any], on_progress: ProgressReporter = lambda _: None) -> Any:
        name = secrets.token_hex(8)
        request_path = self._directory / "requests" / name
        reply_path = self._directory / "replies" / name
        report_wait = wait_reporter.get()
        reason = ""
        last = Reply("")
        delay_s = 0.005
        answered_s = time.monotonic()
        resend_at_s = 0.0
        try:
            while not last.is_final:
                if time.monotonic() >= resend_at_s:
                    await run_in_thread(write_message, request_path, [method, self._project, args])
                    resend_at_s = time.monotonic() + _RESEND_AFTER_S
                delay_s = min(1.3 * delay_s, _MAX_POLL_INTERVAL_S)
                await asyncio.sleep(delay_s)
                if (found := await run_in_thread(read_message, reply_path)) and found[0] != last.version:
                    on_progress(max(0, Reply(*found).done_bytes - last.done_bytes))
                    last = Reply(*found)
                    answered_s = time.monotonic()
                    resend_at_s = time.monotonic() + _RESEND_AFTER_S
                if (obstacle := self._find_obstacle(last, time.monotonic() - answered_s)) != reason:
                    reason = obstacle
                    report_wait(reason)
        finally:
            for path in (request_path, reply_path):
                with suppress(OSError):
                    path.unlink()
        if last.error:
            raise TaskFailedError(FailureCause(last.cause), last.error) if last.cause else OSError(last.error)
        return last.result

    def _find_obstacle(self, reply: Reply, silent_s: float) -> str:
        """Return what a request is waiting for. Raise `OSError` if it must not wait any longer."""
        if silent_s > (_WORKER_TIMEOUT_S if self._can_wait else _SHORT_TIMEOUT_S):
            raise OSError(f"the data is on {self.host}, but the job worker for that host is not running; start it")
        if reply.waiting and not self._can_wait:
            raise OSError(reply.waiting)
        return f"waiting for the job worker of {self.host}" if silent_s > _NOTICE_AFTER_S else reply.waiting


def open_relayed_store(site: SiteLayout, project: str, name: str) -> RelayedStore | None:
    """Return the store with a name, or None if no job worker of a site has ever had it."""
    is_known = _NAME_PATTERN.fullmatch(name) and (site.remote_dir / name).is_dir()
    return RelayedStore(site, project, name) if is_known else None


def register_host(site: SiteLayout, task_queues: Iterable[str], record: HostRecord | None) -> None:
    """Record where the jobs of some task queues run. None means that they have no store of their own. This blocks."""
    if record is not None:
        for name in ("requests", "replies"):
            (site.remote_dir / record.store / name).mkdir(mode=0o700, parents=True, exist_ok=True)
    for path in (site.remote_dir / f"{queue}.queue" for queue in task_queues):
        if record is None:
            path.unlink(missing_ok=True)
        else:
            write_message(path, record)


def list_hosts(site: SiteLayout) -> dict[str, HostRecord]:
    """Return the host of each task queue whose jobs have a store of their own, the latest first. This blocks."""
    paths = sorted(site.remote_dir.glob("*.queue"), key=os.path.getmtime, reverse=True)
    return {path.stem: HostRecord(*found) for path in paths if (found := read_message(path))}


def list_requests(site: SiteLayout, store: str) -> list[Path]:
    """Return the requests for a store that no worker has taken. This blocks."""
    return [*(site.remote_dir / store / "requests").glob("[!.]*")]


def read_message(path: Path) -> Any:
    """Return the JSON value in a file, or None if there is none."""
    try:
        return json.loads(read_regular_file(path, _MAX_MESSAGE_BYTES))
    except (OSError, ValueError, RecursionError):
        return None


def write_message(path: Path, content: object) -> None:
    """Replace a file with a JSON value. Raises `OSError`."""
    with open_directory(path.parent) as dir_fd:
        write_atomically(dir_fd, path.name, json.dumps(content).encode())
