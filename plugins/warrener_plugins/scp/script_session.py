"""Runs a built-in shell script on an SSH host and exchanges messages with it.

The text of the script is constant. File names and other values are sent as lines on its stdin and are kept in quoted
variables, so no shell can interpret them as commands. Each reply starts with a random marker, which distinguishes it
from the output of the account's shell startup files. The host is not trusted: every reply has a size limit and a
timeout, and must match a pattern.

If the worker dies or the connection drops, the script's stdin is closed. The shell function `receive` then exits the
script, and its EXIT trap cleans up.
"""

from __future__ import annotations

import asyncio
import re
import secrets
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Final

from warrener.core.errors import UnavailableError, describe_error, explain_connection_error
from warrener.ssh.client import SshHost
from warrener.ssh.connections import MAX_BANNER_BYTES, SshConnectionPool
from warrener.ssh.session import SshSession

_STEP_TIMEOUT_S: Final = 600.0
_MAX_ERROR_CHARS: Final = 200
"""The maximum number of characters of a host's output that an error message quotes."""

_SCRIPT_PRELUDE: Final = r"""
    exec 2>&1; export LC_ALL=C; trap "exit 1" HUP PIPE TERM;
    receive() { for it; do IFS= read -r "$it" || exit; done; };
    reply() { printf "\n%s\n" "$marker $*"; };
    fail() { echo "$*"; exit 1; };
    receive marker;
    realpath -m / >/dev/null && reply ready || exit;
"""


class SshScriptSession:
    """Exchanges messages with a shell script that is running on an SSH host.

    All methods raise `UnavailableError` with a user-facing message.
    """

    def __init__(self, process: SshSession, host: SshHost) -> None:
        self._process = process
        self._name = host[0]
        self.marker = secrets.token_hex(16)

    async def send_values(self, *values: object) -> None:
        """Send values, one per line, which the script reads with its `receive` function."""
        if any("\n" in str(value) for value in values):
            raise UnavailableError("a file name contains a line break; rename the file")
        await self.write("".join(f"{value}\n" for value in values).encode())

    async def write(self, chunk: bytes) -> None:
        """Write raw bytes to the script's stdin."""
        with _translate_errors(self._name):
            try:
                async with asyncio.timeout(_STEP_TIMEOUT_S):
                    self._process.write(chunk)
                    await self._process.drain()
            except ConnectionError:
                await self.expect_reply("")  # The script has exited. This raises an error with its last line of output.
                raise

    async def expect_reply(self, pattern: str, *, timeout_s: float | None = None) -> re.Match[str]:
        """Wait for the next reply from the script's `reply` function, and match it against a pattern."""
        with _translate_errors(self._name):
            async with asyncio.timeout(timeout_s or _STEP_TIMEOUT_S):
                reply = await self._read_reply()
        found = re.fullmatch(pattern, reply, re.ASCII)
        if found is None:
            raise UnavailableError(f"{self._name} sent an unexpected response: {_sanitize_text(reply)}")
        return found

    async def read(self, size_bytes: int) -> bytes:
        """Read exactly `size_bytes` bytes of the raw data that follows a reply."""
        with _translate_errors(self._name):
            async with asyncio.timeout(_STEP_TIMEOUT_S):
                return await self._process.stdout.readexactly(size_bytes)

    async def _read_reply(self) -> str:
        remaining_bytes = MAX_BANNER_BYTES
        last = ""
        while True:
            try:
                line = await self._process.stdout.readline()
                remaining_bytes -= len(line)
            except ValueError:  # The line is longer than the stream's buffer.
                remaining_bytes = -1
            if remaining_bytes < 0:
                raise UnavailableError(
                    f"{self._name} prints too much output at login; silence the account's shell startup files"
                )
            if not line:
                break
            text = line.decode(errors="replace").strip()
            if text.startswith(self.marker):
                return text.removeprefix(self.marker).strip()
            last = text or last
        raise UnavailableError(
            f"{self._name} reported: {_sanitize_text(last)}" if last else f"{self._name} closed the session"
        )


@asynccontextmanager
async def open_script_session(hosts: SshConnectionPool, host: SshHost, script: str) -> AsyncIterator[SshScriptSession]:
    """Run an `sh` script on a host until the context exits.

    The script is collapsed into one single-quoted line, so that any login shell, including csh and fish, passes it on
    unchanged. Each command must therefore end with a semicolon, and the script must not contain single quotes or
    exclamation marks.

    Raises:
        UnavailableError: If the host cannot be reached, or cannot run `sh` and GNU coreutils.
    """
    with _translate_errors(host[0]):
        process = await hosts.start_process(host, f"exec sh -c '{' '.join((_SCRIPT_PRELUDE + script).split())}'")
    async with process:
        session = SshScriptSession(process, host)
        try:
            await session.send_values(session.marker)
            await session.expect_reply("ready")
        except UnavailableError as error:
            raise UnavailableError(f"the SSH account must be able to run sh and GNU coreutils, but {error}") from error
        yield session


@contextmanager
def _translate_errors(name: str) -> Iterator[None]:
    try:
        yield
    except TimeoutError as error:
        raise UnavailableError(f"{name} is too slow or is not responding") from error
    except EOFError as error:
        raise UnavailableError(f"{name} sent less data than it announced") from error
    except OSError as error:
        raise UnavailableError(
            f"the session with {name} has failed: {_sanitize_text(explain_connection_error(describe_error(error)))}"
        ) from error


def _sanitize_text(text: str) -> str:
    return "".join(filter(str.isprintable, text[-_MAX_ERROR_CHARS:]))
