"""`scp:` transfers: single files on SSH hosts that have a shell for us, and need no SFTP.

    scp://host/absolute/path        in the same folders, and by the same connection, as sftp:

The program `scp` is left out: it takes names from a command line, follows every link, and writes in place. One script
sends a file, and another one takes a file. A file counts as being where its path leads to.
"""

from __future__ import annotations

import asyncio
import hashlib
import posixpath
from collections import defaultdict
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from warrener.core.closeable import Closing
from warrener.core.errors import Cause, TaskFailed, Unavailable
from warrener.fs.site import Site
from warrener.fs.threads import in_thread
from warrener.ssh.connections import Host, SshHosts
from warrener.ssh.script_session import SUM_WITHIN_S, Dialogue, dialogue
from warrener.transfers.base import Along, Source, Transferred, unseen
from warrener.transfers.local import in_run, opened
from warrener.transfers.receiver import PIECE_BYTES, check, no_room, receive
from warrener.transfers.sftp.locations import SftpRoot, find

_AT_ONCE: Final = 2
"""So many files are read on a host at a time, and so many written: each takes one of the ten sessions of sshd.

Readers and writers are counted apart, or the readers of copies within a host would wait for their writers for ever.
"""

# The dot keeps a line break at the end of a link's target. Without that break, the path is the one of another file.
_FIND: Final = """
    hear root path name;
    top=$(realpath -m "$root") && real=$(realpath -m "$path" && echo .) || exit; real=${real%??};
    case "$real/" in "${top%/}"/*) say inside;; *) say outside; exit;; esac;
"""
_SEND: Final = """
    [ -e "$real" ] || fail there is no such file;
    [ -f "$real" ] || fail it is a directory or a special file;
    about=$(stat -c "%s %a %Y" "$real") && exec 3<"$real" || exit;
    say "$about"; hear size;
    head -c "$size" <&3 && sum=$(sha256sum <"$real") && say "${sum%% *}";
"""
_TAKE: Final = """
    mkdir -p "$real" && cd "$real" || exit;
    [ -d "./$name" ] && fail it is a directory;
    part=.$mark.part; clean() { rm -f "$part"; }; trap clean EXIT;
    umask 077; set -C; exec 3>"$part";
    say "$(stat -f -c "%a %S" .)";
    while hear size; [ "$size" -gt 0 ]; do head -c "$size" >&3 || exit; done;
    sum=$(sha256sum <"$part") && sync "$part" || exit;
    say "${sum%% *}"; hear mode changed;
    chmod "$mode" "$part" && touch -d "$changed" "$part" && mv -fT "$part" "./$name" && say there;
"""


class ScpTransfer(Closing):
    """Copies single files from and to SSH hosts. A file that is cut off begins anew."""

    schemes: tuple[str, ...] = ("scp",)

    def __init__(self, site: Site, roots: Sequence[str], hosts: SshHosts) -> None:
        self._runs, self._hosts = site.runs, hosts
        self._roots = [SftpRoot.read(root) for root in roots]
        self._turns: dict[tuple[Host, bool], asyncio.Semaphore] = defaultdict(lambda: asyncio.Semaphore(_AT_ONCE))

    async def close(self) -> None:
        await self._hosts.close()

    async def fetch(self, source: str, destination: Path, *, sha256: str | None, along: Along = unseen) -> Transferred:
        to = in_run(self._runs, destination)
        async with self.opened(source) as file:
            return await receive(along(replace(file, sha256=sha256)), to)

    async def deliver(self, source: Path, destination: str, *, along: Along = unseen) -> Transferred:
        async with opened(in_run(self._runs, source), str(source)) as file:
            return await self.store(along(file), destination)

    @asynccontextmanager
    async def opened(self, place: str) -> AsyncIterator[Source]:
        async with self._script(place, f"cannot stage {place}", writing=False) as there:
            about = await there.answer(r"(\d{1,18}) ([0-7]{1,4}) (-?\d{1,12})")
            size_bytes, mode = int(about[1]), int(about[2], 8) & 0o777 | 0o600
            changed_s = min(max(0, int(about[3])), 2**32 - 1)  # SFTP can pass on no other times
            pieces = partial(_pieces, there, size_bytes)
            yield Source(place, pieces, size_bytes, mode=mode, changed_s=changed_s, seeks=False)

    async def store(self, source: Source, place: str) -> Transferred:
        async with self._script(place, f"cannot stage {source.name} to {place}", writing=True) as there:
            room = await there.answer(r"(\d{1,20}) (\d{1,10})")
            free_bytes = int(room[1]) * int(room[2])
            if (source.size_bytes or 0) > free_bytes:
                raise no_room(source.name, place, free_bytes, source.size_bytes or 0)
            size_bytes, sha256 = await _written(source, there)
            check(source, place, size_bytes, sha256)
            await _compare(there, sha256)
            await there.tell(
                f"{source.mode_elsewhere:o}", "now" if source.changed_s is None else f"@{source.changed_s}"
            )
            await there.answer("there")
            return Transferred(place, size_bytes, sha256)

    @asynccontextmanager
    async def _script(self, url: str, failed: str, *, writing: bool) -> AsyncIterator[Dialogue]:
        """Lend the script for a file, unless a link leads out of its root; tell errors in a sentence."""
        place, root = find(self._roots, url, writing=writing)
        script = _FIND + (_TAKE if writing else _SEND)
        path, name = posixpath.split(place.path) if writing else (place.path, "")
        try:
            async with self._turns[place.on, writing], dialogue(self._hosts, place.on, script) as there:
                await there.tell(root.folder, path, name)
                if (await there.answer("inside|outside"))[0] == "outside":
                    raise TaskFailed(Cause.REFUSED, f"{url} leads to a place outside {root.host}{root.folder}")
                yield there
        except Unavailable as error:
            raise TaskFailed(Cause.STAGE, f"{failed}: {error}") from error


async def _pieces(there: Dialogue, size_bytes: int, _start: int) -> AsyncIterator[bytes]:
    digest = hashlib.sha256()
    await there.tell(size_bytes)
    for at in range(0, size_bytes, PIECE_BYTES):
        piece = await there.read(min(PIECE_BYTES, size_bytes - at))
        await in_thread(digest.update, piece)
        yield piece
    await _compare(there, digest.hexdigest())


async def _written(source: Source, there: Dialogue) -> tuple[int, str]:
    """Send each piece behind its size, and a zero at the end; return the size and the digest of all."""
    size_bytes, digest = 0, hashlib.sha256()
    async for piece in source.read(0):
        if piece:
            await in_thread(digest.update, piece)
            await there.tell(len(piece))
            await there.write(piece)
            size_bytes += len(piece)
    await there.tell(0)
    return size_bytes, digest.hexdigest()


async def _compare(there: Dialogue, sha256: str) -> None:
    """Raise Unavailable unless the host's file has the checksum of the bytes that have travelled."""
    told = (await there.answer("[0-9a-f]{64}", within_s=SUM_WITHIN_S))[0]
    if told != sha256:
        raise Unavailable(f"the file there has the sha256 {told}, but {sha256} has travelled; it has changed meanwhile")
