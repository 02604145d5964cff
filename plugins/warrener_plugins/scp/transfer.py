"""Transfers single files to and from SSH hosts that provide a shell but may not provide SFTP.

    scp://host/absolute/path        uses the same allowed directories and the same connection as sftp:

The `scp` command itself is not used, because it passes names on a command line, follows every symlink, and writes files
in place. Instead, one shell script sends a file and another receives one. Symlinks are resolved before a path is
checked against the allowed directories.
"""

from __future__ import annotations

import asyncio
import hashlib
import posixpath
from collections import defaultdict
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import Final, Self

from warrener.core.errors import FailureCause, TaskFailedError, UnavailableError
from warrener.files.transfers.base import TransferContext, TransferredFile, TransferSourceFile, WritableTransfer
from warrener.files.transfers.receiver import CHUNK_BYTES, build_no_space_error, verify_transfer
from warrener.files.transfers.ssh import AllowedSshDirectory, list_ssh_roots, normalize_ssh_url, resolve_location
from warrener.fs.threads import run_in_thread
from warrener.ssh.client import SshHost
from warrener.ssh.connections import CHECKSUM_TIMEOUT_S, SshConnectionPool
from warrener_plugins.scp.script_session import SshScriptSession, open_script_session

_MAX_CONCURRENT_FILES: Final = 2
"""The limit for concurrent reads on a host, and separately for writes. Each uses one of sshd's ten sessions.

Reads and writes are counted separately, because otherwise copies within one host could deadlock, with the readers
waiting for their writers.
"""

# The dot preserves a trailing newline in a symlink's target. Without that newline, the path would name a different
# file.
_RESOLVE_SCRIPT: Final = """
    receive root path name;
    top=$(realpath -m "$root") && real=$(realpath -m "$path" && echo .) || exit; real=${real%??};
    case "$real/" in "${top%/}"/*) reply inside;; *) reply outside; exit;; esac;
"""
_DOWNLOAD_SCRIPT: Final = """
    [ -e "$real" ] || fail there is no such file;
    [ -f "$real" ] || fail it is a directory or a special file;
    about=$(stat -c "%s %a %Y" "$real") && exec 3<"$real" || exit;
    reply "$about"; receive size;
    head -c "$size" <&3 && sum=$(sha256sum <"$real") && reply "${sum%% *}";
"""
_UPLOAD_SCRIPT: Final = """
    mkdir -p "$real" && cd "$real" || exit;
    [ -d "./$name" ] && fail it is a directory;
    part=.$marker.part; clean() { rm -f "$part"; }; trap clean EXIT;
    umask 077; set -C; exec 3>"$part";
    reply "$(stat -f -c "%a %S" .)";
    while receive size; [ "$size" -gt 0 ]; do head -c "$size" >&3 || exit; done;
    sum=$(sha256sum <"$part") && sync "$part" || exit;
    reply "${sum%% *}"; receive mode mtime;
    chmod "$mode" "$part" && touch -d "$mtime" "$part" && mv -fT "$part" "./$name" && reply stored;
"""


class ScpTransfer(WritableTransfer):
    """Copies single files to and from SSH hosts. An interrupted transfer starts again from the beginning."""

    def __init__(self, roots: Sequence[str], hosts: SshConnectionPool) -> None:
        self._hosts = hosts
        self._roots = [AllowedSshDirectory.parse(root) for root in roots]
        self._semaphores: dict[tuple[SshHost, bool], asyncio.Semaphore] = defaultdict(
            lambda: asyncio.Semaphore(_MAX_CONCURRENT_FILES)
        )

    @classmethod
    def from_context(cls, context: TransferContext) -> Self:
        return cls(list_ssh_roots(context.settings), context.ssh)

    def normalize_destination(self, location: str) -> str:
        return normalize_ssh_url(location)

    @asynccontextmanager
    async def open(self, location: str) -> AsyncIterator[TransferSourceFile]:
        async with self._open_script(location, f"cannot stage {location}", writing=False) as session:
            file_stat = await session.expect_reply(r"(\d{1,18}) ([0-7]{1,4}) (-?\d{1,12})")
            size_bytes = int(file_stat[1])
            mode = int(file_stat[2], 8) & 0o777 | 0o600
            mtime_s = min(max(0, int(file_stat[3])), 2**32 - 1)  # SFTP cannot represent times outside this range.
            chunks = partial(_iter_chunks, session, size_bytes)
            yield TransferSourceFile(location, chunks, size_bytes, mode=mode, mtime_s=mtime_s, seekable=False)

    async def store(self, source: TransferSourceFile, location: str) -> TransferredFile:
        async with self._open_script(location, f"cannot stage {source.name} to {location}", writing=True) as session:
            disk_stats = await session.expect_reply(r"(\d{1,20}) (\d{1,10})")
            free_bytes = int(disk_stats[1]) * int(disk_stats[2])
            if (source.size_bytes or 0) > free_bytes:
                raise build_no_space_error(source.name, location, free_bytes, source.size_bytes or 0)
            size_bytes, sha256 = await _upload_chunks(source, session)
            verify_transfer(source, location, size_bytes, sha256)
            await _verify_checksum(session, sha256)
            await session.send_values(
                f"{source.remote_mode:o}", "now" if source.mtime_s is None else f"@{source.mtime_s}"
            )
            await session.expect_reply("stored")
            return TransferredFile(location, size_bytes, sha256)

    @asynccontextmanager
    async def _open_script(self, url: str, error_prefix: str, *, writing: bool) -> AsyncIterator[SshScriptSession]:
        """Start the download or upload script for a URL, and yield its session.

        Raises:
            TaskFailedError: If a symlink leads outside the root, or if the session fails.
        """
        location, root = resolve_location(self._roots, url, writing=writing)
        script = _RESOLVE_SCRIPT + (_UPLOAD_SCRIPT if writing else _DOWNLOAD_SCRIPT)
        path, name = posixpath.split(location.path) if writing else (location.path, "")
        try:
            async with (
                self._semaphores[location.ssh_host, writing],
                open_script_session(self._hosts, location.ssh_host, script) as session,
            ):
                await session.send_values(root.directory, path, name)
                if (await session.expect_reply("inside|outside"))[0] == "outside":
                    raise TaskFailedError(
                        FailureCause.REJECTED, f"{url} resolves to a path outside {root.host}{root.directory}"
                    )
                yield session
        except UnavailableError as error:
            raise TaskFailedError(FailureCause.STAGE, f"{error_prefix}: {error}") from error


async def _iter_chunks(session: SshScriptSession, size_bytes: int, _start: int) -> AsyncIterator[bytes]:
    digest = hashlib.sha256()
    await session.send_values(size_bytes)
    for at in range(0, size_bytes, CHUNK_BYTES):
        chunk = await session.read(min(CHUNK_BYTES, size_bytes - at))
        await run_in_thread(digest.update, chunk)
        yield chunk
    await _verify_checksum(session, digest.hexdigest())


async def _upload_chunks(source: TransferSourceFile, session: SshScriptSession) -> tuple[int, str]:
    """Send a file to the upload script on an SSH host, and return the file's size and SHA-256 digest.

    Each chunk is preceded by its size, and a size of zero marks the end.
    """
    size_bytes = 0
    digest = hashlib.sha256()
    async for chunk in source.read(0):
        if chunk:
            await run_in_thread(digest.update, chunk)
            await session.send_values(len(chunk))
            await session.write(chunk)
            size_bytes += len(chunk)
    await session.send_values(0)
    return size_bytes, digest.hexdigest()


async def _verify_checksum(session: SshScriptSession, sha256: str) -> None:
    """Raise `UnavailableError` unless the remote file has the checksum of the transferred bytes."""
    remote_sha256 = (await session.expect_reply("[0-9a-f]{64}", timeout_s=CHECKSUM_TIMEOUT_S))[0]
    if remote_sha256 != sha256:
        raise UnavailableError(
            f"the remote file has the sha256 {remote_sha256}, but the transferred data has {sha256}; "
            "the file was modified during the transfer"
        )
