"""A transfer for `zip:ARCHIVE!/MEMBER` URLs, which reads a member of a ZIP archive on the worker's host."""

import zipfile
import zlib
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path
from typing import Self
from urllib.parse import unquote

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.files.local_access import LocalAccess
from warrener.files.transfers.base import Transfer, TransferContext, TransferSourceFile
from warrener.fs.safe_io import open_resolved_file
from warrener.fs.threads import run_in_thread

CHUNK_BYTES = 1024 * 1024
# KeyError means that the member is missing, and RuntimeError that it is encrypted or uses an unknown compression.
ZIP_ERRORS = (OSError, EOFError, KeyError, RuntimeError, zipfile.BadZipFile, zlib.error)


class ZipTransfer(Transfer):
    is_remote = False

    def __init__(self, access: LocalAccess) -> None:
        self._access = access

    @classmethod
    def from_context(cls, context: TransferContext) -> Self:
        return cls(LocalAccess.from_settings(context.settings))

    @classmethod
    def validate_url(cls, url: str) -> None:
        if not all(split_url(url)):
            raise ValueError(f"{url[:80]!r} does not name a member of an archive; write zip:ARCHIVE!/MEMBER")

    @asynccontextmanager
    async def open(self, location: str) -> AsyncIterator[TransferSourceFile]:
        archive_path, member_name = split_url(location)
        # `resolve` rejects a path outside the directories that the operator has allowed.
        path = await run_in_thread(self._access.resolve, Path("/", archive_path))

        def open_member() -> tuple[zipfile.ZipExtFile, int]:
            file = stack.enter_context(open_resolved_file(path))
            archive = stack.enter_context(zipfile.ZipFile(file))
            return stack.enter_context(archive.open(member_name)), archive.getinfo(member_name).file_size

        async def read(_start: int) -> AsyncIterator[bytes]:
            try:
                while chunk := await run_in_thread(member.read, CHUNK_BYTES):
                    yield chunk
            except ZIP_ERRORS as error:
                raise TaskFailedError(FailureCause.STAGE, f"cannot stage {location}: {error}") from error

        with ExitStack() as stack:
            try:
                member, size_bytes = await run_in_thread(open_member)
            except ZIP_ERRORS as error:
                raise TaskFailedError(FailureCause.STAGE, f"cannot stage {location}: {error}") from error
            yield TransferSourceFile(location, read, size_bytes, seekable=False)


def split_url(url: str) -> tuple[str, str]:
    archive_path, _, member_name = url.removeprefix("zip:").partition("!/")
    return unquote(archive_path), unquote(member_name)
