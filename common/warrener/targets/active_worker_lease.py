"""Records at the target which of several workers with the same name is active, and fences the others.

    failover/<worker>/7/         the fencing token: a worker with this name has become active seven times
    failover/<worker>/heartbeat  the active worker's record; runners use it to detect that their worker is gone
    failover/<worker>/standbys/  the hosts of the standby workers

A worker takes the next token by renaming the directory of the previous one. Only one worker can succeed at this, even
on NFS. All operations work on a full disk, because the active worker must still be able to report results and remove
files in order to free space.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import re
import secrets
import threading
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from warrener.core.errors import FencedError
from warrener.fs.safe_io import open_directory, open_for_append, read_regular_file, write_atomically
from warrener.targets.base import FailoverHeartbeatRecord

_MAX_RECORD_BYTES = 1024 * 1024
_MISSING_RECORD_ERRNOS = frozenset({errno.ENOENT, errno.EINVAL, errno.EFBIG, errno.ELOOP})
"""Errors that mean that the record is missing, or that a job has replaced it with something else."""
_TOKEN = re.compile(r"[1-9][0-9]{0,17}")
_STANDBY_TTL_S = 180.0
FENCED_RETRY_S = 30.0
"""The retry delay for an operation that was fenced. By then the worker will have noticed that it is no longer active.
"""


class FailoverLeaseDirectory:
    """A directory at the target through which workers with the same name elect the active one.

    `orphan_after_s` is how long a job keeps running after the active worker's last heartbeat. `None` means no limit.
    """

    def __init__(self, directory: Path, orphan_after_s: float | None = None) -> None:
        self.directory = directory.absolute()
        self.orphan_after_s = orphan_after_s
        self.token = 0
        """The fencing token that this process has acquired, or 0."""
        self._thread = ThreadPoolExecutor(1, "failover")
        """A dedicated thread. The shared ones may read large files for minutes, which must not delay heartbeats."""
        self._next_check: asyncio.Task[bool] | None = None
        self._check_lock = asyncio.Lock()
        self._read_lock = threading.Lock()
        self._started_reads = 0
        self._finished_read = 0
        """The number of the last read of the token that has succeeded. Its result is `_latest_token`."""
        self._latest_token = 0

    async def read_active_record(self, host: str) -> FailoverHeartbeatRecord:
        return await asyncio.get_running_loop().run_in_executor(self._thread, self._read_active_record, host)

    async def acquire(self, token: int) -> bool:
        return await asyncio.get_running_loop().run_in_executor(self._thread, self._acquire, token)

    async def write_active_record(self, payload: str) -> Sequence[str]:
        return await asyncio.get_running_loop().run_in_executor(self._thread, self._write_active_record, payload)

    @property
    def heartbeat_file(self) -> Path:
        """The file whose content keeps changing while the active worker is alive."""
        return self.directory / "heartbeat"

    def raise_if_fenced(self) -> None:
        """Raise `FencedError` if another process has become active since this one. May also raise `OSError`."""
        if self.token and self._read_latest_token() != self.token:
            raise FencedError("another worker with this name has taken over its jobs")

    def is_fenced(self) -> bool:
        """Return whether another process has replaced this one as the active worker.

        If the directory is unreadable, the result is `False`. That is safe, because nothing can be modified then
        either.
        """
        try:
            self.raise_if_fenced()
        except FencedError:
            return True
        except OSError:
            pass
        return False

    async def is_fenced_now(self) -> bool:
        """Return whether another process has replaced this one as the active worker, without blocking the event loop.

        The check always starts after this call. Concurrent callers share one check.
        """
        if self._next_check is None:
            self._next_check = asyncio.create_task(self._check_fenced())
        return await asyncio.shield(self._next_check)

    async def _check_fenced(self) -> bool:
        async with self._check_lock:
            self._next_check = None
            return await asyncio.to_thread(self.is_fenced)

    def _read_active_record(self, host: str) -> FailoverHeartbeatRecord:
        if host:
            self._register_standby(re.sub(r"[^\w.-]", "-", host).lstrip("."))
        payload = b""
        age_s = 0.0
        try:
            with open_directory(self.directory) as dir_fd:
                payload = read_regular_file("heartbeat", _MAX_RECORD_BYTES, dir_fd=dir_fd)
        except OSError as error:
            if error.errno not in _MISSING_RECORD_ERRNOS:
                raise
        with contextlib.suppress(OSError):
            age_s = self._probe_disk_time_s() - self.heartbeat_file.stat().st_mtime
        return FailoverHeartbeatRecord(self._read_latest_token(), payload.decode(errors="replace"), age_s)

    def _register_standby(self, name: str) -> None:
        standby_dir = self.directory / "standbys"
        with contextlib.suppress(OSError):
            standby_dir.mkdir(parents=True, exist_ok=True, mode=0o700)
            with open_directory(standby_dir) as dir_fd:
                write_atomically(dir_fd, name, b"")

    def _acquire(self, token: int) -> bool:
        token_dir = self.directory / str(token)
        try:
            if token > 1:
                token_dir.with_name(str(token - 1)).rename(token_dir)
            else:
                token_dir.mkdir(parents=True, mode=0o700)
        except (FileExistsError, FileNotFoundError):
            return False
        # The earlier directory listing may have missed a token that was being renamed.
        if self._read_latest_token() != token:
            token_dir.rmdir()
            return False
        self.token = token
        return True

    def _write_active_record(self, payload: str) -> Sequence[str]:
        self.raise_if_fenced()
        with open_directory(self.directory) as dir_fd:
            try:
                write_atomically(dir_fd, "heartbeat", payload.encode())
            except IsADirectoryError:  # A job has put a directory there.
                os.rename("heartbeat", f".{secrets.token_hex(8)}", src_dir_fd=dir_fd, dst_dir_fd=dir_fd)
                write_atomically(dir_fd, "heartbeat", payload.encode())
            except OSError:  # The disk may be full, but appending one byte usually still works.
                with open_for_append("heartbeat", dir_fd=dir_fd) as file:
                    os.write(file, b" ")  # This changes the content, and readers ignore trailing spaces.
        now_s = self.heartbeat_file.stat().st_mtime  # All these times come from the file system's clock.
        standbys = [(entry.name, entry.stat().st_mtime) for entry in (self.directory / "standbys").glob("[!.]*")]
        return sorted(name for name, at_s in standbys if now_s - at_s < _STANDBY_TTL_S)

    def _read_latest_token(self) -> int:
        """Return the highest fencing token, or 0 if there is none.

        The read always starts after this call. Concurrent threads share one, because it modifies the directory.
        """
        earlier_reads = self._started_reads
        with self._read_lock:
            if self._finished_read <= earlier_reads:
                self._started_reads += 1
                with contextlib.suppress(OSError):
                    self._probe_disk_time_s()
                try:
                    self._latest_token = max(self._list_tokens(), default=0)
                except FileNotFoundError:
                    self._latest_token = 0
                self._finished_read = self._started_reads
            return self._latest_token

    def _probe_disk_time_s(self) -> float:
        """Modify the directory so that NFS invalidates its cache, and return the file system's current time."""
        probe = self.directory / f".{secrets.token_hex(8)}"
        probe.mkdir()
        try:
            return probe.stat().st_mtime
        finally:
            probe.rmdir()

    def _list_tokens(self) -> list[int]:
        names = os.listdir(self.directory)  # noqa: PTH208 - only the names are needed
        return [int(name) for name in names if _TOKEN.fullmatch(name)]
