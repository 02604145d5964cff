"""The interface of storage plug-ins. The scheme of the `storage` setting selects one."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Collection, Mapping
from pathlib import Path
from typing import NamedTuple, TypeVar

from warrener.core.backoff import Backoff
from warrener.core.closeable import AsyncCloseable
from warrener.core.errors import FailureCause, StorageUnavailableError, TaskFailedError
from warrener.core.ids import RunId
from warrener.plugins import PluginGroup

T = TypeVar("T")
_MAX_RETRY_DELAY_S = 15.0


class StorageAccessError(TaskFailedError):
    """The storage server refuses the credentials, which may have expired."""

    def __init__(self, message: str) -> None:
        super().__init__(FailureCause.STAGE, message)


async def retry_while_unavailable(
    request: Callable[[], Awaitable[T]], report_wait: Callable[[str], None], *, wait_for_access: bool = False
) -> T:
    """Repeat a request until the storage answers it and, with `wait_for_access`, accepts the credentials.

    `report_wait` receives the reason, and finally an empty string.
    """
    backoff, has_waited = Backoff(initial_s=1.0, max_s=_MAX_RETRY_DELAY_S), False
    try:
        while True:
            try:
                return await request()
            except (StorageUnavailableError, StorageAccessError) as error:
                if isinstance(error, StorageAccessError) and not wait_for_access:
                    raise
                has_waited = True
                report_wait(f"waiting for storage: {error}")
                await backoff.wait()
    finally:
        if has_waited:
            report_wait("")


class RunUsage(NamedTuple):
    """The size of the blobs that a run refers to, and the time since anything was stored for it.

    `has_objects` is false for a run that only refers to blobs, because its directory is on a disk.
    """

    size_bytes: int
    idle_s: float
    has_objects: bool


class Storage(AsyncCloseable, ABC):
    """Stores small immutable objects for each run, and blobs that are named by their SHA-256 digest.

    A read must see every write that has finished. All methods can be repeated, and may be called concurrently. They
    raise `StorageUnavailableError` if waiting may help, `StorageAccessError` if the credentials are refused, and
    otherwise `TaskFailedError`.

    Args:
        url: The value of the `storage` setting.
    """

    def __init__(self, url: str) -> None:
        self.url = url

    @abstractmethod
    async def read(self, run: RunId, key: str) -> bytes | None:
        """Return an object of a run, or `None` if it does not exist. A key is a relative path."""

    @abstractmethod
    async def create(self, run: RunId, key: str, content: bytes) -> bool:
        """Atomically write an object unless it exists. Return whether this call is known to have written it."""

    @abstractmethod
    async def add_references(self, name: str, digests: Collection[str]) -> None:
        """Keep blobs, which need not exist yet, from being collected. The name is a run's ID, a hyphen and a suffix."""

    @abstractmethod
    async def release(self, name: str, digests: Collection[str]) -> None:
        """Remove references that `add_references` has added."""

    @abstractmethod
    async def has_blob(self, sha256: str) -> bool:
        """Return whether a blob exists."""

    @abstractmethod
    async def upload(self, descriptor: int, sha256: str) -> None:
        """Store an open file as a blob. If it has another digest, fail and store nothing."""

    @abstractmethod
    async def download(self, sha256: str, path: Path) -> None:
        """Write a blob to a new file, verify it, and flush it to disk."""

    @abstractmethod
    async def read_range(self, sha256: str, start: int, end: int) -> bytes:
        """Return the bytes of a blob from the offset `start` up to `end`, which is at most its size."""

    @abstractmethod
    async def list_runs(self) -> Mapping[RunId, RunUsage]:
        """Return the runs that have objects or references."""

    @abstractmethod
    async def delete_run(self, run: RunId) -> None:
        """Delete a run's objects and references. The objects whose keys have no slash must be deleted first."""

    @abstractmethod
    async def collect(self) -> None:
        """Delete the blobs without references. Other processes may be adding references meanwhile."""


STORAGE_BACKENDS = PluginGroup("warrener.storage_backends", "storage backend", Storage)


def create_storage(url: str) -> Storage:
    """Return the storage for a URL, without connecting. Raises `InvalidRequestError` if a package is missing."""
    return STORAGE_BACKENDS.load(url.partition(":")[0])(url)
