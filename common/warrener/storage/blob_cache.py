"""A site directory's copies of blobs, so that an input of a thousand jobs is downloaded once.

A large file is shared with checkouts through hard links, and a job could write to it. The name of an entry therefore
includes its mode and modification time, and an entry that no longer has them is downloaded again.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
import secrets
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from io import BufferedReader
from pathlib import Path, PurePosixPath
from weakref import WeakValueDictionary

from warrener.core import system
from warrener.fs.job_files import copy_file, open_parent
from warrener.fs.safe_io import open_regular_file
from warrener.fs.threads import run_in_steps, run_in_thread
from warrener.storage.base import Storage
from warrener.storage.run_state import StoredFile

_MIN_LINKED_BYTES = 16 * 1024 * 1024
_MIN_ENTRY_BYTES = 64 * 1024
"""Each entry counts as at least this large, which limits their number."""
_ABANDONED_AFTER_S = 3600.0


class BlobCache:
    """Keeps about `max_bytes` of the most recently used blobs in a directory, which several workers may share."""

    def __init__(self, storage: Storage, directory: Path, max_bytes: int) -> None:
        self._storage, self._directory, self._max_bytes = storage, directory, max_bytes
        self._locks = WeakValueDictionary[Path, asyncio.Lock]()
        self._added_bytes = max_bytes  # The first addition checks what earlier processes have left.

    async def fetch(self, file: StoredFile, directory: Path, name: str, *, may_link: bool) -> None:
        """Create a file below a directory. With `may_link`, it must not be modified.

        Raises:
            OSError: If the disk cannot be written.
            TaskFailedError: If the blob cannot be downloaded.
        """
        path = self._get_path(file)
        with ExitStack() as stack:
            async with self._locks.setdefault(path, asyncio.Lock()):
                if (opened := await run_in_thread(_open_if_intact, path, file, stack)) is None:
                    await run_in_thread(self._evict_for, file)
                    await self._storage.download(file.sha256, new := path.with_name(f".{secrets.token_hex(8)}"))
                    opened = await run_in_thread(_install, new, path, file, stack)
            may_link &= file.size_bytes >= _MIN_LINKED_BYTES
            await run_in_steps(_place(opened.fileno(), file, directory, name, may_link=may_link))

    def add(self, file: StoredFile, directory: Path, name: str) -> None:
        """Keep a file that has been uploaded and flushed to disk, if possible. This blocks."""
        with suppress(OSError), open_parent(directory, name) as parent_fd:
            if not (directory / name).is_symlink():  # A second name would keep a remote link's file on its target.
                self._evict_for(file)
                os.link(PurePosixPath(name).name, self._get_path(file), src_dir_fd=parent_fd, follow_symlinks=False)

    def _get_path(self, file: StoredFile) -> Path:
        return self._directory / hashlib.sha256(ascii(tuple(file)).encode()).hexdigest()

    def _evict_for(self, file: StoredFile) -> None:
        """Evict entries, but only after a tenth of the capacity has been added, because that lists all of them."""
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._added_bytes += max(file.size_bytes, _MIN_ENTRY_BYTES)
        if self._added_bytes < self._max_bytes // 10:
            return
        self._added_bytes, total_bytes, entries = 0, file.size_bytes, []
        for path in self._directory.iterdir():
            with suppress(FileNotFoundError):
                stats = path.lstat()
                is_download = path.name.startswith(".") and time.time() - stats.st_ctime < _ABANDONED_AFTER_S
                if stats.st_nlink == 1 and not is_download:  # Deleting a file that a checkout has would free nothing.
                    entries.append((stats.st_ctime_ns, stats.st_size, path))
        for _, size_bytes, path in sorted(entries, reverse=True):
            if (total_bytes := total_bytes + max(size_bytes, _MIN_ENTRY_BYTES)) > self._max_bytes:
                path.unlink(missing_ok=True)


def _open_if_intact(path: Path, file: StoredFile, stack: ExitStack) -> BufferedReader | None:
    with suppress(OSError):
        opened = stack.enter_context(open_regular_file(path))
        stats = os.fstat(opened.fileno())
        if (stats.st_size, stats.st_mtime_ns) == (file.size_bytes, file.mtime_ns):
            os.fchmod(opened.fileno(), file.mode & 0o777)  # This also records the use, in the change time.
            return opened
    return None


def _install(new: Path, path: Path, file: StoredFile, stack: ExitStack) -> BufferedReader:
    opened = stack.enter_context(open_regular_file(new))
    os.fchmod(opened.fileno(), file.mode & 0o777)
    os.utime(opened.fileno(), ns=(file.mtime_ns, file.mtime_ns))
    new.rename(path)
    return opened


def _place(source: int, file: StoredFile, directory: Path, name: str, *, may_link: bool) -> Iterator[None]:
    base = PurePosixPath(name).name
    with open_parent(directory, name, create=True) as parent_fd:
        with suppress(FileNotFoundError):
            os.unlink(base, dir_fd=parent_fd)
        if may_link:
            with suppress(OSError):  # The entry has been evicted, or the file system has no hard links.
                system.link_open_file(source, base, parent_fd)
                return
        yield from copy_file(source, directory, name)
        os.utime(base, ns=(file.mtime_ns, file.mtime_ns), dir_fd=parent_fd, follow_symlinks=False)
