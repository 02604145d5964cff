"""A dialogue with a script of ours that runs on an SSH host.

The text of a script is constant. Names reach it as lines of its input, and stay in quoted variables, so no shell takes
one for a command. Its answers begin with a random mark, which tells them from the noise of the account's start files.
The host is not believed: each answer is bounded in length and time, and has to fit a pattern.

When the worker dies or the connection is cut, the script's input ends. Then `hear` ends the script, and its trap on
EXIT cleans up.
"""

from __future__ import annotations

import asyncio
import re
import secrets
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from typing import TYPE_CHECKING, Final

from warrener.core.errors import Unavailable, in_short, plain_words
from warrener.ssh.connections import Host, SshHosts

if TYPE_CHECKING:
    import asyncssh

NOISE_BYTES: Final = 64 * 1024
"""The start files of an account may print so much."""
SUM_WITHIN_S: Final = 3_600.0
"""How long the checksum of one file may take."""
_STEP_WITHIN_S: Final = 600.0
_END_WITHIN_S: Final = 10.0
_SHOWN: Final = 200
"""So many characters of a host's last line are repeated to people."""

_OPENING: Final = r"""
    exec 2>&1; export LC_ALL=C; trap "exit 1" HUP PIPE TERM;
    hear() { for it; do IFS= read -r "$it" || exit; done; };
    say() { printf "\n%s\n" "$mark $*"; };
    fail() { echo "$*"; exit 1; };
    hear mark;
    realpath -m / >/dev/null && say ready || exit;
"""


class Dialogue:
    """Our side of it. All methods raise Unavailable with a sentence for people."""

    def __init__(self, process: asyncssh.SSHClientProcess[bytes], host: Host) -> None:
        self._process, self._name = process, host[0]
        self.mark = secrets.token_hex(16)

    async def tell(self, *values: object) -> None:
        """Give the script values, which it takes by `hear`."""
        if any("\n" in str(value) for value in values):
            raise Unavailable("a name has a line break; rename it")
        await self.write("".join(f"{value}\n" for value in values).encode())

    async def write(self, piece: bytes) -> None:
        """Give the script bytes."""
        with _in_words(self._name):
            try:
                async with asyncio.timeout(_STEP_WITHIN_S):
                    self._process.stdin.write(piece)
                    await self._process.stdin.drain()
            except BrokenPipeError:
                await self.answer("")  # the script has ended, and its last line says why
                raise

    async def answer(self, pattern: str, *, within_s: float | None = None) -> re.Match[str]:
        """Wait for the next words that the script gives by `say`."""
        with _in_words(self._name):
            async with asyncio.timeout(within_s or _STEP_WITHIN_S):
                words = await self._next_words()
        found = re.fullmatch(pattern, words, re.ASCII)
        if found is None:
            raise Unavailable(f"{self._name} gives a strange answer: {_shown(words)}")
        return found

    async def read(self, size_bytes: int) -> bytes:
        """Return so many of the bytes that follow an answer."""
        with _in_words(self._name):
            async with asyncio.timeout(_STEP_WITHIN_S):
                return await self._process.stdout.readexactly(size_bytes)

    async def _next_words(self) -> str:
        room_bytes, last = NOISE_BYTES, ""
        while line := await self._process.stdout.readline():
            room_bytes -= len(line)
            if room_bytes < 0:
                raise Unavailable(f"{self._name} prints too much; quieten the start files of the account there")
            text = line.decode(errors="replace").strip()
            if text.startswith(self.mark):
                return text.removeprefix(self.mark).strip()
            last = text or last
        raise Unavailable(f"{self._name} says: {_shown(last)}" if last else f"{self._name} has ended the session")


@asynccontextmanager
async def dialogue(hosts: SshHosts, host: Host, script: str) -> AsyncIterator[Dialogue]:
    """Run a script of `sh` until the context ends; raises Unavailable.

    The script becomes one line in single quotes, which the login shell hands on, be it csh or fish. So each of its
    commands ends with a semicolon, and it has neither single quotes nor exclamation marks.
    """
    with _in_words(host[0]):
        process = await hosts.begin(host, f"exec sh -c '{' '.join((_OPENING + script).split())}'")
    try:
        there = Dialogue(process, host)
        try:
            await there.tell(there.mark)
            await there.answer("ready")
        except Unavailable as error:
            raise Unavailable(f"our login there has to run sh and GNU's coreutils, but {error}") from error
        yield there
    finally:
        process.channel.abort()
        with suppress(TimeoutError):
            async with asyncio.timeout(_END_WITHIN_S):
                await process.wait_closed()  # sshd answers once the script has cleaned up


@contextmanager
def _in_words(name: str) -> Iterator[None]:
    import asyncssh

    try:
        yield
    except TimeoutError as error:
        raise Unavailable(f"{name} is too slow, or does not answer") from error
    except EOFError as error:
        raise Unavailable(f"{name} has sent less than it announced") from error
    except (OSError, asyncssh.Error) as error:
        raise Unavailable(f"the session with {name} has failed: {_shown(plain_words(in_short(error)))}") from error


def _shown(text: str) -> str:
    return "".join(filter(str.isprintable, text[-_SHOWN:]))
