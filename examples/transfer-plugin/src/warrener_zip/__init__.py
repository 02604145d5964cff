"""A transfer for `zip:ARCHIVE!/MEMBER` URLs, which reads a member of a ZIP archive in the run directory."""

import os
import zipfile
import zlib
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from urllib.parse import unquote

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.fs.threads import run_in_thread
from warrener.transfers.base import Transfer, TransferSourceFile
from warrener.transfers.confined_paths import ConfinedPath, open_source

CHUNK_BYTES = 1024 * 1024
# KeyError means that the member is missing, and RuntimeError that it is encrypted or uses an unknown compression.
ZIP_ERRORS = (OSError, EOFError, KeyError, RuntimeError, zipfile.BadZipFile, zlib.error)


class ZipTransfer(Transfer):
    is_remote = False

    def __init__(self, run_dir: ConfinedPath | None = None) -> None:
        self._run_dir = run_dir

    @classmethod
    def validate_url(cls, url: str) -> None:
        if not all(split_url(url)):
            raise ValueError(f"{url[:80]!r} does not name a member of an archive; write zip:ARCHIVE!/MEMBER")

    def for_run(self, run_dir: ConfinedPath) -> Transfer:
        return ZipTransfer(run_dir)

    @asynccontextmanager
    async def open(self, location: str) -> AsyncIterator[TransferSourceFile]:
        assert self._run_dir is not None
        archive_path, member_name = split_url(location)
        # `join` and `open_source` reject `..` and symlinks, so a workflow cannot read outside its run directory.
        path = self._run_dir.join(archive_path)

        def open_member() -> tuple[zipfile.ZipExtFile, int]:
            file = stack.enter_context(os.fdopen(open_source(path), "rb"))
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
