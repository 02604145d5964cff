"""The place of jobs knows which worker of a name acts there: its keeper. Others of that name can change nothing.

    keepers/<worker>/7/       the name was taken for the seventh time
    keepers/<worker>/alive    the last words of the keeper; runners see by them whether anybody looks after their jobs
    keepers/<worker>/by/      the hosts of the workers that stand by

The next number is taken by renaming the folder of the last one, which only one can do, also on NFS. All of this works
on a full disk: a keeper has to report ends there and to remove files, so that there is room again.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import re
import secrets
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from warrener.core.errors import FencedError
from warrener.fs.safe_io import open_directory, open_for_append, read_regular_file, write_atomically
from warrener.targets.base import ActiveWorkerRecord

_MAX_RECORD_BYTES = 1024 * 1024
_MISSING_RECORD_ERRNOS = frozenset({errno.ENOENT, errno.EINVAL, errno.EFBIG, errno.ELOOP})
"""Errors that say that the last words are missing, or that a job has put something in their place."""
_TOKEN = re.compile(r"[1-9][0-9]{0,17}")
_STANDBY_TTL_S = 180.0
FENCED_RETRY_S = 30.0
"""When to try again what the keeper of the jobs may do only; by then its worker has heard that it is none."""


class FailoverLeaseDirectory:
    """The folder of a worker's name, as one process with that name sees it.

    `orphan_after_s`: how long a job goes on whose keeper is silent; None: to its end.
    """

    def __init__(self, directory: Path, orphan_after_s: float | None = None) -> None:
        self.directory, self.orphan_after_s = directory.absolute(), orphan_after_s
        self.token = 0
        """The number that this process has taken."""
        self._thread = ThreadPoolExecutor(1, "keeper")
        """Its own: the common ones may read large files for minutes, and a keeper must not be silent for that."""
        self._next_check: asyncio.Task[bool] | None = None
        self._check_lock = asyncio.Lock()

    async def read_active_record(self, host: str) -> ActiveWorkerRecord:
        return await asyncio.get_running_loop().run_in_executor(self._thread, self._read_active_record, host)

    async def acquire(self, token: int) -> bool:
        return await asyncio.get_running_loop().run_in_executor(self._thread, self._acquire, token)

    async def write_active_record(self, payload: str) -> Sequence[str]:
        return await asyncio.get_running_loop().run_in_executor(self._thread, self._write_active_record, payload)

    @property
    def heartbeat_file(self) -> Path:
        """The file whose content changes as long as the keeper lives."""
        return self.directory / "alive"

    def raise_if_fenced(self) -> None:
        """Raise Fenced if another process has taken the name since; raises OSError, too."""
        if self.token and self._read_latest_token() != self.token:
            raise FencedError("another worker of this name has taken over its jobs")

    def is_fenced(self) -> bool:
        """Tell whether another process has taken the name. Where that cannot be read, nothing can be changed either."""
        try:
            self.raise_if_fenced()
        except FencedError:
            return True
        except OSError:
            pass
        return False

    async def is_fenced_now(self) -> bool:
        """Tell the same by a look that begins after this call. Callers that come together share one."""
        if self._next_check is None:
            self._next_check = asyncio.create_task(self._check_fenced())
        return await asyncio.shield(self._next_check)

    async def _check_fenced(self) -> bool:
        async with self._check_lock:
            self._next_check = None
            return await asyncio.to_thread(self.is_fenced)

    def _read_active_record(self, host: str) -> ActiveWorkerRecord:
        if host:
            self._register_standby(re.sub(r"[^\w.-]", "-", host).lstrip("."))
        payload, silent_s = b"", 0.0
        try:
            with open_directory(self.directory) as dir_fd:
                payload = read_regular_file("alive", _MAX_RECORD_BYTES, dir_fd=dir_fd)
        except OSError as error:
            if error.errno not in _MISSING_RECORD_ERRNOS:
                raise
        with contextlib.suppress(OSError):
            silent_s = self._probe_disk_time_s() - self.heartbeat_file.stat().st_mtime
        return ActiveWorkerRecord(self._read_latest_token(), payload.decode(errors="replace"), silent_s)

    def _register_standby(self, name: str) -> None:
        standby_dir = self.directory / "by"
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
        if self._read_latest_token() != token:  # a list may miss a folder that is renamed meanwhile
            token_dir.rmdir()
            return False
        self.token = token
        return True

    def _write_active_record(self, payload: str) -> Sequence[str]:
        self.raise_if_fenced()
        with open_directory(self.directory) as dir_fd:
            try:
                write_atomically(dir_fd, "alive", payload.encode())
            except IsADirectoryError:  # a job has put it there
                os.rename("alive", f".{secrets.token_hex(8)}", src_dir_fd=dir_fd, dst_dir_fd=dir_fd)
                write_atomically(dir_fd, "alive", payload.encode())
            except OSError:  # the disk is full, say: another byte still fits
                _append(dir_fd, b" ")
        now_s = self.heartbeat_file.stat().st_mtime  # by the clock of the file system, as all of these
        standbys = [(entry.name, entry.stat().st_mtime) for entry in (self.directory / "by").glob("[!.]*")]
        return sorted(name for name, at_s in standbys if now_s - at_s < _STANDBY_TTL_S)

    def _read_latest_token(self) -> int:
        """Return the highest number."""
        with contextlib.suppress(OSError):
            self._probe_disk_time_s()
        try:
            return max(self._list_tokens(), default=0)
        except FileNotFoundError:
            return 0

    def _probe_disk_time_s(self) -> float:
        """Change the folder, so that NFS forgets what it knows of it; return when, by the clock of the file system."""
        probe = self.directory / f".{secrets.token_hex(8)}"
        probe.mkdir()
        try:
            return probe.stat().st_mtime
        finally:
            probe.rmdir()

    def _list_tokens(self) -> list[int]:
        names = os.listdir(self.directory)  # noqa: PTH208 - names only
        return [int(name) for name in names if _TOKEN.fullmatch(name)]


def _append(directory: int, data: bytes) -> None:
    """Let the last words change a little; spaces behind them mean nothing."""
    file = open_for_append("alive", dir_fd=directory)
    try:
        os.write(file, data)
    finally:
        os.close(file)
