"""Programs that an SSH host runs for staging: checksums are computed there, so that no file has to travel for them.

Not every host lets us run programs, or has these: then all works without them. Names go to a program by its input, so
no shell reads them.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final

import structlog

from warrener.errors import Unavailable, in_short
from warrener.ssh.dialogue import NOISE_BYTES, SUM_WITHIN_S
from warrener.ssh.hosts import Host, SshHosts

if TYPE_CHECKING:
    import asyncssh

log = structlog.get_logger(__name__)

_LINE: Final = re.compile(rb"(\\?)([0-9a-f]{64}) [ *](.+)")
_LONGEST_NAME: Final = 2
"""A character of a name has so many in the answer at most: backslashes are doubled."""
_SUM_BYTES: Final = 70
_PIECE_BYTES: Final = 64 * 1024


async def far_sums(hosts: SshHosts, host: Host, paths: Sequence[str]) -> Mapping[str, str]:
    """Return the SHA-256 of files by their whole paths, as the host tells them; missing files have none."""
    if not paths:
        return {}
    most_bytes = NOISE_BYTES + sum(_SUM_BYTES + _LONGEST_NAME * len(path.encode()) for path in paths)
    _, answer = await _run(hosts, host, "xargs -0 sha256sum", paths, most_bytes)
    return _read(answer, {path.encode() for path in paths})


async def far_sync(hosts: SshHosts, host: Host, folder: str) -> bool:
    """Let the host write to its disk all that waits for that; return whether it has."""
    status, _ = await _run(hosts, host, "xargs -0 sync -f", [folder], NOISE_BYTES)
    return status == 0


async def _run(
    hosts: SshHosts, host: Host, command: str, paths: Sequence[str], most_bytes: int
) -> tuple[int | None, bytes]:
    """Run a command for these paths; return its status, if it has ended by itself, and what it has printed."""
    import asyncssh

    try:
        async with await hosts.begin(host, command) as process:
            process.stdin.write(b"".join(path.encode() + b"\0" for path in paths))
            process.stdin.write_eof()
            answer = await _printed(process, most_bytes)
    except (Unavailable, asyncssh.Error, OSError) as error:  # a time-out, too
        log.info("an SSH host does not run a program for us", host=host[0], program=command, reason=in_short(error))
        return None, b""
    return process.exit_status, answer


async def _printed(process: asyncssh.SSHClientProcess[bytes], most_bytes: int) -> bytes:
    """Return what a program prints until its end, or up to a bound."""
    answer = bytearray()
    while len(answer) <= most_bytes:
        async with asyncio.timeout(SUM_WITHIN_S):
            piece = await process.stdout.read(_PIECE_BYTES)
        if not piece:
            break
        answer += piece
    return bytes(answer)


def _read(answer: bytes, names: set[bytes]) -> dict[str, str]:
    found: dict[str, str] = {}
    for line in answer.split(b"\n"):
        told = _LINE.fullmatch(line)
        if told is not None:
            name = told[3].replace(b"\\\\", b"\\") if told[1] else told[3]
            if name in names:
                found[name.decode()] = told[2].decode()
    return found
