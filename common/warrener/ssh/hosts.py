"""Connections to SSH hosts: one for each host, which all that is done there shares.

An admin keeps the files of OpenSSH in one folder: `known_hosts`, a `config` if users or ports differ, and the keys. No
host is trusted at first sight, and no agent is asked. A refused login is not repeated for a while, for many hosts ban
those who try.
"""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from inspect import iscoroutinefunction
from pathlib import Path
from typing import TYPE_CHECKING, Any

from warrener.errors import Unavailable, in_short, plain_words

if TYPE_CHECKING:
    import asyncssh

_CIPHERS = (
    "aes128-gcm@openssh.com", "aes256-gcm@openssh.com", "chacha20-poly1305@openssh.com", "aes256-ctr", "aes128-ctr",
)  # fmt: skip
"""The first ones are the fastest where the processor knows AES."""
_CONNECT_S = 15.0
_LOGIN_S = 30.0
_KEEPALIVE_S = 15.0
_ANSWER_S = 300.0
"""How long a host may take for one answer: its disk may hang, though it keeps the connection."""
_REST_S = 600.0
"""How long no login is tried after one was refused."""

Host = tuple[str, int | None]
"""The name of a host, and the port if it is not the usual one."""


class _InTime:
    """An SFTP session whose questions are answered in time, or raise TimeoutError. Then `give_up` is called."""

    def __init__(self, session: asyncssh.SFTPClient, give_up: Callable[[], object]) -> None:
        self._session, self._give_up = session, give_up

    def __getattr__(self, name: str) -> Any:
        ask = getattr(self._session, name)
        if not iscoroutinefunction(ask):
            return ask

        async def in_time(*args: Any, **more: Any) -> Any:
            try:
                async with asyncio.timeout(_ANSWER_S):
                    return await ask(*args, **more)
            except TimeoutError:
                self._give_up()
                raise

        return in_time


class SshHosts:
    """The hosts that the files in `folder` lead to. All methods raise Unavailable with a sentence for people."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._connections: dict[Host, asyncssh.SSHClientConnection] = {}
        self._sessions: dict[Host, _InTime] = {}
        self._turns: defaultdict[Host, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._refused: dict[Host, tuple[float, str]] = {}
        """Until when no login is tried, and why."""

    async def connection(self, host: Host) -> asyncssh.SSHClientConnection:
        """Return the connection to a host."""
        async with self._turns[host]:
            return await self._connection(host)

    async def sftp(self, host: Host) -> asyncssh.SFTPClient:
        """Return the SFTP session with a host."""
        async with self._turns[host]:
            known = self._connections.get(host)
            connection = await self._connection(host)
            if connection is not known or host not in self._sessions:
                import asyncssh

                try:
                    async with asyncio.timeout(_LOGIN_S):
                        session = await connection.start_sftp_client()
                except (asyncssh.Error, TimeoutError) as error:
                    raise Unavailable(f"{host[0]} gives us no SFTP session: {plain_words(in_short(error))}") from error
                self._sessions[host] = _InTime(session, lambda: self._sessions.pop(host, None))
            return self._sessions[host]  # type: ignore[return-value]

    async def begin(self, host: Host, command: str) -> asyncssh.SSHClientProcess[bytes]:
        """Begin a command on a host; what it says on stderr is lost. Raises asyncssh.Error and TimeoutError, too."""
        import asyncssh

        connection = await self.connection(host)
        async with asyncio.timeout(_LOGIN_S):
            return await connection.create_process(command, encoding=None, stderr=asyncssh.DEVNULL)

    async def close(self) -> None:
        """End all connections."""
        connections, self._connections = self._connections, {}
        self._sessions.clear()
        for connection in connections.values():
            connection.close()
        for connection in connections.values():
            await connection.wait_closed()

    async def _connection(self, host: Host) -> asyncssh.SSHClientConnection:
        known = self._connections.get(host)
        if known is None or known.is_closed():
            self._rest(host)
            known = self._connections[host] = await self._connect(host)
        return known

    def _rest(self, host: Host) -> None:
        until_s, reason = self._refused.get(host, (0.0, ""))
        if time.monotonic() < until_s:
            raise Unavailable(reason)

    async def _connect(self, host: Host) -> asyncssh.SSHClientConnection:
        import asyncssh  # it takes long to import, and few workers need it

        name, port = host
        config, known_hosts = self._folder / "config", self._folder / "known_hosts"
        if not known_hosts.is_file():
            scan = f"ssh-keyscan{f' -p {port}' if port else ''} {name}"
            raise Unavailable(
                f"no SSH host is known to this worker: {known_hosts} is missing. `{scan} >> {known_hosts}` writes it;"
                " compare the key with one that you trust"
            )
        try:
            keys = self._keys()
            return await asyncssh.connect(
                name, port or (), config=[str(config)] if config.is_file() else None, known_hosts=str(known_hosts),
                client_keys=keys or (), agent_path=None, encryption_algs=_CIPHERS, connect_timeout=_CONNECT_S,
                login_timeout=_LOGIN_S, keepalive_interval=_KEEPALIVE_S,
            )  # fmt: skip
        except asyncssh.HostKeyNotVerifiable as error:
            reason = f"its host key is not the one in {known_hosts}, or is not there; compare it, then add it"
            raise Unavailable(f"nobody logs in at {name}: {reason}") from error
        except asyncssh.PermissionDenied as error:
            again = datetime.now(UTC) + timedelta(seconds=_REST_S)
            reason = (
                f"{name} refuses our login; add a public key of {self._folder} to ~/.ssh/authorized_keys there. So that"
                f" we are not banned, the next try comes at {again:%H:%M} UTC, or when this program is started again"
            )
            self._refused[host] = time.monotonic() + _REST_S, reason
            raise Unavailable(reason) from error
        except (OSError, ValueError, asyncssh.Error) as error:  # a ValueError is about a file of ours
            raise Unavailable(f"{name} cannot be reached: {plain_words(in_short(error))}") from error

    def _keys(self) -> list[str]:
        """Return the keys that need no passphrase, for nobody is there to type one."""
        import asyncssh

        found = [key for key in sorted(self._folder.glob("id_*")) if key.suffix != ".pub"]
        usable = []
        for key in found:
            with suppress(asyncssh.KeyImportError):
                asyncssh.read_private_key(key)
                usable.append(str(key))
        if found and not usable:
            own = self._folder / "id_warrener"
            raise Unavailable(
                f"each key in {self._folder} has a passphrase, or cannot be read; make one for this worker:"
                f' ssh-keygen -t ed25519 -N "" -f {own}'
            )
        return usable
