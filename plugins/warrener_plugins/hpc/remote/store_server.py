"""The remote helper that serves the stores of a directory. `store.py` is its client.

Small contents travel in batches. A large one travels in chunks, and is assembled in the receiving store's `incoming`
directory, so that a later request or process can continue its transfer. Every request can be repeated.
"""

from __future__ import annotations

import asyncio
import os
import shutil
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any, TypeVar

from warrener.core.errors import DiskFullError, FailureCause, InvalidSettingsError, TaskFailedError, UnavailableError
from warrener.files.digests import lock, read_chunks
from warrener.files.directory_store import DigestMismatchError, DirectoryStore
from warrener.files.relay import open_relayed_store
from warrener.files.workspace import open_store
from warrener.formats.sizes import format_binary_size
from warrener.fs.safe_io import open_regular_file, read_regular_file
from warrener.fs.site_format import check_site_format
from warrener.fs.site_layout import SITE_ID_FILE, SiteLayout
from warrener.runner.files import write_all
from warrener.targets.base import is_disk_full
from warrener_plugins.hpc.remote.rpc_server import serve_rpc

T = TypeVar("T")
CHUNK_BYTES = 1024 * 1024
"""The size of a chunk, and of a batch of small contents."""


def main(options: dict[str, Any]) -> None:
    """Serve the stores of the site `options["site"]` to its cross-site jobs."""
    serve_rpc(_SiteRpcHandler(SiteLayout(options["site"], Path(options["root"]))))


class PartialContent:
    """A large content that a store is receiving. All methods block on disk I/O, and may raise `OSError`."""

    def __init__(self, store: DirectoryStore, key: str) -> None:
        self._store = store
        self._key = key
        self._path = store.get_incoming_path(f"{Path(store.locate(key)).name}.part")

    def get_size(self, total_bytes: int) -> int:
        """Return the number of bytes that have arrived. Raise `DiskFullError` if the others would not fit."""
        size_bytes = 0
        with suppress(FileNotFoundError):
            size_bytes = self._path.lstat().st_size
        disk = shutil.disk_usage(self._path.parent)
        if disk.total and total_bytes - size_bytes > disk.free:
            raise (DiskFullError if total_bytes <= disk.total else OSError)(
                f"a file of {format_binary_size(total_bytes)} does not fit into {self._store.root}, "
                f"where {format_binary_size(disk.free)} of {format_binary_size(disk.total)} are free"
            )
        return size_bytes

    def write(self, at: int, data: bytes) -> int:
        """Append data if it belongs at the end, and return the new size. Another process may send the same content."""
        descriptor = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW | os.O_NONBLOCK, 0o600)
        try:
            if os.lseek(descriptor, 0, os.SEEK_END) == at:
                write_all(descriptor, data)
            return os.fstat(descriptor).st_size
        except OSError:
            self._path.unlink(missing_ok=True)  # On a full disk, smaller files may still fit.
            raise
        finally:
            os.close(descriptor)

    def finish(self, mode: int, mtime_ns: int) -> bool:
        """Verify and store the content, and return whether the store has it now.

        It gets the executable bit and the time of the original.
        """
        with lock(self._path), suppress(FileNotFoundError, DigestMismatchError):
            os.utime(self._path, ns=(mtime_ns, mtime_ns))
            self._path.chmod(mode & 0o777 | 0o400)
            self._store.adopt(self._key, self._path)
            self._store.sync([self._key])
        with suppress(FileNotFoundError), self._store.open(self._key):
            return True
        return False


class StoreRpcHandler:
    """Each public method is one RPC method. Those that `ContentStore` also has do the same as there."""

    def __init__(self, site: SiteLayout) -> None:
        self._site = site
        self._has_own_format = False
        self._slow_pool = ThreadPoolExecutor(8)
        """The threads that may read whole files. They must not hold up polls and the worker's heartbeat."""

    async def find_missing(self, project: str, keys: list[str]) -> Any:
        return [*await self._run(open_store(self._site, project).find_missing, keys)]

    async def list_contents(self, project: str) -> Any:
        return await self._run(lambda: [*open_store(self._site, project).list_contents()])

    async def delete(self, project: str, keys: list[str]) -> None:
        await self._run(open_store(self._site, project).delete, keys)

    async def put_batch(self, project: str, contents: dict[str, bytes]) -> bool:
        """Store small contents, and return whether all of them match their keys."""

        def put() -> None:
            store = open_store(self._site, project)
            for key, data in contents.items():
                store.receive(key, [data])
            store.sync(contents)

        with suppress(DigestMismatchError):
            await self._run(put)
            return True
        return False

    async def begin_upload(self, project: str, key: str, size_bytes: int) -> int | None:
        """Return the offset at which the upload of a large content continues, or None if the store has it."""

        def begin() -> int | None:
            with suppress(FileNotFoundError), open_store(self._site, project).open(key):
                return None
            return self._open_partial(project, key).get_size(size_bytes)

        return await self._run(begin)

    async def write_chunk(self, project: str, key: str, at: int, data: bytes) -> int:
        return await self._run(lambda: self._open_partial(project, key).write(at, data))

    async def finish_upload(self, project: str, key: str, mode: int, mtime_ns: int) -> bool:
        return await self._run(lambda: self._open_partial(project, key).finish(mode, mtime_ns))

    async def get_batch(self, project: str, keys: list[str]) -> Any:
        """Return an item for each of the first few keys: a small content, the status of a large one, or None."""

        def get() -> list[Any]:
            store = open_store(self._site, project)
            items = list[Any]()
            size_bytes = 0
            for key in keys:
                items.append(None)
                with suppress(FileNotFoundError), store.open(key) as descriptor:
                    stats = os.fstat(descriptor)
                    if stats.st_size > CHUNK_BYTES:
                        items[-1] = stats.st_size, stats.st_mode, stats.st_mtime_ns
                    else:
                        items[-1] = b"".join(read_chunks(descriptor))
                        size_bytes = size_bytes + stats.st_size
                if size_bytes >= CHUNK_BYTES:
                    break
            return items

        return await self._run(get)

    async def read_chunk(self, project: str, key: str, at: int) -> bytes:
        """Return a part of a large content, or nothing if that is gone. The receiver verifies the whole."""

        def read() -> bytes:
            with suppress(FileNotFoundError), open_regular_file(open_store(self._site, project).get_path(key)) as file:
                return os.pread(file.fileno(), CHUNK_BYTES, at)
            return b""

        return await self._run(read)

    def _open_partial(self, project: str, key: str) -> PartialContent:
        return PartialContent(open_store(self._site, project), key)

    def _check_directory(self) -> None:
        """Raise an error if the directory must not be used now."""

    def _check_format(self) -> None:
        try:
            self._has_own_format = self._has_own_format or check_site_format(self._site.root)
        except InvalidSettingsError as error:
            raise TaskFailedError(FailureCause.REJECTED, str(error)) from None

    async def _run(self, function: Callable[..., T], *args: Any) -> T:
        def run() -> T:
            self._check_directory()
            self._check_format()
            return function(*args)

        try:
            return await asyncio.get_running_loop().run_in_executor(self._slow_pool, run)
        except OSError as error:
            if is_disk_full(error):
                raise DiskFullError(f"cannot write to {self._site.root}: {error.strerror or error}") from error
            raise


class _SiteRpcHandler(StoreRpcHandler):
    """Serves the directory of a site that has workers of its own."""

    async def get_site_dir_id(self) -> str:
        return (
            (await self._run(read_regular_file, self._site.root / SITE_ID_FILE, 100)).decode(errors="replace").strip()
        )

    async def fetch_from_host(self, project: str, store: str, keys: list[str]) -> None:
        """Copy contents from the store of one of this site's job hosts into the site's own store."""
        local = open_store(self._site, project)
        missing = await self._run(local.find_missing, keys)
        if missing and (relayed := open_relayed_store(self._site, project, store)) is not None:
            await relayed.get(missing, local, lambda _: None)

    def _check_directory(self) -> None:
        """The contents of a directory that is not mounted must not count as missing."""
        try:
            owner = (self._site.root / SITE_ID_FILE).stat().st_uid
        except FileNotFoundError:
            message = "WARRENER_OTHER_SITES points to a directory that is not a WARRENER_SITE_ROOT, or is not mounted"
            raise UnavailableError(message) from None
        if owner != os.getuid():
            raise TaskFailedError(
                FailureCause.REJECTED,
                f"WARRENER_OTHER_SITES logs in to site {self._site.name} as a different user than the site's workers "
                "run as",
            )
