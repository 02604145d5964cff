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

from warrener.core.errors import UnavailableError, describe_error, explain_connection_error
from warrener.ssh.connections import SshConnectionPool, SshHost

if TYPE_CHECKING:
    import asyncssh

MAX_BANNER_BYTES: Final = 64 * 1024
"""The start files of an account may print so much."""
CHECKSUM_TIMEOUT_S: Final = 3_600.0
"""How long the checksum of one file may take."""
_STEP_TIMEOUT_S: Final = 600.0
_CLOSE_TIMEOUT_S: Final = 10.0
_MAX_ERROR_CHARS: Final = 200
"""So many characters of a host's last line are repeated to people."""

_SCRIPT_PRELUDE: Final = r"""
    exec 2>&1; export LC_ALL=C; trap "exit 1" HUP PIPE TERM;
    hear() { for it; do IFS= read -r "$it" || exit; done; };
    say() { printf "\n%s\n" "$mark $*"; };
    fail() { echo "$*"; exit 1; };
    hear mark;
    realpath -m / >/dev/null && say ready || exit;
"""


class ScriptSession:
    """Our side of it. All methods raise Unavailable with a sentence for people."""

    def __init__(self, process: asyncssh.SSHClientProcess[bytes], host: SshHost) -> None:
        self._process, self._name = process, host[0]
        self.marker = secrets.token_hex(16)

    async def send_values(self, *values: object) -> None:
        """Give the script values, which it takes by `hear`."""
        if any("\n" in str(value) for value in values):
            raise UnavailableError("a name has a line break; rename it")
        await self.write("".join(f"{value}\n" for value in values).encode())

    async def write(self, chunk: bytes) -> None:
        """Give the script bytes."""
        with _translate_errors(self._name):
            try:
                async with asyncio.timeout(_STEP_TIMEOUT_S):
                    self._process.stdin.write(chunk)
                    await self._process.stdin.drain()
            except BrokenPipeError:
                await self.expect_reply("")  # the script has ended, and its last line says why
                raise

    async def expect_reply(self, pattern: str, *, timeout_s: float | None = None) -> re.Match[str]:
        """Wait for the next words that the script gives by `say`."""
        with _translate_errors(self._name):
            async with asyncio.timeout(timeout_s or _STEP_TIMEOUT_S):
                reply = await self._read_reply()
        found = re.fullmatch(pattern, reply, re.ASCII)
        if found is None:
            raise UnavailableError(f"{self._name} gives a strange answer: {_sanitize_text(reply)}")
        return found

    async def read(self, size_bytes: int) -> bytes:
        """Return so many of the bytes that follow an answer."""
        with _translate_errors(self._name):
            async with asyncio.timeout(_STEP_TIMEOUT_S):
                return await self._process.stdout.readexactly(size_bytes)

    async def _read_reply(self) -> str:
        remaining_bytes, last = MAX_BANNER_BYTES, ""
        while line := await self._process.stdout.readline():
            remaining_bytes -= len(line)
            if remaining_bytes < 0:
                raise UnavailableError(f"{self._name} prints too much; quieten the start files of the account there")
            text = line.decode(errors="replace").strip()
            if text.startswith(self.marker):
                return text.removeprefix(self.marker).strip()
            last = text or last
        raise UnavailableError(
            f"{self._name} says: {_sanitize_text(last)}" if last else f"{self._name} has ended the session"
        )


@asynccontextmanager
async def open_script_session(hosts: SshConnectionPool, host: SshHost, script: str) -> AsyncIterator[ScriptSession]:
    """Run a script of `sh` until the context ends; raises Unavailable.

    The script becomes one line in single quotes, which the login shell hands on, be it csh or fish. So each of its
    commands ends with a semicolon, and it has neither single quotes nor exclamation marks.
    """
    with _translate_errors(host[0]):
        process = await hosts.start_process(host, f"exec sh -c '{' '.join((_SCRIPT_PRELUDE + script).split())}'")
    try:
        session = ScriptSession(process, host)
        try:
            await session.send_values(session.marker)
            await session.expect_reply("ready")
        except UnavailableError as error:
            raise UnavailableError(f"our login there has to run sh and GNU's coreutils, but {error}") from error
        yield session
    finally:
        process.channel.abort()
        with suppress(TimeoutError):
            async with asyncio.timeout(_CLOSE_TIMEOUT_S):
                await process.wait_closed()  # sshd answers once the script has cleaned up


@contextmanager
def _translate_errors(name: str) -> Iterator[None]:
    import asyncssh

    try:
        yield
    except TimeoutError as error:
        raise UnavailableError(f"{name} is too slow, or does not answer") from error
    except EOFError as error:
        raise UnavailableError(f"{name} has sent less than it announced") from error
    except (OSError, asyncssh.Error) as error:
        raise UnavailableError(
            f"the session with {name} has failed: {_sanitize_text(explain_connection_error(describe_error(error)))}"
        ) from error


def _sanitize_text(text: str) -> str:
    return "".join(filter(str.isprintable, text[-_MAX_ERROR_CHARS:]))
