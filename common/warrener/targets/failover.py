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

from warrener.core.errors import Fenced
from warrener.fs.safe_io import append_regular, entered, read_regular, replace_regular
from warrener.targets.base import Words

_MOST_BYTES = 1024 * 1024
_NO_WORDS = frozenset({errno.ENOENT, errno.EINVAL, errno.EFBIG, errno.ELOOP})
"""Errors that say that the last words are missing, or that a job has put something in their place."""
_TOKEN = re.compile(r"[1-9][0-9]{0,17}")
_STANDS_BY_S = 180.0
AGAIN_S = 30.0
"""When to try again what the keeper of the jobs may do only; by then its worker has heard that it is none."""


class KeeperFolder:
    """The folder of a worker's name, as one process with that name sees it.

    `orphan_after_s`: how long a job goes on whose keeper is silent; None: to its end.
    """

    def __init__(self, folder: Path, orphan_after_s: float | None = None) -> None:
        self.folder, self.orphan_after_s = folder.absolute(), orphan_after_s
        self.token = 0
        """The number that this process has taken."""
        self._thread = ThreadPoolExecutor(1, "keeper")
        """Its own: the common ones may read large files for minutes, and a keeper must not be silent for that."""
        self._next_look: asyncio.Task[bool] | None = None
        self._looking = asyncio.Lock()

    async def hear(self, host: str) -> Words:
        return await asyncio.get_running_loop().run_in_executor(self._thread, self._hear, host)

    async def take(self, token: int) -> bool:
        return await asyncio.get_running_loop().run_in_executor(self._thread, self._take, token)

    async def tell(self, said: str) -> Sequence[str]:
        return await asyncio.get_running_loop().run_in_executor(self._thread, self._tell, said)

    @property
    def alive(self) -> Path:
        """The file whose content changes as long as the keeper lives."""
        return self.folder / "alive"

    def check(self) -> None:
        """Raise Fenced if another process has taken the name since; raises OSError, too."""
        if self.token and self._newest() != self.token:
            raise Fenced("another worker of this name has taken over its jobs")

    def is_fenced(self) -> bool:
        """Tell whether another process has taken the name. Where that cannot be read, nothing can be changed either."""
        try:
            self.check()
        except Fenced:
            return True
        except OSError:
            pass
        return False

    async def is_fenced_now(self) -> bool:
        """Tell the same by a look that begins after this call. Callers that come together share one."""
        if self._next_look is None:
            self._next_look = asyncio.create_task(self._look())
        return await asyncio.shield(self._next_look)

    async def _look(self) -> bool:
        async with self._looking:
            self._next_look = None
            return await asyncio.to_thread(self.is_fenced)

    def _hear(self, host: str) -> Words:
        if host:
            self._stand_by(re.sub(r"[^\w.-]", "-", host).lstrip("."))
        said, silent_s = b"", 0.0
        try:
            with entered(self.folder) as inside:
                said = read_regular("alive", _MOST_BYTES, folder=inside)
        except OSError as error:
            if error.errno not in _NO_WORDS:
                raise
        with contextlib.suppress(OSError):
            silent_s = self._touched_s() - self.alive.stat().st_mtime
        return Words(self._newest(), said.decode(errors="replace"), silent_s)

    def _stand_by(self, name: str) -> None:
        beside = self.folder / "by"
        with contextlib.suppress(OSError):
            beside.mkdir(parents=True, exist_ok=True, mode=0o700)
            with entered(beside) as inside:
                replace_regular(inside, name, b"")

    def _take(self, token: int) -> bool:
        number = self.folder / str(token)
        try:
            if token > 1:
                number.with_name(str(token - 1)).rename(number)
            else:
                number.mkdir(parents=True, mode=0o700)
        except (FileExistsError, FileNotFoundError):
            return False
        if self._newest() != token:  # a list may miss a folder that is renamed meanwhile
            number.rmdir()
            return False
        self.token = token
        return True

    def _tell(self, said: str) -> Sequence[str]:
        self.check()
        with entered(self.folder) as inside:
            try:
                replace_regular(inside, "alive", said.encode())
            except IsADirectoryError:  # a job has put it there
                os.rename("alive", f".{secrets.token_hex(8)}", src_dir_fd=inside, dst_dir_fd=inside)
                replace_regular(inside, "alive", said.encode())
            except OSError:  # the disk is full, say: another byte still fits
                _append(inside, b" ")
        now_s = self.alive.stat().st_mtime  # by the clock of the file system, as all of these
        beside = [(one.name, one.stat().st_mtime) for one in (self.folder / "by").glob("[!.]*")]
        return sorted(name for name, at_s in beside if now_s - at_s < _STANDS_BY_S)

    def _newest(self) -> int:
        """Return the highest number."""
        with contextlib.suppress(OSError):
            self._touched_s()
        try:
            return max(self._tokens(), default=0)
        except FileNotFoundError:
            return 0

    def _touched_s(self) -> float:
        """Change the folder, so that NFS forgets what it knows of it; return when, by the clock of the file system."""
        probe = self.folder / f".{secrets.token_hex(8)}"
        probe.mkdir()
        try:
            return probe.stat().st_mtime
        finally:
            probe.rmdir()

    def _tokens(self) -> list[int]:
        names = os.listdir(self.folder)  # noqa: PTH208 - names only
        return [int(name) for name in names if _TOKEN.fullmatch(name)]


def _append(folder: int, data: bytes) -> None:
    """Let the last words change a little; spaces behind them mean nothing."""
    file = append_regular("alive", folder=folder)
    try:
        os.write(file, data)
    finally:
        os.close(file)
