"""Creates the transfers of a worker from the installed plug-ins."""

from __future__ import annotations

from contextlib import AsyncExitStack

from warrener.config.settings import SiteSettings
from warrener.core.closeable import AsyncCloseable
from warrener.core.errors import FailureCause, InvalidRequestError, TaskFailedError
from warrener.files.transfers.base import TRANSFERS, ObjectStoreTransfer, Transfer, TransferContext
from warrener.files.transfers.ssh import StagingConnectionPool


class TransferRegistry(AsyncCloseable):
    """The file transfer plug-ins of one worker, by URL scheme.

    Each is created on first use, so that a broken plug-in affects only its own scheme.
    """

    def __init__(self, settings: SiteSettings) -> None:
        self.context = TransferContext(settings, StagingConnectionPool.from_settings(settings))
        self._transfers: dict[str, Transfer] = {}

    def load(self, scheme: str) -> Transfer:
        """Return the transfer plug-in for a URL scheme. Raise `InvalidRequestError` if it is missing or unusable."""
        if scheme not in self._transfers:
            self._transfers[scheme] = TRANSFERS.load(scheme).from_context(self.context)
        return self._transfers[scheme]

    def get_for_url(self, url: str) -> Transfer:
        """Return the transfer plug-in for a URL. Raise `TaskFailedError` if this worker has no usable one."""
        try:
            return self.load(url.partition(":")[0])
        except InvalidRequestError as error:
            raise TaskFailedError(FailureCause.REJECTED, str(error)) from error

    def get_object_store(self, url: str) -> ObjectStoreTransfer:
        """Like `get_for_url`, but also raise `TaskFailedError` if the URL is not in an object store."""
        transfer = self.get_for_url(url)
        if not isinstance(transfer, ObjectStoreTransfer):
            raise TaskFailedError(FailureCause.REJECTED, f"use a stage task for {url.partition(':')[0]}: URLs")
        return transfer

    async def close(self) -> None:
        async with AsyncExitStack() as stack:
            stack.push_async_callback(self.context.ssh.close)
            while self._transfers:
                stack.push_async_callback(self._transfers.popitem()[1].close)
