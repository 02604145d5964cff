"""Downloads the inputs that are `http:` or `https:` URLs. `url_inputs.py` gives them to the jobs.

Web servers differ in what they tell about a file, so the cache key has the digest of its content. The site remembers
two things, in the records of `DigestCache`:

- The content of each version that a server has named, such as an ETag. A later run then needs only a HEAD request.
  A file without a version is downloaded once in each run.
- The content that a run has seen first. Its other jobs get the same, without a request, even if the file changes.

A dry run downloads nothing. If it does not know the content of the current version, it counts the file as changed.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from typing import NamedTuple
from weakref import WeakValueDictionary

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.files.directory_store import DirectoryStore
from warrener.files.transfers.base import Transfer, TransferOwner
from warrener.files.transfers.confined_paths import ConfinedPath
from warrener.files.transfers.receiver import receive_file, restart_if_needed, wait_out_outages
from warrener.fs.locks import close_on_fork, try_lock
from warrener.fs.threads import run_in_thread

_LOCK_POLL_S = 0.2


class WebContent(NamedTuple):
    """The content of a downloaded file."""

    digest: str
    size_bytes: int


class WebFiles:
    """Identifies and downloads files. The methods raise `TaskFailedError` if one is not allowed or cannot be read.

    Args:
        get_transfer: Returns the transfer for a URL.
        downloads: Limits the number of concurrent downloads.
    """

    def __init__(self, get_transfer: Callable[[str], Transfer], downloads: asyncio.Semaphore) -> None:
        self._get_transfer = get_transfer
        self._downloads = downloads
        self._locks = WeakValueDictionary[str, asyncio.Lock]()

    async def predict(self, url: str, store: DirectoryStore) -> WebContent | None:
        """Return the content that a new run would get, if that is known without a download."""
        transfer = self._get_transfer(url)
        if version := await transfer.find_version(url):
            return await _find(store, url, version)
        async with transfer.open(url) as source:  # The server may reject HEAD, as it does for a signed URL.
            return await _find(store, url, (source.size_bytes, source.version)) if source.version else None

    async def identify(self, url: str, store: DirectoryStore, run: str, owner: TransferOwner) -> WebContent:
        """Return the content that a run uses. It is downloaded unless it is known, but the store may have lost it."""
        if (content := await _find(store, url, run)) is not None:
            return content
        async with self._lock(url, store):
            if (content := await _find(store, url, run)) is not None:
                return content
            version = await self._get_transfer(url).find_version(url)
            content = await _find(store, url, version) if version else None
            content = content or await self._download(url, store, owner, is_needed=False)
            await _remember(store, url, run, content)
            return content

    async def fetch(self, url: str, store: DirectoryStore, run: str, owner: TransferOwner) -> WebContent:
        """Return the content that a run uses, and make sure that the store has it."""
        content = await self.identify(url, store, run, owner)
        async with self._lock(url, store):
            if await run_in_thread(_is_intact, store, content.digest):
                return content
            if await self._download(url, store, owner, is_needed=True) == content:
                return content
        raise TaskFailedError(
            FailureCause.REJECTED,
            f"the input {url.partition('?')[0]} has changed since this run first used it, and the earlier content is "
            "no longer stored; run the workflow again to use the new version throughout",
        )

    @asynccontextmanager
    async def _lock(self, url: str, store: DirectoryStore) -> AsyncIterator[None]:
        """Keep the other jobs of all workers that share a store from downloading a URL at the same time."""
        name = f"{hashlib.sha256(url.encode()).hexdigest()[:32]}.lock"
        async with self._locks.setdefault(url, asyncio.Lock()):
            path = await run_in_thread(store.get_incoming_path, name)
            with close_on_fork(os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o666)) as lock:
                while not try_lock(lock):  # noqa: ASYNC110 - another process holds it
                    await asyncio.sleep(_LOCK_POLL_S)
                yield

    async def _download(self, url: str, store: DirectoryStore, owner: TransferOwner, *, is_needed: bool) -> WebContent:
        """Download a file into a store. Unless it `is_needed`, it is enough to know the content of its version."""

        async def receive() -> WebContent:
            async with self._get_transfer(url).open(url) as source:
                version = (source.size_bytes, source.version)
                if source.version and not is_needed and (known := await _find(store, url, version)):
                    return known
                owner.report_wait(f"downloading {source.name}")
                path = await run_in_thread(store.get_incoming_path, owner.get_partial_name(url))
                resumable = wait_out_outages(replace(source, owner=owner))
                file = await receive_file(resumable, ConfinedPath(path.parent, (path.name,)), staged=True)
            await run_in_thread(store.adopt, file.sha256, path)
            content = WebContent(file.sha256, file.size_bytes)
            if source.version:
                await _remember(store, url, version, content)
            owner.report_wait("")
            return content

        async with self._downloads:
            return await restart_if_needed(receive)


async def _find(store: DirectoryStore, url: str, occasion: object) -> WebContent | None:
    """Return the content that a URL had in a version or in a run, if it has been recorded."""
    record = await run_in_thread(store.digests.find_download, f"{store.root} {url} {occasion}")
    digest, _, size = (record or "").partition(" ")
    return WebContent(digest, int(size)) if size.isdecimal() else None


async def _remember(store: DirectoryStore, url: str, occasion: object, content: WebContent) -> None:
    record = f"{content.digest} {content.size_bytes}"
    await run_in_thread(store.digests.remember_download, f"{store.root} {url} {occasion}", record)


def _is_intact(store: DirectoryStore, digest: str) -> bool:
    with suppress(OSError), store.open(digest):
        return True
    return False
