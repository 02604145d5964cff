"""Moves the uploads that version 0.2 has stored in the database to the gateway's store.

A migration cannot do this, because it may run on a host without the store. Each gateway therefore moves them in the
background, and first those that a request needs. The rows of a content are deleted only after the store has it.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Collection
from functools import partial
from typing import BinaryIO

import structlog

from warrener.files.directory_store import DigestMismatchError
from warrener.fs.threads import run_in_thread
from warrener_services.control_plane.db.base import Transaction
from warrener_services.gateway.context import GatewayContext

log = structlog.get_logger(__name__)


class UploadMigration:
    """Moves the contents of the table `upload_chunks`. The methods raise `OSError` if the store fails."""

    def __init__(self, gateway: GatewayContext) -> None:
        self._gateway = gateway
        self._pending: set[tuple[str, str]] | None = None
        self._lock = asyncio.Lock()

    async def run(self) -> None:
        """Move all contents, and then wait until cancelled."""
        await self._gateway.is_open.wait()
        if pending := sorted(await self._get_pending()):
            log.warning("moving uploaded files from the database to the gateway's store", files=len(pending))
        for project, digest in pending:
            await self.move(project, [digest])
        await asyncio.Event().wait()

    async def move(self, project: str, digests: Collection[str]) -> None:
        """Move those of some contents that are still in the database."""
        pending = await self._get_pending()
        for digest in digests if pending else ():
            if (project, digest) in pending:
                async with self._lock:
                    if (project, digest) in pending:
                        await self._move_content(project, digest)
                        pending.remove((project, digest))

    async def _get_pending(self) -> set[tuple[str, str]]:
        if self._pending is None:
            async with self._lock:
                if self._pending is None:
                    self._pending = {*await self._gateway.read(lambda tx: tx.uploads.list_chunked())}
        return self._pending

    async def _move_content(self, project: str, digest: str) -> None:
        store = self._gateway.contents
        sender = secrets.token_hex(16)  # Another gateway may be moving the same content.
        with store.open_incomplete(project, sender, digest) as file:
            await self._copy_chunks(project, digest, file)
        try:
            await store.complete(project, sender, digest)
        except DigestMismatchError:
            if await self._gateway.read(partial(_get_chunk, project, digest, 0)) is not None:
                log.error("an uploaded file is damaged, and stays in the database", project=project, digest=digest)
        else:
            await self._gateway.write(lambda tx: tx.uploads.delete_chunks(project, digest))

    async def _copy_chunks(self, project: str, digest: str, file: BinaryIO) -> None:
        while chunk := await self._gateway.read(partial(_get_chunk, project, digest, file.tell())):
            await run_in_thread(file.write, chunk)


def _get_chunk(project: str, digest: str, start: int, tx: Transaction) -> bytes | None:
    return tx.uploads.get_chunk(project, digest, start)
